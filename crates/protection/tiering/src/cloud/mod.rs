//! The cloud tier: blocks whose only copy is in a repository (docs/protocols/storage-data.md#block-locations).
//!
//! Tiering uploads nothing. [`CloudTier::tier`] finds a block that a backup has stored, downloads and verifies that
//! copy, and only then frees the replicas. [`CloudTier::read`] gets it back in one request, through a cache.

mod error;
mod read;
mod source;
mod verify;

pub use error::TierError;
pub use source::{BlockIndex, Source};
pub use verify::TierOutcome;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use backup::{BlockSource, IndexCache, Keys, Sites};
use control::State;
use parking_lot::Mutex;
use runtime::{Clock, Files};
use types::SiteId;

use self::read::SlotCache;
use self::source::Connection;

/// What the cloud tier needs from its node.
#[derive(Clone)]
pub struct TierContext {
    /// The replicated state.
    pub state: Arc<dyn State>,
    /// Reads of replicas.
    pub blocks: Arc<dyn BlockSource>,
    /// The keystore.
    pub keys: Arc<dyn Keys>,
    /// Site access.
    pub sites: Arc<dyn Sites>,
    /// The time source.
    pub clock: Clock,
    /// The local file system.
    pub files: Files,
    /// Scratch directory. Its contents need not survive a restart.
    pub dir: PathBuf,
    /// The memory for downloaded blocks, in bytes.
    pub cache_bytes: u64,
}

/// One node's access to tiered blocks.
pub struct CloudTier {
    context: TierContext,
    index: IndexCache,
    connections: Mutex<BTreeMap<SiteId, Arc<Connection>>>,
    slots: SlotCache,
    /// Held while a failed read is recorded.
    reporting: futures::lock::Mutex<()>,
}

impl CloudTier {
    /// Creates the tier, which does no I/O until it is used.
    pub fn new(context: TierContext) -> Self {
        let index = IndexCache::new(context.files.clone(), context.dir.clone());
        let reporting = futures::lock::Mutex::new(());
        Self { index, reporting, connections: Mutex::default(), slots: read::new_cache(context.cache_bytes), context }
    }

    /// Returns the bytes in the cache.
    pub fn cached_bytes(&self) -> u64 {
        self.slots.weight()
    }
}
