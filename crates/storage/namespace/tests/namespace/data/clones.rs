//! Range clones and the lifetime of shared blocks.

use bytes::Bytes;
use namespace::StoredContent;
use types::{
    CLONE_ALIGNMENT as UNIT, Change, CloneRange, Content, FileKind, Lin, NewExtent, OperationError, Outcome, SessionId,
    SnapshotId, Timestamp,
};

use crate::fixture::{Fixture, attributes, extent, freed, layout, part, resize};

/// Returns a clone of an entire file to the start of another.
fn whole(fixture: &Fixture, from: Lin, to: Lin) -> CloneRange {
    let length = fixture.view().attributes(from).unwrap().size;
    CloneRange { from, snapshot: None, from_offset: 0, to, to_offset: 0, length, mtime: None }
}

fn clone(fixture: &mut Fixture, clone: CloneRange) -> Result<Outcome, OperationError> {
    fixture.change(Change::Clone(clone))
}

fn clone_whole(fixture: &mut Fixture, from: Lin, to: Lin) {
    let range = whole(fixture, from, to);
    assert_eq!(clone(fixture, range), Ok(Outcome::Remaining(0)));
}

fn write(fixture: &mut Fixture, lin: Lin, extents: Vec<NewExtent>) {
    attributes(fixture.write(lin, Content::Extents(extents)));
}

/// Returns the number of reference rows.
fn references(fixture: &Fixture) -> u64 {
    let counts = fixture.view().row_counts().unwrap();
    counts.iter().find(|(family, _)| family.name() == "reference").unwrap().1
}

fn size(fixture: &Fixture, lin: Lin) -> u64 {
    fixture.view().attributes(lin).unwrap().size
}

/// Creates a file of two blocks separated by a hole, and an empty file.
fn two_files() -> (Fixture, SessionId, Lin, Lin) {
    let (mut fixture, session) = Fixture::with_pool();
    let f = fixture.file(Lin::ROOT, "f");
    let g = fixture.file(Lin::ROOT, "g");
    write(&mut fixture, f, vec![extent(session, 1, 0, 6000), extent(session, 2, 8000, 2000)]);
    (fixture, session, f, g)
}

#[test]
fn clone_shares_blocks_and_outlives_source() {
    let (mut fixture, _, f, g) = two_files();
    clone_whole(&mut fixture, f, g);
    assert_eq!(layout(&fixture, g), [(0, 6000, 1, 0), (8000, 2000, 2, 0)]);
    let births = |lin| fixture.view().extents(lin, 0, 10).unwrap().iter().map(|row| row.block_born).collect::<Vec<_>>();
    assert_eq!(births(g), births(f), "a clone keeps each block's birth revision");
    assert_eq!((size(&fixture, g), references(&fixture)), (10_000, 4));
    fixture.check();
    fixture.remove(Lin::ROOT, "f").unwrap();
    assert_eq!((freed(&fixture), references(&fixture)), (Vec::new(), 2), "each block has one mapping left");
    fixture.check();
    fixture.remove(Lin::ROOT, "g").unwrap();
    assert_eq!((freed(&fixture), references(&fixture)), (vec![1, 2], 0));
    fixture.check();
}

#[test]
fn write_to_clone_leaves_source_unchanged() {
    let (mut fixture, session, f, g) = two_files();
    clone_whole(&mut fixture, f, g);
    write(&mut fixture, g, vec![extent(session, 3, 20, 30)]);
    assert_eq!(layout(&fixture, f), [(0, 6000, 1, 0), (8000, 2000, 2, 0)]);
    assert_eq!(layout(&fixture, g), [(0, 20, 1, 0), (20, 30, 3, 0), (50, 5950, 1, 50), (8000, 2000, 2, 0)]);
    fixture.remove(Lin::ROOT, "f").unwrap();
    assert!(freed(&fixture).is_empty());
    write(&mut fixture, g, vec![extent(session, 4, 0, 10_000)]);
    assert_eq!(freed(&fixture), [1, 2, 3]);
    fixture.check();
}

#[test]
fn block_mapped_twice_in_a_file_dies_with_last_mapping() {
    let (mut fixture, session, f, _) = two_files();
    let further = CloneRange { length: UNIT, to_offset: 4 * UNIT, ..whole(&fixture, f, f) };
    clone(&mut fixture, further.clone()).unwrap();
    assert_eq!(layout(&fixture, f), [(0, 6000, 1, 0), (8000, 2000, 2, 0), (4 * UNIT, 4096, 1, 0)]);
    // Repeating the clone adds no reference.
    clone(&mut fixture, further).unwrap();
    assert_eq!(references(&fixture), 2);
    fixture.check();
    write(&mut fixture, f, vec![extent(session, 3, 0, 6000)]);
    assert!(freed(&fixture).is_empty());
    write(&mut fixture, f, vec![extent(session, 4, 4 * UNIT, 4096)]);
    assert_eq!((freed(&fixture), references(&fixture)), (vec![1], 0));
    fixture.check();
}

