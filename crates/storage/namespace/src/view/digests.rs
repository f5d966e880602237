//! The digests of live blocks, against which repair and healing verify what they store
//! (docs/protocols/storage-data.md#block-integrity).
//!
//! These methods name a block by the ID in its [`BlockLocation::Replicas`], which changes when the block moves.

use std::collections::HashMap;

use types::{BlockId, BlockLocation, Digest, Extent};

use super::View;
use crate::blocks::mappings::uses;
use crate::error::Result;
use crate::schema::keys::KeyRange;
use crate::schema::rows::DigestPass;
use crate::schema::tables::{Blocks, Locations};
use crate::storage::Read as _;

impl View {
    /// Returns a block's digest if its row has it, or else if it is cached. A block is cached when it is published with a
    /// missing replica, and by [`Self::cache_digest`] and [`Self::search_digests`].
    pub fn block_digest(&self, block: BlockId) -> Result<Option<Digest>> {
        Ok(self.rows.row::<Blocks>(&block)?.and_then(|row| row.digest).or_else(|| self.rows.digests().get(block)))
    }

    /// Returns whether the row of every block that an extent uses has the digest.
    pub fn has_all_digests(&self) -> bool {
        self.progress.digest_pass == DigestPass::Complete
    }

    /// Caches the digest of an extent that was read from this view.
    pub fn cache_digest(&self, extent: &Extent) -> Result<()> {
        match self.block_location(extent.block)? {
            Some(BlockLocation::Replicas { id, .. }) => self.rows.digests().insert(id, extent.digest),
            Some(BlockLocation::Lost) => self.rows.digests().insert(extent.block, extent.digest),
            Some(BlockLocation::Cloud(_)) | None => {}
        }
        Ok(())
    }

    /// Caches the digests of those blocks that an extent of the head or of a snapshot uses. Unless all are known already,
    /// this may read every extent, so ask for many blocks at once. Stops early once `is_cancelled` returns true.
    pub fn search_digests(&self, blocks: Vec<BlockId>, is_cancelled: impl Fn() -> bool) -> Result<()> {
        // The keys are the IDs that extents use.
        let mut wanted = HashMap::new();
        for block in blocks {
            if self.block_digest(block)?.is_none() {
                wanted.insert(block, block);
            }
        }
        if wanted.is_empty() {
            return Ok(());
        }
        for row in self.rows.all::<Locations>().take_while(|_| !is_cancelled()) {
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
