//! Scrubbing: verifies stored blocks in the background, to find corruption before a client does.

pub(crate) mod progress;

use types::{BlockId, PgId};

pub use self::progress::ScrubProgress;
use crate::BlockStoreError;
use crate::read::{Reader, ScrubDepth, verify};
use crate::store::BlockStore;

/// Result of one scrub step.
#[derive(Debug)]
pub struct ScrubReport {
    /// Blocks verified.
    pub blocks: u64,
    /// Stored bytes verified.
    pub bytes: u64,
    /// Blocks that are damaged, and now quarantined, or unreadable.
    pub bad: Vec<BadBlock>,
    /// Cursor for the next step, or `None` at the end of the pass.
    pub next: Option<BlockId>,
}

/// A block that must be repaired from another replica.
#[derive(Debug)]
pub struct BadBlock {
    /// The block.
    pub id: BlockId,
    /// Its placement group, or `None` if the block was concurrently removed.
    pub pg: Option<PgId>,
    /// The read or verification error.
    pub error: BlockStoreError,
}

impl BlockStore {
    /// Verifies up to `limit` blocks after `after`. Damaged blocks are quarantined and unreadable ones become suspect;
    /// both are reported. Quarantined blocks that turn out to be intact are released.
    pub async fn scrub(
        &self,
        after: Option<BlockId>,
        limit: usize,
        depth: ScrubDepth,
    ) -> Result<ScrubReport, BlockStoreError> {
        let scrubbed = self.read(move |reader| reader.scrub(after, limit, depth)).await?;
        self.metrics().scrubbed_blocks.inc_by(scrubbed.blocks);
        self.metrics().scrubbed_bytes.inc_by(scrubbed.bytes);
        Ok(scrubbed)
    }
}

impl Reader {
    /// Verifies blocks in ID order, which approximates their order on disk.
    fn scrub(&self, after: Option<BlockId>, limit: usize, depth: ScrubDepth) -> Result<ScrubReport, BlockStoreError> {
        let ids = self.index.all_ids(after, limit)?;
        let mut scrubbed = ScrubReport { blocks: 0, bytes: 0, bad: Vec::new(), next: None };
        for id in &ids {
            self.scrub_block(*id, depth, &mut scrubbed)?;
        }
        scrubbed.next = ids.last().copied().filter(|_| ids.len() == limit);
        Ok(scrubbed)
    }

    fn scrub_block(&self, id: BlockId, depth: ScrubDepth, scrubbed: &mut ScrubReport) -> Result<(), BlockStoreError> {
        let pg = self.index.row(id)?.map(|row| row.pg);
        match self.scrubbed_length(id, depth) {
            Ok(None) => {}
            Ok(Some(length)) => {
                scrubbed.blocks += 1;
                scrubbed.bytes += length;
            }
            Err(
                error @ (BlockStoreError::Damaged { .. }
                | BlockStoreError::Quarantined { .. }
                | BlockStoreError::Unreadable { .. }),
            ) => scrubbed.bad.push(BadBlock { id, pg, error }),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn scrubbed_length(&self, id: BlockId, depth: ScrubDepth) -> Result<Option<u64>, BlockStoreError> {
        let Some((row, stored)) = self.payload(id)? else { return Ok(None) };
        match verify(&row, &stored, depth) {
            Ok(()) => Ok(Some(stored.len() as u64)),
            Err(damage) => Err(self.damaged(id, row, damage)),
        }
    }
}
