//! Hole punching and `SEEK_DATA`/`SEEK_HOLE`.

use bytes::Bytes;
use namespace::{SeekResult, StoredContent};
use types::{Change, Clearing, Content, FileKind, Lin, NewExtent, OperationError, Outcome, Seek, SessionId, Timestamp};

use crate::fixture::{Fixture, attributes, extent, freed, part};

fn clear(fixture: &mut Fixture, lin: Lin, offset: u64, length: u64) -> Result<Outcome, OperationError> {
    fixture.change(Change::ClearRange { lin, offset, length, clearing: Clearing::KeepLength, mtime: None })
}

fn write(fixture: &mut Fixture, lin: Lin, extents: Vec<NewExtent>) {
    attributes(fixture.write(lin, Content::Extents(extents)));
}

/// Returns (offset, length, block sequence) for each extent.
fn layout(fixture: &Fixture, lin: Lin) -> Vec<(u64, u32, u64)> {
    let extents = fixture.view().extents(lin, 0, 100_000).unwrap();
    extents.into_iter().map(|row| (row.extent.offset, row.extent.length, row.extent.block.sequence)).collect()
}

fn many(session: SessionId, count: u64) -> Vec<NewExtent> {
    (0..count).map(|number| extent(session, number + 1, number * 10, 10)).collect()
}

#[test]
fn hole_frees_covered_blocks_and_trims_edges() {
    let (mut fixture, session) = Fixture::with_pool();
    let f = fixture.file(Lin::ROOT, "f");
    write(
        &mut fixture,
        f,
        vec![extent(session, 1, 0, 100), extent(session, 2, 100, 100), extent(session, 3, 200, 100)],
    );
    assert_eq!(clear(&mut fixture, f, 50, 200), Ok(Outcome::Remaining(0)));
    assert_eq!(layout(&fixture, f), [(0, 50, 1), (250, 50, 3)]);
    assert_eq!(freed(&fixture), [2]);
    assert_eq!(fixture.view().attributes(f).unwrap().size, 300);
    // Inside one extent: both ends of the block stay in use.
    assert_eq!(clear(&mut fixture, f, 10, 30), Ok(Outcome::Remaining(0)));
    assert_eq!(layout(&fixture, f), [(0, 10, 1), (40, 10, 1), (250, 50, 3)]);
    clear(&mut fixture, f, 0, 10).unwrap();
    assert_eq!(freed(&fixture), [2], "one end of the block is left");
    clear(&mut fixture, f, 40, 1000).unwrap();
    assert_eq!(freed(&fixture), [1, 2, 3]);
    assert_eq!((layout(&fixture, f).len(), fixture.view().attributes(f).unwrap().size), (0, 300));
    fixture.check();
}

#[test]
fn snapshot_retains_punched_data() {
    let (mut fixture, session) = Fixture::with_pool();
    let f = fixture.file(Lin::ROOT, "f");
    write(&mut fixture, f, vec![extent(session, 1, 0, 100)]);
    let snapshot = fixture.snapshot("s");
    clear(&mut fixture, f, 20, 60).unwrap();
    let then = fixture.view().at(snapshot.id).unwrap();
    assert_eq!(then.extents(f, 0, 10).unwrap()[0].extent.length, 100);
    clear(&mut fixture, f, 0, 100).unwrap();
    assert!(freed(&fixture).is_empty());
    fixture.drop_snapshot(snapshot.id, 1);
    assert_eq!(freed(&fixture), [1], "the block is freed with its last history row");
    fixture.check();
}

#[test]
fn large_range_is_cleared_in_steps() {
    let (mut fixture, session) = Fixture::with_pool();
    let f = fixture.file(Lin::ROOT, "f");
    write(&mut fixture, f, many(session, 10_000));
    let mut offset = 5;
    let end = 99_995;
    let mut steps = Vec::new();
    while offset < end {
        match clear(&mut fixture, f, offset, end - offset).unwrap() {
            Outcome::Remaining(left) => offset = end - left,
            other => panic!("{other:?}"),
        }
        fixture.check();
        steps.push(offset);
    }
    assert_eq!(steps, [40_960, 81_920, 99_995]);
    assert_eq!(layout(&fixture, f), [(0, 5, 1), (99_995, 5, 10_000)]);
    assert_eq!(freed(&fixture).len(), 9_998);
}

#[test]
fn hole_in_inline_data_is_zeroed() {
    let mut fixture = Fixture::new();
    let f = fixture.file(Lin::ROOT, "f");
    attributes(fixture.write(f, Content::Inline(Bytes::from_static(b"hello"))));
    clear(&mut fixture, f, 1, 2).unwrap();
    assert_eq!(fixture.view().content(f).unwrap(), StoredContent::Inline(Bytes::from_static(b"h\0\0lo")));
    clear(&mut fixture, f, 3, 100).unwrap();
    assert_eq!(fixture.view().content(f).unwrap(), StoredContent::Inline(Bytes::from_static(b"h\0\0")));
    assert_eq!(fixture.view().attributes(f).unwrap().size, 5);
    clear(&mut fixture, f, 0, 5).unwrap();
    assert_eq!(fixture.view().content(f).unwrap(), StoredContent::Extents);
    fixture.check();
}