#[test]
fn clone_from_snapshot_outlives_snapshot() {
    let (mut fixture, session, f, g) = two_files();
    let snapshot = fixture.snapshot("s").id;
    write(&mut fixture, f, vec![extent(session, 3, 0, 10_000)]);
    assert!(freed(&fixture).is_empty());
    for to in [g, f] {
        let back = CloneRange { snapshot: Some(snapshot), ..whole(&fixture, f, to) };
        clone(&mut fixture, back).unwrap();
        assert_eq!(layout(&fixture, to), [(0, 6000, 1, 0), (8000, 2000, 2, 0)]);
        fixture.check();
    }
    assert_eq!(freed(&fixture), [3], "the block written after the snapshot is freed");
    fixture.drop_snapshot(snapshot, 1);
    fixture.check();
    fixture.remove(Lin::ROOT, "f").unwrap();
    assert_eq!(freed(&fixture), [3], "deleting a snapshot must not free cloned blocks");
    let gone = CloneRange { snapshot: Some(snapshot), ..whole(&fixture, g, g) };
    let missing = clone(&mut fixture, gone);
    assert!(matches!(missing, Err(OperationError::NoRecord { .. })), "{missing:?}");
    fixture.remove(Lin::ROOT, "g").unwrap();
    assert_eq!((freed(&fixture), references(&fixture)), (vec![1, 2, 3], 0));
    fixture.check();
}

#[test]
fn snapshot_retains_cloned_blocks() {
    let (mut fixture, _, f, g) = two_files();
    clone_whole(&mut fixture, f, g);
    let snapshot = fixture.snapshot("s").id;
    fixture.remove(Lin::ROOT, "f").unwrap();
    fixture.remove(Lin::ROOT, "g").unwrap();
    assert!(freed(&fixture).is_empty());
    let then = fixture.view().at(snapshot).unwrap();
    assert_eq!(then.extents(f, 0, 10).unwrap(), then.extents(g, 0, 10).unwrap());
    fixture.check();
    fixture.drop_snapshot(snapshot, 1);
    assert_eq!((freed(&fixture), references(&fixture)), (vec![1, 2], 0));
    fixture.check();
}

#[test]
fn partial_clone_replaces_target_range() {
    let (mut fixture, session, f, g) = two_files();
    write(&mut fixture, g, vec![part(session, 3, 0, (7, 9000, 9100))]);
    let middle = CloneRange { from_offset: UNIT, to_offset: 0, length: UNIT, ..whole(&fixture, f, g) };
    assert_eq!(clone(&mut fixture, middle), Ok(Outcome::Remaining(0)));
    let hole_and_rest = [(0, 1904, 1, 4096), (3904, 192, 2, 0), (4096, 4904, 3, 4103)];
    assert_eq!(layout(&fixture, g), hole_and_rest, "the hole is cloned and the target's end is kept");
    assert_eq!(size(&fixture, g), 9000);
    let time = Timestamp { seconds: 5, nanoseconds: 6 };
    let from_offset = 2 * UNIT;
    let to_offset = 5 * UNIT;
    let length = 10_000 - 2 * UNIT;
    let end = CloneRange { from_offset, to_offset, length, mtime: Some(time), ..whole(&fixture, f, g) };
    assert_eq!(clone(&mut fixture, end), Ok(Outcome::Remaining(0)));
    assert_eq!(layout(&fixture, g)[3], (5 * UNIT, 1808, 2, 192), "length may be unaligned at the end of the source");
    let now = fixture.view().attributes(g).unwrap();
    assert_eq!((now.size, now.mtime), (5 * UNIT + 1808, time));
    assert_eq!(fixture.view().usage().bytes, 10_000 + now.size);
    fixture.check();
}

