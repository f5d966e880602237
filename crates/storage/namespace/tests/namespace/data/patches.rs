//! Small overwrites: patches, packed blocks, and the rewrites that turn the first into the second.

use bytes::Bytes;
use namespace::StoredContent;
use types::{
    Change, Content, FILE_TAILS_LENGTH_MAX, FileExtent, Lin, NewExtent, OperationError, Revision, Rewrite,
    TAIL_LENGTH_MAX, Tail,
};

use crate::fixture::{Fixture, OperationResult, attributes, extent, freed, layout, part, resize};

fn patch(fixture: &mut Fixture, lin: Lin, pieces: &[(u64, &[u8])]) -> OperationResult {
    let pieces = pieces.iter().map(|&(offset, bytes)| Tail { offset, bytes: Bytes::copy_from_slice(bytes) }).collect();
    fixture.change(Change::Patch { lin, pieces, mtime: None })
}

fn rewrite(fixture: &mut Fixture, lin: Lin, as_of: Revision, extents: Vec<NewExtent>) -> OperationResult {
    let offset = extents[0].extent.offset;
    let last = &extents[extents.len() - 1].extent;
    let length = last.offset + u64::from(last.length) - offset;
    fixture.change(Change::Rewrite(Rewrite { lin, offset, length, as_of, extents }))
}

#[test]
fn patch_replaces_only_its_ranges() {
    let (mut fixture, session) = Fixture::with_pool();
    let lin = fixture.file(Lin::ROOT, "file");
    fixture.write(lin, Content::Extents(vec![extent(session, 1, 0, 9000)])).unwrap();
    assert_eq!(attributes(patch(&mut fixture, lin, &[(100, b"ab"), (9500, b"c")])).size, 9501);
    assert_eq!(layout(&fixture, lin), [(0, 100, 1, 0), (102, 8898, 1, 102)]);
    let extents = fixture.view().list_extents(lin, 100, 1).unwrap().extents;
    assert_eq!(extents, [FileExtent::Tail(Tail { offset: 100, bytes: "ab".into() })]);
    fixture.check();
}

#[test]
fn patched_small_file_stays_inline() {
    let (mut fixture, _) = Fixture::with_pool();
    let lin = fixture.file(Lin::ROOT, "file");
    patch(&mut fixture, lin, &[(2, b"cd")]).unwrap();
    patch(&mut fixture, lin, &[(0, b"a"), (3, b"ef")]).unwrap();
    assert!(matches!(fixture.view().content(lin).unwrap(), StoredContent::Inline(bytes) if bytes == "a\0cef"));
}

#[test]
fn malformed_patch_is_rejected() {
    let (mut fixture, _) = Fixture::with_pool();
    let lin = fixture.file(Lin::ROOT, "file");
    let malformed: [&[(u64, &[u8])]; 3] = [&[(0, b"")], &[(0, b"ab"), (1, b"c")], &[(9, b"a"), (0, b"b")]];
    for pieces in malformed {
        assert!(matches!(patch(&mut fixture, lin, pieces), Err(OperationError::MalformedExtents { .. })), "{pieces:?}");
    }
    let long = vec![1; TAIL_LENGTH_MAX + 1];
    for piece in [(0, &long[..]), (u64::MAX, &long[..1])] {
        assert!(matches!(patch(&mut fixture, lin, &[piece]), Err(OperationError::OutOfRange { .. })));
    }
}

#[test]
fn tails_of_a_file_are_limited() {
    let (mut fixture, session) = Fixture::with_pool();
    let lin = fixture.file(Lin::ROOT, "file");
    let bytes = vec![7; TAIL_LENGTH_MAX];
    for offset in (0..FILE_TAILS_LENGTH_MAX).step_by(TAIL_LENGTH_MAX) {
        patch(&mut fixture, lin, &[(offset, &bytes)]).unwrap();
    }
    let extend = |fixture: &mut Fixture| patch(fixture, lin, &[(FILE_TAILS_LENGTH_MAX, b"x")]);
    assert_eq!(extend(&mut fixture), Err(OperationError::TailFull { lin, from: 0 }));
    patch(&mut fixture, lin, &[(5, &bytes)]).expect("overwriting tails adds none");
    fixture.write(lin, Content::Extents(vec![extent(session, 1, 10, 1)])).unwrap();
    extend(&mut fixture).expect("a block has replaced one byte");
    resize(&mut fixture, lin, 100);
    fixture.check();
    fixture.remove(Lin::ROOT, "file").unwrap();
    fixture.check();
}

#[test]
fn packed_block_is_freed_with_its_last_extent() {
    let (mut fixture, session) = Fixture::with_pool();
    let lin = fixture.file(Lin::ROOT, "file");
    let offsets = [0, 50 << 20, 900 << 20];
    let packed = (0..).zip(offsets).map(|(index, offset)| part(session, 1, offset, (index * 10, 10, 30)));
    fixture.write(lin, Content::Extents(packed.collect())).unwrap();
    for (sequence, offset) in (2..).zip(offsets) {
        assert!(freed(&fixture).is_empty(), "the extent at {offset} still uses the block");
        fixture.check();
        fixture.write(lin, Content::Extents(vec![extent(session, sequence, offset, 10)])).unwrap();
    }
    assert_eq!(freed(&fixture), [1]);
    fixture.check();
}

#[test]
fn rewrite_skips_changed_extents_and_joins_the_others() {
    let (mut fixture, session) = Fixture::with_pool();
    let lin = fixture.file(Lin::ROOT, "file");
    let ten = [1; 10];
    patch(&mut fixture, lin, &[(5000, &ten), (5010, &ten), (5020, &ten), (8000, &ten), (9000, &ten)]).unwrap();
    let as_of = fixture.view().revision();
    patch(&mut fixture, lin, &[(5025, b"new"), (9000, b"new")]).unwrap();
    let extents = vec![
        part(session, 1, 5000, (0, 10, 40)),
        part(session, 1, 5010, (10, 10, 40)),
        part(session, 1, 5020, (20, 10, 40)),
        part(session, 1, 8000, (30, 10, 40)),
        extent(session, 2, 9000, 10),
    ];
    rewrite(&mut fixture, lin, as_of, extents).unwrap();
    assert_eq!(layout(&fixture, lin), [(5000, 20, 1, 0), (8000, 10, 1, 30)]);
    let changed = rewrite(&mut fixture, lin, as_of, vec![extent(session, 2, 9000, 10)]);
    assert_eq!(changed, Err(OperationError::RangeChanged { lin, offset: 9000 }));
    fixture.check();
}
