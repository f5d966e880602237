//! Crash and corruption tests for the journal.

mod writing;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use runtime::{FileHook, FileOperation, Files};
use tempfile::TempDir;
use types::NodeId;

use super::LogError;
use super::journal::Journal;
use super::record::{HEADER_LENGTH, Kind, Record};
use super::segment::{SEGMENT_HEADER_LENGTH, path_of};
use super::table::{RECENT_BYTES, SegmentTable};
use crate::raft::position::Position;

const NODE: NodeId = NodeId(1);
const BODY: usize = 16;
const RECORD: u64 = (HEADER_LENGTH + BODY) as u64;
const HEADER: u64 = SEGMENT_HEADER_LENGTH as u64;

fn position(index: u64) -> Position {
    Position { term: 1, leader: 1, index }
}

fn record(index: u64) -> Record {
    Record { position: position(index), kind: Kind::Batch, body: Bytes::from(format!("body {index:>11}")) }
}

fn records(range: std::ops::Range<u64>) -> Vec<Record> {
    range.map(record).collect()
}

/// A log directory with a fixed number of records per segment.
struct Log {
    dir: TempDir,
    segment_bytes: u64,
}

impl Log {
    fn new(per_segment: u64) -> Self {
        Self { dir: tempfile::tempdir().unwrap(), segment_bytes: HEADER + per_segment * RECORD }
    }

    fn path(&self) -> &Path {
        self.dir.path()
    }

    fn create(&self) -> Journal {
        Journal::create(&Files::real(), self.path(), NODE, self.segment_bytes).unwrap()
    }

    fn open(&self) -> Result<Journal, LogError> {
        Journal::open(&Files::real(), self.path(), NODE, self.segment_bytes)
    }

    fn segment(&self, number: u64) -> PathBuf {
        path_of(self.path(), number)
    }

    fn segments(&self) -> usize {
        Files::real().list(self.path()).unwrap().len()
    }

    fn bytes(&self, number: u64) -> Vec<u8> {
        Files::real().read(&self.segment(number)).unwrap()
    }

    fn replace(&self, number: u64, bytes: &[u8]) {
        Files::real().write_atomic(&self.segment(number), bytes, 0o600).unwrap();
    }
}

/// Reads all records of a log.
pub(super) fn contents(journal: &Journal) -> Vec<Record> {
    let table = journal.table();
    let mut found = Vec::new();
    let mut from = table.read().first();
    let end = table.read().end();
    while from < end {
        let (span, next) = SegmentTable::load_span(&table, from, end, 1 << 20).unwrap().unwrap();
        found.extend(span.read().unwrap());
        from = next;
    }
    found
}

fn purge(journal: &mut Journal, upto: Position) -> Result<(), LogError> {
    journal.detach(upto)?.iter().try_for_each(|segment| journal.remove(segment))
}

#[test]
fn entries_survive_segment_rolls_and_reopen() {
    let log = Log::new(3);
    let mut journal = log.create();
    journal.append(&records(0..4)).unwrap();
    journal.append(&records(4..10)).unwrap();
    journal.sync().unwrap();
    assert_eq!(contents(&journal), records(0..10));
    drop(journal);
    let reopened = log.open().unwrap();
    assert_eq!(contents(&reopened), records(0..10));
    assert_eq!(reopened.table().read().last(), Some(position(9)));
    assert!(log.segments() >= 3, "several segments");
}

#[test]
fn reads_are_bounded_but_never_empty() {
    let log = Log::new(100);
    let mut journal = log.create();
    journal.append(&records(0..20)).unwrap();
    let table = journal.table();
    let count = |bytes| table.read().span(5, 20, bytes).map(|(span, next)| (span.read().unwrap().len(), next));
    assert_eq!(count(1), Some((1, 6)));
    assert_eq!(count(1 << 20), Some((15, 20)));
    let (some, next) = count(4 * RECORD as usize).unwrap();
    assert!((1..=4).contains(&some) && next == 5 + some as u64, "{some} entries");
}

