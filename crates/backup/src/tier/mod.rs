//! The cloud tier: blocks whose only copy is in a repository (docs/protocols.md#block-locations).
//!
//! Tiering uploads nothing. [`CloudTier::tier`] finds a block that a backup has stored, downloads and verifies that
//! copy, and only then frees the replicas. [`CloudTier::read`] gets it back in one request, through a cache.

mod error;
mod read;
mod source;
mod verify;

pub use error::TierError;
pub use verify::TierOutcome;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use control::State;
use namespace::View;
use parking_lot::Mutex;
use runtime::{Clock, Files};
use serde::{Deserialize, Serialize};
use types::{Lin, Record, SetDefinition, SiteId, Timestamp};

use self::read::SlotCache;
use self::source::Connection;
use crate::run::dedup::IndexCache;
use crate::run::plan::{Membership, Piece};
use crate::{BlockSource, Keys, PlanError, Sites};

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

/// Returns those of `files` that a backup set includes. Blocks.
///
/// # Errors
/// A pattern is invalid, or the store failed.
pub fn members(view: &View, definition: &SetDefinition, files: Vec<Lin>) -> Result<Vec<Lin>, PlanError> {
    let mut set = Membership::new(view.clone(), definition)?;
    let mut members = Vec::new();
    for lin in files {
        members.extend((!set.links(lin)?.is_empty()).then_some(lin));
    }
    Ok(members)
}

/// Discards the pieces that are not known to be tiered to `site`. Blocks.
pub(crate) fn only_tiered(state: &dyn State, site: SiteId, pieces: Vec<Option<Piece>>) -> Vec<Option<Piece>> {
    let view = state.view().ok();
    let site_of = |piece: &Piece| {
        let Piece::Block(extent) = piece else { return None };
        Some(view.as_ref()?.block_location(extent.block).ok()??.cloud()?.site)
    };
    pieces.into_iter().map(|piece| piece.filter(|piece| site_of(piece) == Some(site))).collect()
}

/// The record that exempts a file or tree from tiering, named by its LIN. Backups save it, since recovery keeps LINs.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Pin;

impl Record for Pin {
    const KIND: &'static str = "tiering pin";
}

/// The record of when the cluster was recovered. Backups do not save last accesses, so every file counts as read then.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct AccessesReset(pub Timestamp);

impl AccessesReset {
    /// The name of the only such record.
    pub const NAME: &'static str = "recovery";
}

impl Record for AccessesReset {
    const KIND: &'static str = "reset of last accesses";
}
