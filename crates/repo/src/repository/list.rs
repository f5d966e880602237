//! Listing commits and verifying their chain.
//!
//! The head is the newest commit that authenticates. If a commit has no intact copy, only its own backup is lost.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use types::{Epoch, Lin, SetId, Timestamp};

use super::rebuild::LocalRuns;
use super::{Backup, Opened, Repository, Shared};
use crate::metadata::commit::{CatalogEntry, Commit, CommitTotals, ParentReference, RootRecord, StateReference};
use crate::names::{COMMITS_PREFIX, Name, Writer};
use crate::requests::{REQUESTS_MAX, try_all};
use crate::{RepoError, mirror};

/// Commits fetched concurrently when only the head is wanted. Recent backups are the ones usually restored, and
/// fetching their commits along with the head adds no round trip.
const RECENT: usize = 4;

/// State of a [`Repository`] whose commit chain has been read and verified.
#[derive(Clone, Debug)]
pub struct Listed {
    pub(super) head: Option<Arc<Head>>,
    backups: Arc<Vec<BackupInfo>>,
    lost: Arc<Vec<LostBackup>>,
    suspects: Arc<Vec<LostBackup>>,
    /// Every commit name at the site, newest first.
    pub(crate) names: Arc<Vec<CommitName>>,
    /// Rebuilt runs, if any.
    pub(super) local: Option<Arc<LocalRuns>>,
}

/// The newest readable commit.
#[derive(Debug)]
pub(super) struct Head {
    pub(super) commit: Commit,
    pub(super) reference: ParentReference,
}

/// Summary of a backup, taken from its commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupInfo {
    /// Backup number.
    pub epoch: Epoch,
    /// Backup set.
    pub set: SetId,
    /// Name of the policy that created it.
    pub policy: String,
    /// The name of its commit.
    pub commit: String,
    /// The number of its commit.
    pub number: u64,
    /// The roots of the set.
    pub roots: Vec<RootRecord>,
    /// Files whose extents are incomplete because the source could not be read. If there are any, the backup is
    /// partial.
    pub unreadable: BTreeSet<Lin>,
    /// Cluster time at which the source snapshot was taken.
    pub snapshot_time: Timestamp,
    /// The base of an incremental backup; `None` for a full backup.
    pub base: Option<Epoch>,
    /// Amounts added by this backup.
    pub totals: CommitTotals,
    /// The saved cluster configuration.
    pub state: Option<StateReference>,
}

/// A backup whose commit is missing or damaged.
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
    number: u64,
    writer: Writer,
}

impl CommitName {
    /// Parses the name of either copy.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let name @ Name::Commit { number, writer } = Name::of_copy(text)? else { return None };
        Some(Self { name: name.to_string(), number, writer })
    }

    /// Returns whether both claim the same position in the chain.
    pub(super) fn conflicts_with(&self, other: &Self) -> bool {
        (self.writer.generation, self.number) == (other.writer.generation, other.number)
    }

    /// Fails if two of these sorted, authentic commits claim the same position in the chain.
    pub(super) fn check_no_fork(authentic: &[Self]) -> Result<(), RepoError> {
        match authentic.array_windows().find(|[first, second]| first.conflicts_with(second)) {
            Some([first, second]) => Err(RepoError::Fork { first: first.name.clone(), second: second.name.clone() }),
            None => Ok(()),
        }
    }

    fn lost(&self, reason: String) -> LostBackup {
        LostBackup { epoch: self.writer.epoch, commit: self.name.clone(), number: self.number, reason }
    }
}

impl From<&ParentReference> for CommitName {
    fn from(parent: &ParentReference) -> Self {
        Self { name: parent.name().to_string(), number: parent.number, writer: parent.writer }
    }
}

/// A commit without its run list, which only the head needs and which would make memory quadratic in history.
struct ChainLink {
    info: BackupInfo,
    reference: ParentReference,
    parent: Option<ParentReference>,
}

/// The commits fetched so far; for those that do not authenticate, the reason.
type ChainLinks = BTreeMap<CommitName, Result<ChainLink, String>>;

/// Follows parent references from the head until it meets `unread`, the newest commit that was not fetched. Commits
/// outside the chain are ignored.
fn walk(
    head: &ParentReference,
    mut links: ChainLinks,
    unread: Option<&CommitName>,
) -> (Vec<BackupInfo>, Vec<LostBackup>) {
    let (mut backups, mut lost) = (Vec::new(), Vec::new());
    let mut next = Some((CommitName::from(head), None));
    while let Some((name, hash)) = next.filter(|(name, _)| unread.is_none_or(|unread| name < unread)) {
        let reason = match links.remove(&name) {
            Some(Ok(link)) if hash.is_none_or(|hash| hash == link.reference.hash) => {
                backups.push(link.info);
                next = link.parent.map(|parent| ((&parent).into(), Some(parent.hash)));
                continue;
            }
            Some(Ok(_)) => "hash does not match the next commit's parent reference".to_owned(),
            Some(Err(reason)) => reason,
            None => "missing".to_owned(),
        };
        lost.push(name.lost(reason));
        // Guess the parent. An older generation's commit with as high a number comes from a cluster that was fenced.
        let older = links.range(&name..).filter(|(other, _)| other.number < name.number);
        let parent = older.min_by_key(|(other, link)| (!other.number, link.is_err()));
        next = parent.map(|(parent, _)| (parent.clone(), None));
    }
    (backups, lost)
}

