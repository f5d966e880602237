//! A commit together with its manifest, and building the next commit on it.

use runtime::Seed;
use site::Site;
use types::{CommitReference, CommitTicket, RepositoryId, Timestamp};

use super::commit::OpenedCommit;
use super::manifest::StoredManifest;
use crate::names::{Name, Writer};
use crate::repository::Shared;
use crate::{
    BackupInfo, Commit, CommitKind, HeadCopy, Manifest, ManifestReference, Opened, ParentReference, Repository, Result,
    WriterKeys,
};

/// A manifest extends a checkpoint of at least this many backups, by at most this many.
const CHECKPOINT_INTERVAL: usize = 64;

/// A commit and the repository's contents as of that commit.
#[derive(Clone, Debug)]
pub struct Head {
    /// The commit.
    pub commit: Commit,
    /// The reference that its child stores.
    pub reference: ParentReference,
    /// Its manifest, including the backups of the checkpoint.
    pub manifest: Manifest,
    /// The newest complete manifest, which may be the commit's own.
    checkpoint: ManifestReference,
    /// The number of backups in `checkpoint`.
    checkpoint_length: usize,
}

/// A commit under construction.
#[derive(Debug)]
pub struct NewCommit<'a> {
    /// The contents of the repository after the commit. Initially those of the parent.
    pub manifest: Manifest,
    parent: Option<&'a Head>,
    repository: RepositoryId,
    writer: Writer,
    kind: CommitKind,
    time: Timestamp,
}

impl Head {
    /// Reads the commit `name` and its manifest.
    pub async fn read(repository: &Repository<Opened>, name: &str) -> Result<Self> {
        let opened = Commit::read(&repository.shared, name).await?;
        Self::of_commit(&repository.shared, opened).await
    }

    /// Reads the manifest of a commit that is prepared, and may not be at the site yet.
    pub async fn prepared(repository: &Repository<Opened>, ticket: &CommitTicket) -> Result<Self> {
        let opened = Commit::open_as_parent(&repository.shared, &ticket.commit.name, &ticket.bytes)?;
        Self::of_commit(&repository.shared, opened).await
    }

    pub(crate) async fn of_commit(shared: &Shared, opened: OpenedCommit) -> Result<Self> {
        Self::with_copy(shared, opened, &HeadCopy::default()).await
    }

    /// Takes each manifest from `copy` if that has it, and else from the site.
    pub(crate) async fn with_copy(shared: &Shared, opened: OpenedCommit, copy: &HeadCopy) -> Result<Self> {
        let (commit, reference) = opened;
        let read = |manifest: ManifestReference| async move {
            match copy.get(&manifest.name().to_string()) {
                Some(bytes) => StoredManifest::open(shared, manifest, &bytes),
                None => StoredManifest::read(shared, manifest).await.map(|(stored, _)| stored),
            }
        };
        let stored = read(commit.manifest).await?;
        let mut manifest = stored.manifest;
        let mut checkpoint_length = manifest.backups.len();
        if let Some(checkpoint) = stored.checkpoint {
            let older = read(checkpoint).await?.manifest.backups;
            checkpoint_length = older.len();
            manifest.backups.splice(..0, older);
        }
        let checkpoint = stored.checkpoint.unwrap_or(commit.manifest);
        Ok(Self { commit, reference, manifest, checkpoint, checkpoint_length })
    }

    /// Makes the next commit write a complete manifest, so that it depends on no earlier one.
    pub(crate) fn without_checkpoint(self) -> Self {
        Self { checkpoint_length: 0, ..self }
    }

    /// Returns whether `newest`, the newest authentic commit at the site, can be an ancestor of this one or is this one.
    /// Otherwise somebody else has written to the repository.
    pub fn may_follow(&self, newest: Option<&str>) -> bool {
        let Some(newest) = newest else { return true };
        let Ok(name @ Name::Commit { number, writer }) = newest.parse() else { return false };
        let is_ancestor = |parent: &ParentReference| {
            name == parent.name() || (number < parent.number && writer.generation <= parent.writer.generation)
        };
        name == self.commit.name() || self.commit.parent.as_ref().is_some_and(is_ancestor)
    }

