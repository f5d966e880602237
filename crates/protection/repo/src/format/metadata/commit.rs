//! Commits. A change to a repository exists once its commit object does (commit in Raft first, then at the
//! site; see docs/protocols/protection-repository.md#commit-protocol).
//!
//! A commit references its [manifest](crate::Manifest) and its parent by hash, which makes the chain tamper-evident. It
//! is sealed only once. Raft stores the bytes, and every coordinator of the job uploads exactly those.

use std::time::Duration;

use bytes::Bytes;
use runtime::Seed;
use serde::{Deserialize, Serialize};
use types::{RepositoryId, Timestamp, encoding};

use crate::format::metadata::sealed::Kind;
use crate::mirror::{self};
use crate::names::{Name, Writer};
use crate::repository::Shared;
use crate::{ManifestReference, RepoError, Result, WriterKeys};

/// Commit format version.
pub const COMMIT_VERSION: u8 = 4;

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
    /// The newest prune commit before this one.
    pub previous_prune: Option<ParentReference>,
    /// What the commit does.
    pub kind: CommitKind,
    /// Cluster time at which it was written.
    pub time: Timestamp,
    /// The contents of the repository after it.
    pub manifest: ManifestReference,
    /// The longest soft-delete period in that manifest, so that a sweep need not read those of older commits.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub soft_delete: Duration,
}

/// What a commit does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommitKind {
    /// Adds a backup. It may also expire backups and merge runs.
    Backup,
    /// Holds, releases, deletes or undeletes backups, or changes the soft-delete period.
    Catalog,
    /// Removes unused rows and moves blocks. No backup was running
    /// (docs/protocols/protection-repository.md#mark-and-sweep).
    Prune,
    /// Starts a new generation (docs/protocols/protection-repository.md#repository-owner).
    Adopt,
}

/// Reference to an earlier commit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParentReference {
    /// Position in the chain.
    pub number: u64,
    /// The commit's writer.
    pub writer: Writer,
    /// BLAKE3 of the sealed commit.
    pub hash: [u8; 32],
}

/// A commit, and the reference that its child stores.
pub(crate) type OpenedCommit = (Commit, ParentReference);

impl ParentReference {
    /// Returns the commit's name.
    pub const fn name(&self) -> Name {
        Name::Commit { number: self.number, writer: self.writer }
    }
}

impl Commit {
    /// Returns the commit's object name.
    pub const fn name(&self) -> Name {
        Name::Commit { number: self.number, writer: self.writer }
    }

    /// Reads whichever copy of a commit is intact, and records a damaged one.
    pub(crate) async fn read(shared: &Shared, name: &str) -> Result<OpenedCommit> {
        let read =
            |copy: String| async move { Self::open_as_parent(shared, name, &mirror::get(&shared.site, &copy).await?) };
        mirror::read_either(&shared.site, name, &shared.damage, read).await
    }

    /// Like [`Self::open`], but also returns the reference for its child.
    pub(crate) fn open_as_parent(shared: &Shared, name: &str, bytes: &[u8]) -> Result<OpenedCommit> {
        let commit = Self::open(name, shared.id, &shared.keys, bytes)?;
        let hash = *blake3::hash(bytes).as_bytes();
        let reference = ParentReference { number: commit.number, writer: commit.writer, hash };
        Ok((commit, reference))
    }

    /// Compresses and encrypts the commit. The result is recorded in Raft, then uploaded as [`Commit::name`].
    ///
    /// # Errors
    /// [`RepoError::Limit`] if it exceeds 64 MiB.
    pub fn seal(&self, keys: &WriterKeys, seed: &Seed) -> Result<Bytes> {
        KIND.seal(&self.name().to_string(), self.repository, keys, seed, &encoding::encode(self))
    }

    /// Decrypts and decodes a commit read from the site.
    ///
    /// # Errors
    /// [`RepoError::Damaged`] (also if the contents do not match `name`), [`RepoError::Version`] or
    /// [`RepoError::Foreign`].
    pub fn open(name: &str, repository: RepositoryId, keys: &WriterKeys, bytes: &[u8]) -> Result<Self> {
        let plain = KIND.open(name, repository, keys, bytes)?;
        let commit: Self =
            encoding::decode(&plain).map_err(|error| RepoError::undecodable(name, &error, "malformed commit"))?;
        let matches_name = commit.name().to_string() == name && commit.repository == repository;
        if matches_name { Ok(commit) } else { Err(RepoError::damaged(name, "contents do not match the object name")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A reader that took it for damage would fall back to an older commit, and a sweep would trust that.
    #[test]
    fn commit_of_a_newer_release_is_not_damage() {
        let keys = WriterKeys::from_bytes(&[5; 96]).unwrap();
        let seed = Seed::fixed(1);
        let repository = RepositoryId(seed.uuid());
        let open = |field_mask: u64| {
            let sealed = KIND.seal("name", repository, &keys, &seed, &encoding::encode(&field_mask)).unwrap();
            Commit::open("name", repository, &keys, &sealed).unwrap_err()
        };
        assert!(open(1).is_damage());
        let error = open(1 << 63);
        assert!(matches!(error, RepoError::Newer { .. }) && !error.is_damage(), "{error}");
    }
}
