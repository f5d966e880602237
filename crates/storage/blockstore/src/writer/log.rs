//! The append-only log formed by the segments.
//!
//! A failed write or sync makes the log read-only: the on-disk state is unknown, and a second sync would report success
//! for pages that the kernel has dropped. A write that fails with `ENOSPC` is instead rolled back to the last sync.
//! Synced records cannot be rolled back, so they are indexed before creating the next segment, which may fail too.

use std::sync::Arc;

use runtime::{FileError, FileOperation};

use crate::fault::FaultLatch;
use crate::format::record::RecordHeader;
use crate::format::segment::{SEGMENT_HEADER_LENGTH, SegmentHeader};
use crate::index::{Changes, Index, LogPosition, Row};
use crate::segments::{ActiveSegment, SegmentFiles};

/// Bounds the segments whose headers are replayed after a crash. A flush of the index costs a hard disk about eight seeks.
const SEGMENTS_PER_FLUSH: u64 = 4;

pub(crate) struct Log {
    segments: Arc<SegmentFiles>,
    active: ActiveSegment,
    segment_bytes: u64,
    failure: Option<WriteFault>,
    /// The fault, shared with other threads.
    pub(crate) fault: FaultLatch,
    syncs: u64,
}

/// Why a write was not made durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum WriteFault {
    /// The disk is full. Later writes may succeed.
    NoSpace { needed: u64 },
    /// The log is read-only until the volume is reopened.
    ReadOnly { reason: String },
}

impl Log {
    pub(crate) fn new(segments: Arc<SegmentFiles>, active: ActiveSegment, segment_bytes: u64) -> Self {
        Self { segments, active, segment_bytes, failure: None, fault: FaultLatch::default(), syncs: 0 }
    }

    pub(crate) const fn is_read_only(&self) -> bool {
        self.failure.is_some()
    }

    /// Resumes writing after recovery.
    pub(crate) fn resume(&mut self, active: ActiveSegment) {
        self.active = active;
        self.failure = None;
        self.fault.clear();
    }

    /// Returns whether a record of `more` bytes needs a new segment.
    pub(crate) fn is_full(&self, more: u64) -> bool {
        let length = self.active.length();
        length > SEGMENT_HEADER_LENGTH && length + more > self.segment_bytes
    }

    /// Appends a record to the active segment and returns its index row.
    pub(crate) fn append(&mut self, header: RecordHeader, payload: &[u8]) -> Result<Row, WriteFault> {
        self.check()?;
        let appended = self.active.append(header, payload);
        let offset = appended.map_err(|error| self.fail(&error, header.record_length()))?;
        Ok(Row::of(&header, self.active.number(), offset))
    }

    /// Syncs appended records, then commits `changes`. A failure is sticky until [`Log::make_durable`].
    pub(crate) fn commit(&mut self, mut changes: Changes<'_>) -> Result<(), WriteFault> {
        self.check()?;
        self.sync()?;
        let covered = changes.cover(self.covered()).and_then(|()| changes.commit());
        covered.map_err(|error| self.make_read_only(error.to_string()))
    }

    /// Closes the active segment, which must be fully committed, and starts the next.
    pub(crate) fn begin_segment(&mut self, index: &Index) -> Result<(), WriteFault> {
        let closed = self.active.number();
        let length = self.active.length();
        let id = self.segments.id(self.segments.next_number(Some(closed)));
        let header = SegmentHeader { id, previous_length: if id.number == closed.next() { length } else { 0 } };
        let segment = self.segments.create(header).map_err(|error| self.fail(&error, SEGMENT_HEADER_LENGTH))?;
        self.active = ActiveSegment::new(segment, SEGMENT_HEADER_LENGTH);
        if closed.0.is_multiple_of(SEGMENTS_PER_FLUSH) {
            index.begin_flush().map_err(|error| self.make_read_only(error.to_string()))?;
        }
        Ok(())
    }

    /// Switches to a new segment, or makes the log read-only. An unlinked file still accepts writes, which would be
    /// lost.
    pub(crate) fn abandon_lost_segment(&mut self, index: &Index) {
        let lost = self.active.number().0;
        // Any other failure has already made the log read-only.
        if let Err(WriteFault::NoSpace { .. }) = self.begin_segment(index).and_then(|()| self.commit(index.changes())) {
            self.make_read_only(format!("segment {lost} is lost and there is no space for a new one"));
        }
    }

    /// Commits appended records, or rolls them back if the disk is full.
    pub(crate) fn make_durable(&mut self, changes: Changes<'_>) -> Result<(), WriteFault> {
        let result = self.commit(changes);
        if let Some(WriteFault::NoSpace { .. }) = self.failure {
            self.failure = None;
            if let Err(error) = self.active.roll_back() {
                self.make_read_only(error.to_string());
            }
        }
        result
    }

    /// Returns the number of buffered bytes.
    pub(crate) fn unwritten(&self) -> u64 {
        self.active.unwritten()
    }

    /// Returns and resets the sync count.
    pub(crate) fn take_syncs(&mut self) -> u64 {
        std::mem::take(&mut self.syncs)
    }

    fn check(&self) -> Result<(), WriteFault> {
        self.failure.clone().map_or(Ok(()), Err)
    }

    fn sync(&mut self) -> Result<(), WriteFault> {
        if self.active.is_synced() {
            return Ok(());
        }
        self.syncs += 1;
        let needed = self.active.unwritten();
        self.active.sync().map_err(|error| self.fail(&error, needed))
    }

    /// Returns the end of the log.
    pub(crate) fn covered(&self) -> LogPosition {
        let id = self.segments.id(self.active.number());
        LogPosition { volume: id.volume, segment: id.number, offset: self.active.length() }
    }

    fn fail(&mut self, error: &FileError, needed: u64) -> WriteFault {
        if error.is_no_space() && error.operation != FileOperation::Sync {
            return self.failure.insert(WriteFault::NoSpace { needed }).clone();
        }
        self.make_read_only(error.to_string())
    }

    fn make_read_only(&mut self, reason: String) -> WriteFault {
        tracing::error!(%reason, "volume is now read-only");
        self.fault.set(&reason);
        self.failure.insert(WriteFault::ReadOnly { reason }).clone()
    }
}
