//! The write side of the segment files.
//!
//! A segment is created atomically with its header, and synced before the next one is created, so only the last segment
//! can have a torn tail. Truncation removes segments newest first and purging oldest first, syncing the directory after
//! each. A purge past the end creates its new segment before removing the old ones. A crash therefore leaves either a
//! contiguous log, or leftover segments that [`Journal::open`] recognizes and removes.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::RwLock;
use runtime::Files;
use tracing::info;
use types::NodeId;

use super::LogError;
use super::record::{BODY_LENGTH_MAX, Record};
use super::segment::{Beginning, Origin, Segment, SegmentState, number_of, path_of};
use super::table::{RECENT_BYTES, SegmentTable};
use crate::raft::Position;

/// A small write that extends a segment is followed by zeros up to a multiple of this length. The syncs of the next writes
/// then change no file system metadata, which halves their time. PostgreSQL fills its log files for the same reason.
const FILL_LENGTH: u64 = 256 << 10;
/// Larger writes gain too little to write their bytes twice.
const FILLING_WRITE_MAX: usize = 32 << 10;

/// The sole writer of the segment files.
pub(super) struct Journal {
    files: Files,
    dir: PathBuf,
    node: NodeId,
    segment_bytes: u64,
    table: SharedTable,
    buffer: Vec<u8>,
}

/// The segment table. Readers never hold the lock during I/O.
pub(super) type SharedTable = Arc<RwLock<SegmentTable>>;

impl Journal {
    /// Creates an empty log in an empty directory.
    pub fn create(files: &Files, dir: &Path, node: NodeId, segment_bytes: u64) -> Result<Self, LogError> {
        files.create_dirs(dir)?;
        let segment = Segment::create(files, dir, 1, node, (None, Origin::Continues))?;
        Ok(Self::new(files, dir, node, segment_bytes, VecDeque::from([segment])))
    }

    /// Opens a log, truncating a torn tail and removing segments left by an interrupted purge.
    pub fn open(files: &Files, dir: &Path, node: NodeId, segment_bytes: u64) -> Result<Self, LogError> {
        let mut numbers = numbers_in(files, dir)?;
        let newest = numbers.pop_back().ok_or(LogError::Foreign { path: dir.into(), what: "directory" })?;
        let open = |number, state| Segment::open(files, &path_of(dir, number), number, node, state);
        let mut segments = VecDeque::from([open(newest, SegmentState::Active)?]);
        let mut following = 0;
        while segments.front().is_some_and(|oldest| oldest.origin == Origin::Continues) {
            let Some(number) = numbers.pop_back() else { break };
            let newer = segments.front().expect("starts with the newest segment");
            following += newer.end;
            let old = (following >= RECENT_BYTES)
                .then(|| Segment::open_unindexed(files, &path_of(dir, number), number, newer));
            let older = old.flatten().map_or_else(|| open(number, SegmentState::Sealed), Ok)?;
            check_contiguous(&older, newer)?;
            segments.push_front(older);
        }
        for number in numbers {
            info!(segment = number, "removing segment left by an interrupted purge");
            files.remove(&path_of(dir, number))?;
        }
        files.sync_dir(dir)?;
        Ok(Self::new(files, dir, node, segment_bytes, segments))
    }

    fn new(files: &Files, dir: &Path, node: NodeId, segment_bytes: u64, segments: VecDeque<Segment>) -> Self {
        let purged = segments.front().and_then(|first| first.previous);
        let table = Arc::new(RwLock::new(SegmentTable { segments, purged, ..SegmentTable::default() }));
        Self { files: files.clone(), dir: dir.to_owned(), node, segment_bytes, table, buffer: Vec::new() }
    }

    pub fn table(&self) -> SharedTable {
        Arc::clone(&self.table)
    }

    /// Writes records. They are readable immediately and durable after the next [`Journal::sync`].
    pub fn append(&mut self, records: &[Record]) -> Result<(), LogError> {
        let mut rest = records;
        while !rest.is_empty() {
            if self.table.read().segments.back().is_some_and(|active| active.end >= self.segment_bytes) {
                self.roll()?;
            }
            rest = self.append_to_active(rest)?;
        }
        Ok(())
    }

