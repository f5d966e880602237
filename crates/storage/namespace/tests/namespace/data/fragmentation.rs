//! What changes leave for the defragmenter, and what its rewrites cost.

use namespace::{FragmentedRegion, Region};
use types::{
    AttributeChanges, Change, Clearing, CloneRange, Content, Expected, Guarded, Lin, NewExtent, Operation, Rewrite,
    SessionId, Tail,
};

use crate::fixture::{Fixture, extent, freed, part, resize, rows_scanned, set_level};

const MIB: u64 = 1 << 20;

/// Returns a file with one block of 1 MiB.
fn image() -> (Fixture, SessionId, Lin) {
    let (mut fixture, session) = Fixture::with_pool();
    let lin = fixture.file(Lin::ROOT, "image");
    fixture.write(lin, Content::Extents(vec![extent(session, 1, 0, 1 << 20)])).unwrap();
    (fixture, session, lin)
}

fn patch(fixture: &mut Fixture, lin: Lin, offset: u64) {
    let pieces = vec![Tail { offset, bytes: vec![1; 1000].into() }];
    fixture.change(Change::Patch { lin, pieces, mtime: None }).unwrap();
}

fn rewrite(fixture: &mut Fixture, lin: Lin, new: NewExtent) {
    let (offset, length, as_of) = (new.extent.offset, new.extent.length.into(), fixture.view().revision());
    fixture.change(Change::Rewrite(Rewrite { lin, offset, length, as_of, extents: vec![new] })).unwrap();
}

fn regions(fixture: &Fixture) -> Vec<Region> {
    let records = fixture.view().records::<FragmentedRegion>().unwrap();
    records.iter().map(|record| Region::named(&record.name).unwrap()).collect()
}

#[test]
fn overwrites_and_discards_earn_the_budget_that_rewrites_of_blocks_spend() {
    let (mut fixture, session, lin) = image();
    let budget = |fixture: &Fixture| fixture.view().rewrite_budget(lin).unwrap();
    assert_eq!((budget(&fixture), regions(&fixture)), (0, vec![]));
    patch(&mut fixture, lin, 5000);
    assert_eq!(budget(&fixture), 3000);
    rewrite(&mut fixture, lin, extent(session, 2, 5000, 1000));
    assert_eq!(budget(&fixture), 3000, "tails are free");
    rewrite(&mut fixture, lin, extent(session, 3, 4000, 2000));
    assert_eq!(budget(&fixture), 1000);
    let discard =
        |offset| Change::ClearRange { lin, offset, length: 10_000, clearing: Clearing::KeepLength, mtime: None };
    for _ in 0..2 {
        fixture.change(discard(100_000)).unwrap();
        assert_eq!(budget(&fixture), 31_000, "a hole earns nothing");
    }
    resize(&mut fixture, lin, 50_000);
    assert_eq!(budget(&fixture), 2 * 50_000, "the size limits it");
    fixture.check();
}

/// Writes a block of 100 pages, to every other page of the file.
fn pack_pages(fixture: &mut Fixture, session: SessionId, lin: Lin) {
    let page = |index: u32| part(session, 2, u64::from(index) * 8192, (index * 4096, 4096, 409_600));
    fixture.write(lin, Content::Extents((0..100).map(page).collect())).unwrap();
}

#[test]
fn overwriting_a_packed_page_does_not_scan_its_neighbours() {
    let (mut fixture, session, lin) = image();
    pack_pages(&mut fixture, session, lin);
    let mut overwrite = |sequence, offset, length| {
        let content = Content::Extents(vec![extent(session, sequence, offset, length)]);
        rows_scanned(|| drop(fixture.write(lin, content).unwrap()))
    };
    // The second page goes in two halves, so it needs a search.
    let costs = [overwrite(3, 409_600, 4096), overwrite(4, 491_520, 2048), overwrite(5, 493_568, 2048)];
    assert!(costs.iter().all(|rows| *rows < 30), "{costs:?}");
    fixture.check();
}