#[test]
fn large_clone_proceeds_in_steps() {
    let (mut fixture, session) = Fixture::with_pool();
    let f = fixture.file(Lin::ROOT, "f");
    let g = fixture.file(Lin::ROOT, "g");
    write(&mut fixture, f, (0..5000).map(|number| extent(session, number + 1, number * 10, 10)).collect());
    write(&mut fixture, g, (0..5000).map(|number| extent(session, number + 9000, number * 5, 5)).collect());
    let mut step = whole(&fixture, f, g);
    let mut done = Vec::new();
    while step.length > 0 {
        let Ok(Outcome::Remaining(left)) = clone(&mut fixture, step.clone()) else { panic!("{step:?}") };
        let cloned = step.length - left;
        (step.from_offset, step.to_offset, step.length) = (step.from_offset + cloned, step.to_offset + cloned, left);
        done.push(step.to_offset);
        fixture.check();
    }
    assert_eq!(done, [20_480, 50_000], "limited first by replaced extents, then by shared ones");
    assert!(layout(&fixture, f) == layout(&fixture, g));
    assert_eq!((freed(&fixture).len(), references(&fixture)), (5000, 10_000));
    fixture.remove(Lin::ROOT, "f").unwrap();
    fixture.remove(Lin::ROOT, "g").unwrap();
    for step in 0..40 {
        fixture.file(Lin::ROOT, &format!("step{step}"));
    }
    assert_eq!((freed(&fixture).len(), references(&fixture)), (10_000, 0));
    fixture.check();
}

#[test]
fn snapshot_clone_bounds_scan_of_newer_rows() {
    let (mut fixture, session, f, g) = two_files();
    resize(&mut fixture, f, 1 << 20);
    let snapshot = fixture.snapshot("s").id;
    write(&mut fixture, f, (0..20_000).map(|number| extent(session, number + 100, number * 10, 10)).collect());
    let clone_from = |fixture: &mut Fixture, from_offset| {
        let length = (1 << 20) - from_offset;
        let range = CloneRange {
            snapshot: Some(snapshot),
            from_offset,
            to_offset: from_offset,
            length,
            ..whole(fixture, f, g)
        };
        clone(fixture, range)
    };
    // The step stops after 4096 rows, of which the snapshot sees two.
    let left = (1 << 20) - 9 * UNIT;
    assert_eq!(clone_from(&mut fixture, 0), Ok(Outcome::Remaining(left)));
    assert_eq!(layout(&fixture, g), [(0, 6000, 1, 0), (8000, 2000, 2, 0)]);
    let behind = clone_from(&mut fixture, 40 * UNIT);
    assert_eq!(
        behind,
        Err(OperationError::NotInBlocks { lin: f, offset: 40 * UNIT }),
        "the client must fall back to copying"
    );
    fixture.check();
}

#[test]
fn clone_overwrites_orphan_extents() {
    let (mut fixture, session, f, g) = two_files();
    write(&mut fixture, g, (0..5000).map(|number| extent(session, number + 100, number * 10, 10)).collect());
    resize(&mut fixture, g, 5);
    assert!(freed(&fixture).len() < 2500, "orphans must remain");
    let behind = CloneRange { to_offset: 4 * UNIT, ..whole(&fixture, f, g) };
    clone(&mut fixture, behind).unwrap();
    fixture.check();
    for step in 0..20 {
        fixture.file(Lin::ROOT, &format!("step{step}"));
    }
    assert_eq!(layout(&fixture, g), [(0, 5, 100, 0), (16_384, 6000, 1, 0), (24_384, 2000, 2, 0)]);
    assert_eq!(freed(&fixture).len(), 4999);
    fixture.check();
}

#[test]
fn inline_files_are_copied() {
    let (mut fixture, _, f, g) = two_files();
    let short = fixture.file(Lin::ROOT, "short");
    attributes(fixture.write(short, Content::Inline(Bytes::from_static(b"hello"))));
    let inline = |fixture: &Fixture, lin| match fixture.view().content(lin).unwrap() {
        StoredContent::Inline(bytes) => bytes,
        other => panic!("{other:?}"),
    };
    clone_whole(&mut fixture, short, g);
    assert_eq!((inline(&fixture, g), size(&fixture, g)), (Bytes::from_static(b"hello"), 5));
    attributes(fixture.write(g, Content::Inline(Bytes::from_static(b"longer than that"))));
    clone_whole(&mut fixture, short, g);
    assert_eq!((inline(&fixture, g), size(&fixture, g)), (Bytes::from_static(b"hellor than that"), 16));
    // The client must copy inline data that cannot stay inline.
    let rejected = |result| assert!(matches!(result, Err(OperationError::NotCloneable { .. })), "{result:?}");
    for range in [whole(&fixture, short, f), CloneRange { to_offset: UNIT, ..whole(&fixture, short, g) }] {
        rejected(clone(&mut fixture, range));
    }
    let behind = CloneRange { to_offset: UNIT, ..whole(&fixture, f, g) };
    assert_eq!(clone(&mut fixture, behind), Ok(Outcome::Remaining(0)));
    assert_eq!(
        fixture.view().list_extents(g, 0, 1).unwrap().extents[0].end(),
        16,
        "the inline data before the range is kept"
    );
    clone_whole(&mut fixture, f, g);
    assert_eq!(layout(&fixture, g)[..2], layout(&fixture, f)[..], "the inline data is overwritten");
    let cut = tiny_block_file(&mut fixture, f);
    clone_whole(&mut fixture, short, cut);
    assert_eq!(inline(&fixture, cut), Bytes::from_static(b"hello"));
    fixture.check();
}

