//! The segment open for appending.

use runtime::buffers::Buffer;
use runtime::{File, FileError};

use super::Segment;
use crate::format::record::{RECORD_ALIGNMENT, RecordHeader, RecordLocation};
use crate::format::segment::SegmentNumber;

/// Appends are buffered up to this size, which is a whole number of huge pages.
const BUFFER_BYTES: usize = 4 << 20;
/// A sync of at least this many bytes bypasses the page cache. Smaller ones are cheap, and likely to be read again soon.
const DIRECT_BYTES_MIN: u64 = 1 << 20;

/// The newest segment, with its write buffer and synced offset.
///
/// A full buffer is written even in the middle of a record. It then ends at a page boundary of the file, so that only the first
/// and the last page of a batch go through the page cache.
#[derive(Debug)]
pub(crate) struct ActiveSegment {
    segment: Segment,
    /// The appended bytes that follow offset `written`, after the padding. It has no memory while there are none.
    buffer: Buffer,
    written: u64,
    synced: u64,
}

impl ActiveSegment {
    /// Resumes a segment that has `length` bytes, all synced.
    pub(crate) fn new(segment: Segment, length: u64) -> Self {
        Self { segment, buffer: Buffer::default(), written: length, synced: length }
    }

    pub(crate) const fn number(&self) -> SegmentNumber {
        self.segment.id.number
    }

    /// Returns the length including buffered bytes.
    pub(crate) fn length(&self) -> u64 {
        self.written + self.unwritten()
    }

    /// Returns the number of buffered bytes.
    pub(crate) fn unwritten(&self) -> u64 {
        self.buffered().len() as u64
    }

    pub(crate) fn is_synced(&self) -> bool {
        self.synced == self.length()
    }

    /// Appends a record and returns its offset. It is durable only after [`ActiveSegment::sync`].
    ///
    /// After an error, a part of the record may remain until [`ActiveSegment::roll_back`].
    pub(crate) fn append(&mut self, header: RecordHeader, payload: &[u8]) -> Result<u64, FileError> {
        let offset = self.length();
        let header = RecordHeader { synced_before: self.synced, ..header };
        self.extend(&header.to_bytes(RecordLocation { segment: self.segment.id, offset }))?;
        self.extend(payload)?;
        let length = self.length() - offset;
        let zeros = length.next_multiple_of(RECORD_ALIGNMENT) - length;
        self.extend([0; RECORD_ALIGNMENT as usize].split_at(zeros as usize).0)?;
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
        self.buffer = Buffer::default();
        self.segment.file.set_len(self.synced)?;
        self.segment.file.sync_data()?;
        self.written = self.synced;
        Ok(())
    }

    /// Returns the number of unused bytes at the start of the buffer. They align the appended bytes in memory as they will be in
    /// the file, which direct I/O requires.
    const fn padding(&self) -> usize {
        (self.written % File::PAGE_LENGTH as u64) as usize
    }

    fn buffered(&self) -> &[u8] {
        self.buffer.get(self.padding()..).unwrap_or_default()
    }

    fn extend(&mut self, mut bytes: &[u8]) -> Result<(), FileError> {
        while !bytes.is_empty() {
            if self.buffer.len() == BUFFER_BYTES {
                self.write_out()?;
            }
            if self.buffer.is_empty() {
                self.buffer = Buffer::with_capacity(BUFFER_BYTES);
                self.buffer.resize(self.padding());
            }
            let (fitting, rest) = bytes.split_at(bytes.len().min(BUFFER_BYTES - self.buffer.len()));
            self.buffer.extend_from_slice(fitting);
            bytes = rest;
        }
        Ok(())
    }

    fn write_out(&mut self) -> Result<(), FileError> {
        match self.length() - self.synced >= DIRECT_BYTES_MIN {
            true => self.segment.file.write_direct_at(self.written, self.buffered())?,
            false => self.segment.file.write_all_at(self.written, self.buffered())?,
        }
        self.written = self.length();
        self.buffer = Buffer::default();
        Ok(())
    }
}
