//! The states that nodes compare with one another.

use bytes::Bytes;
use namespace::{Entry, Family, LastComparison, Store, StoreError, damage};
use types::{Comparison, FileKind, Lin, NodeId, Operation, Request, Suspicion};

use crate::world::{World, create};

fn request(operation: Operation) -> Request {
    Request { key: None, author: None, operation }
}

fn make(name: &str) -> Request {
    request(Operation::Change(create(Lin::ROOT, name, FileKind::File)))
}

fn compare() -> Request {
    request(Operation::Compare(Comparison::default()))
}

#[test]
fn what_is_compared_is_the_state_after_one_entry_however_entries_are_packed() {
    let mut world = World::new();
    let other = Store::open(world.dir.path().join("other")).unwrap();
    let requests = [vec![make("a")], vec![make("b"), compare(), make("c")], vec![make("d")]];
    let entries: Vec<Entry> = requests.into_iter().map(|requests| world.entry(requests)).collect();
    for entry in &entries {
        world.store.apply(std::slice::from_ref(entry)).unwrap();
    }
    let results = other.apply(&entries).unwrap();
    assert_eq!(results.iter().map(Vec::len).collect::<Vec<_>>(), [1, 3, 1]);

    let (one, two) = (world.store.take_compared().unwrap().view, other.take_compared().unwrap().view);
    for view in [&one, &two] {
        assert_eq!(view.applied_index(), 2);
        assert_eq!(world.names(view, Lin::ROOT), ["a", "b", "c"]);
    }
    assert_eq!((one.digest(), one.scan(&[]).unwrap()), (two.digest(), two.scan(&[]).unwrap()));
    assert_eq!(
        world.names(&other.view().unwrap(), Lin::ROOT),
        ["a", "b", "c", "d"],
        "the entries behind it are applied"
    );
    assert!(other.take_compared().is_none(), "it is taken once");
}

#[test]
fn of_several_states_that_nobody_took_the_newest_is_kept() {
    let mut world = World::new();
    let suspects = [(NodeId(7), Suspicion::default())].into();
    let last = Comparison { from: Bytes::from_static(&[1]), suspects };
    let operations = [Operation::Compare(Comparison::default()), Operation::Compare(last.clone())];
    let entries: Vec<Entry> = operations.map(|operation| world.entry(vec![request(operation)])).into();
    world.store.apply(&entries).unwrap();
    let compared = world.store.take_compared().unwrap();
    assert_eq!((compared.view.applied_index(), compared.comparison), (2, last));
}

#[test]
fn the_last_comparison_is_known_in_a_copy_and_after_a_restart() {
    let mut world = World::new();
    assert_eq!(world.view().last_comparison().unwrap(), LastComparison::default(), "there was none");
    let suspects = [(NodeId(7), Suspicion { is_outvoted: true, passes: 1 })].into();
    let comparison = Comparison { from: Bytes::from_static(&[1, 2]), suspects };
    world.apply(vec![compare(), request(Operation::Compare(comparison.clone())), make("a")]);
    world.apply(vec![make("b")]);
    let last = LastComparison { index: 1, comparison };
    assert_eq!(world.view().last_comparison().unwrap(), last);

    let copy = world.dir.path().join("copy");
    world.store.checkpoint(&copy).unwrap();
    let World { store, dir, .. } = world;
    drop(store);
    for store in [copy, dir.path().join("state")] {
        let view = Store::open(store).unwrap().view().unwrap();
        assert_eq!(view.last_comparison().unwrap(), last);
        assert_eq!(view.check().unwrap(), []);
    }
}

/// A program that left no such row may have applied the entry on one of the nodes.
#[test]
fn the_row_of_the_last_comparison_is_no_difference() {
    let mut world = World::new();
    let other = Store::open(world.dir.path().join("other")).unwrap();
    let entry = world.entry(vec![compare()]);
    let mut without = entry.clone();
    without.batch.as_mut().unwrap().requests = vec![request(Operation::Tick { after: 7 })];
    world.store.apply(&[entry]).unwrap();
    other.apply(&[without]).unwrap();
    let (one, two) = (world.view(), other.view().unwrap());
    assert_ne!(one.dump_digest().unwrap(), two.dump_digest().unwrap(), "one of them has the row");
    assert_eq!((one.digest(), one.scan(&[]).unwrap()), (two.digest(), two.scan(&[]).unwrap()));
}

#[test]
fn a_failure_behind_a_comparison_stops_the_store_where_it_is() {
    let mut world = World::new();
    let entry = world.entry(vec![compare()]);
    let refused = world.store.apply(&[entry.clone(), entry]);
    assert!(matches!(refused, Err(StoreError::OutOfOrder { index: 1, applied: 1 })), "{refused:?}");
    assert_eq!((world.store.applied().index, world.view().applied_index()), (1, 1));
    let next = world.entry(vec![make("a")]);
    assert!(matches!(world.store.apply(&[next]), Err(StoreError::Stopped)));
}

#[test]
fn a_row_that_no_operation_wrote_is_found_in_one_pass_over_all_rows() {
    let mut world = World::new();
    for entry in 0..6 {
        world.apply((0..500).map(|file| make(&format!("{entry}-{file}"))).collect());
    }
    let copy = world.dir.path().join("copy");
    world.store.checkpoint(&copy).unwrap();
    damage::put_row(&copy, Family::Xattr, b"a key", b"a value").unwrap();
    let (good, bad) = (world.view(), Store::open(&copy).unwrap().view().unwrap());
    assert_eq!(good.digest(), bad.digest(), "what was written is the same");

    let (mut from, mut rows, mut differences) = (Bytes::new(), 0, Vec::new());
    loop {
        let scan = good.scan(&from).unwrap();
        differences.push(bad.scan(&from).unwrap() != scan);
        (from, rows) = (scan.next, rows + scan.rows);
        if from.is_empty() {
            break;
        }
    }
    assert!(differences.len() > 1, "it takes several scans");
    assert_eq!(differences.iter().filter(|differs| **differs).count(), 1, "{differences:?}");
    let all = good.row_counts().unwrap().into_iter().map(|(_, rows)| rows).sum::<u64>();
    assert_eq!(rows, all, "every row of every family is scanned once");
    let behind_all = good.scan(&[u8::MAX]).unwrap();
    assert_eq!((behind_all.rows, behind_all.next), (0, Bytes::new()), "and the scan begins again");
}