/// Creates a five-byte file backed by a block.
fn tiny_block_file(fixture: &mut Fixture, like: Lin) -> Lin {
    let lin = fixture.file(Lin::ROOT, "cut");
    let first = CloneRange { length: UNIT, ..whole(fixture, like, lin) };
    clone(fixture, first).unwrap();
    resize(fixture, lin, 5);
    lin
}

#[test]
fn holes_are_cloned_as_holes() {
    let (mut fixture, session, f, g) = two_files();
    write(&mut fixture, g, vec![extent(session, 3, 0, 4 * 4096)]);
    resize(&mut fixture, f, 8 * UNIT);
    let hole = CloneRange { from_offset: 4 * UNIT, to_offset: UNIT, length: UNIT, ..whole(&fixture, f, g) };
    clone(&mut fixture, hole).unwrap();
    assert_eq!(layout(&fixture, g), [(0, 4096, 3, 0), (2 * UNIT, 8192, 3, 8192)]);
    // The range after inline data is a hole too.
    let short = fixture.file(Lin::ROOT, "short");
    attributes(fixture.write(short, Content::Inline(Bytes::from_static(b"hello"))));
    resize(&mut fixture, short, 8 * UNIT);
    let behind = CloneRange { from_offset: UNIT, to_offset: 0, length: UNIT, ..whole(&fixture, short, g) };
    clone(&mut fixture, behind).unwrap();
    assert_eq!(layout(&fixture, g), [(2 * UNIT, 8192, 3, 8192)]);
    assert_eq!((references(&fixture), freed(&fixture)), (0, Vec::new()));
    fixture.check();
}

#[test]
fn rejects_unaligned_overlapping_and_non_file_clones() {
    let (mut fixture, _, f, g) = two_files();
    let kind = FileKind::Pipe;
    let pipe = fixture.make(Lin::ROOT, "p", kind);
    let range = whole(&fixture, f, g);
    let rejections = [
        (CloneRange { from: pipe, ..range.clone() }, OperationError::WrongKind { lin: pipe, kind }),
        (CloneRange { to: Lin::ROOT, ..range.clone() }, OperationError::IsDirectory { lin: Lin::ROOT }),
    ];
    for (range, error) in rejections {
        assert_eq!(clone(&mut fixture, range), Err(error));
    }
    for wrong in [
        CloneRange { length: 10_001, ..range.clone() },
        CloneRange { length: u64::MAX, ..range.clone() },
        CloneRange { length: 9999, ..range.clone() },
        CloneRange { from_offset: 1, length: UNIT, ..range.clone() },
        CloneRange { to_offset: 100, ..range.clone() },
        CloneRange { to: f, ..range.clone() },
        CloneRange { to: f, to_offset: 2 * UNIT, ..range.clone() },
        CloneRange { to: f, from_offset: UNIT, length: 10_000 - UNIT, ..range.clone() },
    ] {
        let rejected = clone(&mut fixture, wrong.clone());
        let expected = matches!(rejected, Err(OperationError::NotCloneable { .. } | OperationError::OutOfRange { .. }));
        assert!(expected, "{wrong:?}: {rejected:?}");
    }
    assert_eq!(references(&fixture), 0);
    let beside = CloneRange { to: f, to_offset: 3 * UNIT, ..range.clone() };
    assert_eq!(clone(&mut fixture, beside), Ok(Outcome::Remaining(0)));
    let longest = i64::MAX.unsigned_abs() / UNIT * UNIT;
    let far = clone(&mut fixture, CloneRange { to_offset: longest, ..range.clone() });
    assert!(matches!(far, Err(OperationError::OutOfRange { .. })), "{far:?}");
    let gone = clone(&mut fixture, CloneRange { snapshot: Some(SnapshotId(9)), ..range.clone() });
    assert!(matches!(gone, Err(OperationError::NoRecord { .. })), "{gone:?}");
    assert_eq!(clone(&mut fixture, CloneRange { length: 0, ..range }), Ok(Outcome::Remaining(0)));
    fixture.check();
}
