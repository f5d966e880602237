//! The digests of live blocks, against which repair and healing verify what they store
//! (docs/protocols/storage-data.md#block-integrity).
//!
//! These methods name a block by the ID in its [`BlockLocation::Replicas`], which changes when the block moves.

use std::collections::HashMap;

use types::{BlockId, BlockLocation, Digest, Extent};

use super::View;
use crate::blocks::mappings::uses;
use crate::error::StoreError;
use crate::schema::keys::KeyRange;
use crate::schema::tables::Locations;
use crate::storage::read::Read as _;

impl View {
    /// Returns a block's digest if it is cached. Does not block. A block is cached when it is published with a missing
    /// replica, and by the two methods below.
    pub fn cached_digest(&self, block: BlockId) -> Option<Digest> {
        self.rows.digests().get(block)
    }

    /// Caches the digest of an extent that was read from this view.
    pub fn cache_digest(&self, extent: &Extent) -> Result<(), StoreError> {
        match self.block_location(extent.block)? {
            Some(BlockLocation::Replicas { id, .. }) => self.rows.digests().insert(id, extent.digest),
            Some(BlockLocation::Lost) => self.rows.digests().insert(extent.block, extent.digest),
            Some(BlockLocation::Cloud(_)) | None => {}
        }
        Ok(())
    }

    /// Caches the digests of those blocks that an extent of the head or of a snapshot uses. Unless all are cached already,
    /// this may read every extent, so ask for many blocks at once. Stops early once `is_cancelled` returns true.
    pub fn search_digests(&self, blocks: Vec<BlockId>, is_cancelled: impl Fn() -> bool) -> Result<(), StoreError> {
        let unknown = blocks.into_iter().filter(|block| self.cached_digest(*block).is_none());
        // The keys are the IDs that extents use.
        let mut wanted: HashMap<_, _> = unknown.map(|block| (block, block)).collect();
        if wanted.is_empty() {
            return Ok(());
        }
        for row in self.rows.rows::<Locations>(KeyRange::all()).take_while(|_| !is_cancelled()) {
            if let (published, BlockLocation::Replicas { id, .. }) = row?
                && wanted.remove(&id).is_some()
            {
                wanted.insert(published, id);
            }
        }
        for found in uses(&*self.rows, KeyRange::all()) {
            let extent = found?.row;
            if let Some(block) = wanted.remove(&extent.block) {
                self.rows.digests().insert(block, extent.digest);
            }
            if wanted.is_empty() || is_cancelled() {
                break;
            }
        }
        Ok(())
    }
}
