//! The segment open for appending.

use block::STORED_LENGTH_MAX;
use runtime::{File, FileError};

use super::Segment;
use crate::format::record::{RECORD_ALIGNMENT, RecordHeader, RecordLocation};
use crate::format::segment::SegmentNumber;

/// Appends are buffered up to this size.
const BUFFER_BYTES: usize = 4 << 20;
/// Room for a further record and for alignment, so that the buffer never moves.
const BUFFER_CAPACITY: usize = BUFFER_BYTES + STORED_LENGTH_MAX + 2 * File::PAGE_LENGTH;
/// Writes of at least this size bypass the page cache. Smaller ones are cheap, and likely to be read again soon.
const DIRECT_BYTES_MIN: usize = 1 << 20;

/// The newest segment, with its write buffer and synced offset.
#[derive(Debug)]
pub(crate) struct ActiveSegment {
    segment: Segment,
    /// `padding` unused bytes, then the appended bytes that follow offset `written`.
    buffer: Vec<u8>,
    /// Aligns the appended bytes in memory as they will be in the file, which direct I/O requires.
    padding: usize,
    written: u64,
    synced: u64,
}

impl ActiveSegment {
    /// Resumes a segment that has `length` bytes, all synced.
    pub(crate) const fn new(segment: Segment, length: u64) -> Self {
        Self { segment, buffer: Vec::new(), padding: 0, written: length, synced: length }
    }

    pub(crate) const fn number(&self) -> SegmentNumber {
        self.segment.id.number
    }

    /// Returns the length including buffered bytes.
    pub(crate) const fn length(&self) -> u64 {
        self.written + self.unwritten()
    }

    /// Returns the number of buffered bytes.
    pub(crate) const fn unwritten(&self) -> u64 {
        (self.buffer.len() - self.padding) as u64
    }

    pub(crate) const fn is_synced(&self) -> bool {
        self.synced == self.length()
    }

    /// Appends a record and returns its offset. It is durable only after [`ActiveSegment::sync`].
    pub(crate) fn append(&mut self, header: RecordHeader, payload: &[u8]) -> Result<u64, FileError> {
        let offset = self.length();
        if self.unwritten() == 0 {
            self.align_buffer();
        }
        let header = RecordHeader { synced_before: self.synced, ..header };
        self.buffer.extend_from_slice(&header.to_bytes(RecordLocation { segment: self.segment.id, offset }));
        self.buffer.extend_from_slice(payload);
        self.buffer.resize(self.padding + (self.unwritten().next_multiple_of(RECORD_ALIGNMENT)) as usize, 0);
        if self.unwritten() >= BUFFER_BYTES as u64 {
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
        self.buffer.truncate(self.padding);
        self.segment.file.set_len(self.synced)?;
        self.segment.file.sync_data()?;
        self.written = self.synced;
        Ok(())
    }

    /// Prepares the empty buffer for the bytes that follow offset `written`.
    fn align_buffer(&mut self) {
        self.buffer.clear();
        self.buffer.reserve(BUFFER_CAPACITY);
        let distance = self.written.wrapping_sub(self.buffer.as_ptr().addr() as u64);
        self.padding = (distance % File::PAGE_LENGTH as u64) as usize;
        self.buffer.resize(self.padding, 0);
    }

    fn write_out(&mut self) -> Result<(), FileError> {
        let (_, bytes) = self.buffer.split_at(self.padding);
        match bytes.len() >= DIRECT_BYTES_MIN {
            true => self.segment.file.write_direct_at(self.written, bytes)?,
            false => self.segment.file.write_all_at(self.written, bytes)?,
        }
        self.written += self.unwritten();
        self.buffer.truncate(self.padding);
        Ok(())
    }
}