#[test]
fn append_rejects_index_gap() {
    let mut journal = Log::new(3).create();
    journal.append(&records(5..7)).unwrap();
    let rejected = journal.append(&records(8..9));
    assert!(matches!(rejected, Err(LogError::NotConsecutive { given: 8, last: Some(6) })), "{rejected:?}");
}

#[test]
fn torn_tail_is_truncated_at_any_length() {
    let log = Log::new(100);
    let mut journal = log.create();
    journal.append(&records(0..2)).unwrap();
    journal.sync().unwrap();
    journal.append(&records(2..4)).unwrap();
    drop(journal);
    let intact = log.bytes(1);
    let synced = HEADER + 2 * RECORD;
    assert_eq!(intact.len() as u64, log.segment_bytes, "the segment is filled with zeros");
    let lengths = synced..=synced + 2 * RECORD;
    for (length, zeros) in lengths.flat_map(|length| [(length, 0), (length, 1000)]) {
        log.replace(1, &[&intact[..length as usize], &vec![0; zeros]].concat());
        let kept = 2 + (length - synced) / RECORD;
        assert_eq!(contents(&log.open().unwrap()), records(0..kept), "truncated at {length}, then {zeros} zeros");
        let mut again = log.open().unwrap();
        again.append(&records(kept..kept + 1)).unwrap();
        assert_eq!(contents(&again), records(0..kept + 1));
    }
}

/// Inline file data can contain a copy of a log; its `durable` fields must be ignored.
#[test]
fn embedded_log_records_do_not_prevent_tail_truncation() {
    let copied = Log::new(100);
    let mut journal = copied.create();
    for index in 0..9 {
        journal.append(&records(index..index + 1)).unwrap();
        journal.sync().unwrap();
    }
    drop(journal);

    let log = Log::new(100);
    let mut journal = log.create();
    journal.append(&records(0..2)).unwrap();
    journal.sync().unwrap();
    let entry = Record { body: copied.bytes(1).into(), ..record(2) };
    journal.append(std::slice::from_ref(&entry)).unwrap();
    drop(journal);
    let intact = log.bytes(1);
    for missing in [1, entry.length() / 2] {
        log.replace(1, &intact[..intact.len() - missing]);
        assert_eq!(contents(&log.open().unwrap()), records(0..2), "without the last {missing} bytes");
    }
}

#[test]
fn torn_tail_may_contain_holes() {
    let log = Log::new(100);
    let mut journal = log.create();
    journal.append(&records(0..2)).unwrap();
    journal.sync().unwrap();
    journal.append(&records(2..5)).unwrap();
    drop(journal);
    let mut bytes = log.bytes(1);
    let hole = (HEADER + 2 * RECORD) as usize;
    bytes[hole..hole + RECORD as usize].fill(0);
    log.replace(1, &bytes);
    assert_eq!(contents(&log.open().unwrap()), records(0..2));
}

#[test]
fn corruption_in_synced_data_is_an_error() {
    let log = Log::new(100);
    let mut journal = log.create();
    for index in 0..3 {
        journal.append(&records(index..index + 1)).unwrap();
        journal.sync().unwrap();
    }
    drop(journal);
    let intact = log.bytes(1);
    for damaged in 0..2 {
        let mut bytes = intact.clone();
        bytes[(HEADER + damaged * RECORD) as usize + HEADER_LENGTH] ^= 1;
        log.replace(1, &bytes);
        let offset = HEADER + damaged * RECORD;
        let rejected = log.open().err();
        assert!(matches!(&rejected, Some(LogError::Damaged { offset: at, .. }) if *at == offset), "{rejected:?}");
    }
}

#[test]
fn truncated_sealed_segment_is_corrupt() {
    let log = Log::new(2);
    let mut journal = log.create();
    journal.append(&records(0..5)).unwrap();
    journal.sync().unwrap();
    drop(journal);
    for number in [1, 2] {
        let intact = log.bytes(number);
        for length in [0, HEADER - 1, HEADER, HEADER + 1, HEADER + RECORD, HEADER + 2 * RECORD - 1] {
            log.replace(number, &intact[..length as usize]);
            let rejected = log.open().err();
            let named = matches!(&rejected, Some(LogError::Damaged { path, .. }) if *path == log.segment(number));
            assert!(named, "segment {number}, truncated at {length}: {rejected:?}");
        }
        log.replace(number, &intact);
    }
    assert_eq!(contents(&log.open().unwrap()), records(0..5));
}

