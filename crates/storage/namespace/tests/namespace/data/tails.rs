//! Tails: small appends stored in the state until they are flushed to a block.

use bytes::Bytes;
use namespace::{SeekResult, StoredContent};
use types::{
    AttributeChanges, Change, Clearing, CloneRange, Content, FileExtent, Lin, NewExtent, OperationError, Outcome,
    Revision, Rewrite, Seek, SessionId, TAIL_LENGTH_MAX, Tail,
};

use crate::fixture::{Fixture, OperationResult, attributes, extent};

impl Fixture {
    /// Appends bytes and returns their offset.
    fn append_bytes(&mut self, lin: Lin, bytes: &[u8]) -> u64 {
        let appended = attributes(self.append(lin, Content::Inline(Bytes::copy_from_slice(bytes))));
        appended.size - bytes.len() as u64
    }

    fn tails(&self, lin: Lin) -> Vec<Tail> {
        let runs = self.view().list_extents(lin, 0, usize::MAX).unwrap().extents;
        let tail = |run| if let FileExtent::Tail(tail) = run { Some(tail) } else { None };
        runs.into_iter().filter_map(tail).collect()
    }

    fn lengths(&self, lin: Lin) -> Vec<(u64, usize)> {
        self.tails(lin).iter().map(|tail| (tail.offset, tail.bytes.len())).collect()
    }

    /// Returns the revision of a file's last change.
    fn changed(&self, lin: Lin) -> Revision {
        self.view().list_extents(lin, 0, 1).unwrap().changed
    }

    fn rewrite(&mut self, lin: Lin, as_of: Revision, extents: Vec<NewExtent>) -> OperationResult {
        let offset = extents[0].extent.offset;
        let length = extents.iter().map(|new| u64::from(new.extent.length)).sum();
        self.change(Change::Rewrite(Rewrite { lin, offset, length, as_of, extents }))
    }
}

/// Creates a file with `length` bytes of tails.
fn tailed(name: &str, length: usize) -> (Fixture, SessionId, Lin) {
    let (mut fixture, session) = Fixture::with_pool();
    let lin = fixture.file(Lin::ROOT, name);
    let bytes: Vec<u8> = (0..length).map(|index| u8::try_from(index % 251).unwrap()).collect();
    for part in bytes.chunks(5000) {
        fixture.append_bytes(lin, part);
    }
    (fixture, session, lin)
}

#[test]
fn append_writes_at_end_of_file() {
    let (mut fixture, session) = Fixture::with_pool();
    let lin = fixture.file(Lin::ROOT, "log");
    assert_eq!(fixture.append_bytes(lin, b"one,"), 0);
    assert_eq!(fixture.append_bytes(lin, b"two,"), 4);
    assert_eq!(fixture.view().content(lin).unwrap(), StoredContent::Inline(Bytes::from_static(b"one,two,")));
    assert_eq!(fixture.append_bytes(lin, &[7; 5000]), 8, "too long for the inode");
    assert_eq!(fixture.lengths(lin), [(0, 4096), (4096, 912)]);
    let blocks = vec![extent(session, 1, 0, 100), extent(session, 2, 100, 50)];
    assert_eq!(attributes(fixture.append(lin, Content::Extents(blocks))).size, 5158);
    assert_eq!(fixture.append_bytes(lin, b"three"), 5158);
    let runs = fixture.view().list_extents(lin, 0, 10).unwrap().extents;
    let places: Vec<_> = runs.iter().map(|run| (run.offset(), run.end())).collect();
    assert_eq!(places, [(0, 4096), (4096, 5008), (5008, 5108), (5108, 5158), (5158, 5163)]);
    fixture.check();
}

