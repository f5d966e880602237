//! Finding the head: the newest commit that authenticates and has a readable manifest.
//!
//! The cost does not depend on the number of commits. Only a check reads the older ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::TryStreamExt;
use site::Site;
use types::{Epoch, ErrorKind, RepositoryId};

use super::rebuild::LocalRuns;
use super::{Opened, Repository, Shared};
use crate::format::metadata::commit::OpenedCommit;
use crate::journal::Overlay;
use crate::mirror::{self, Sizes};
use crate::names::{COMMITS_PREFIX, Name, Writer};
use crate::requests::try_all;
use crate::{BackupInfo, Commit, Head, Manifest, RepoError, Result, WriterKeys, requests};

/// Commits fetched concurrently, so that skipping a stray or detecting a fork adds no round trip.
const RECENT: usize = 4;
/// Names in the first listing. The newest sort first, so it nearly always includes the head.
const FIRST_PAGE: usize = 64;

/// State of a [`Repository`] whose head has been read.
#[derive(Clone, Debug, Default)]
pub struct Listed {
    pub(crate) head: Option<Arc<Head>>,
    /// Newest first.
    backups: Arc<Vec<BackupInfo>>,
    /// Whether `backups` has the deleted ones too.
    includes_deleted: bool,
    lost: Vec<LostBackup>,
    suspects: Vec<LostBackup>,
    /// Rebuilt runs, if any.
    pub(super) local: Option<Arc<LocalRuns>>,
    /// Replayed journals, by anchor.
    pub(super) overlays: BTreeMap<Epoch, Arc<Overlay>>,
}

/// A commit newer than the head that is damaged, or whose manifest is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostBackup {
    /// Backup number, taken from the commit's name.
    pub epoch: Epoch,
    /// The name of its commit.
    pub commit: String,
    /// The number of its commit.
    pub number: u64,
    /// Why the commit is unreadable.
    pub reason: String,
}

/// A parsed commit name. Newer commits sort first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CommitName {
    pub(crate) name: String,
    pub(crate) number: u64,
    writer: Writer,
}

impl CommitName {
    /// Parses the name of either copy.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let name @ Name::Commit { number, writer } = Name::of_copy(text)? else { return None };
        Some(Self { name: name.to_string(), number, writer })
    }

    /// Returns whether both claim the same position in the chain.
    pub(super) fn conflicts_with(&self, other: &Self) -> bool {
        (self.writer.generation, self.number) == (other.writer.generation, other.number)
    }

    /// Fails if two of these sorted, authentic commits claim the same position in the chain.
    pub(crate) fn check_no_fork(authentic: &[Self]) -> Result<()> {
        match authentic.array_windows().find(|[first, second]| first.conflicts_with(second)) {
            Some([first, second]) => Err(RepoError::Fork { first: first.name.clone(), second: second.name.clone() }),
            None => Ok(()),
        }
    }

    fn lost(&self, reason: String) -> LostBackup {
        LostBackup { epoch: self.writer.epoch, commit: self.name.clone(), number: self.number, reason }
    }
}

impl Shared {
    /// Reads a commit. The outer error is a site failure; the inner one describes why no copy is usable.
    async fn commit(&self, name: &CommitName) -> Result<Result<OpenedCommit, String>> {
        match Commit::read(self, &name.name).await {
            Err(error) if error.is_missing() => Ok(Err("missing".to_owned())),
            Err(error) if error.is_damage() => Ok(Err(error.reason())),
            read => read.map(Ok),
        }
    }