#[test]
fn rejects_segments_of_another_node() {
    let log = Log::new(2);
    drop(log.create());
    let other = Journal::open(&Files::real(), log.path(), NodeId(2), 1000);
    assert!(matches!(other, Err(LogError::Foreign { what: "segment", .. })));
}

#[test]
fn missing_segment_is_an_error() {
    let log = Log::new(2);
    let mut journal = log.create();
    journal.append(&records(0..7)).unwrap();
    journal.sync().unwrap();
    drop(journal);
    Files::real().remove(&log.segment(2)).unwrap();
    let rejected = log.open().err();
    assert!(matches!(rejected, Some(LogError::Gap { expected: 1, .. })), "{rejected:?}");
}

#[test]
fn truncate_spans_segments() {
    for after in 0..9 {
        let log = Log::new(3);
        let mut journal = log.create();
        journal.append(&records(0..9)).unwrap();
        journal.sync().unwrap();
        journal.truncate_after(Some(after)).unwrap();
        assert_eq!(contents(&journal), records(0..after + 1));
        drop(journal);
        let mut journal = log.open().unwrap();
        assert_eq!(contents(&journal), records(0..after + 1));
        let other = Record { position: Position { term: 2, leader: 3, index: after + 1 }, ..record(after + 1) };
        journal.append(std::slice::from_ref(&other)).unwrap();
        assert_eq!(contents(&journal).last(), Some(&other));
    }
}

#[test]
fn purge_removes_only_complete_segments() {
    let log = Log::new(3);
    let mut journal = log.create();
    journal.append(&records(0..9)).unwrap();
    journal.sync().unwrap();
    purge(&mut journal, position(4)).unwrap();
    assert_eq!(contents(&journal), records(5..9), "purged entries are not readable");
    assert_eq!(log.segments(), 2, "the segment with entry 5 remains");
    drop(journal);
    let reopened = log.open().unwrap();
    assert_eq!(reopened.table().read().purged, Some(position(2)), "entries in remaining segments reappear");
    assert_eq!(contents(&reopened), records(3..9));
}

#[test]
fn purge_past_end_resets_log() {
    let log = Log::new(3);
    let mut journal = log.create();
    journal.append(&records(0..5)).unwrap();
    journal.sync().unwrap();
    let oldest = log.bytes(1);
    purge(&mut journal, position(20)).unwrap();
    drop(journal);
    log.replace(1, &oldest);
    let mut journal = log.open().unwrap();
    assert_eq!(log.segments(), 1, "the leftover segment is removed");
    assert_eq!(journal.table().read().last(), Some(position(20)));
    journal.append(&records(21..23)).unwrap();
    assert_eq!(contents(&journal), records(21..23));
}

/// Records removed file names (`Some`) and directory syncs (`None`).
#[derive(Default)]
struct Removals(Mutex<Vec<Option<OsString>>>);

impl FileHook for Removals {
    fn before(&self, operation: FileOperation, path: &Path) -> io::Result<()> {
        let mut seen = self.0.lock();
        match operation {
            FileOperation::Remove => seen.push(path.file_name().map(OsString::from)),
            FileOperation::SyncDir => seen.push(None),
            _ => {}
        }
        Ok(())
    }
}

