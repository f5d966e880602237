//! Scrubbing: verifies stored blocks in the background, to find corruption before a client does.
//!
//! A pass follows the records of the segments, so the disk reads sequentially. Compaction moves blocks only to the end of
//! the log, so a pass misses none. Where the records of a segment cannot be followed, the index lists its remaining blocks.

pub(crate) mod progress;

use std::ops::Range;

use types::{BlockId, PgId};

pub use self::progress::ScrubProgress;
use crate::BlockStoreError;
use crate::format::segment::{SEGMENT_HEADER_LENGTH, SegmentNumber};
use crate::read::{Reader, verify};
use crate::segments::ScanItem;
use crate::store::BlockStore;

/// The position at which a pass continues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubCursor {
    /// The number of a segment.
    pub segment: u64,
    /// The offset of a record in it, in bytes.
    pub offset: u64,
}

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
    pub next: Option<ScrubCursor>,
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
    /// Verifies the next `limit` blocks on the disk, or all the rest of a damaged segment. Damaged blocks are quarantined and
    /// unreadable ones become suspect; both are reported. Quarantined blocks that turn out to be intact are released.
    pub async fn scrub(&self, after: Option<ScrubCursor>, limit: usize) -> Result<ScrubReport, BlockStoreError> {
        let scrubbed = self.read(move |reader| reader.scrub(after, limit)).await?;
        self.metrics().scrubbed_blocks.inc_by(scrubbed.blocks);
        self.metrics().scrubbed_bytes.inc_by(scrubbed.bytes);
        Ok(scrubbed)
    }
}

impl Reader {
    fn scrub(&self, after: Option<ScrubCursor>, limit: usize) -> Result<ScrubReport, BlockStoreError> {
        let (ids, next) = self.blocks_on_disk(after.unwrap_or_default(), limit)?;
        let mut scrubbed = ScrubReport { blocks: 0, bytes: 0, bad: Vec::new(), next };
        for id in ids {
            self.scrub_block(id, &mut scrubbed)?;
        }
        Ok(scrubbed)
    }

    /// Lists about `limit` blocks in disk order, and returns the position after them unless the log ends first.
    fn blocks_on_disk(
        &self,
        from: ScrubCursor,
        limit: usize,
    ) -> Result<(Vec<BlockId>, Option<ScrubCursor>), BlockStoreError> {
        let mut ids = Vec::new();
        for segment in self.index.segments_after(from.segment.checked_sub(1).map(SegmentNumber)) {
            let (number, used) = segment?;
            if used.live_blocks + used.quarantined == 0 {
                continue;
            }
            let begin = if number.0 == from.segment { from.offset } else { SEGMENT_HEADER_LENGTH };
            let mut offset = self.follow_records(number, begin..used.length, limit, &mut ids)?;
            if ids.len() < limit && offset < used.length {
                ids.extend(self.index.blocks_past(number, offset)?);
                offset = used.length;
            }
            if ids.len() >= limit {
                return Ok((ids, Some(ScrubCursor { segment: number.0, offset })));
            }
        }
        Ok((ids, None))
    }

    /// Adds the blocks in a range of a segment until there are `limit`. Returns the offset reached, which is before the end
    /// also if the segment is damaged there.
    fn follow_records(
        &self,
        number: SegmentNumber,
        range: Range<u64>,
        limit: usize,
        ids: &mut Vec<BlockId>,
    ) -> Result<u64, BlockStoreError> {
        let mut reached = range.start;
        let Ok(segment) = self.segments.get(number) else { return Ok(reached) };
        let Ok(mut records) = segment.scan(reached) else { return Ok(reached) };
        while reached < range.end
            && ids.len() < limit
            && let Some(Ok(ScanItem::Record { offset, header })) = records.next()
        {
            if self.index.row(header.id)?.is_some_and(|row| row.location() == (number, offset)) {
                ids.push(header.id);
            }
            reached = offset + header.record_length();
        }
        Ok(reached)
    }

    fn scrub_block(&self, id: BlockId, scrubbed: &mut ScrubReport) -> Result<(), BlockStoreError> {
        let pg = self.index.row(id)?.map(|row| row.pg);
        match self.scrubbed_length(id) {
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

    fn scrubbed_length(&self, id: BlockId) -> Result<Option<u64>, BlockStoreError> {
        let Some((row, stored)) = self.payload_on_disk(id)? else { return Ok(None) };
        match verify(&row, &stored) {
            Ok(()) => Ok(Some(stored.len() as u64)),
            Err(damage) => Err(self.damaged(id, row, damage)),
        }
    }
}
