//! A log segment file and its record index.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use runtime::{File, Files};
use tracing::warn;
use types::NodeId;

use super::LogError;
use super::fields::{is_sealed, seal, take_u64};
use super::record::{HEADER_LENGTH, Header, Location, Record};
use crate::raft::Position;

pub(super) const SEGMENT_HEADER_LENGTH: usize = 64;

const MAGIC: [u8; 4] = *b"HFLS";
pub(crate) const VERSION: u8 = 2;

/// One file of the log, holding consecutive records.
#[derive(Debug)]
pub(super) struct Segment {
    pub number: u64,
    node: NodeId,
    pub file: File,
    /// The entry immediately before this segment.
    pub previous: Option<Position>,
    pub origin: Origin,
    /// The position of the last record.
    pub last: Option<Position>,
    /// The length in bytes.
    pub end: u64,
    /// The synced length in bytes.
    pub synced: u64,
    /// The length of the file, which holds zeros after `end`.
    pub filled: u64,
    /// The index of the first entry; meaningless while the segment is empty.
    first: u64,
    /// The byte offset of each record. Empty in an old segment that nobody is reading.
    pub offsets: Vec<u32>,
}

/// A byte range of a segment that holds complete records.
#[derive(Clone, Debug)]
pub(super) struct Span {
    pub file: File,
    pub start: Location,
    pub length: usize,
}

/// Why a segment was created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// The previous segment was full.
    Continues,
    /// The log was purged up to or past its end; older segments are obsolete.
    Reset,
}

/// The entry immediately before a segment, and the segment's origin.
pub(super) type Beginning = (Option<Position>, Origin);

/// Whether a segment may end in a torn write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SegmentState {
    /// The last segment: corruption at its end may be a torn write.
    Active,
    /// Fully synced before the next segment was created.
    Sealed,
}

impl Segment {
    /// Durably creates an empty segment.
    pub fn create(files: &Files, dir: &Path, number: u64, node: NodeId, start: Beginning) -> Result<Self, LogError> {
        let (previous, origin) = start;
        let path = path_of(dir, number);
        files.write_atomic(&path, &encode_header(node, previous, origin), 0o600)?;
        Ok(Self::empty(number, node, files.open_write(&path)?, previous, origin))
    }

    fn empty(number: u64, node: NodeId, file: File, previous: Option<Position>, origin: Origin) -> Self {
        let end = SEGMENT_HEADER_LENGTH as u64;
        let offsets = Vec::new();
        Self { number, node, file, previous, origin, last: None, end, synced: end, filled: end, first: 0, offsets }
    }

    /// Opens a segment and verifies every record.
    pub fn open(files: &Files, path: &Path, number: u64, node: NodeId, state: SegmentState) -> Result<Self, LogError> {
        let bytes = Bytes::from(files.read(path)?);
        if bytes.len() < SEGMENT_HEADER_LENGTH {
            // Segments are created atomically with their header, so this is not a torn write.
            return Err(LogError::Damaged { path: path.into(), offset: bytes.len() as u64 });
        }
        let foreign = || LogError::Foreign { path: path.into(), what: "segment" };
        let (previous, origin) = decode_header(&bytes, node).ok_or_else(foreign)?;
        let mut segment = Self::empty(number, node, files.open_write(path)?, previous, origin);
        segment.scan(&bytes)?;
        if segment.end < bytes.len() as u64 {
            segment.truncate_torn_tail(&bytes, state)?;
        }
        match state {
            SegmentState::Active => segment.make_durable(&bytes)?,
            SegmentState::Sealed => segment.synced = segment.end,
        }
        Ok(segment)
    }

    /// Opens the sealed segment before `newer` by its header alone. Returns `None` if the two headers do not show which entries it has.
    pub fn open_unindexed(files: &Files, path: &Path, number: u64, newer: &Self) -> Option<Self> {
        let file = files.open_write(path).ok()?;
        let (previous, origin) = decode_header(&file.read_exact_at(0, SEGMENT_HEADER_LENGTH).ok()?, newer.node)?;
        let first = previous?.index.checked_add(1)?;
        let last = newer.previous.filter(|last| last.index >= first && number + 1 == newer.number)?;
        let end = file.len().ok()?;
        let empty = Self::empty(number, newer.node, file, previous, origin);
        Some(Self { first, last: Some(last), end, synced: end, filled: end, ..empty })
    }

    /// Returns whether the segment has the entry at `index`, but not its offset.
    pub fn lacks_offset_of(&self, index: u64) -> bool {
        self.offsets.is_empty() && self.last.is_some_and(|last| (self.first..=last.index).contains(&index))
    }