    /// Returns the manifest objects that make up [`Head::manifest`].
    pub fn manifests(&self) -> Vec<ManifestReference> {
        let mut manifests = vec![self.commit.manifest, self.checkpoint];
        manifests.dedup();
        manifests
    }

    /// Returns the newest prune commit, which may be this one.
    pub fn last_prune(&self) -> Option<&ParentReference> {
        if self.commit.kind == CommitKind::Prune { Some(&self.reference) } else { self.commit.previous_prune.as_ref() }
    }

    /// Returns the rest of `backups`, if they begin with those of the checkpoint and it is worth extending.
    fn after_checkpoint<'a>(&self, backups: &'a [BackupInfo]) -> Option<&'a [BackupInfo]> {
        let rest = backups.strip_prefix(self.manifest.backups.get(..self.checkpoint_length)?)?;
        (self.checkpoint_length >= CHECKPOINT_INTERVAL && rest.len() <= CHECKPOINT_INTERVAL).then_some(rest)
    }
}

impl<'a> NewCommit<'a> {
    /// Starts the child of `parent`, or the first commit. `time` is cluster time.
    pub fn after(
        parent: Option<&'a Head>,
        id: RepositoryId,
        writer: Writer,
        kind: CommitKind,
        time: Timestamp,
    ) -> Self {
        let manifest = parent.map(|parent| parent.manifest.clone()).unwrap_or_default();
        Self { manifest, parent, repository: id, writer, kind, time }
    }

    /// Returns the commit's time.
    pub const fn time(&self) -> Timestamp {
        self.time
    }

    /// Returns the commit's position in the chain.
    pub fn number(&self) -> u64 {
        self.parent.map_or(1, |parent| parent.commit.number.saturating_add(1))
    }

    /// Adds the backup that the commit's writer made. Sets its epoch and its commit's name and number.
    pub fn add_backup(&mut self, backup: BackupInfo) {
        self.add_numbered(BackupInfo { epoch: self.writer.epoch, ..backup });
    }

    /// Like [`Self::add_backup`], but keeps the backup's epoch.
    pub fn add_numbered(&mut self, backup: BackupInfo) {
        let number = self.number();
        let commit = Name::Commit { number, writer: self.writer }.to_string();
        self.manifest.last_backup = Some(number);
        self.manifest.backups.push(BackupInfo { commit, number, ..backup });
    }

    /// Uploads the manifest and seals the commit, which takes effect once the caller has uploaded the ticket.
    ///
    /// # Errors
    /// The manifest exceeds 64 MiB, or a site request failed.
    pub async fn prepare(self, site: &Site, keys: &WriterKeys, seed: &Seed) -> Result<CommitTicket> {
        let number = self.number();
        let Self { mut manifest, parent, repository, writer, kind, time } = self;
        manifest.backups.retain(|backup| !manifest.voids.contains(&backup.epoch));
        let mut checkpoint = None;
        if kind == CommitKind::Prune {
            // A prune commit is complete, so that all older manifests can be deleted.
            manifest.pruned = Some(number);
        } else if let Some(parent) = parent
            && let Some(rest) = parent.after_checkpoint(&manifest.backups)
        {
            (checkpoint, manifest.backups) = (Some(parent.checkpoint), rest.to_vec());
        }
        let target = Repository::with_keys(site, repository, keys);
        let commit = Commit {
            repository,
            number,
            writer,
            parent: parent.map(|parent| parent.reference.clone()),
            previous_prune: parent.and_then(Head::last_prune).cloned(),
            kind,
            time,
            soft_delete: manifest.soft_delete.longest_period(),
            manifest: StoredManifest { checkpoint, manifest }.put(&target.shared, writer, seed).await?,
        };
        let reference = CommitReference { number, name: commit.name().to_string() };
        Ok(CommitTicket { commit: reference, bytes: commit.seal(keys, seed)?, expired: Vec::new() })
    }
}
