//! The writer's part of compaction.

use std::sync::Arc;

use runtime::BytePermit;
use types::BlockId;

use super::{Batch, NewRecord, Writer};
use crate::Result;
use crate::format::record::RecordHeader;
use crate::format::segment::SegmentNumber;
use crate::index::Row;

impl Writer {
    /// Rewrites live records at the end of the log and punches out the originals.
    ///
    /// Each block comes with the row that it was read from, and is skipped if that has changed. `tombstones` names the
    /// blocks whose live tombstones are in the segment `from`. The permit accounts for the memory of `blocks`.
    pub(crate) fn relocate(
        &mut self,
        from: SegmentNumber,
        blocks: Vec<(Row, NewRecord)>,
        tombstones: &[BlockId],
        _permit: BytePermit,
    ) -> Result<()> {
        let lengths = blocks.iter().map(|(row, _)| row.record_length());
        // Compaction frees more than it writes, so it may use half of the reserve. The other half is for removals and the
        // rest of the node.
        self.check_free(lengths.sum(), self.options.reserve_bytes / 2)?;
        let index = Arc::clone(&self.index);
        let mut batch = Batch::new(&index);
        let appended =
            self.append_blocks(blocks, &mut batch).and_then(|()| self.append_tombstones(from, tombstones, &mut batch));
        // Commit even after an error, so that no appended record leaks into the next batch.
        self.make_durable(batch).map_err(|failure| self.error(&failure))?;
        appended
    }

    /// Appends the blocks whose rows have not changed since they were read.
    fn append_blocks(&mut self, blocks: Vec<(Row, NewRecord)>, batch: &mut Batch<'_>) -> Result<()> {
        for (read, NewRecord { header, payload }) in blocks {
            if batch.changes.row(header.id)? == Some(read) {
                let row = self.append(header, &payload, batch)?;
                batch.changes.set(header.id, row)?;
                batch.dead.push(read);
                self.metrics.copied_bytes.inc_by(read.record_length());
            }
        }
        Ok(())
    }

    /// Appends the tombstones that are still live and still in segment `from`.
    fn append_tombstones(&mut self, from: SegmentNumber, ids: &[BlockId], batch: &mut Batch<'_>) -> Result<()> {
        for id in ids {
            if batch.changes.tombstone(*id)? == Some(from) {
                let tombstone = self.append(RecordHeader::tombstone(*id), &[], batch)?;
                batch.changes.remove(*id, tombstone.segment)?;
            }
        }
        Ok(())
    }

    pub(crate) fn forget(&self, segment: SegmentNumber) -> Result<()> {
        self.index.forget_segment(segment)?;
        self.metrics.segments_removed.inc();
        Ok(())
    }
}
