//! Segment compaction: copies live records out of closed segments that are less than half live, then deletes the files.
//!
//! A pass visits closed segments oldest first, in steps paced by the caller. A segment's live records are the blocks
//! that the index points to, and the tombstones that still shadow a record in an older segment. Every copied block is
//! verified by its CRC-32. A corrupt block is quarantined and an unreadable one becomes suspect; either keeps the
//! segment in place until a later pass, after the block has been rewritten or read successfully.
//!
//! # Crash consistency
//!
//! 1. Append and sync the copies, update the index, then punch out the old records, as for any overwriting put. A crash
//!    leaves both records, and the later one wins.
//! 2. Once the segment has no live records, flush the index, so that no index recovered after a crash refers to it.
//! 3. Record the segment as retired. If the process crashes after this, the next open finishes the remaining steps.
//! 4. Drop the segment and its dead records from the index, along with tombstones that shadowed only those. Flush
//!    again, so that the index never mentions a deleted segment.
//! 5. Delete the file.
//!
//! A reader that races with compaction finds a hole or a missing file, repeats the index lookup and finds the copy.
//!
//! # Limits
//!
//! Each step reads a bounded number of bytes and records, charged to the write queue's budget. Compaction may use half
//! of the free space reserve.

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is deleted")]

use types::BlockId;

use crate::format::record::{RecordHeader, RecordKind};
use crate::format::segment::{SEGMENT_HEADER_LENGTH, SegmentNumber};
use crate::index::{Index, Row};
use crate::read::{Reader, read_record};
use crate::segments::{STEP_RECORDS, ScanItem, Segment};
use crate::store::BlockStore;
use crate::writer::NewRecord;
use crate::{BlockStoreError, Result};

/// Position within a compaction pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompactionCursor(Phase);

/// Result of one compaction step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionStep {
    /// Bytes of records copied.
    pub copied_bytes: u64,
    /// Segments deleted.
    pub segments_removed: u64,
    /// Cursor for the next step, or `None` at the end of the pass.
    pub next: Option<CompactionCursor>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Finding the next sparse segment.
    Search { after: Option<SegmentNumber> },
    /// Copying live records.
    Copy { segment: SegmentNumber, offset: u64 },
    /// Dropping a retired segment's dead records from the index.
    Forget { segment: SegmentNumber, offset: u64 },
}

/// Live records read in one step.
#[derive(Default)]
struct LiveRecords {
    blocks: Vec<(Row, NewRecord)>,
    tombstones: Vec<BlockId>,
    bytes: u64,
    /// Offset to resume at, or `None` at the end of the segment.
    next: Option<u64>,
    /// Error for a block that could not be copied.
    bad: Option<BlockStoreError>,
}

impl BlockStore {
    /// Runs one compaction step, copying about `bytes_max` bytes. Pass `None` to start a pass. A failed step can be
    /// retried, and a pass can be abandoned at any point.
    ///
    /// # Errors
    /// The reserve is exhausted, the volume is not writable, or I/O failed.
    pub async fn compact(&self, cursor: Option<CompactionCursor>, bytes_max: u64) -> Result<CompactionStep> {
        let _exclusive = self.inner.compactions.acquire().await;
        match cursor.map_or(Phase::Search { after: None }, |cursor| cursor.0) {
            Phase::Search { after } => self.search(after).await,
            Phase::Copy { segment, offset } => self.copy(segment, offset, bytes_max).await,
            Phase::Forget { segment, offset } => self.forget(segment, offset).await,
        }
    }

    async fn search(&self, after: Option<SegmentNumber>) -> Result<CompactionStep> {
        let found = self.read(move |reader| next_sparse(&reader.index, after)).await?;
        let copy = found.map(|segment| Phase::Copy { segment, offset: SEGMENT_HEADER_LENGTH });
        Ok(copy.map(CompactionStep::next).unwrap_or_default())
    }

    async fn copy(&self, segment: SegmentNumber, offset: u64, bytes_max: u64) -> Result<CompactionStep> {
        let permit = self.inner.in_flight.acquire(bytes_max).await;
        let read = self.read(move |reader| LiveRecords::read(reader, segment, offset, bytes_max)).await;
        let Some(live) = self.skip_unreadable(segment, read)? else {
            return Ok(CompactionStep::after_segment(segment));
        };
        let LiveRecords { blocks, tombstones, bytes, next, bad } = live;
        if !blocks.is_empty() || !tombstones.is_empty() {
            self.write(move |writer| writer.relocate(segment, blocks, &tombstones, permit)).await?;
        }
        let next = match (bad, next) {
            (Some(error), _) => {
                tracing::warn!(volume = %self.volume(), segment = segment.0, %error, "bad block; skipping segment");
                Phase::Search { after: Some(segment) }
            }
            (None, Some(offset)) => Phase::Copy { segment, offset },
            (None, None) => self.retire(segment).await?,
        };
        Ok(CompactionStep { copied_bytes: bytes, ..CompactionStep::next(next) })
    }