impl Shared {
    /// Reads a commit. The outer error is a site failure; the inner one describes why no copy is usable.
    async fn commit(&self, name: &CommitName) -> Result<Result<Head, String>, RepoError> {
        match Commit::read_logged(&self.site, &name.name, self.id, &self.keys, &self.damage).await {
            Ok((commit, reference)) => Ok(Ok(Head { commit, reference })),
            Err(error) if error.is_missing() => Ok(Err("missing".to_owned())),
            Err(error) if error.is_damage() => Ok(Err(error.reason())),
            Err(error) => Err(error),
        }
    }
}

impl Repository<Opened> {
    /// Reads all commits and verifies that they form one chain. Backups whose commit has no intact copy are
    /// [lost](Repository::lost).
    ///
    /// # Errors
    /// [`RepoError::Fork`], or a site request failed.
    pub async fn list(self) -> Result<Repository<Listed>, RepoError> {
        self.list_until(REQUESTS_MAX, |_, _| false).await
    }

    /// Reads only enough commits to find the head and detect a fork.
    pub(super) async fn list_recent(self) -> Result<Repository<Listed>, RepoError> {
        self.list_until(RECENT, |head, next| !head.conflicts_with(next)).await
    }

    /// Reads commits, newest first and `batch` at a time, until `is_enough(head, next commit)`.
    async fn list_until(
        self,
        batch: usize,
        is_enough: fn(&CommitName, &CommitName) -> bool,
    ) -> Result<Repository<Listed>, RepoError> {
        let sizes = mirror::list(&self.shared.site, COMMITS_PREFIX).await?;
        let names: Vec<_> = sizes.keys().filter_map(|name| CommitName::parse(name)).collect();
        let (mut head, mut links, mut authentic) = (None, ChainLinks::new(), Vec::new());
        for batch in names.chunks(batch) {
            if authentic.first().zip(batch.first()).is_some_and(|(head, next)| is_enough(head, next)) {
                break;
            }
            let commits = try_all(batch.iter().map(|name| self.shared.commit(name)).collect()).await?;
            for (name, read) in batch.iter().zip(commits) {
                let link = read.map(|read| {
                    let (reference, parent) = (read.reference.clone(), read.commit.parent.clone());
                    let info = BackupInfo::from_commit(&read.commit);
                    authentic.push(name.clone());
                    head.get_or_insert(read);
                    ChainLink { info, reference, parent }
                });
                links.insert(name.clone(), link);
            }
        }
        CommitName::check_no_fork(&authentic)?;

        let newer =
            links.iter().take_while(|(name, _)| authentic.first().is_none_or(|head| !head.conflicts_with(name)));
        let newer = newer.filter_map(|(name, link)| Some(name.lost(link.as_ref().err()?.clone())));
        let has_both_copies = |lost: &LostBackup| matches!(sizes.get(&lost.commit), Some([Some(_), Some(_)]));
        let (mut lost, suspects): (Vec<_>, Vec<_>) = newer.partition(has_both_copies);
        let mut backups = Vec::new();
        if let Some(Head { commit, reference }) = &head {
            let unread = names.get(links.len());
            let (reached, broken) = walk(reference, links, unread);
            backups.extend(reached.into_iter().filter(|backup| !commit.voids.contains(&backup.epoch)));
            lost.extend(broken.into_iter().filter(|backup| !commit.voids.contains(&backup.epoch)));
        }
        let (backups, lost, suspects) = (Arc::new(backups), Arc::new(lost), Arc::new(suspects));
        let state = Listed { head: head.map(Arc::new), backups, lost, suspects, names: Arc::new(names), local: None };
        Ok(Repository { shared: self.shared, state })
    }
}

impl BackupInfo {
    fn from_commit(commit: &Commit) -> Self {
        Self {
            epoch: commit.epoch(),
            set: commit.set,
            policy: commit.policy.clone(),
            commit: commit.name().to_string(),
            number: commit.number,
            roots: commit.roots.clone(),
            unreadable: commit.unreadable.clone(),
            snapshot_time: commit.snapshot_time,
            base: commit.base,
            totals: commit.totals,
            state: commit.state,
        }
    }
}

