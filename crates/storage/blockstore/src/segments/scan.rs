//! Sequential scanning of a segment's records and damaged ranges, and torn tail detection.

use std::ops::Range;

use runtime::{File, FileError};

use crate::format::record::{RECORD_ALIGNMENT, RECORD_HEADER_LENGTH, RECORD_MAGIC, RecordHeader, RecordLocation};
use crate::format::segment::{SEGMENT_HEADER_LENGTH, SegmentHeader, SegmentId};
use crate::index::Row;

/// Buffer size for searching past damage and for rewriting the tail.
const SEARCH_BYTES: usize = 1 << 20;
/// Assumed allocation unit of the file system.
const PAGE_BYTES: u64 = 4096;

/// An open segment.
#[derive(Clone, Debug)]
pub(crate) struct Segment {
    pub(crate) id: SegmentId,
    pub(crate) file: File,
}

/// An item produced by [`Segment::scan`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ScanItem {
    /// A record with a valid header. Its payload has not been verified.
    Record { offset: u64, header: RecordHeader },
    /// A range without a valid record.
    Damage(Range<u64>),
}

impl Segment {
    /// Scans from the record boundary `from` to the end of the file. It stops after the first error.
    pub(crate) fn scan(&self, from: u64) -> Result<impl Iterator<Item = Result<ScanItem, FileError>>, FileError> {
        let end = self.file.len()?;
        let mut offset = from;
        Ok(std::iter::from_fn(move || {
            let found = (offset < end).then(|| self.read_item(offset, end))?;
            offset = found.as_ref().map_or(end, ScanItem::end);
            Some(found)
        }))
    }

    fn read_item(&self, offset: u64, end: u64) -> Result<ScanItem, FileError> {
        let mut bytes = [0; RECORD_HEADER_LENGTH];
        self.read(offset, &mut bytes)?;
        match RecordHeader::parse(&bytes, self.location(offset)) {
            Some(header) if header.record_length() <= end - offset => Ok(ScanItem::Record { offset, header }),
            _ => Ok(ScanItem::Damage(offset..self.next_record(offset + RECORD_ALIGNMENT, end)?.unwrap_or(end))),
        }
    }

    /// Returns the offset of the first incomplete record past the synced prefix, if any.
    pub(crate) fn torn_tail(&self, known_synced: u64) -> Result<Option<u64>, FileError> {
        for found in self.unsynced(known_synced)? {
            if !self.is_intact(found.begin())? {
                return Ok(Some(found.begin()));
            }
        }
        Ok(None)
    }

    /// Rewrites and syncs everything past the synced prefix.
    ///
    /// Those bytes may exist only in the page cache: the process was killed before its sync, or the sync failed and the
    /// kernel marked the pages clean, so that another sync would skip them. Rewriting reallocates any holes in the
    /// range; replay punches them again.
    pub(crate) fn make_durable(&self, known_synced: Option<u64>) -> Result<(), FileError> {
        let end = self.file.len()?;
        if known_synced.is_none() {
            self.rewrite(0..SEGMENT_HEADER_LENGTH.min(end))?;
        }
        let unsynced = self.unsynced(known_synced.unwrap_or(SEGMENT_HEADER_LENGTH))?;
        if let Some(first) = unsynced.first() {
            self.rewrite(first.begin()..end)?;
        }
        self.file.sync_data()
    }

    fn rewrite(&self, range: Range<u64>) -> Result<(), FileError> {
        for begin in range.clone().step_by(SEARCH_BYTES) {
            let length = (range.end - begin).min(SEARCH_BYTES as u64);
            let bytes = self.file.read_exact_at(begin, length as usize)?;
            self.file.write_all_at(begin, &bytes)?;
        }
        Ok(())
    }

    /// Returns the items past the highest synced offset in any record header: at most one batch.
    fn unsynced(&self, known_synced: u64) -> Result<Vec<ScanItem>, FileError> {
        let mut synced = known_synced;
        let mut unsynced = Vec::new();
        for found in self.scan(known_synced)? {
            let found = found?;
            if let ScanItem::Record { header, .. } = &found
                && header.synced_before > synced
            {
                synced = header.synced_before;
                unsynced.retain(|earlier: &ScanItem| earlier.begin() >= synced);
            }
            unsynced.push(found);
        }
        Ok(unsynced)
    }