    /// Reads the listed commits, newest first, until the head is found. Also returns whether older names, had there
    /// been any, would have been irrelevant.
    async fn find_head(&self, sizes: &Sizes) -> Result<(Listed, bool)> {
        let names: Vec<_> = sizes.keys().filter_map(|name| CommitName::parse(name)).collect();
        let mut listed = Listed::default();
        let mut authentic = Vec::new();
        let mut unreadable = Vec::new();
        let mut head: Option<&CommitName> = None;
        for batch in names.chunks(RECENT) {
            if head.zip(batch.first()).is_some_and(|(head, next)| !head.conflicts_with(next)) {
                break;
            }
            let commits = try_all(batch.iter().map(|name| self.commit(name)).collect()).await?;
            for (name, read) in batch.iter().zip(commits) {
                authentic.extend(read.is_ok().then(|| name.clone()));
                match read {
                    // A sweep deletes the commits before the last prune, and may leave either copy until the next.
                    _ if listed.head.as_ref().is_some_and(|head| Some(name.number) < head.manifest.pruned) => {
                        self.damage.forget(&name.name);
                    }
                    _ if head.is_some() => {}
                    Err(reason) => unreadable.push((name, reason)),
                    Ok(opened) => match Head::of_commit(self, opened).await {
                        Ok(read) => (head, listed.head) = (Some(name), Some(Arc::new(read))),
                        Err(error) if error.is_damage() => listed.lost.push(name.lost(error.to_string())),
                        Err(error) => return Err(error),
                    },
                }
            }
        }
        CommitName::check_no_fork(&authentic)?;

        for (name, reason) in unreadable {
            match sizes.get(&name.name) {
                _ if head.is_some_and(|head| head.conflicts_with(name)) => {}
                Some([Some(_), Some(_)]) => listed.lost.push(name.lost(reason)),
                _ => listed.suspects.push(name.lost(reason)),
            }
        }
        listed.lost.sort_by(|first, second| first.commit.cmp(&second.commit));
        let backups = listed.head.iter().flat_map(|head| head.manifest.retained().rev());
        listed.backups = Arc::new(backups.cloned().collect());
        Ok((listed, head.zip(names.last()).is_some_and(|(head, last)| !head.conflicts_with(last))))
    }
}

impl Repository<Opened> {
    /// Reads the head, which lists all retained backups. Newer commits that are unreadable are
    /// [lost](Repository::lost).
    ///
    /// # Errors
    /// [`RepoError::Fork`], or a site request failed.
    pub async fn list(self) -> Result<Repository> {
        let (sizes, is_complete) = mirror::list_first(&self.shared.site, COMMITS_PREFIX, FIRST_PAGE).await?;
        let (mut state, is_final) = Box::pin(self.shared.find_head(&sizes)).await?;
        if !is_final && !is_complete {
            let sizes = mirror::list(&self.shared.site, COMMITS_PREFIX).await?;
            state = Box::pin(self.shared.find_head(&sizes)).await?.0;
        }
        Ok(Repository { shared: self.shared, state })
    }

    /// Like [`Repository::list`], but reads the repository as of commit `number`. That shows backups that later commits
    /// removed, for as long as prune has not deleted their objects.
    ///
    /// # Errors
    /// [`RepoError::NoCommit`], or as for [`Repository::list`].
    #[runtime::boxed]
    pub async fn list_at(self, number: u64) -> Result<Repository> {
        let mut sizes = mirror::list(&self.shared.site, COMMITS_PREFIX).await?;
        sizes.retain(|name, _| CommitName::parse(name).is_some_and(|name| name.number == number));
        if sizes.is_empty() {
            return Err(RepoError::NoCommit { number });
        }
        let (state, _) = Box::pin(self.shared.find_head(&sizes)).await?;
        Ok(Repository { shared: self.shared, state })
    }
}

impl LostBackup {
    /// Returns the error to report when this backup is requested.
    pub fn error(&self) -> RepoError {
        RepoError::LostBackup { epoch: self.epoch, name: self.commit.clone(), reason: self.reason.clone() }
    }
}

impl Repository {
    /// Shows the deleted backups that are not purged yet like retained ones. Call it before replaying a journal.
    #[must_use]
    pub fn with_deleted(mut self) -> Self {
        if !std::mem::replace(&mut self.state.includes_deleted, true) {
            self.state.backups = Arc::new(self.manifest().backups.iter().rev().cloned().collect());
        }
        self
    }

    /// Shows the anchor of a replayed journal with the journal's rows, and with `info` as its summary.
    pub(crate) fn with_overlay(mut self, overlay: Arc<Overlay>, info: BackupInfo) -> Self {
        let anchor = info.epoch;
        if let Some(backup) = Arc::make_mut(&mut self.state.backups).iter_mut().find(|backup| backup.epoch == anchor) {
            *backup = info;
        }
        self.state.overlays.insert(anchor, overlay);
        self
    }