#[test]
fn small_appends_share_rows() {
    let (mut fixture, _) = Fixture::with_pool();
    let lin = fixture.file(Lin::ROOT, "log");
    for line in 0..650 {
        assert_eq!(fixture.append_bytes(lin, &[b'x'; 100]), line * 100);
    }
    let lengths = fixture.lengths(lin);
    assert!(lengths.len() <= 16, "{lengths:?}");
    assert!(lengths.iter().all(|(_, length)| *length <= 4096), "rows must stay small: {lengths:?}");
    fixture.check();
}

#[test]
fn full_tail_rejects_appends_until_flushed() {
    let (mut fixture, session, lin) = tailed("log", TAIL_LENGTH_MAX - 10);
    let bytes = |length| Content::Inline(vec![1; length].into());
    let full = OperationError::TailFull { lin, from: 0 };
    assert_eq!(fixture.append(lin, bytes(11)), Err(full));
    assert_eq!(attributes(fixture.append(lin, bytes(10))).size, TAIL_LENGTH_MAX as u64);
    let as_of = fixture.changed(lin);
    let length = u32::try_from(TAIL_LENGTH_MAX).unwrap();
    let before = fixture.view().attributes(lin).unwrap();
    fixture.rewrite(lin, as_of, vec![extent(session, 1, 0, length)]).unwrap();
    assert_eq!(fixture.tails(lin), []);
    let after = types::Attributes { revision: fixture.view().revision(), ..before };
    assert_eq!(fixture.view().attributes(lin).unwrap(), after, "a rewrite changes only the revision, not even ctime");
    assert_eq!(fixture.append_bytes(lin, b"more"), TAIL_LENGTH_MAX as u64);
    let long = fixture.append(lin, bytes(TAIL_LENGTH_MAX + 1));
    assert!(matches!(long, Err(OperationError::OutOfRange { .. })), "{long:?}");
    fixture.check();
}

#[test]
fn inline_data_is_exempt_from_tail_limit() {
    let (mut fixture, session) = Fixture::with_pool();
    let lin = fixture.file(Lin::ROOT, "log");
    fixture.append_bytes(lin, &[1; 4000]);
    assert_eq!(fixture.append_bytes(lin, &[2; 65_000]), 4000);
    assert_eq!(fixture.lengths(lin).iter().map(|(_, length)| length).sum::<usize>(), 69_000);
    let rejected = fixture.append(lin, Content::Inline(Bytes::from_static(&[3; 100])));
    assert_eq!(rejected, Err(OperationError::TailFull { lin, from: 0 }));
    let as_of = fixture.changed(lin);
    fixture.rewrite(lin, as_of, vec![extent(session, 1, 0, 69_000)]).unwrap();
    assert_eq!(fixture.append_bytes(lin, &[3; 100]), 69_000);
}

#[test]
fn rejects_rewrite_as_of_future_revision() {
    let (mut fixture, session, lin) = tailed("log", 9000);
    let rewritten = fixture.rewrite(lin, Revision(u64::MAX), vec![extent(session, 1, 0, 9000)]);
    assert_eq!(rewritten, Err(OperationError::RangeChanged { lin, offset: 0 }));
}

#[test]
fn tail_limit_spans_holes() {
    let (mut fixture, _, lin) = tailed("sparse", 40_000);
    let changes = AttributeChanges { size: Some(1 << 20), ..AttributeChanges::default() };
    fixture.change(Change::SetAttributes { lin, changes }).unwrap();
    let rejected = fixture.append(lin, Content::Inline(vec![1; 30_000].into()));
    assert_eq!(rejected, Err(OperationError::TailFull { lin, from: 0 }), "the hole between does not hide them");
    assert_eq!(fixture.append_bytes(lin, b"end"), 1 << 20);
}

