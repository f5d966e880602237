//! The allocated bytes and extents that an inode counts, and the revision that a write reports.

use bytes::Bytes;
use namespace::View;
use types::{Change, Clearing, CloneRange, Content, Lin, Outcome, Revision, Rewrite, Tail};

use crate::fixture::{Fixture, attributes, extent, resize, set_level};

const MIB: u64 = 1 << 20;
const TIB: u64 = 1 << 40;

/// Returns the allocated bytes and the number of extents.
fn counted(view: &View, lin: Lin) -> (u64, Option<u64>) {
    (view.stat(lin).unwrap().allocated, view.extent_count(lin).unwrap())
}

fn patch(lin: Lin, offset: u64, length: usize) -> Change {
    Change::Patch { lin, pieces: vec![Tail { offset, bytes: vec![1; length].into() }], mtime: None }
}

#[test]
fn thin_image_counts_only_its_data() {
    let (mut fixture, session) = Fixture::with_pool();
    let image = fixture.file(Lin::ROOT, "image");
    resize(&mut fixture, image, TIB);
    assert_eq!(counted(&fixture.view(), image), (0, Some(0)));
    let extents = (0..100).map(|number| extent(session, number + 1, number << 30, 1 << 20)).collect();
    assert_eq!(attributes(fixture.write(image, Content::Extents(extents))).allocated, 100 * MIB);
    let snapshot = fixture.snapshot("full");

    fixture.change(patch(image, 4096, 4096)).unwrap();
    assert_eq!(counted(&fixture.view(), image), (100 * MIB, Some(102)), "an overwrite splits an extent");
    fixture.change(patch(image, 2 * MIB, 100)).unwrap();
    assert_eq!(counted(&fixture.view(), image), (100 * MIB + 100, Some(103)), "a tail in a hole");
    let length = (1 << 30) + MIB / 2;
    let clearing = Clearing::KeepLength;
    fixture.change(Change::ClearRange { lin: image, offset: 0, length, clearing, mtime: None }).unwrap();
    assert_eq!(counted(&fixture.view(), image), (98 * MIB + MIB / 2, Some(99)), "a discard");
    resize(&mut fixture, image, 50 << 30);
    assert_eq!(counted(&fixture.view(), image), (48 * MIB + MIB / 2, Some(49)), "a truncation");
    assert_eq!(counted(&fixture.view().at(snapshot.id).unwrap(), image), (100 * MIB, Some(100)));

    let snapshot = Some(snapshot.id);
    let clone = CloneRange { from: image, snapshot, from_offset: 0, to: image, to_offset: 0, length: TIB, mtime: None };
    assert_eq!(fixture.change(Change::Clone(clone)), Ok(Outcome::Remaining(0)));
    assert_eq!(counted(&fixture.view(), image), (100 * MIB, Some(100)), "a clone over existing data");
    fixture.write(image, Content::Empty).unwrap();
    assert_eq!(counted(&fixture.view(), image), (0, Some(0)));
    fixture.check();
}

#[test]
fn inline_data_counts_when_it_becomes_a_tail() {
    let mut fixture = Fixture::new();
    let file = fixture.file(Lin::ROOT, "file");
    fixture.write(file, Content::Inline(Bytes::from_static(b"hello"))).unwrap();
    resize(&mut fixture, file, TIB);
    assert_eq!(counted(&fixture.view(), file), (5, None));
    fixture.change(patch(file, MIB, 10)).unwrap();
    assert_eq!(counted(&fixture.view(), file), (15, Some(2)));
    fixture.check();
}

#[test]
fn orphans_count_until_they_are_dropped() {
    let (mut fixture, session) = Fixture::with_pool();
    let image = fixture.file(Lin::ROOT, "image");
    let extents = (0..4000).map(|number| extent(session, number + 1, number * MIB, 10)).collect();
    fixture.write(image, Content::Extents(extents)).unwrap();
    resize(&mut fixture, image, 3 * MIB);
    resize(&mut fixture, image, TIB);
    let revision = attributes(fixture.change(patch(image, 3999 * MIB, 7))).revision;
    for _ in 0..32 {
        assert!(counted(&fixture.view(), image).0 >= 37);
        // A rejected operation also drives deferred work.
        fixture.remove(Lin::ROOT, "nothing").unwrap_err();
    }
    assert_eq!(counted(&fixture.view(), image), (37, Some(4)));
    assert_eq!(fixture.view().attributes(image).unwrap().revision, revision);
    fixture.check();
}

#[test]
fn file_of_an_earlier_release_is_not_counted_until_it_is_emptied() {
    let (mut fixture, session) = Fixture::with_pool();
    set_level(&mut fixture, 3);
    let image = fixture.file(Lin::ROOT, "image");
    let extents = (0..100).map(|number| extent(session, number + 1, number * MIB, 4096)).collect();
    fixture.write(image, Content::Extents(extents)).unwrap();
    set_level(&mut fixture, 4);
    let written = attributes(fixture.change(patch(image, 100 * MIB, 1)));
    assert_eq!(written.allocated, written.size);
    let (allocated, extents) = counted(&fixture.view(), image);
    assert!(allocated > 100 * 4096 && extents.is_none(), "{allocated} bytes, {extents:?} extents");
    resize(&mut fixture, image, 0);
    fixture.change(patch(image, 100 * MIB, 1)).unwrap();
    assert_eq!(counted(&fixture.view(), image), (1, Some(1)));
}

#[test]
fn thin_image_of_an_earlier_release_looks_thin_although_it_starts_with_many_extents() {
    let (mut fixture, session) = Fixture::with_pool();
    set_level(&mut fixture, 3);
    let image = fixture.file(Lin::ROOT, "image");
    let offsets = (0..100).map(|number| number * 4096).chain([TIB / 2, TIB - 4096]);
    let extents = offsets.zip(1..).map(|(offset, number)| extent(session, number, offset, 4096)).collect();
    fixture.write(image, Content::Extents(extents)).unwrap();
    set_level(&mut fixture, 4);
    let (allocated, extents) = counted(&fixture.view(), image);
    assert!((102 * 4096..TIB / 4).contains(&allocated) && extents.is_none(), "{allocated} bytes, {extents:?} extents");
}

#[test]
fn write_reports_the_last_change_that_was_no_rewrite() {
    let (mut fixture, session) = Fixture::with_pool();
    let lin = fixture.file(Lin::ROOT, "file");
    let previous = |result| -> Revision {
        let Ok(Outcome::Written { previous, .. }) = result else { panic!("{result:?}") };
        previous
    };
    let first = attributes(fixture.write(lin, Content::Extents(vec![extent(session, 1, 0, 10_000)]))).revision;
    assert_eq!(previous(fixture.change(patch(lin, 0, 100))), first);
    let as_of = fixture.view().attributes(lin).unwrap().revision;
    let extents = vec![extent(session, 2, 0, 10_000)];
    fixture.change(Change::Rewrite(Rewrite { lin, offset: 0, length: 10_000, as_of, extents })).unwrap();
    assert_eq!(previous(fixture.write(lin, Content::Extents(vec![extent(session, 3, 0, 10)]))), as_of);
}
