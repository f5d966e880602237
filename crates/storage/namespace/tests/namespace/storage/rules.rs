//! Placement rules: the pool of a file, the checks that operations request, and the search for misplaced blocks.

use std::collections::BTreeSet;

use namespace::{PlacementWalk, UsageWalk};
use types::{
    Change, CloneRange, Condition, Constraint, Content, Lin, Operation, OperationError, PlacementCheck, PlacementRule,
    PoolId, PoolOperation, Rank, RecordUpdate, RenameMode,
};

use crate::fixture::{Fixture, extent, name, resize};

/// Assigns a directory to a second pool. All blocks of the fixture are in the default one.
fn set_rule(fixture: &mut Fixture, directory: Lin) -> PoolId {
    let constraint = Constraint { rank: Rank::A, ..Constraint::default() };
    fixture.run(Operation::Pool(PoolOperation::Ensure { constraint })).unwrap();
    let pool = fixture.view().pools().unwrap().last().unwrap().id;
    let rule = PlacementRule { pool, best_effort: false, is_suspended: false };
    let update = RecordUpdate::default().put(&directory.to_string(), &rule, Condition::Any);
    fixture.run(update.into()).unwrap();
    pool
}

/// Returns the sequence numbers of the misplaced blocks below `root`.
fn misplaced(fixture: &Fixture, root: Lin) -> BTreeSet<u64> {
    let mut walk = PlacementWalk::new(root);
    let mut found = BTreeSet::new();
    while !walk.is_finished() {
        found.extend(fixture.view().misplaced_blocks(&mut walk).unwrap().iter().map(|found| found.block.sequence));
    }
    found
}

/// Returns and deletes the pending checks.
fn take_checks(fixture: &mut Fixture) -> Vec<Lin> {
    let checks = fixture.view().records::<PlacementCheck>().unwrap();
    for check in &checks {
        fixture.run(RecordUpdate::default().delete::<PlacementCheck>(&check.name, Condition::Any).into()).unwrap();
    }
    checks.iter().map(|check| check.name.parse().unwrap()).collect()
}

#[test]
fn walk_finds_every_block_that_the_head_or_a_snapshot_has_in_the_tree() {
    let (mut fixture, session) = Fixture::with_pool();
    let ruled = fixture.directory(Lin::ROOT, "ruled");
    let removed = fixture.directory(ruled, "removed");
    let files = [(removed, "deleted"), (ruled, "overwritten"), (ruled, "moved"), (Lin::ROOT, "outside")];
    let files = files.map(|(parent, name)| fixture.file(parent, name));
    for (sequence, lin) in (1..).zip(files) {
        fixture.write(lin, Content::Extents(vec![extent(session, sequence, 0, 10)])).unwrap();
    }
    fixture.snapshot("before");
    fixture.remove(removed, "deleted").unwrap();
    fixture.remove_directory(ruled, "removed").unwrap();
    fixture.rename((ruled, "moved"), (Lin::ROOT, "moved"), RenameMode::Replace).unwrap();
    // More extents than one step reads.
    let extents = (5..5000).map(|sequence| extent(session, sequence, (sequence - 5) * 10, 10));
    fixture.write(files[1], Content::Extents(extents.collect())).unwrap();
    assert_eq!(misplaced(&fixture, Lin::ROOT), BTreeSet::new());

    let pool = set_rule(&mut fixture, ruled);
    let expected: BTreeSet<u64> = [1, 2].into_iter().chain(5..5000).collect();
    assert_eq!(misplaced(&fixture, ruled), expected);
    assert_eq!(misplaced(&fixture, Lin::ROOT), expected);
    let rejected = fixture.write(files[1], Content::Extents(vec![extent(session, 5000, 0, 10)]));
    assert!(matches!(rejected, Err(OperationError::WrongPool { .. })), "{rejected:?}");
    let rejected = fixture.run(Operation::Pool(PoolOperation::Delete { pool }));
    assert!(matches!(rejected, Err(OperationError::InUse { .. })), "{rejected:?}");
    fixture.check();
}

