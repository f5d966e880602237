//! The space that snapshots hold.

use std::collections::BTreeMap;

use namespace::{RetainedSpace, SpaceWalk};
use types::{Change, CloneRange, Content, Lin, NewExtent};

use crate::fixture::{Fixture, attributes, extent, rows_scanned};

/// Measures in one step, and checks that the smallest steps give the same sums.
pub fn measure(fixture: &Fixture) -> RetainedSpace {
    let view = fixture.view();
    let [whole, stepwise] = [usize::MAX, 1].map(|rows| {
        let mut walk = SpaceWalk::default();
        while !walk.is_finished() {
            view.advance_space_walk(&mut walk, rows).unwrap();
        }
        walk.space
    });
    assert_eq!(whole, stepwise);
    whole
}

fn store(fixture: &mut Fixture, name: &str, extents: Vec<NewExtent>) -> Lin {
    let lin = fixture.file(Lin::ROOT, name);
    attributes(fixture.write(lin, Content::Extents(extents)));
    lin
}

#[test]
fn block_counts_once_and_only_if_no_live_file_uses_it() {
    let (mut fixture, session) = Fixture::with_pool();
    store(&mut fixture, "in both", vec![extent(session, 1, 0, 3)]);
    let split = store(&mut fixture, "split", vec![extent(session, 2, 0, 30)]);
    let from = store(&mut fixture, "original", vec![extent(session, 3, 0, 300)]);
    let older = fixture.snapshot("older").id;
    store(&mut fixture, "in newer", vec![extent(session, 4, 0, 3000)]);
    attributes(fixture.write(split, Content::Extents(vec![extent(session, 5, 10, 6)])));
    let to = fixture.file(Lin::ROOT, "clone");
    let range = CloneRange { from, snapshot: None, from_offset: 0, to, to_offset: 0, length: 300, mtime: None };
    fixture.change(Change::Clone(range)).unwrap();
    fixture.remove(Lin::ROOT, "original").unwrap();
    assert_eq!(measure(&fixture), RetainedSpace::default());

    let newer = fixture.snapshot("newer").id;
    store(&mut fixture, "in neither", vec![extent(session, 6, 0, 30_000)]);
    for name in ["in both", "split", "clone", "in newer", "in neither"] {
        fixture.remove(Lin::ROOT, name).unwrap();
    }
    let held = measure(&fixture);
    assert_eq!(held.snapshot_bytes, 3339);
    assert_eq!(held.exclusive_bytes, BTreeMap::from([(newer, 3006)]));
    assert_eq!(held.freeing_bytes, 30_000);

    fixture.change(Change::DeleteSnapshot { snapshot: newer }).unwrap();
    let deleting = measure(&fixture);
    assert_eq!(deleting.exclusive_bytes, BTreeMap::from([(older, 333)]));
    assert_eq!(deleting.freeing_bytes, 33_006);
    fixture.drop_snapshot(newer, 1);
    assert_eq!(measure(&fixture), deleting);
}

#[test]
fn large_file_counts_before_its_extents_are_dropped() {
    let (mut fixture, session) = Fixture::with_pool();
    let blocks = |first: u64| (0..5000).map(|number| extent(session, first + number, number * 3, 3)).collect();
    store(&mut fixture, "held", blocks(1));
    fixture.snapshot("snapshot");
    store(&mut fixture, "freed", blocks(5001));
    assert!(rows_scanned(|| drop(measure(&fixture))) < 100, "live files are not read");

    fixture.remove(Lin::ROOT, "held").unwrap();
    fixture.remove(Lin::ROOT, "freed").unwrap();
    assert!(fixture.view().has_deferred_work());
    let space = measure(&fixture);
    assert_eq!(space.snapshot_bytes, 15_000);
    assert_eq!(space.freeing_bytes, 15_000);
}