/// A crash may persist any subset of the removals since the last directory sync.
#[test]
fn crash_during_purge_leaves_no_gap() {
    let log = Log::new(2);
    let mut journal = log.create();
    journal.append(&records(0..12)).unwrap();
    journal.sync().unwrap();
    drop(journal);
    let before: Vec<_> = (1..=log.segments() as u64).map(|number| (number, log.bytes(number))).collect();
    let removals = Arc::new(Removals::default());
    let files = Files::with_hook(Arc::clone(&removals) as Arc<dyn FileHook>);
    let mut journal = Journal::open(&files, log.path(), NODE, log.segment_bytes).unwrap();
    removals.0.lock().clear();
    purge(&mut journal, position(9)).unwrap();

    let seen = removals.0.lock().clone();
    assert!(seen.iter().flatten().count() >= 4, "expected several removals: {seen:?}");
    for crash in 0..=seen.len() {
        let mut removed = BTreeSet::new();
        let mut unsynced = Vec::new();
        for event in &seen[..crash] {
            match event {
                Some(name) => unsynced.push(name.clone()),
                None => removed.extend(unsynced.drain(..)),
            }
        }
        for kept in 0..1_u32 << unsynced.len() {
            let lost = (0..unsynced.len()).filter(|bit| kept >> bit & 1 == 1).map(|bit| unsynced[bit].clone());
            let removed: BTreeSet<_> = removed.iter().cloned().chain(lost).collect();
            let after = Log::new(2);
            for (number, bytes) in &before {
                if !after.segment(*number).file_name().is_some_and(|name| removed.contains(name)) {
                    after.replace(*number, bytes);
                }
            }
            let opened = after.open().unwrap_or_else(|error| panic!("after a crash without {removed:?}: {error}"));
            let first = contents(&opened).first().map_or(12, |first| first.position.index);
            assert!(first <= 10, "unpurged entries must remain");
            assert_eq!(contents(&opened), records(first..12));
        }
    }
}

/// Records file writes and syncs.
#[derive(Default)]
struct Writes(Mutex<Vec<FileOperation>>);

impl FileHook for Writes {
    fn before(&self, operation: FileOperation, _path: &Path) -> io::Result<()> {
        if matches!(operation, FileOperation::Write | FileOperation::Sync) {
            self.0.lock().push(operation);
        }
        Ok(())
    }
}

/// After a kill or a failed sync, unsynced bytes may exist only in the page cache.
#[test]
fn open_rewrites_and_syncs_unsynced_tail() {
    let log = Log::new(100);
    let mut journal = log.create();
    journal.append(&records(0..3)).unwrap();
    journal.sync().unwrap();
    journal.append(&records(3..5)).unwrap();
    drop(journal);
    let before = log.bytes(1)[..(HEADER + 5 * RECORD) as usize].to_vec();
    let writes = Arc::new(Writes::default());
    let files = Files::with_hook(Arc::clone(&writes) as Arc<dyn FileHook>);
    let journal = Journal::open(&files, log.path(), NODE, log.segment_bytes).unwrap();
    assert!(writes.0.lock().ends_with(&[FileOperation::Write, FileOperation::Sync]));
    assert_eq!(contents(&journal), records(0..5));
    assert_eq!(log.bytes(1), before, "contents must not change");
}

#[test]
fn old_segments_are_indexed_and_verified_on_demand() {
    const PER_SEGMENT: u64 = RECENT_BYTES / RECORD / 4;
    let indexed =
        |journal: &Journal| journal.table().read().segments.iter().filter(|one| !one.offsets.is_empty()).count();
    let log = Log::new(PER_SEGMENT);
    let all = records(0..16 * PER_SEGMENT);
    let mut journal = log.create();
    journal.append(&all).unwrap();
    journal.sync().unwrap();
    assert_eq!(indexed(&journal), 5);
    let mut journal = log.open().unwrap();
    assert_eq!(indexed(&journal), 5, "the recent ones, and the first, whose header names no entry");
    assert!(contents(&journal) == all);
    assert_eq!(indexed(&journal), 12);

    let intact = log.bytes(2);
    log.replace(2, &intact[..intact.len() - RECORD as usize]);
    let read = SegmentTable::load_span(&log.open().unwrap().table(), PER_SEGMENT, u64::MAX, 1);
    assert!(matches!(read, Err(LogError::Damaged { .. })), "{read:?}");
    log.replace(2, &intact);

    journal.truncate_after(Some(PER_SEGMENT)).unwrap();
    journal.append(&[record(PER_SEGMENT + 1)]).unwrap();
    assert!(contents(&journal) == records(0..PER_SEGMENT + 2));
}
