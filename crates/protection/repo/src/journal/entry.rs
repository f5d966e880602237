//! Journal entries (`journal/`): one for each interval, chained by hash.

use std::time::Duration;

use bytes::Bytes;
use runtime::Seed;
use serde::{Deserialize, Serialize};
use types::{Lin, RepositoryId, Revision, SetDefinition, encoding};

use crate::format::metadata::sealed::Kind;
use crate::names::{Interval, Name};
use crate::repository::Shared;
use crate::{ObjectSummary, RepoError, Result, RootRecord, WriterKeys};

/// Journal entry format version.
pub(crate) const VERSION: u8 = 2;

const KIND: Kind = Kind { magic: b"HFjourn", version: VERSION, purpose: "holdfast repository journal v1" };

/// An entry, and the hash that its successor stores.
pub(crate) type OpenedEntry = (JournalEntry, [u8; 32]);

/// The decrypted contents of a journal entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalEntry {
    /// BLAKE3 of the previous sealed entry; `None` for the first.
    pub parent: Option<[u8; 32]>,
    /// The upload objects with the interval's rows and blocks, in the order in which they were packed.
    pub objects: Vec<ObjectSummary>,
    /// The cluster's revision at the end of the interval, which is at least every LIN.
    pub revision: Revision,
    /// The policy's setting for the length of an interval.
    pub period: Duration,
    /// What the set selects.
    pub definition: SetDefinition,
    /// The roots of the set.
    pub roots: Vec<RootRecord>,
    /// The number of inodes in the set.
    pub lins: u64,
    /// All extents of the set that the cluster could not read, by file and offset.
    pub unreadable: Vec<(Lin, u64)>,
}

impl JournalEntry {
    /// Compresses and encrypts the entry. The result authenticates only under the name of `interval`.
    ///
    /// # Errors
    /// [`RepoError::Limit`] if it exceeds 64 MiB.
    pub fn seal(&self, interval: Interval, repository: RepositoryId, keys: &WriterKeys, seed: &Seed) -> Result<Bytes> {
        KIND.seal(&Name::Journal(interval).to_string(), repository, keys, seed, &encoding::encode(self))
    }

    /// Decrypts an entry read from the site.
    pub(crate) fn open(shared: &Shared, name: &str, bytes: &[u8]) -> Result<OpenedEntry> {
        let entry = Self::decode(name, &KIND.open(name, shared.id, &shared.keys, bytes)?)?;
        Ok((entry, *blake3::hash(bytes).as_bytes()))
    }

    pub(crate) fn decode(name: &str, plain: &[u8]) -> Result<Self> {
        encoding::decode(plain).map_err(|error| RepoError::undecodable(name, &error, "malformed journal entry"))
    }
}