    /// Shows these backups instead of the retained ones.
    pub(crate) fn with_backups(mut self, backups: Vec<BackupInfo>) -> Self {
        self.state.backups = Arc::new(backups);
        self
    }

    /// Returns the newest readable commit, if any.
    pub fn head(&self) -> Option<&Commit> {
        self.head_state().map(|head| &head.commit)
    }

    /// Returns the newest readable commit with its manifest, as the parent of a [`NewCommit`](crate::NewCommit).
    pub fn head_state(&self) -> Option<&Head> {
        self.state.head.as_deref()
    }

    /// Lists the repository again, and returns it if it has been pruned since. A reader that outlasts the grace period
    /// finds objects missing that the newer tables no longer need.
    pub async fn after_prune(&self) -> Result<Option<Self>> {
        let newer = Box::pin(Repository { shared: Arc::clone(&self.shared), state: Opened }.list()).await?;
        let newer = if self.state.includes_deleted { newer.with_deleted() } else { newer };
        Ok((newer.manifest().pruned > self.manifest().pruned).then_some(newer))
    }

    /// Returns whether the site lists a commit that sorts before the head, and so may be newer. Costs two requests.
    pub async fn may_be_outdated(&self) -> Result<bool> {
        let (first, _) = mirror::list_first(&self.shared.site, COMMITS_PREFIX, 1).await?;
        Ok(first.into_keys().next() != self.head().map(|head| head.name().to_string()))
    }

    /// Returns the head's manifest, which is empty before the first commit.
    pub fn manifest(&self) -> &Manifest {
        static EMPTY: std::sync::LazyLock<Manifest> = std::sync::LazyLock::new(Manifest::default);
        self.head_state().map_or(&*EMPTY, |head| &head.manifest)
    }

    /// Returns the retained backups, newest first.
    pub fn backups(&self) -> &[BackupInfo] {
        &self.state.backups
    }

    /// Returns the commits newer than the head that are unreadable, newest first. Deletion of the newest commit leaves
    /// no trace and is not detected.
    pub fn lost(&self) -> &[LostBackup] {
        &self.state.lost
    }

    /// Returns single-copy objects that are named like a commit newer than the head but do not authenticate. Each is
    /// either a stray file or the damaged last copy of a newer backup.
    pub fn suspects(&self) -> &[LostBackup] {
        &self.state.suspects
    }
}

/// Names per listing request. The newest sort first, so one page nearly always suffices.
const PAGE: usize = 16;

/// Returns the name of the newest commit that authenticates. Anyone with write access to the site can add names, so the
/// others are skipped.
///
/// # Errors
/// [`RepoError::Fork`], or a site request failed.
pub async fn newest_commit(site: &Site, repository: RepositoryId, keys: &WriterKeys) -> Result<Option<String>> {
    let repository = Repository::with_keys(site, repository, keys);
    let [primary, mirror] = mirror::names(COMMITS_PREFIX).map(|prefix| newest_under(&repository, prefix));
    let (mut newest, mirrored) = futures::try_join!(primary, mirror)?;
    newest.extend(mirrored);
    newest.sort_unstable();
    newest.dedup();
    CommitName::check_no_fork(&newest)?;
    Ok(newest.into_iter().next().map(|commit| commit.name))
}

/// Returns the authentic commits with the highest generation and number under one prefix.
async fn newest_under(repository: &Repository<Opened>, prefix: String) -> Result<Vec<CommitName>> {
    let mut newest: Vec<CommitName> = Vec::new();
    let mut objects = requests::list_all(repository.site(), prefix, PAGE);
    while let Some(object) = objects.try_next().await? {
        let Some(commit) = CommitName::parse(&object.name) else { continue };
        if newest.first().is_some_and(|found| !found.conflicts_with(&commit)) {
            break;
        }
        match Commit::read(&repository.shared, &commit.name).await {
            Ok(_) => newest.push(commit),
            // The caller compares the result with the head that it knows, so skipping hides no loss.
            Err(error) if error.is_damage() || error.kind() == ErrorKind::Denied => {}
            Err(error) => return Err(error),
        }
    }
    Ok(newest)
}