#[test]
fn operations_that_may_change_the_pool_request_a_check() {
    let (mut fixture, session) = Fixture::with_pool();
    let ruled = fixture.directory(Lin::ROOT, "ruled");
    let other = fixture.directory(Lin::ROOT, "other");
    let file = fixture.file(Lin::ROOT, "z");
    let clone = fixture.file(other, "clone");
    fixture.write(file, Content::Extents(vec![extent(session, 1, 0, 4096)])).unwrap();
    let pool = set_rule(&mut fixture, ruled);
    let rename = |fixture: &mut Fixture, from, to| {
        fixture.rename(from, to, RenameMode::Replace).unwrap();
        take_checks(fixture)
    };
    assert_eq!(rename(&mut fixture, (Lin::ROOT, "z"), (other, "z")), []);
    assert_eq!(rename(&mut fixture, (other, "z"), (ruled, "z")), [file]);
    assert_eq!(rename(&mut fixture, (ruled, "z"), (ruled, "y")), []);

    // A walk of the directory may already be past the new name.
    let check = RecordUpdate::default().put(&ruled.to_string(), &PlacementCheck::default(), Condition::Any);
    fixture.run(check.into()).unwrap();
    assert!(rename(&mut fixture, (ruled, "y"), (ruled, "a")).contains(&file));

    let range =
        CloneRange { from: file, snapshot: None, from_offset: 0, to: clone, to_offset: 0, length: 4096, mtime: None };
    fixture.change(Change::Clone(range)).unwrap();
    assert_eq!(take_checks(&mut fixture), [clone]);
    assert_eq!(misplaced(&fixture, clone), BTreeSet::from([1]), "a clone without a rule yields to one with a rule");

    fixture.change(Change::Link { lin: file, parent: Lin::ROOT, name: name("link") }).unwrap();
    assert_eq!((take_checks(&mut fixture), fixture.view().pool_for(file).unwrap()), (vec![file], pool));
    fixture.remove(ruled, "a").unwrap();
    assert_eq!((take_checks(&mut fixture), fixture.view().pool_for(file).unwrap()), (vec![file], PoolId::DEFAULT));
}

#[test]
fn suspended_rule_admits_the_default_pool_until_a_file_leaves_it() {
    let (mut fixture, session) = Fixture::with_pool();
    let [strict, suspended] = ["strict", "suspended"].map(|name| fixture.directory(Lin::ROOT, name));
    let pool = set_rule(&mut fixture, strict);
    let rule = PlacementRule { pool, best_effort: true, is_suspended: true };
    fixture.run(RecordUpdate::default().put(&suspended.to_string(), &rule, Condition::Any).into()).unwrap();
    let file = fixture.file(suspended, "file");
    assert_eq!(fixture.view().pool_for(file).unwrap(), PoolId::DEFAULT);
    fixture.write(file, Content::Extents(vec![extent(session, 1, 0, 10)])).unwrap();
    assert_eq!(misplaced(&fixture, suspended), BTreeSet::from([1]));

    take_checks(&mut fixture);
    fixture.rename((suspended, "file"), (strict, "file"), RenameMode::Replace).unwrap();
    assert_eq!(take_checks(&mut fixture), [file], "although both rules name the same pool");
}

#[test]
fn usage_walk_counts_each_file_once_under_the_rule_that_governs_it() {
    let (mut fixture, _) = Fixture::with_pool();
    let outer = fixture.directory(Lin::ROOT, "outer");
    let plain = fixture.directory(outer, "plain");
    let inner = fixture.directory(outer, "inner");
    let store = |fixture: &mut Fixture, parent, file: &str, size| {
        let lin = fixture.file(parent, file);
        resize(fixture, lin, size);
        lin
    };
    // More entries than one page has.
    for number in 0..600 {
        store(&mut fixture, plain, &number.to_string(), 1);
    }
    let linked = store(&mut fixture, Lin::ROOT, "linked", 1000);
    let nested = store(&mut fixture, inner, "nested", 20_000);
    store(&mut fixture, Lin::ROOT, "outside", 300_000);
    for (lin, parent, link) in [(linked, plain, "first"), (linked, outer, "second"), (nested, plain, "farther")] {
        fixture.change(Change::Link { lin, parent, name: name(link) }).unwrap();
    }
    set_rule(&mut fixture, outer);
    set_rule(&mut fixture, inner);

    let view = fixture.view();
    let governed = |root| {
        let mut walk = UsageWalk::new(root);
        while !walk.is_finished() {
            view.advance_usage_walk(&mut walk, 1).unwrap();
        }
        walk.bytes.values().sum::<u64>()
    };
    assert_eq!((governed(outer), governed(inner)), (1600, 20_000));
    assert_eq!(view.bytes_by_owner().unwrap().values().sum::<u64>(), 321_600);
}
