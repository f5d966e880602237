//! The segment open for appending.

use runtime::FileError;

use super::Segment;
use crate::format::record::{RECORD_ALIGNMENT, RecordHeader, RecordLocation};
use crate::format::segment::SegmentNumber;

/// Appends are buffered up to this size.
const BUFFER_BYTES: usize = 4 << 20;

/// The newest segment, with its write buffer and synced offset.
#[derive(Debug)]
pub(crate) struct ActiveSegment {
    segment: Segment,
    /// Appended bytes that follow offset `written`.
    buffer: Vec<u8>,
    written: u64,
    synced: u64,
}

impl ActiveSegment {
    /// Resumes a segment that has `length` bytes, all synced.
    pub(crate) const fn new(segment: Segment, length: u64) -> Self {
        Self { segment, buffer: Vec::new(), written: length, synced: length }
    }

    pub(crate) const fn number(&self) -> SegmentNumber {
        self.segment.id.number
    }

    /// Returns the length including buffered bytes.
    pub(crate) const fn length(&self) -> u64 {
        self.written + self.buffer.len() as u64
    }

    /// Returns the number of buffered bytes.
    pub(crate) const fn unwritten(&self) -> u64 {
        self.buffer.len() as u64
    }

    pub(crate) const fn is_synced(&self) -> bool {
        self.synced == self.length()
    }

    /// Appends a record and returns its offset. It is durable only after [`ActiveSegment::sync`].
    pub(crate) fn append(&mut self, header: RecordHeader, payload: &[u8]) -> Result<u64, FileError> {
        let offset = self.length();
        let header = RecordHeader { synced_before: self.synced, ..header };
        self.buffer.extend_from_slice(&header.to_bytes(RecordLocation { segment: self.segment.id, offset }));
        self.buffer.extend_from_slice(payload);
        self.buffer.resize(self.buffer.len().next_multiple_of(RECORD_ALIGNMENT as usize), 0);
        if self.buffer.len() >= BUFFER_BYTES {
            self.write_out()?;
        }
        Ok(offset)
    }

    pub(crate) fn sync(&mut self) -> Result<(), FileError> {
        self.write_out()?;
        self.segment.file.sync_data()?;
        self.synced = self.written;
        Ok(())
    }

    /// Discards everything appended since the last sync.
    pub(crate) fn roll_back(&mut self) -> Result<(), FileError> {
        self.buffer.clear();
        self.segment.file.set_len(self.synced)?;
        self.segment.file.sync_data()?;
        self.written = self.synced;
        Ok(())
    }

    fn write_out(&mut self) -> Result<(), FileError> {
        self.segment.file.write_all_at(self.written, &self.buffer)?;
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }
}