    /// Writes as many records as fit into the active segment and returns the rest.
    fn append_to_active<'a>(&mut self, records: &'a [Record]) -> Result<&'a [Record], LogError> {
        self.buffer.clear();
        let (file, start, synced, filled) = {
            let table = self.table.read();
            let active = table.segments.back().expect("a log has at least one segment");
            (active.file.clone(), active.location(active.end), active.synced, active.filled)
        };
        let durable = u32::try_from(synced).expect("segments are shorter than 4 GiB");
        let mut count = 0;
        for record in records {
            if count > 0 && start.advanced_by(self.buffer.len()).offset >= self.segment_bytes {
                break;
            }
            if record.body.len() > BODY_LENGTH_MAX {
                return Err(LogError::TooLarge { index: record.position.index, bytes: record.body.len() });
            }
            let location = start.advanced_by(self.buffer.len());
            record.encode(location, durable, &mut self.buffer);
            count += 1;
        }
        let (fitting, rest) = records.split_at(count);
        self.check_consecutive(fitting)?;
        let end = start.advanced_by(self.buffer.len()).offset;
        if end > filled && self.buffer.len() <= FILLING_WRITE_MAX {
            // Records fill a segment up to `segment_bytes`, so a sealed one has no zeros left.
            let filled = end.next_multiple_of(FILL_LENGTH).min(self.segment_bytes).max(end);
            self.buffer.resize((filled - start.offset) as usize, 0);
        }
        file.write_all_at(start.offset, &self.buffer)?;
        let mut table = self.table.write();
        table.active().filled = filled.max(start.advanced_by(self.buffer.len()).offset);
        for record in fitting {
            table.active().push(record.position, record.length());
        }
        Ok(rest)
    }

    fn check_consecutive(&self, records: &[Record]) -> Result<(), LogError> {
        let mut last = self.table.read().last().map(|last| last.index);
        for record in records {
            let given = record.position.index;
            if last.is_some_and(|last| given != last + 1) {
                return Err(LogError::NotConsecutive { given, last });
            }
            last = Some(given);
        }
        Ok(())
    }

    /// Makes all written records durable.
    pub fn sync(&mut self) -> Result<(), LogError> {
        let (file, end) = {
            let table = self.table.read();
            let active = table.segments.back().expect("a log has at least one segment");
            (active.file.clone(), active.end)
        };
        file.sync_data()?;
        self.table.write().active().synced = end;
        Ok(())
    }

    /// Seals the active segment and creates the next.
    fn roll(&mut self) -> Result<(), LogError> {
        self.sync()?;
        self.table.write().drop_old_indexes();
        let previous = self.table.read().last();
        self.add_segment((previous, Origin::Continues))
    }

    fn add_segment(&mut self, beginning: Beginning) -> Result<(), LogError> {
        let number = self.table.read().segments.back().map_or(1, |active| active.number + 1);
        let segment = Segment::create(&self.files, &self.dir, number, self.node, beginning)?;
        self.table.write().segments.push_back(segment);
        Ok(())
    }

    /// Durably removes all entries after `index`, or all entries if it is `None`.
    pub fn truncate_after(&mut self, index: Option<u64>) -> Result<(), LogError> {
        let keep =
            |segment: &Segment| index.is_some_and(|index| segment.first_index().is_some_and(|first| first <= index));
        let mut table = self.table.write();
        table.truncations += 1;
        while table.segments.len() > 1 && table.segments.back().is_some_and(|newest| !keep(newest)) {
            let newest = table.segments.pop_back().expect("length checked above");
            self.remove(&newest)?;
        }
        table.active().truncate_after(&self.files, index)
    }

    /// Detaches the segments that hold only entries up to `upto`, which may be past the end of the log. The caller must
    /// pass them to [`Journal::remove`] in order.
    pub fn detach(&mut self, upto: Position) -> Result<Vec<Segment>, LogError> {
        if self.table.read().last().is_none_or(|last| last.index <= upto.index) {
            self.add_segment((Some(upto), Origin::Reset))?;
        }
        let mut detached = Vec::new();
        let mut table = self.table.write();
        table.purged = table.purged.max(Some(upto));
        while table.segments.len() > 1 && table.segments.front().is_some_and(|oldest| is_before(oldest, upto)) {
            detached.extend(table.segments.pop_front());
        }
        Ok(detached)
    }

    /// Durably deletes a detached segment. Without a directory sync after each one, a crash could persist a later
    /// removal but not an earlier one, leaving a gap.
    pub fn remove(&self, segment: &Segment) -> Result<(), LogError> {
        self.files.remove(segment.file.path())?;
        Ok(self.files.sync_dir(&self.dir)?)
    }
}

/// Checks that `older` ends where `newer` begins. `older` was fully synced before `newer` was created, so if it ends
/// early it has lost data, even if all remaining records are intact.
fn check_contiguous(older: &Segment, newer: &Segment) -> Result<(), LogError> {
    let end = older.last.or(older.previous);
    if end == newer.previous {
        return Ok(());
    }
    let index = |position: Option<Position>| position.map(|position| position.index);
    if older.number + 1 == newer.number && index(end) < index(newer.previous) {
        return Err(LogError::Damaged { path: older.file.path().into(), offset: older.end });
    }
    Err(LogError::Gap { path: newer.file.path().into(), expected: index(older.last).unwrap_or(0) })
}

/// Returns whether a sealed segment has no entries after `upto`.
fn is_before(segment: &Segment, upto: Position) -> bool {
    segment.last.or(segment.previous).is_none_or(|last| last.index <= upto.index)
}

/// Lists the segment numbers in a directory in ascending order.
pub(super) fn numbers_in(files: &Files, dir: &Path) -> Result<VecDeque<u64>, LogError> {
    let entries = files.list(dir)?;
    Ok(entries.iter().filter_map(|entry| number_of(entry.name.to_str()?)).collect())
}