#[test]
fn orphans_do_not_hide_tails() {
    let (mut fixture, session, lin) = tailed("log", 60_000);
    let blocks = (0..5000).map(|index| extent(session, index, index * 10, 10)).collect();
    fixture.append(lin, Content::Extents(blocks)).unwrap();
    for size in [60_000, 200_000] {
        let changes = AttributeChanges { size: Some(size), ..AttributeChanges::default() };
        fixture.change(Change::SetAttributes { lin, changes }).unwrap();
    }
    let mut append = || fixture.append(lin, Content::Inline(vec![1; 30_000].into()));
    let not_found = Err(OperationError::TailFull { lin, from: 200_000 });
    assert_eq!(append(), not_found, "the scan limit is reached among the orphans");
    let rejected = (0..10).map(|_| append()).find(|rejected| *rejected != not_found);
    assert_eq!(
        rejected,
        Some(Err(OperationError::TailFull { lin, from: 0 })),
        "the tails are found once the orphans are dropped"
    );
}

#[test]
fn rewrite_conflicts_with_changed_range() {
    let (mut fixture, session, lin) = tailed("log", 9000);
    let whole = |sequence| vec![extent(session, sequence, 0, 9000)];
    let changed = Err(OperationError::RangeChanged { lin, offset: 0 });
    let as_of = fixture.changed(lin);
    fixture.append_bytes(lin, b"more");
    assert_eq!(fixture.rewrite(lin, as_of, whole(1)), changed, "the last tail row grew");
    let as_of = fixture.changed(lin);
    let clear = Change::ClearRange { lin, offset: 10, length: 1, clearing: Clearing::KeepLength, mtime: None };
    fixture.change(clear).unwrap();
    assert_eq!(fixture.rewrite(lin, as_of, whole(2)), changed, "a hole is a change as well");
    let as_of = fixture.changed(lin);
    assert_eq!(fixture.rewrite(lin, as_of, whole(3)), changed, "a rewrite cannot fill a hole");
    fixture.rewrite(lin, as_of, vec![extent(session, 4, 11, 8989)]).unwrap();
    for malformed in [vec![extent(session, 5, 11, 10), extent(session, 6, 22, 10)], Vec::new()] {
        let rewrite = Rewrite { lin, offset: 11, length: 20, as_of: Revision(u64::MAX), extents: malformed };
        let rejected = fixture.change(Change::Rewrite(rewrite));
        assert!(matches!(rejected, Err(OperationError::MalformedExtents { .. })), "{rejected:?}");
    }
    fixture.check();
}

#[test]
fn rewrite_ignores_appends_outside_range() {
    let (mut fixture, session, lin) = tailed("log", 9000);
    let as_of = fixture.changed(lin);
    fixture.append_bytes(lin, &[9; 5000]);
    fixture.rewrite(lin, as_of, vec![extent(session, 1, 0, 5000)]).unwrap();
    assert_eq!(fixture.lengths(lin), [(5000, 3192), (8192, 4096), (12_288, 1712)]);
}

#[test]
fn snapshot_preserves_tail() {
    let (mut fixture, session) = Fixture::with_pool();
    let lin = fixture.file(Lin::ROOT, "log");
    fixture.append_bytes(lin, &[1; 5000]);
    fixture.append_bytes(lin, b"abc");
    let snapshot = fixture.snapshot("s");
    fixture.append_bytes(lin, b"def");
    let as_of = fixture.changed(lin);
    fixture.rewrite(lin, as_of, vec![extent(session, 1, 0, 5006)]).unwrap();
    let then = fixture.view().at(snapshot.id).unwrap();
    let runs = then.list_extents(lin, 4999, 10).unwrap().extents;
    let bytes = [vec![1; 904], b"abc".to_vec()].concat().into();
    assert_eq!(runs, [FileExtent::Tail(Tail { offset: 4096, bytes })]);
    assert_eq!(then.seek(lin, 0, Seek::Hole, 10).unwrap(), SeekResult::Found(5003));
    fixture.check();
    fixture.drop_snapshot(snapshot.id, 1);
    fixture.check();
    let history =
        fixture.view().row_counts().unwrap().into_iter().find(|(family, _)| family.name() == "extent_history");
    assert_eq!(history.unwrap().1, 0, "old tails are deleted with the snapshot");
}

