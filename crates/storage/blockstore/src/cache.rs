//! The memory that the volumes of a node share.
//!
//! Long records bypass the page cache, which would triple the CPU time of a stream. Those that are read again are kept here.

use std::sync::Arc;

use block::FrameTable;
use bytes::Bytes;
use quick_cache::sync::DefaultLifecycle;
use quick_cache::{DefaultHashBuilder, OptionsBuilder, Weighter};
use tokio::sync::Semaphore;
use types::{BlockId, VolumeId};

use crate::index::Row;

/// The bookkeeping of one entry, in bytes.
const ENTRY_BYTES: u64 = 256;

/// The caches of a node's volumes. Clones share them.
#[derive(Clone, derive_more::Debug)]
#[debug("Cache {{ .. }}")]
pub struct Cache {
    /// The tables of the indexes, including their filters.
    pub(crate) index: rocksdb::Cache,
    pub(crate) records: Arc<quick_cache::sync::Cache<Key, Bytes, Length>>,
    /// The most blocks that may wait for their reader. One takes about 1 MiB.
    pub(crate) read_ahead_blocks: usize,
    /// The bytes that the buffers of read-ahead may still take. A single block keeps the whole buffer of its request allocated.
    pub(crate) read_ahead_bytes: Arc<Semaphore>,
}

/// Includes the block's row, so an entry is out of reach once the block is removed, rewritten or quarantined.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) enum Key {
    Payload(VolumeId, BlockId, Row),
    /// The start of the payload, with the frame table. It saves a short read one of its two seeks.
    Head(VolumeId, BlockId, Row),
}

#[derive(Clone)]
pub(crate) struct Length;

impl Weighter<Key, Bytes> for Length {
    fn weight(&self, _: &Key, bytes: &Bytes) -> u64 {
        bytes.len() as u64 + ENTRY_BYTES
    }
}

impl Cache {
    /// Creates the caches of a process that may use `memory_bytes`. Records get an eighth of that, and indexes a sixteenth.
    pub fn new(memory_bytes: u64) -> Self {
        let mut options = OptionsBuilder::new();
        options.shards(1).estimated_items_capacity((memory_bytes >> 20) as usize).weight_capacity(memory_bytes / 8);
        let options = options.build().expect("both capacities are set");
        let hasher = DefaultHashBuilder::default();
        let records = quick_cache::sync::Cache::with_options(options, Length, hasher, DefaultLifecycle::default());
        Self {
            index: rocksdb::Cache::new_lru_cache((memory_bytes / 16) as usize),
            records: Arc::new(records),
            read_ahead_blocks: (memory_bytes / (32 << 20)) as usize,
            read_ahead_bytes: Arc::new(Semaphore::new((memory_bytes / 8) as usize)),
        }
    }

    /// Keeps the head of a verified payload, if its record is long.
    pub(crate) fn keep_head(&self, volume: VolumeId, id: BlockId, row: Row, payload: &[u8]) {
        if let Some(head) = payload.get(..FrameTable::head_length_max(row.plain_length)).filter(|_| row.is_long()) {
            self.records.insert(Key::Head(volume, id, row), Bytes::copy_from_slice(head));
        }
    }
}

impl Default for Cache {
    /// Assumes 4 GiB of memory.
    fn default() -> Self {
        Self::new(4 << 30)
    }
}
