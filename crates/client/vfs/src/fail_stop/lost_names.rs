//! The names that a program believes to have created, although a replay has not given them to it.
//!
//! Such a name may be a lock, like Git's `index.lock` or a directory. When the program releases it, it would publish or remove
//! the work of the client that has the name by then.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use rustix::io::Errno;
use tokio::time::Instant;
use types::{Change, ErrorKind, FileKind, Lin, Name};

use crate::log::queue::{Body, Link, Record};
use crate::{Result, Vfs};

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
}

impl LostNames {
    /// Learns from a record that has not been applied as it was made.
    pub fn learn(&mut self, late: &Record, now: Instant) {
        if let Some(link) = late.added_link().filter(|_| late.replaced().is_none()) {
            self.protect(link);
            self.has_directories |= late.removed_link().is_some()
                || matches!(&late.body, Body::Change(Change::Create(new)) if new.inode.kind == FileKind::Directory);
            self.last_loss = Some(now);
            self.exempt.clear();
        }
    }

    /// Treats a name as lost.
    pub fn protect(&mut self, Link { parent, name }: Link) {
        self.names.entry(parent).or_default().insert(name);
    }

    /// Notes that this client has changed a name again, and the inode that it has `created` there, if any.
    pub fn regain(&mut self, parent: Lin, name: &Name, created: Option<Lin>) {
        self.names.get_mut(&parent).map(|names| names.remove(name));
        self.exempt(created);
    }

    fn exempt(&mut self, inodes: impl IntoIterator<Item = Lin>) {
        if self.has_directories && self.exempt.len() < EXEMPT_MAX {
            self.exempt.extend(inodes);
        }
    }

    fn contains(&self, parent: Lin, name: &Name) -> bool {
        self.names.get(&parent).is_some_and(|names| names.contains(name))
    }
}

impl Vfs {
    /// Checks that an entry of `parent`, which refers to `lin`, may be removed or renamed. `name` is `None` if the entry is to be
    /// replaced, which is how a user resolves a conflict.
    ///
    /// # Errors
    /// `EIO` if the name has been lost, or that of a directory above it.
    pub(crate) async fn check_not_lost(&self, parent: Lin, name: Option<&Name>, lin: Option<Lin>) -> Result<()> {
        if !self.is_connected() {
            // A replay may be about to lose it.
            self.drain_changes().await?;
        }
        let is_lost = {
            let lost = &mut self.local.lock().lost_names;
            if self.is_smb_server() && lost.last_loss.is_some_and(|last| last + SERVER_PROTECTION < self.clock.now()) {
                *lost = LostNames::default();
            }
            if lost.names.is_empty() || lin.is_some_and(|lin| lost.exempt.contains(&lin)) {
                return Ok(());
            }
            name.is_some_and(|name| lost.contains(parent, name))
        };
        let is_lost = is_lost || Box::pin(self.is_in_lost_directory(parent)).await?;
        if !is_lost || Box::pin(self.forget_dismissed()).await || runtime::host::fault_point("planted-late-removal") {
            return Ok(());
        }
        lin.ok_or(Errno::NOENT)?;
        tracing::error!(%parent, ?name, "another client has won this name, so it stays until `changes_lost` is dismissed");
        Err(Errno::IO.into())
    }

    /// Fails with `EIO` if a file that is to be written is the winner's work in a lost directory.
    pub(crate) async fn check_not_in_lost_directory(&self, lin: Lin) -> Result<()> {
        let leased = {
            let local = self.local.lock();
            if !local.lost_names.has_directories || local.lost_names.exempt.contains(&lin) {
                return Ok(());
            }
            local.tree.covered(lin).map(|file| file.directory)
        };
        let parent = match leased {
            None => Box::pin(self.link_of(lin)).await?.map(|link| link.parent),
            known => known,
        };
        let Some(parent) = parent else { return Ok(()) };
        Box::pin(self.check_not_lost(parent, None, Some(lin))).await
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
            if self.local.lock().lost_names.contains(parent, &name) {
                return Ok(true);
            }
            directory = parent;
        }
        self.local.lock().lost_names.exempt(visited);
        Ok(false)
    }
}
