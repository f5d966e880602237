//! The names that a program believes to have created, although a replay has not given them to it.
//!
//! Such a name may be a lock, like Git's `index.lock` or a directory. When the program releases it, it would publish or remove
//! the work of the client that has the name by then. Until it does, it would change the files that the lock protects.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use rustix::io::Errno;
use tokio::time::Instant;
use types::{Change, ErrorKind, FileKind, Lin, Name};

use crate::log::NO_CHANGE;
use crate::log::queue::{Body, Link, Record};
use crate::{Job, Result, Vfs};

/// How long a server protects lost names. It has no alert that an administrator could dismiss.
const SERVER_PROTECTION: Duration = Duration::from_secs(600);
/// The most inodes that are remembered as exempt.
const EXEMPT_MAX: usize = 65_536;

#[derive(Default)]
pub struct LostNames {
    /// By their directory.
    names: HashMap<Lin, HashSet<Name>>,
    /// Whether any of them may be that of a directory.
    has_directories: bool,
    last_loss: Option<Instant>,
    /// Inodes that no winner has made: those that this client has created since, and directories outside the lost ones.
    exempt: HashSet<Lin>,
    /// The inodes whose removal has been skipped. A name that still refers to one has no winner.
    unremoved: HashSet<Lin>,
    /// The inodes that have won a name against an exclusive create.
    winners: HashSet<Lin>,
    /// The jobs that believe to hold a name which another client has won. They may change only exempt inodes.
    fenced: Vec<(Job, Link)>,
    /// The directories that another client has moved. Each counts as lost for the jobs that were working in it.
    moved: HashMap<Lin, Vec<Job>>,
}

impl LostNames {
    /// Learns from a record that has not been applied as it was made.
    pub fn learn(&mut self, late: &Record, now: Instant) {
        if let Some(link) = late.removed_link() {
            self.release(link.parent, &link.name, None);
            self.unremoved.extend(late.added_link().is_none().then(|| late.lin()));
        }
        if let Some(link) = late.added_link().filter(|_| late.replaced().is_none()) {
            self.protect(link);
            self.has_directories |= late.removed_link().is_some()
                || matches!(&late.body, Body::Change(Change::Create(new)) if new.inode.kind == FileKind::Directory);
            self.last_loss = Some(now);
            self.exempt.clear();
        }
    }

    /// Learns that the name which a record adds has been used, and the inode that has it now, if that is known.
    pub fn learn_rival(&mut self, late: &Record, winner: Option<Lin>) {
        if let Some(claim) = late.claimant.zip(late.added_link())
            && winner.is_none_or(|lin| !self.unremoved.contains(&lin))
        {
            self.fenced.push(claim);
            self.winners.extend(winner);
        }
    }

    pub fn learn_move(&mut self, directory: Lin, job: Job) {
        self.moved.entry(directory).or_default().push(job);
        self.has_directories = true;
        self.exempt.clear();
    }

    /// Returns whether a job must not change an inode, which a name that it has lost may protect.
    pub fn fences(&self, job: Option<Job>, lin: Lin) -> bool {
        self.fenced.iter().any(|(fenced, _)| Some(*fenced) == job) && !self.exempt.contains(&lin)
    }

    /// Ends a job's fences, and returns whether it had any. The caller must tell it so with an error.
    pub fn lift_fences(&mut self, job: Option<Job>) -> bool {
        self.fenced.extract_if(.., |(fenced, _)| Some(*fenced) == job).count() > 0
    }

    /// Notes that one job, or else every job, no longer relies on a lost name.
    fn release(&mut self, parent: Lin, name: &Name, by: Option<Job>) {
        self.fenced
            .retain(|(job, link)| link.parent != parent || link.name != *name || by.is_some_and(|by| by != *job));
    }

    fn is_empty(&self) -> bool {
        self.names.is_empty() && self.fenced.is_empty() && self.moved.is_empty()
    }

    /// Treats a name as lost.
    pub fn protect(&mut self, Link { parent, name }: Link) {
        self.names.entry(parent).or_default().insert(name);
    }

    /// Notes that this client has changed a name again, and the inode that it has `created` there, if any.
    pub fn regain(&mut self, parent: Lin, name: &Name, created: Option<Lin>) {
        self.names.get_mut(&parent).map(|names| names.remove(name));
        self.release(parent, name, Job::current());
        self.exempt(created);
    }

    fn exempt(&mut self, inodes: impl IntoIterator<Item = Lin>) {
        if !self.is_empty() && self.exempt.len() < EXEMPT_MAX {
            self.exempt.extend(inodes);
        }
    }