    pub fn synced_records(&self) -> Span {
        let start = self.location(SEGMENT_HEADER_LENGTH as u64);
        Span { file: self.file.clone(), start, length: self.synced.saturating_sub(start.offset) as usize }
    }

    /// Indexes the records up to the first invalid one.
    fn scan(&mut self, bytes: &Bytes) -> Result<(), LogError> {
        let start = self.location(0);
        while let Some((header, record)) = record_at(bytes, start, self.end) {
            if let Some(last) = self.last.or(self.previous).filter(|last| header.position.index != last.index + 1) {
                return Err(LogError::NotConsecutive { given: header.position.index, last: Some(last.index) });
            }
            self.push(header.position, record.length());
            self.synced = self.synced.max(u64::from(header.durable));
        }
        Ok(())
    }

    /// Rewrites and syncs the bytes not known to be durable.
    ///
    /// They may exist only in the page cache: the process was killed before syncing, or a sync failed, after which
    /// Linux marks the pages clean and later syncs skip them.
    fn make_durable(&mut self, bytes: &Bytes) -> Result<(), LogError> {
        let unsynced = usize::try_from(self.synced).ok().zip(usize::try_from(self.end).ok());
        let unsynced = unsynced.and_then(|(synced, end)| bytes.get(synced..end)).unwrap_or_default();
        if !unsynced.is_empty() {
            self.file.write_all_at(self.synced, unsynced)?;
            self.file.sync_data()?;
        }
        self.synced = self.end;
        Ok(())
    }

    /// Truncates a torn tail, or fails if the corruption is in synced data.
    fn truncate_torn_tail(&mut self, bytes: &Bytes, state: SegmentState) -> Result<(), LogError> {
        let damaged = LogError::Damaged { path: self.file.path().into(), offset: self.end };
        let rest = bytes.get(self.end as usize..).unwrap_or_default();
        if state == SegmentState::Sealed || was_durable(rest, self.location(self.end)) {
            return Err(damaged);
        }
        if rest.iter().any(|byte| *byte != 0) {
            warn!(segment = %self.file.path().display(), kept = self.end, dropped = rest.len(), "truncating torn write");
        }
        self.file.set_len(self.end)?;
        Ok(self.file.sync_data()?)
    }

    /// Indexes a record written at the end of the segment.
    pub fn push(&mut self, position: Position, length: usize) {
        if self.offsets.is_empty() {
            self.first = position.index;
        }
        self.offsets.push(u32::try_from(self.end).expect("segments are shorter than 4 GiB"));
        self.last = Some(position);
        self.end += length as u64;
        self.filled = self.filled.max(self.end);
    }

    /// Durably removes the records after `index`.
    ///
    /// The file is replaced rather than truncated in place. XFS zeroes the rest of the last page before it updates the
    /// length, so a power loss could leave zeros followed by old records, which would look like corruption of synced
    /// data.
    pub fn truncate_after(&mut self, files: &Files, index: Option<u64>) -> Result<(), LogError> {
        if self.lacks_offset_of(self.first) {
            self.offsets = self.synced_records().offsets(self.last)?;
        }
        let keep = index.map_or(0, |index| (index + 1).saturating_sub(self.first) as usize);
        let Some(&length) = self.offsets.get(keep) else { return Ok(()) };
        let last_offset = keep.checked_sub(1).and_then(|kept| self.offsets.get(kept));
        let last = last_offset.map(|&offset| self.header(offset.into())).transpose()?.map(|header| header.position);
        let path = self.file.path().to_owned();
        files.write_atomic(&path, &self.file.read_exact_at(0, length as usize)?, 0o600)?;
        self.file = files.open_write(&path)?;
        self.offsets.truncate(keep);
        self.end = u64::from(length);
        self.synced = self.end;
        self.filled = self.end;
        self.last = last;
        Ok(())
    }

    fn header(&self, offset: u64) -> Result<Header, LogError> {
        let bytes = self.file.read_exact_at(offset, HEADER_LENGTH)?;
        Header::decode(&bytes, self.location(offset))
            .ok_or_else(|| LogError::Damaged { path: self.file.path().into(), offset })
    }

    pub const fn location(&self, offset: u64) -> Location {
        Location { node: self.node, segment: self.number, offset }
    }

    pub fn first_index(&self) -> Option<u64> {
        self.last.map(|_| self.first)
    }

