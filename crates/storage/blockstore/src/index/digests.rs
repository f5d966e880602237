//! A temporary index from digests to block IDs. A key is a digest followed by an ID, and the values are empty.

use std::path::Path;

use rocksdb::WriteBatch;
use runtime::Files;
use types::{BlockId, Digest};

use super::Index;
use crate::Result;

/// A stored block that has this digest, or is a shard of a block that has it.
#[derive(Clone, Copy)]
pub(crate) struct DigestEntry {
    pub(crate) digest: Digest,
    pub(crate) id: BlockId,
}

impl DigestEntry {
    fn key(&self) -> Vec<u8> {
        [self.digest.0.as_slice(), self.id.to_bytes().as_slice()].concat()
    }
}

pub(crate) struct DigestIndex(Index);

impl DigestIndex {
    /// Creates an empty index in place of any earlier one.
    pub(crate) fn create(files: &Files, path: &Path) -> Result<Self> {
        files.remove_dir_all(path)?;
        Index::open(path, &rocksdb::Cache::new_lru_cache(32 << 20)).map(Self)
    }

    pub(crate) fn insert(&self, entries: &[DigestEntry]) -> Result<()> {
        let mut batch = WriteBatch::default();
        entries.iter().for_each(|entry| batch.put(entry.key(), b""));
        self.0.write(batch)
    }

    /// Returns the first `limit` blocks with a digest.
    pub(crate) fn find(&self, digest: Digest, limit: usize) -> Result<Vec<BlockId>> {
        self.0.ids_in(digest.0.to_vec(), &digest.0, limit)
    }

    /// Removes the first entry of a digest, and returns its block.
    pub(crate) fn take(&self, digest: Digest) -> Result<Option<BlockId>> {
        let Some(id) = self.find(digest, 1)?.pop() else { return Ok(None) };
        self.0.set(&DigestEntry { digest, id }.key(), None).map(|()| Some(id))
    }
}