#[test]
fn range_past_end_extends_file_only_on_request() {
    let (mut fixture, session) = Fixture::with_pool();
    let f = fixture.file(Lin::ROOT, "f");
    write(&mut fixture, f, vec![extent(session, 1, 0, 100)]);
    let mtime = Some(Timestamp { seconds: 5, nanoseconds: 0 });
    let zero = |clearing, mtime| Change::ClearRange { lin: f, offset: 90, length: 1000, clearing, mtime };
    fixture.change(zero(Clearing::KeepLength, None)).unwrap();
    assert_eq!(fixture.view().attributes(f).unwrap().size, 100);
    fixture.change(zero(Clearing::Extend, mtime)).unwrap();
    let attributes = fixture.view().attributes(f).unwrap();
    assert_eq!((attributes.size, Some(attributes.mtime)), (1090, mtime));
    assert_eq!(fixture.view().usage().bytes, 1090);
    assert_eq!(clear(&mut fixture, f, 5000, 10), Ok(Outcome::Remaining(0)), "clearing past the end is a no-op");
    assert_eq!(clear(&mut fixture, f, 5, 0), Ok(Outcome::Remaining(0)));
    assert_eq!(layout(&fixture, f), [(0, 90, 1)]);
    fixture.check();
}

#[test]
fn rejects_non_files_and_oversized_ranges() {
    let mut fixture = Fixture::new();
    let d = fixture.directory(Lin::ROOT, "d");
    for length in [1, u64::MAX] {
        assert_eq!(clear(&mut fixture, d, 0, length), Err(OperationError::IsDirectory { lin: d }));
    }
    let kind = FileKind::Symlink;
    let link = fixture.make(Lin::ROOT, "l", kind);
    assert_eq!(clear(&mut fixture, link, 0, 1), Err(OperationError::WrongKind { lin: link, kind }));
    assert!(fixture.view().seek(link, 0, Seek::Data, 1).is_err());
    let f = fixture.file(Lin::ROOT, "f");
    let longest = i64::MAX.unsigned_abs();
    assert_eq!(clear(&mut fixture, f, 0, longest), Ok(Outcome::Remaining(0)));
    for (offset, length) in [(1, longest), (longest + 1, 0), (u64::MAX, u64::MAX)] {
        assert!(matches!(clear(&mut fixture, f, offset, length), Err(OperationError::OutOfRange { .. })));
    }
}

#[test]
fn seek_matches_lseek() {
    let (mut fixture, session) = Fixture::with_pool();
    let f = fixture.file(Lin::ROOT, "f");
    // Layout: hole, two adjacent extents, hole, extent, hole.
    write(
        &mut fixture,
        f,
        vec![part(session, 1, 10, (5, 10, 20)), extent(session, 2, 20, 10), extent(session, 3, 50, 10)],
    );
    fixture
        .change(Change::ClearRange { lin: f, offset: 60, length: 5, clearing: Clearing::Extend, mtime: None })
        .unwrap();
    let view = fixture.view();
    let seek = |offset, what| view.seek(f, offset, what, 100).unwrap();
    for (offset, data, hole) in [(0, 10, 0), (10, 10, 30), (25, 25, 30), (30, 50, 30), (59, 59, 60)] {
        assert_eq!(seek(offset, Seek::Data), SeekResult::Found(data), "data from {offset}");
        assert_eq!(seek(offset, Seek::Hole), SeekResult::Found(hole), "a hole from {offset}");
    }
    assert_eq!((seek(60, Seek::Data), seek(60, Seek::Hole)), (SeekResult::NotFound, SeekResult::Found(60)));
    assert_eq!((seek(65, Seek::Data), seek(65, Seek::Hole)), (SeekResult::NotFound, SeekResult::NotFound));
    assert_eq!(view.seek(f, 12, Seek::Hole, 1).unwrap(), SeekResult::Continue(20), "the limit allows only one extent");
}

#[test]
fn dense_file_has_hole_at_eof() {
    let (mut fixture, session) = Fixture::with_pool();
    let f = fixture.file(Lin::ROOT, "f");
    write(&mut fixture, f, many(session, 3));
    assert_eq!(fixture.view().seek(f, 0, Seek::Hole, 100).unwrap(), SeekResult::Found(30));
    assert_eq!(
        fixture.view().seek(f, 0, Seek::Hole, 3).unwrap(),
        SeekResult::Found(30),
        "the search stops at the end of the file"
    );
    let g = fixture.file(Lin::ROOT, "g");
    attributes(fixture.write(g, Content::Inline(Bytes::from_static(b"abc"))));
    assert_eq!(fixture.view().seek(g, 1, Seek::Data, 1).unwrap(), SeekResult::Found(1));
    assert_eq!(fixture.view().seek(g, 1, Seek::Hole, 1).unwrap(), SeekResult::Found(3));
}