#[test]
fn truncate_punch_and_overwrite_trim_tails() {
    let (mut fixture, session, lin) = tailed("log", 5000);
    let byte = |index: usize| u8::try_from(index % 251).unwrap();
    fixture.write(lin, Content::Extents(vec![extent(session, 1, 100, 50)])).unwrap();
    let clear = Change::ClearRange { lin, offset: 1000, length: 500, clearing: Clearing::KeepLength, mtime: None };
    fixture.change(clear).unwrap();
    let changes = AttributeChanges { size: Some(3000), ..AttributeChanges::default() };
    fixture.change(Change::SetAttributes { lin, changes }).unwrap();
    assert_eq!(fixture.lengths(lin), [(0, 100), (150, 850), (1500, 1500)]);
    for tail in fixture.tails(lin) {
        let start = usize::try_from(tail.offset).unwrap();
        assert!(tail.bytes.iter().zip(start..).all(|(found, index)| *found == byte(index)), "{start}");
    }
    assert_eq!(fixture.view().seek(lin, 150, Seek::Hole, 10).unwrap(), SeekResult::Found(1000));
    assert_eq!(fixture.view().seek(lin, 1000, Seek::Data, 10).unwrap(), SeekResult::Found(1500));
    fixture.check();
}

#[test]
fn clone_stops_before_tails() {
    let (mut fixture, session) = Fixture::with_pool();
    let from = fixture.file(Lin::ROOT, "from");
    let to = fixture.file(Lin::ROOT, "to");
    fixture.append(from, Content::Extents(vec![extent(session, 1, 0, 9000)])).unwrap();
    fixture.append_bytes(from, &[7; 5000]);
    let clone = |fixture: &mut Fixture, offset, length| {
        let from_offset = offset;
        let to_offset = offset;
        let range = CloneRange { from, snapshot: None, from_offset, to, to_offset, length, mtime: None };
        fixture.change(Change::Clone(range))
    };
    assert_eq!(
        clone(&mut fixture, 0, 14_000),
        Ok(Outcome::Remaining(14_000 - 8192)),
        "only aligned units before the tail"
    );
    let not_in_blocks = Err(OperationError::NotInBlocks { lin: from, offset: 9000 });
    assert_eq!(clone(&mut fixture, 8192, 14_000 - 8192), not_in_blocks);
    assert_eq!(fixture.view().attributes(to).unwrap().size, 8192);
    assert_eq!(fixture.tails(to), []);
    fixture.check();
    let as_of = fixture.changed(from);
    fixture.rewrite(from, as_of, vec![extent(session, 2, 9000, 5000)]).unwrap();
    assert_eq!(clone(&mut fixture, 8192, 14_000 - 8192), Ok(Outcome::Remaining(0)));
    fixture.check();
}

#[test]
fn tail_bytes_count_toward_replace_limit() {
    let (mut fixture, session) = Fixture::with_pool();
    let lin = fixture.file(Lin::ROOT, "log");
    let mut block = 0;
    // Push the tails out of the limit's window with one-byte extents.
    while fixture.view().attributes(lin).unwrap().size < 17 << 20 {
        fixture.append_bytes(lin, &[1; 65_000]);
        let between = (0..32).map(|index| extent(session, block + index, index, 1)).collect();
        fixture.append(lin, Content::Extents(between)).unwrap();
        block += 32;
    }
    let page = fixture.view().list_extents(lin, 0, 10_000).unwrap();
    assert!(page.extents.len() < 1000 && page.next.is_some(), "a page holds at most 1 MiB of tails");
    let over = |length: u64| {
        let extents = (0..length >> 20).map(|index| extent(session, block + index, index << 20, 1 << 20));
        Content::Extents(extents.collect())
    };
    let rejected = fixture.write(lin, over(17 << 20));
    assert!(matches!(rejected, Err(OperationError::OutOfRange { .. })), "{rejected:?}");
    fixture.write(lin, over(8 << 20)).unwrap();
    fixture.check();
}