    /// Returns the span of this segment's entries in `from..until` and the index after it. The span is limited to about
    /// `bytes_max` but holds at least one entry.
    pub fn span(&self, from: u64, until: u64, bytes_max: usize) -> Option<(Span, u64)> {
        let at = |index: u64| Some(self.offsets.get(usize::try_from(index - self.first).ok()?).copied());
        if from < self.first || from - self.first >= self.offsets.len() as u64 {
            return None;
        }
        let start = u64::from(at(from)??);
        let known = self.first + self.offsets.len() as u64;
        let begin = |index: u64| if index == known { Some(self.end) } else { at(index)?.map(u64::from) };
        let mut next = until.min(known);
        while next > from + 1 && begin(next)? - start > bytes_max as u64 {
            next = from + (next - from).div_ceil(2);
        }
        let length = usize::try_from(begin(next)? - start).ok()?;
        Some((Span { file: self.file.clone(), start: self.location(start), length }, next))
    }
}

impl Span {
    /// Verifies that the records end with `last`, and returns their offsets.
    pub fn offsets(&self, last: Option<Position>) -> Result<Vec<u32>, LogError> {
        let records = self.read()?;
        let mut offsets = Vec::with_capacity(records.len());
        let mut offset = self.start.offset;
        for record in &records {
            offsets.push(u32::try_from(offset).expect("segments are shorter than 4 GiB"));
            offset += record.length() as u64;
        }
        let is_complete = records.last().map(|record| record.position) == last;
        if is_complete { Ok(offsets) } else { Err(LogError::Damaged { path: self.file.path().into(), offset }) }
    }

    /// Reads and verifies the records.
    pub fn read(&self) -> Result<Vec<Record>, LogError> {
        let bytes = Bytes::from(self.file.read_exact_at(self.start.offset, self.length)?);
        let mut records = Vec::new();
        let mut offset = 0;
        while offset < self.length {
            let damaged =
                || LogError::Damaged { path: self.file.path().into(), offset: self.start.advanced_by(offset).offset };
            let (_, record) = record_at(&bytes, self.start, offset as u64).ok_or_else(damaged)?;
            offset += record.length();
            records.push(record);
        }
        Ok(records)
    }
}

/// Decodes the record at `offset` in `bytes`, which begin at `start`, if it is intact.
pub(super) fn record_at(bytes: &Bytes, start: Location, offset: u64) -> Option<(Header, Record)> {
    let offset = usize::try_from(offset).ok()?;
    let header = Header::decode(bytes.get(offset..)?, start.advanced_by(offset))?;
    let body = offset.checked_add(HEADER_LENGTH)?;
    let end = body.checked_add(header.body_length as usize)?;
    (end <= bytes.len()).then(|| header.with_body(bytes.slice(body..end)))?.map(|record| (header, record))
}

/// Returns whether any record in `rest` shows that the data at `start`, where `rest` begins, had been synced.
pub(super) fn was_durable(rest: &[u8], start: Location) -> bool {
    Header::scan(rest, start).any(|header| u64::from(header.durable) > start.offset)
}

pub(super) fn path_of(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:016x}.log"))
}

/// Parses a segment file name.
pub(super) fn number_of(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".log").filter(|digits| digits.len() == 16)?;
    u64::from_str_radix(digits, 16).ok()
}

pub(super) fn encode_header(node: NodeId, previous: Option<Position>, origin: Origin) -> Vec<u8> {
    let flags = u8::from(previous.is_some()) | u8::from(origin == Origin::Reset) << 1;
    let position = previous.unwrap_or(Position { term: 0, leader: 0, index: 0 });
    let fields = [node.get(), position.index, position.term, position.leader];
    seal(&[MAGIC, [VERSION, flags, 0, 0]].concat(), &fields, SEGMENT_HEADER_LENGTH)
}

/// Returns the previous entry and the origin, if `bytes` begin with a valid header for `node`.
pub(super) fn decode_header(bytes: &[u8], node: NodeId) -> Option<Beginning> {
    let intact = is_sealed(bytes, SEGMENT_HEADER_LENGTH);
    let ours = bytes.get(..4)? == MAGIC && *bytes.get(4)? == VERSION && take_u64(bytes, 8)? == node.get();
    let position = Position { index: take_u64(bytes, 16)?, term: take_u64(bytes, 24)?, leader: take_u64(bytes, 32)? };
    let flags = *bytes.get(5)?;
    let origin = if flags & 2 == 0 { Origin::Continues } else { Origin::Reset };
    (intact && ours).then_some(((flags & 1 != 0).then_some(position), origin))
}
