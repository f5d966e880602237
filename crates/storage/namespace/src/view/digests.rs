//! The digests of blocks, against which repair and healing verify what they store
//! (docs/protocols/storage-data.md#block-integrity).

use types::{BlockId, BlockLocation, Digest, Extent};

use super::View;
use crate::blocks::mappings::uses;
use crate::error::Result;
use crate::schema::keys::KeyRange;
use crate::schema::rows::DigestPass;
use crate::schema::tables::Blocks;
use crate::storage::Read as _;

impl View {
    /// Returns the digest of a live block, or `None` if it has been freed or moved. `block` is the ID in its
    /// [`BlockLocation::Replicas`], which changes when the block moves.
    pub fn block_digest(&self, block: BlockId) -> Result<Option<Digest>> {
        Ok(self.rows.row::<Blocks>(&block)?.and_then(|row| row.digest))
    }

    /// Returns whether release 0.4.0 had no digest left to copy into the row of a block. Unless it had completed its pass, this may
    /// read the row of every block.
    pub fn has_all_digests(&self) -> Result<bool> {
        if self.progress.digest_pass == DigestPass::Complete {
            return Ok(true);
        }
        for row in self.rows.all::<Blocks>() {
            if row?.1.digest.is_none() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Saves [`Self::given_up_digest`] its search, if the block of an extent from this view was given up.
    pub fn cache_digest(&self, extent: &Extent) -> Result<()> {
        if self.block_location(extent.block)? == Some(BlockLocation::Lost) {
            self.rows.digests().insert(extent.block, extent.digest);
        }
        Ok(())
    }

    /// Returns the digest of a block that was given up, which only its extents record. Unless the digest is cached, this may read
    /// every extent of the head and the snapshots. Returns `None` if none uses the block, or once `is_cancelled` returns true.
    pub fn given_up_digest(&self, block: BlockId, is_cancelled: impl Fn() -> bool) -> Result<Option<Digest>> {
        if let Some(cached) = self.rows.digests().get(block) {
            return Ok(Some(cached));
        }
        for found in uses(&*self.rows, KeyRange::all()).take_while(|_| !is_cancelled()) {
            let extent = found?.row;
            if extent.block == block {
                return Ok(Some(extent.digest));
            }
        }
        Ok(None)
    }
}
