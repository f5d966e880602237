//! State consistency checks between nodes.

use bytes::Bytes;
use namespace::{Entry, Family, LastConsistencyCheck, Store, StoreError, damage};
use types::{ConsistencyCheck, Divergence, FileKind, Lin, NodeId, Operation, Request};

use crate::fixture::{Fixture, create, request};

fn make(name: &str) -> Request {
    request(Operation::Change(create(Lin::ROOT, name, FileKind::File)))
}

fn compare() -> Request {
    request(Operation::CheckConsistency(ConsistencyCheck::default()))
}

#[test]
fn check_captures_state_at_its_entry() {
    let mut fixture = Fixture::new();
    let other = Store::open(fixture.dir.path().join("other")).unwrap();
    let requests = [vec![make("a")], vec![make("b"), compare(), make("c")], vec![make("d")]];
    let entries: Vec<Entry> = requests.into_iter().map(|requests| fixture.entry(requests)).collect();
    for entry in &entries {
        fixture.store.apply(std::slice::from_ref(entry)).unwrap();
    }
    let results = other.apply(&entries).unwrap();
    assert_eq!(results.iter().map(Vec::len).collect::<Vec<_>>(), [1, 3, 1]);

    let one = fixture.store.take_pending_check().unwrap().view;
    let two = other.take_pending_check().unwrap().view;
    for view in [&one, &two] {
        assert_eq!(view.applied_index(), 2);
        assert_eq!(fixture.names(view, Lin::ROOT), ["a", "b", "c"]);
    }
    assert_eq!((one.digest(), one.scan(&[]).unwrap()), (two.digest(), two.scan(&[]).unwrap()));
    assert_eq!(
        fixture.names(&other.view().unwrap(), Lin::ROOT),
        ["a", "b", "c", "d"],
        "later entries are still applied"
    );
    assert!(other.take_pending_check().is_none(), "a capture is taken only once");
}

#[test]
fn only_newest_pending_check_is_kept() {
    let mut fixture = Fixture::new();
    let suspects = [(NodeId(7), Divergence::default())].into();
    let last = ConsistencyCheck { from: Bytes::from_static(&[1]), suspects };
    let operations =
        [Operation::CheckConsistency(ConsistencyCheck::default()), Operation::CheckConsistency(last.clone())];
    let entries: Vec<Entry> = operations.map(|operation| fixture.entry(vec![request(operation)])).into();
    fixture.store.apply(&entries).unwrap();
    let pending = fixture.store.take_pending_check().unwrap();
    assert_eq!((pending.view.applied_index(), pending.check), (2, last));
}

#[test]
fn last_check_survives_checkpoint_and_restart() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.view().last_consistency_check().unwrap(), LastConsistencyCheck::default(), "no check has run");
    let suspects = [(NodeId(7), Divergence { is_outvoted: true, passes: 1 })].into();
    let check = ConsistencyCheck { from: Bytes::from_static(&[1, 2]), suspects };
    fixture.apply(vec![compare(), request(Operation::CheckConsistency(check.clone())), make("a")]);
    fixture.apply(vec![make("b")]);
    let last = LastConsistencyCheck { index: 1, check };
    assert_eq!(fixture.view().last_consistency_check().unwrap(), last);

    let copy = fixture.dir.path().join("copy");
    fixture.store.checkpoint(&copy).unwrap();
    let Fixture { store, dir, .. } = fixture;
    drop(store);
    for store in [copy, dir.path().join("state")] {
        let view = Store::open(store).unwrap().view().unwrap();
        assert_eq!(view.last_consistency_check().unwrap(), last);
        assert_eq!(view.check().unwrap(), []);
    }
}

/// The row records the result of a check, so it cannot be part of what the check compares.
#[test]
fn last_check_row_is_excluded_from_hashes() {
    let mut fixture = Fixture::new();
    let other = Store::open(fixture.dir.path().join("other")).unwrap();
    let entry = fixture.entry(vec![compare()]);
    let mut without = entry.clone();
    without.batch.as_mut().unwrap().requests = vec![request(Operation::Tick { after: 7 })];
    fixture.store.apply(&[entry]).unwrap();
    other.apply(&[without]).unwrap();
    let one = fixture.view();
    let two = other.view().unwrap();
    assert_ne!(one.dump_digest().unwrap(), two.dump_digest().unwrap(), "one of them has the row");
    assert_eq!((one.digest(), one.scan(&[]).unwrap()), (two.digest(), two.scan(&[]).unwrap()));
}

#[test]
fn failure_after_check_stops_store() {
    let mut fixture = Fixture::new();
    let entry = fixture.entry(vec![compare()]);
    let rejected = fixture.store.apply(&[entry.clone(), entry]);
    assert!(matches!(rejected, Err(StoreError::OutOfOrder { index: 1, applied: 1 })), "{rejected:?}");
    assert_eq!((fixture.store.applied().index, fixture.view().applied_index()), (1, 1));
    let next = fixture.entry(vec![make("a")]);
    assert!(matches!(fixture.store.apply(&[next]), Err(StoreError::Stopped)));
}

#[test]
fn full_scan_detects_planted_row() {
    let mut fixture = Fixture::new();
    for entry in 0..6 {
        fixture.apply((0..500).map(|file| make(&format!("{entry}-{file}"))).collect());
    }
    let copy = fixture.dir.path().join("copy");
    fixture.store.checkpoint(&copy).unwrap();
    damage::put_row(&copy, Family::Xattr, b"a key", b"a value").unwrap();
    let good = fixture.view();
    let bad = Store::open(&copy).unwrap().view().unwrap();
    assert_eq!(good.digest(), bad.digest(), "the write history is identical");

    let mut from = Bytes::new();
    let mut rows = 0;
    let mut differences = Vec::new();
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
    let past_end = good.scan(&[u8::MAX]).unwrap();
    assert_eq!((past_end.rows, past_end.next), (0, Bytes::new()), "the scan wraps around");
}