    /// Retires a segment, unless it has live records that the scan missed.
    async fn retire(&self, segment: SegmentNumber) -> Result<Phase> {
        let is_retired = self.read(move |reader| reader.retire(segment)).await?;
        if is_retired {
            return Ok(Phase::Forget { segment, offset: SEGMENT_HEADER_LENGTH });
        }
        self.handle_unscanned(segment).await?;
        Ok(Phase::Search { after: Some(segment) })
    }

    /// Handles live records that a scan cannot find because their headers are corrupt. Blocks are read through the
    /// index, which quarantines corrupt ones; tombstones are rewritten from the index.
    async fn handle_unscanned(&self, segment: SegmentNumber) -> Result<()> {
        let read = self.read(move |reader| {
            for id in reader.index.blocks_past(segment, 0)? {
                if let Err(error) = reader.payload(id) {
                    tracing::warn!(segment = segment.0, %error, "bad block; skipping segment");
                }
            }
            reader.index.tombstones_in(segment)
        });
        let tombstones = read.await?;
        let permit = self.inner.in_flight.acquire(0).await;
        self.write(move |writer| writer.relocate(segment, Vec::new(), &tombstones, permit)).await
    }

    async fn forget(&self, segment: SegmentNumber, offset: u64) -> Result<CompactionStep> {
        let read = self.read(move |reader| reader.segments.block_ids(segment, offset)).await;
        let Some((ids, next)) = self.skip_unreadable(segment, read)? else {
            return Ok(CompactionStep::after_segment(segment));
        };
        self.write(move |writer| writer.index.drop_dead_records(segment, &ids)).await?;
        if let Some(offset) = next {
            return Ok(CompactionStep::next(Phase::Forget { segment, offset }));
        }
        self.write(move |writer| writer.forget(segment)).await?;
        self.read(move |reader| reader.segments.remove_retired(&reader.index, segment)).await?;
        tracing::debug!(volume = %self.volume(), segment = segment.0, "deleted compacted segment");
        Ok(CompactionStep { segments_removed: 1, ..CompactionStep::after_segment(segment) })
    }

    /// Turns a file error into `None`, so that one unreadable or lost segment does not stop the pass.
    fn skip_unreadable<T>(&self, segment: SegmentNumber, read: Result<T>) -> Result<Option<T>> {
        match read {
            Err(BlockStoreError::File(error)) => {
                tracing::warn!(volume = %self.volume(), segment = segment.0, %error, "skipping unreadable segment");
                Ok(None)
            }
            read => read.map(Some),
        }
    }
}

impl CompactionStep {
    fn next(phase: Phase) -> Self {
        Self { next: Some(CompactionCursor(phase)), ..Self::default() }
    }

    fn after_segment(segment: SegmentNumber) -> Self {
        Self::next(Phase::Search { after: Some(segment) })
    }
}

impl LiveRecords {
    fn read(reader: &Reader, number: SegmentNumber, from: u64, bytes_max: u64) -> Result<Self> {
        let segment = reader.segments.get(number)?;
        let mut live = Self::default();
        for found in segment.scan(from)?.take(STEP_RECORDS) {
            let found = found?;
            if let ScanItem::Record { offset, header } = &found {
                live.collect(reader, &segment, *offset, header)?;
            }
            live.next = Some(found.end());
            if live.bytes >= bytes_max || live.bad.is_some() {
                return Ok(live);
            }
        }
        let end = segment.file.len()?;
        live.next = live.next.filter(|next| *next < end);
        Ok(live)
    }

    /// Collects the record if it is live.
    fn collect(&mut self, reader: &Reader, segment: &Segment, offset: u64, header: &RecordHeader) -> Result<()> {
        let id = header.id;
        let number = segment.id.number;
        if header.kind == RecordKind::Tombstone {
            self.tombstones.extend(reader.index.tombstone(id)?.filter(|location| *location == number).map(|_| id));
            return Ok(());
        }
        let is_live = |row: &Row| row.is_live() && row.location() == (number, offset);
        let Some(row) = reader.index.row(id)?.filter(is_live) else { return Ok(()) };
        match read_record(segment, id, &row, false) {
            Ok(payload) => {
                self.bytes += row.record_length();
                self.blocks.push((row, NewRecord { header: *header, payload }));
            }
            // If the row has changed, the block was concurrently removed or replaced.
            Err(failure) if reader.index.row(id)? == Some(row) => self.bad = Some(reader.failed(id, row, failure)),
            Err(_) => {}
        }
        Ok(())
    }
}

impl Reader {
    /// Retires a closed segment if it has no live records. A closed segment never gains live records.
    fn retire(&self, number: SegmentNumber) -> Result<bool> {
        if !self.index.segment_use(number)?.is_dead() {
            return Ok(false);
        }
        self.index.flush()?;
        self.segments.retire(number)?;
        Ok(true)
    }
}

/// Returns the first closed segment after `after` that is less than half live.
fn next_sparse(index: &Index, after: Option<SegmentNumber>) -> Result<Option<SegmentNumber>> {
    let Some(covered) = index.covered()? else { return Ok(None) };
    for found in index.segments_after(after) {
        let (number, used) = found?;
        if number < covered.segment && used.is_sparse() {
            return Ok(Some(number));
        }
    }
    Ok(None)
}