#[test]
fn packed_block_outlives_its_pages_in_a_snapshot() {
    let (mut fixture, session, lin) = image();
    pack_pages(&mut fixture, session, lin);
    let whole = fixture.snapshot("whole").id;
    patch(&mut fixture, lin, 8192);
    resize(&mut fixture, lin, 12_000);
    // The history loses the whole page, while the head has a part of it.
    fixture.drop_snapshot(whole, 1000);
    patch(&mut fixture, lin, 0);
    let trimmed = fixture.snapshot("trimmed").id;
    fixture.check();
    resize(&mut fixture, lin, 0);
    assert!(freed(&fixture).is_empty());
    fixture.check();
    fixture.drop_snapshot(trimmed, 1000);
    assert_eq!(freed(&fixture), [1, 2]);
    fixture.check();
}

#[test]
fn clone_may_extend_the_mapping_of_a_packed_page() {
    let (mut fixture, session, lin) = image();
    pack_pages(&mut fixture, session, lin);
    let other = fixture.file(Lin::ROOT, "other");
    // By way of another file, the second page lands behind the first, as it is in the block.
    for (from, from_offset, to, to_offset) in [(lin, 8192, other, 0), (other, 0, lin, 4096)] {
        let clone = CloneRange { from, snapshot: None, from_offset, to, to_offset, length: 4096, mtime: None };
        fixture.change(Change::Clone(clone)).unwrap();
    }
    fixture.remove(Lin::ROOT, "other").unwrap();
    resize(&mut fixture, lin, 8192);
    fixture.write(lin, Content::Extents(vec![extent(session, 3, 0, 4096)])).unwrap();
    assert_eq!(freed(&fixture), [1]);
    fixture.check();
}

#[test]
fn overwriting_a_block_in_steps_costs_the_same_for_each() {
    let (mut fixture, _, lin) = image();
    let costs: Vec<u64> = (0..200).map(|step| rows_scanned(|| patch(&mut fixture, lin, step * 1000))).collect();
    assert!(costs[199] <= costs[9] + 10, "{costs:?}");
    fixture.check();
}

#[test]
fn clone_earns_nothing_and_shares_its_blocks() {
    let (mut fixture, session, from) = image();
    let block = extent(session, 1, 0, 1).extent.block;
    let is_shared =
        |fixture: &Fixture| fixture.view().is_used_beyond(block, from, &Region::at(from, 0).range()).unwrap();
    let to = fixture.file(Lin::ROOT, "clone");
    fixture.write(to, Content::Extents(vec![extent(session, 2, 0, 1 << 20)])).unwrap();
    assert!(!is_shared(&fixture));
    let clone = CloneRange { from, snapshot: None, from_offset: 0, to, to_offset: 0, length: 8192, mtime: None };
    fixture.change(Change::Clone(clone)).unwrap();
    assert!(is_shared(&fixture) && fixture.view().rewrite_budget(to).unwrap() == 0);
}

#[test]
fn writes_name_their_regions_and_windows_but_rewrites_do_not() {
    let (mut fixture, session, lin) = image();
    let earlier = fixture.view();
    patch(&mut fixture, lin, 5000);
    patch(&mut fixture, lin, 1000 * MIB + 1);
    rewrite(&mut fixture, lin, extent(session, 2, 5000, 1000));
    assert_eq!(regions(&fixture), [Region::at(lin, 0), Region::at(lin, 512 * MIB)]);
    assert!(earlier.take_writes().windows.is_empty(), "that view cannot read them yet");
    let windows = fixture.view().take_writes().windows;
    assert_eq!(
        Vec::from_iter(windows.iter().map(|window| (window.offset, window.has_tails))),
        [(0, true), (1000 * MIB, true)]
    );
}

#[test]
fn rewrite_is_no_conflict_for_a_guarded_change() {
    let (mut fixture, session, lin) = image();
    let revision = fixture.view().attributes(lin).unwrap().revision;
    rewrite(&mut fixture, lin, extent(session, 2, 0, 1000));
    assert!(fixture.view().is_unmodified_since(lin, revision).unwrap());
    let change = Change::SetAttributes { lin, changes: AttributeChanges { mode: Some(0o600), ..Default::default() } };
    let guarded = Operation::Guarded(Guarded { expected: vec![Expected::Revision { lin, revision }], change }.into());
    set_level(&mut fixture, 3);
    fixture.run(guarded.clone()).expect_err("release 0.4.0 rejected it");
    set_level(&mut fixture, 4);
    fixture.run(guarded.clone()).unwrap();
    fixture.run(guarded).unwrap_err();
}
