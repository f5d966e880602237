//! Scrubbing: verifies stored blocks in the background, to find corruption before a client does.
//!
//! A pass follows the records of the segments, so the disk reads sequentially. Compaction moves blocks only to the end of
//! the log, so a pass misses none. Where the records of a segment cannot be followed, the index lists its remaining blocks.

pub(crate) mod progress;

use std::ops::Range;

use runtime::LastPage;
use types::{BlockId, PgId};

pub use self::progress::ScrubProgress;
use crate::format::segment::{SEGMENT_HEADER_LENGTH, SegmentNumber};
use crate::read::{Reader, verify};
use crate::sequential::{SEQUENTIAL_BYTES, Window};
use crate::store::BlockStore;
use crate::{BlockStoreError, Result};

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

impl ScrubReport {
    const fn checked(&self) -> usize {
        self.blocks as usize + self.bad.len()
    }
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
    /// Verifies the next `limit` blocks or about 8 MiB, or all the rest of a damaged segment. Damaged blocks are quarantined and
    /// unreadable ones become suspect; both are reported. Quarantined blocks that turn out to be intact are released.
    pub async fn scrub(&self, after: Option<ScrubCursor>, limit: usize) -> Result<ScrubReport> {
        let scrubbed = self.read(move |reader| reader.scrub(after, limit)).await?;
        self.inner.metrics.scrubbed_blocks.inc_by(scrubbed.blocks);
        self.inner.metrics.scrubbed_bytes.inc_by(scrubbed.bytes);
        Ok(scrubbed)
    }
}

impl Reader {
    fn scrub(&self, after: Option<ScrubCursor>, limit: usize) -> Result<ScrubReport> {
        let from = after.unwrap_or_default();
        let mut scrubbed = ScrubReport { blocks: 0, bytes: 0, bad: Vec::new(), next: None };
        let mut passed = 0;
        for segment in self.index.segments_after(from.segment.checked_sub(1).map(SegmentNumber)) {
            let (number, used) = segment?;
            let begin = if number.0 == from.segment { from.offset } else { SEGMENT_HEADER_LENGTH };
            if used.live_blocks + used.quarantined == 0 || begin >= used.length {
                continue;
            }
            let end = used.length.min(begin + SEQUENTIAL_BYTES);
            let mut offset = self.follow_records(number, begin..end, limit, &mut scrubbed)?;
            // Only the end of the window may cut a record off, and never the first.
            if scrubbed.checked() < limit && offset < end && (offset == begin || end == used.length) {
                for id in self.index.blocks_past(number, offset)? {
                    self.scrub_block(id, &mut scrubbed)?;
                }
                offset = used.length;
            }
            passed += end - begin;
            if scrubbed.checked() >= limit || passed >= SEQUENTIAL_BYTES {
                return Ok(ScrubReport { next: Some(ScrubCursor { segment: number.0, offset }), ..scrubbed });
            }
        }
        Ok(scrubbed)
    }

    /// Reads a range of a segment at once, and checks its blocks until the step has `limit`. Returns the offset reached, which is
    /// before the end also if the segment is damaged there.
    fn follow_records(
        &self,
        number: SegmentNumber,
        range: Range<u64>,
        limit: usize,
        scrubbed: &mut ScrubReport,
    ) -> Result<u64> {
        let mut offset = range.start;
        let window =
            self.segments.get(number).ok().and_then(|segment| Window::read(segment, range, &mut LastPage::default()));
        let Some(window) = window else { return Ok(offset) };
        while scrubbed.checked() < limit
            && let Some((header, _)) = window.record(offset)
        {
            if let Some(row) = self.index.row(header.id)?.filter(|row| row.location() == (number, offset)) {
                if window.block(header.id, &row).is_some_and(|block| verify(&row, &block.stored).is_ok()) {
                    self.suspects.remove(&row);
                    scrubbed.blocks += 1;
                    scrubbed.bytes += u64::from(row.payload_length);
                } else {
                    self.scrub_block(header.id, scrubbed)?;
                }
            }
            offset += header.record_length();
        }
        Ok(offset)
    }

    fn scrub_block(&self, id: BlockId, scrubbed: &mut ScrubReport) -> Result<()> {
        let pg = self.index.row(id)?.map(|row| row.pg);
        match self.scrubbed_length(id) {
            Ok(None) => {}
            Ok(Some(length)) => {
                scrubbed.blocks += 1;
                scrubbed.bytes += length;
            }
            Err(error) if error.is_bad_block() => scrubbed.bad.push(BadBlock { id, pg, error }),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn scrubbed_length(&self, id: BlockId) -> Result<Option<u64>> {
        let Some((row, stored)) = self.payload_on_disk(id)? else { return Ok(None) };
        verify(&row, &stored).map_err(|damage| self.damaged(id, row, damage))?;
        Ok(Some(stored.len() as u64))
    }
}