    /// Returns whether an intact record starts at `offset`. I/O errors are propagated, so that unreadable data is never
    /// truncated.
    fn is_intact(&self, offset: u64) -> Result<bool, FileError> {
        let mut bytes = [0; RECORD_HEADER_LENGTH];
        self.file.read_at(offset, &mut bytes)?;
        let Some(header) = RecordHeader::parse(&bytes, self.location(offset)) else { return Ok(false) };
        let mut payload = vec![0; header.payload_length as usize];
        let read = self.file.read_at(offset + RECORD_HEADER_LENGTH as u64, &mut payload)?;
        let is_padded = self.file.len()? >= offset + header.record_length();
        Ok(is_padded && read == payload.len() && crc32fast::hash(&payload) == header.payload_crc)
    }

    /// Reads the segment header. Returns `None` if it is corrupt.
    pub(crate) fn read_header(&self) -> Result<Option<SegmentHeader>, FileError> {
        let mut bytes = [0; SEGMENT_HEADER_LENGTH as usize];
        self.read(0, &mut bytes)?;
        Ok(SegmentHeader::parse(&bytes))
    }

    /// Deallocates the pages that lie entirely within a record's payload. The header stays, so that scans can skip it.
    pub(crate) fn punch_payload(&self, row: &Row) -> Result<(), FileError> {
        let begin = (row.offset + RECORD_HEADER_LENGTH as u64).next_multiple_of(PAGE_BYTES);
        let end = (row.offset + row.record_length()) / PAGE_BYTES * PAGE_BYTES;
        if begin < end { self.file.punch_hole(begin, end - begin) } else { Ok(()) }
    }

    pub(crate) const fn location(&self, offset: u64) -> RecordLocation {
        RecordLocation { segment: self.id, offset }
    }

    /// Fills `buffer`, substituting zeros for unreadable pages. A bad sector then appears as ordinary damage and does
    /// not prevent the volume from opening.
    fn read(&self, offset: u64, buffer: &mut [u8]) -> Result<usize, FileError> {
        match self.file.read_at(offset, buffer) {
            Err(error) if error.is_eio() => self.read_pages(offset, buffer),
            result => result,
        }
    }

    fn read_pages(&self, mut offset: u64, buffer: &mut [u8]) -> Result<usize, FileError> {
        buffer.fill(0);
        let begin = offset;
        for page in buffer.chunks_mut(PAGE_BYTES as usize) {
            offset += match self.file.read_at(offset, page) {
                Err(error) if error.is_eio() => page.len(),
                result => result?,
            } as u64;
        }
        Ok(usize::try_from(offset - begin).expect("at most the buffer length was read"))
    }

    fn next_record(&self, from: u64, end: u64) -> Result<Option<u64>, FileError> {
        let mut buffer = vec![0; SEARCH_BYTES + RECORD_HEADER_LENGTH];
        for offset in (from..end).step_by(SEARCH_BYTES) {
            let read = self.read(offset, &mut buffer)?;
            let found = buffer.get(..read).and_then(|bytes| self.first_record(offset, bytes));
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// Returns the offset of the first valid header in `bytes`, which were read from `offset`.
    fn first_record(&self, offset: u64, bytes: &[u8]) -> Option<u64> {
        (0..bytes.len())
            .step_by(RECORD_ALIGNMENT as usize)
            .filter_map(|skipped| Some((offset + skipped as u64, bytes.get(skipped..)?)))
            .filter(|(_, rest)| rest.starts_with(&RECORD_MAGIC))
            .find(|(offset, rest)| RecordHeader::parse(rest, self.location(*offset)).is_some())
            .map(|(offset, _)| offset)
    }
}

impl ScanItem {
    pub(crate) const fn begin(&self) -> u64 {
        match self {
            Self::Record { offset, .. } => *offset,
            Self::Damage(range) => range.start,
        }
    }

    pub(crate) const fn end(&self) -> u64 {
        match self {
            Self::Record { offset, header } => *offset + header.record_length(),
            Self::Damage(range) => range.end,
        }
    }
}
