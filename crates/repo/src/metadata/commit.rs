//! Commits. A backup exists once its commit object does (rule P22: commit in Raft first, then at the site).
//!
//! A commit lists every live run in the repository, so it alone suffices to read any backup up to it. It references its
//! parent by name and hash, which makes the chain tamper-evident.
//!
//! A commit is sealed only once. Raft stores the bytes, and every coordinator of the job uploads exactly those.

use std::collections::BTreeSet;

use bytes::Bytes;
use runtime::Seed;
use serde::{Deserialize, Serialize};
use site::Site;
use types::{Epoch, Lin, RepositoryId, SetId, Timestamp};

use crate::metadata::sealed::Kind;
use crate::mirror::{self, DamageLog};
use crate::names::{Name, Writer};
use crate::run::RunReference;
use crate::{RepoError, WriterKeys};

/// Commit format version.
pub const COMMIT_VERSION: u8 = 2;

pub(crate) const KIND: Kind =
    Kind { magic: b"HFcommt", version: COMMIT_VERSION, purpose: "holdfast repository commit v1" };

/// The decrypted contents of a commit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commit {
    /// Repository ID.
    pub repository: RepositoryId,
    /// Position in the chain, starting at 1.
    pub number: u64,
    /// The writer, which also supplies the commit's generation and epoch.
    pub writer: Writer,
    /// The previous commit; `None` for the first.
    pub parent: Option<ParentReference>,
    /// The backup set.
    pub set: SetId,
    /// Name of the policy that created the backup.
    pub policy: String,
    /// BLAKE3 of the set's definition. A backup is incremental only on a base with the same definition (rule P17).
    pub definition_hash: [u8; 32],
    /// The roots of the set.
    pub roots: Vec<RootRecord>,
    /// Files whose extents are incomplete because the source could not be read. If there are any, the backup is
    /// partial.
    pub unreadable: BTreeSet<Lin>,
    /// Cluster time at which the source snapshot was taken.
    pub snapshot_time: Timestamp,
    /// The base of an incremental backup; `None` for a full backup.
    pub base: Option<Epoch>,
    /// All runs that are live after this commit, sorted by table, level and writer.
    pub runs: Vec<RunReference>,
    /// Amounts added by this backup.
    pub totals: CommitTotals,
    /// Voided backups, whose rows readers must ignore (rule P21).
    pub voids: Vec<Epoch>,
    /// The saved cluster configuration.
    pub state: Option<StateReference>,
    /// The parent's [`Commit::catalog`], so that readers need not fetch older commits to choose a backup.
    pub earlier: Vec<CatalogEntry>,
}

/// Summary of a backup, repeated in every later commit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogEntry {
    /// Backup number.
    pub epoch: Epoch,
    /// Backup set.
    pub set: SetId,
    /// Policy name.
    pub policy: String,
    /// Total size of its upload objects in bytes.
    pub bytes_uploaded: u64,
}

/// Reference to the previous commit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParentReference {
    /// Position in the chain.
    pub number: u64,
    /// The commit's writer.
    pub writer: Writer,
    /// BLAKE3 of the sealed commit.
    pub hash: [u8; 32],
}

/// A root of a backup set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootRecord {
    /// The directory or file.
    pub lin: Lin,
    /// Absolute path in the source snapshot.
    pub path: Bytes,
}

/// Amounts that a backup added to the repository.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitTotals {
    /// Number of upload objects.
    pub objects: u64,
    /// Total size of the upload objects, in bytes.
    pub bytes_uploaded: u64,
    /// Uncompressed size of their blocks, in bytes.
    pub bytes_plain: u64,
    /// Rows by table, in the order of [`crate::Table::ALL`].
    pub rows: [u64; 5],
}

/// Reference to a saved cluster configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateReference {
    /// The object's writer.
    pub writer: Writer,
    /// Object size in bytes.
    pub size: u64,
    /// BLAKE3 of the sealed object.
    pub hash: [u8; 32],
}

impl ParentReference {
    /// Returns the parent's name.
    #[must_use]
    pub const fn name(&self) -> Name {
        Name::Commit { number: self.number, writer: self.writer }
    }
}

impl Commit {
    /// Returns the commit's object name.
    #[must_use]
    pub const fn name(&self) -> Name {
        Name::Commit { number: self.number, writer: self.writer }
    }

    /// Returns the backup number.
    #[must_use]
    pub const fn epoch(&self) -> Epoch {
        self.writer.epoch
    }

    /// Returns all non-voided backups up to and including this one, oldest first.
    #[must_use]
    pub fn catalog(&self) -> Vec<CatalogEntry> {
        let (policy, bytes_uploaded) = (self.policy.clone(), self.totals.bytes_uploaded);
        let own = CatalogEntry { epoch: self.epoch(), set: self.set, policy, bytes_uploaded };
        self.earlier.iter().cloned().chain([own]).filter(|entry| !self.voids.contains(&entry.epoch)).collect()
    }

    /// Reads whichever copy of a commit is intact. Also returns the reference for its child.
    ///
    /// # Errors
    /// Both copies are missing or fail [`Commit::open`], or a site request failed.
    pub async fn read(
        site: &Site,
        name: &str,
        repository: RepositoryId,
        keys: &WriterKeys,
    ) -> Result<(Self, ParentReference), RepoError> {
        Self::read_logged(site, name, repository, keys, &DamageLog::default()).await
    }

    pub(crate) async fn read_logged(
        site: &Site,
        name: &str,
        repository: RepositoryId,
        keys: &WriterKeys,
        log: &DamageLog,
    ) -> Result<(Self, ParentReference), RepoError> {
        let read = |copy: String| async move {
            let bytes = mirror::get(site, &copy).await?;
            let commit = Self::open(name, repository, keys, &bytes)?;
            let reference = commit.as_parent(&bytes);
            Ok((commit, reference))
        };
        mirror::read_either(name, log, read).await
    }

    /// Returns the reference that a child commit stores, given this commit's sealed bytes.
    #[must_use]
    pub fn as_parent(&self, bytes: &[u8]) -> ParentReference {
        ParentReference { number: self.number, writer: self.writer, hash: *blake3::hash(bytes).as_bytes() }
    }

    /// Compresses and encrypts the commit. The result is recorded in Raft, then uploaded as [`Commit::name`].
    ///
    /// # Errors
    /// [`RepoError::Limit`] if it exceeds 64 MiB.
    pub fn seal(&self, keys: &WriterKeys, seed: &Seed) -> Result<Bytes, RepoError> {
        let plain = postcard::to_stdvec(self).expect("commits are always serializable");
        KIND.seal(&self.name().to_string(), self.repository, keys, seed, &plain)
    }

    /// Decrypts and decodes a commit read from the site.
    ///
    /// # Errors
    /// [`RepoError::Damaged`] (also if the contents do not match `name`), [`RepoError::Version`] or
    /// [`RepoError::Foreign`].
    pub fn open(name: &str, repository: RepositoryId, keys: &WriterKeys, bytes: &[u8]) -> Result<Self, RepoError> {
        let plain = KIND.open(name, repository, keys, bytes)?;
        let commit: Self = postcard::from_bytes(&plain).map_err(|_| RepoError::damaged(name, "malformed commit"))?;
        let matches_name = commit.name().to_string() == name && commit.repository == repository;
        if matches_name { Ok(commit) } else { Err(RepoError::damaged(name, "contents do not match the object name")) }
    }
}