impl LostBackup {
    /// Returns the error to report when this backup is requested.
    #[must_use]
    pub fn error(&self) -> RepoError {
        RepoError::LostBackup { epoch: self.epoch, name: self.commit.clone(), reason: self.reason.clone() }
    }
}

impl Repository<Listed> {
    /// Returns the newest readable commit, if any.
    #[must_use]
    pub fn head(&self) -> Option<&Commit> {
        self.state.head.as_ref().map(|head| &head.commit)
    }

    /// Returns the parent reference for the next commit.
    #[must_use]
    pub fn head_reference(&self) -> Option<&ParentReference> {
        self.state.head.as_ref().map(|head| &head.reference)
    }

    /// Returns the backups whose commits were read, newest first: all of them after [`Repository::list`].
    #[must_use]
    pub fn backups(&self) -> &[BackupInfo] {
        &self.state.backups
    }

    /// Returns the backups whose commits are missing or damaged, newest first. Deletion of the newest commit leaves no
    /// trace and is not detected.
    #[must_use]
    pub fn lost(&self) -> &[LostBackup] {
        &self.state.lost
    }

    /// Returns single-copy objects that are named like a commit newer than the head but do not authenticate. Each is
    /// either a stray file or the damaged last copy of a newer backup.
    #[must_use]
    pub fn suspects(&self) -> &[LostBackup] {
        &self.state.suspects
    }

    /// Like [`Repository::at`], but first fetches the backup's commit if it has not been read yet.
    ///
    /// # Errors
    /// [`RepoError::LostBackup`] or [`RepoError::Missing`] if the commit has no intact copy, or a site request failed.
    pub async fn load(&mut self, backup: &CatalogEntry) -> Result<Backup, RepoError> {
        let CatalogEntry { set, epoch, .. } = *backup;
        match self.at(set, epoch) {
            Err(RepoError::NoBackup { .. }) => {}
            known => return known,
        }
        let mut failure =
            RepoError::Missing { name: format!("the commit of backup {epoch}"), needed_by: "a restore".into() };
        for name in Arc::clone(&self.state.names).iter().filter(|name| name.writer.epoch == epoch) {
            match self.shared.commit(name).await? {
                Ok(read) => {
                    let backups = Arc::make_mut(&mut self.state.backups);
                    let position = backups.partition_point(|newer| newer.number > name.number);
                    backups.insert(position, BackupInfo::from_commit(&read.commit));
                    return self.at(set, epoch);
                }
                Err(reason) => failure = name.lost(reason).error(),
            }
        }
        Err(failure)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use runtime::Seed;
    use site::{Memory, Site};
    use types::{Fence, Generation, Incarnation, NodeId, RepositoryId};
    use uuid::Uuid;

    use super::*;
    use crate::{KeyObject, PassphraseCost, RunReference, Table, Writer};

    const ID: RepositoryId = RepositoryId(Uuid::from_u128(7));

    fn writer(epoch: u64) -> Writer {
        let (generation, fence, node, incarnation) = (Generation(1), Fence(1), NodeId(1), Incarnation(1));
        Writer { generation, epoch: Epoch(epoch), fence, node, incarnation, sequence: 0 }
    }

    /// Builds a commit with one more run than its parent.
    fn commit(number: u64, parent: Option<ParentReference>) -> Commit {
        let run = |epoch| RunReference {
            table: Table::Inodes,
            level: 0,
            writer: writer(epoch),
            size: 1,
            hash: [0; 32],
            salt: [0; 16],
            rows: 1,
        };
        Commit {
            repository: ID,
            number,
            writer: writer(number),
            parent,
            set: SetId(1),
            policy: String::new(),
            definition_hash: [0; 32],
            roots: Vec::new(),
            unreadable: [].into(),
            snapshot_time: Timestamp::default(),
            base: None,
            runs: (1..=number).map(run).collect(),
            totals: CommitTotals::default(),
            voids: Vec::new(),
            state: None,
            earlier: Vec::new(),
        }
    }

    #[tokio::test]
    async fn retains_run_list_only_for_head() {
        let site = Site::over("memory", Arc::new(Memory::default()));
        let seed = Seed::fixed(1);
        let keys = KeyObject::create(ID, "a long passphrase", PassphraseCost::MIN, &seed).unwrap().keys.writer;
        let mut parent = None;
        for number in 1..=300 {
            let commit = commit(number, parent);
            let bytes = commit.seal(&keys, &seed).unwrap();
            parent = Some(commit.as_parent(&bytes));
            site.put_new(&commit.name().to_string(), bytes).await.unwrap();
        }
        let repository = Repository::new(&site, ID, keys, None);

        let listed = repository.list().await.unwrap();
        let numbers: Vec<u64> = listed.backups().iter().map(|backup| backup.number).collect();
        assert_eq!(numbers, (1..=300).rev().collect::<Vec<_>>());
        assert_eq!(listed.head().map(|head| head.runs.len()), Some(300));
    }
}
