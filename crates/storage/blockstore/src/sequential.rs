//! Reads many records with one request, for background work and read-ahead. It bypasses the page cache, and reports no damage: the caller reads
//! each block that is left out by itself.

use std::ops::Range;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use runtime::LastPage;
use types::BlockId;

use crate::format::record::{RECORD_HEADER_LENGTH, RecordHeader};
use crate::index::Row;
use crate::read::Reader;
use crate::segments::Segment;
use crate::{Result, StoredBlock};

/// A hard disk transfers this many bytes in about 50 ms: long beside a seek, and short enough for a client to wait.
pub(crate) const SEQUENTIAL_BYTES: u64 = 8 << 20;
/// Records that are at most this many bytes apart are read together.
const GAP_BYTES_MAX: u64 = 32 << 10;
/// Bounds the seeks of one read.
const RUNS_MAX: usize = 16;

/// A range of a segment, as the disk has it.
pub(crate) struct Window {
    segment: Segment,
    offset: u64,
    bytes: Bytes,
}

impl Window {
    pub(crate) fn read(segment: Segment, range: Range<u64>, page: &mut LastPage) -> Option<Self> {
        let bytes =
            segment.file.read_direct_after(page, range.start, range.end.checked_sub(range.start)? as usize).ok()?;
        Some(Self { segment, offset: range.start, bytes })
    }

    /// Returns the header and the unverified payload of the record at an offset of the segment, if all of it is in the window.
    pub(crate) fn record(&self, offset: u64) -> Option<(RecordHeader, Bytes)> {
        let rest = self.bytes.get(offset.checked_sub(self.offset)? as usize..)?;
        let header = RecordHeader::parse(rest, self.segment.location(offset))?;
        let payload = rest.get(RECORD_HEADER_LENGTH..)?.get(..header.payload_length as usize)?;
        Some((header, self.bytes.slice_ref(payload)))
    }

    /// Returns a block if it is live, and its record passes the CRC-32.
    pub(crate) fn block(&self, id: BlockId, row: &Row) -> Option<StoredBlock> {
        let (header, stored) = self.record(row.offset)?;
        let is_intact = row.is_live() && header.id == id && header.payload_crc == crc32fast::hash(&stored);
        is_intact.then_some(StoredBlock { pg: row.pg, digest: row.digest, stored })
    }
}

impl Reader {
    /// Stops after the block with which it reaches [`SEQUENTIAL_BYTES`], or earlier if the blocks are scattered.
    pub(crate) fn read_in_disk_order(
        &self,
        ids: Vec<BlockId>,
        page: &mut LastPage,
    ) -> Result<Vec<(BlockId, StoredBlock)>> {
        let mut rows = Vec::new();
        let mut bytes = 0;
        for id in ids {
            let row = self.index.row(id)?;
            if let Some(row) = row.filter(|row| bytes < SEQUENTIAL_BYTES && !self.suspects.contains(row)) {
                bytes += row.record_length();
                rows.push((id, row));
            }
        }
        rows.sort_by_key(|(_, row)| row.location());
        let end = |row: &Row| row.offset + row.record_length();
        let mut found = Vec::new();
        let runs =
            rows.chunk_by(|(_, row), (_, next)| row.segment == next.segment && next.offset <= end(row) + GAP_BYTES_MAX);
        for run in runs.take(RUNS_MAX) {
            if let Some(((_, first), (_, last))) = run.first().zip(run.last())
                && let Ok(segment) = self.segments.get(first.segment)
                && let Some(window) = Window::read(segment, first.offset..end(last), page)
            {
                found.extend(run.iter().filter_map(|(id, row)| Some((*id, window.block(*id, row)?))));
            }
            self.completed_reads.fetch_add(1, Ordering::Relaxed);
        }
        Ok(found)
    }
}