    fn contains(&self, parent: Lin, name: &Name, lin: Option<Lin>) -> bool {
        lin.is_none_or(|lin| !self.unremoved.contains(&lin))
            && self.names.get(&parent).is_some_and(|names| names.contains(name))
    }
}

impl Vfs {
    /// Checks that an entry of `parent`, which refers to `lin`, may be removed or renamed. `name` is `None` if the entry is to be
    /// replaced, which is how a user resolves a conflict.
    ///
    /// # Errors
    /// `EIO` if the name has been lost, or that of a directory above it, or if the caller is fenced.
    pub(crate) async fn check_not_lost(&self, parent: Lin, name: Option<&Name>, lin: Option<Lin>) -> Result<()> {
        let checked = self.check_entry(parent, name, lin).await;
        if let Some(name) = name.filter(|_| checked.is_err()) {
            self.local.lock().lost_names.release(parent, name, Job::current());
        }
        checked
    }

    async fn check_entry(&self, parent: Lin, name: Option<&Name>, lin: Option<Lin>) -> Result<()> {
        if !self.is_connected() {
            // A replay may be about to lose it, or to find an open directory moved.
            if !self.open_directories.lock().is_empty() {
                self.append_control(&mut self.local.lock(), NO_CHANGE);
                self.drain_log().await?;
            }
            self.drain_changes().await?;
        }
        let is_lost = {
            let lost = &mut self.local.lock().lost_names;
            if self.is_smb_server() && lost.last_loss.is_some_and(|last| last + SERVER_PROTECTION < self.clock.now()) {
                *lost = LostNames::default();
            }
            if lost.is_empty() || lin.is_some_and(|lin| lost.exempt.contains(&lin)) {
                return Ok(());
            }
            name.is_some_and(|name| lost.contains(parent, name, lin))
                || lin.is_some_and(|lin| lost.fences(Job::current(), lin))
        };
        let is_lost = is_lost || Box::pin(self.is_in_lost_directory(parent)).await?;
        if !is_lost || Box::pin(self.forget_dismissed()).await || runtime::host::fault_point("planted-late-removal") {
            return Ok(());
        }
        lin.ok_or(Errno::NOENT)?;
        tracing::error!(%parent, ?name, "another client has won or moved a name that this change may rely on; it fails until `changes_lost` is dismissed");
        Err(Errno::IO.into())
    }

    /// Fails with `EIO` if a file that is to be written may be a winner's work, or protected by a winner's lock.
    pub(crate) async fn check_may_overwrite(&self, lin: Lin) -> Result<()> {
        let is_winner;
        let leased = {
            let local = self.local.lock();
            let lost = &local.lost_names;
            is_winner = lost.winners.contains(&lin);
            if !(lost.has_directories || is_winner || lost.fences(Job::current(), lin)) || lost.exempt.contains(&lin) {
                return Ok(());
            }
            local.tree.covered(lin).map(|file| file.directory)
        };
        if let Some(parent) = leased.filter(|_| !is_winner) {
            return Box::pin(self.check_entry(parent, None, Some(lin))).await;
        }
        let Some(link) = Box::pin(self.link_of(lin)).await? else { return Ok(()) };
        Box::pin(self.check_entry(link.parent, is_winner.then_some(&link.name), Some(lin))).await
    }

    /// Returns one of an inode's names, if it has any that the caller may see.
    async fn link_of(&self, lin: Lin) -> Result<Option<Link>> {
        self.drain_changes_to(lin).await?;
        let link = match self.client.links(lin, None).await {
            Err(error) if error.kind() == ErrorKind::Unavailable => return Err(error.into()),
            links => links.unwrap_or_default().pop(),
        };
        Ok(link.and_then(|(parent, name)| Some(Link { parent, name: Name::new(name).ok()? })))
    }

    async fn is_in_lost_directory(&self, mut directory: Lin) -> Result<bool> {
        let is_unknown = |lin: Lin| {
            let lost = &self.local.lock().lost_names;
            lost.has_directories && lin != self.root() && !lost.exempt.contains(&lin)
        };
        let mut visited = HashSet::new();
        while is_unknown(directory) && visited.insert(directory) {
            let Some(Link { parent, name }) = self.link_of(directory).await? else { break };
            let lost = &self.local.lock().lost_names;
            let has_moved =
                lost.moved.get(&directory).zip(Job::current()).is_some_and(|(jobs, job)| jobs.contains(&job));
            if has_moved || lost.contains(parent, &name, Some(directory)) {
                return Ok(true);
            }
            directory = parent;
        }
        let lost = &mut self.local.lock().lost_names;
        if !lost.moved.keys().any(|lin| visited.contains(lin)) {
            lost.exempt(visited);
        }
        Ok(false)
    }
}
