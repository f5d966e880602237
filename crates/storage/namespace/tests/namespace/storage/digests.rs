//! The digests in the rows of blocks, and the pass that a log from release 0.4.0 may continue.

use std::collections::BTreeMap;

use namespace::{Family, GivenUpSearch};
use types::{
    BlockId, Change, CloneRange, Content, Digest, Lin, NewLocation, NewReplicas, Operation, Outcome, PgId, PgVersion,
    Relocation, ReplicaOperation, ReplicaSet, SessionId,
};

use crate::fixture::{Fixture, extent};

const LENGTH: u32 = 100;

/// Creates a file with one block, and names it after that.
fn file(fixture: &mut Fixture, session: SessionId, sequence: u64) -> Lin {
    let lin = fixture.file(Lin::ROOT, &sequence.to_string());
    fixture.write(lin, Content::Extents(vec![extent(session, sequence, 0, LENGTH)])).unwrap();
    lin
}

/// Advances the pass by one extent, and returns whether it is complete.
fn step(fixture: &mut Fixture) -> bool {
    fixture.run(Operation::Replicas(ReplicaOperation::CopyDigests { extents_max: 1 })) == Ok(Outcome::Remaining(0))
}

fn replicas(session: SessionId, sequence: u64) -> NewReplicas {
    let id = BlockId { session, sequence };
    NewReplicas { id, length: LENGTH, pg: PgId(2), pg_version: PgVersion(1), acknowledged: ReplicaSet(0b111) }
}

fn relocate(fixture: &mut Fixture, session: SessionId, sequence: u64, to: NewLocation) {
    let block = BlockId { session, sequence };
    let from = fixture.view().block_location(block).unwrap().unwrap();
    assert_eq!(fixture.run(Operation::Relocate(vec![Relocation { block, from, to }])), Ok(Outcome::Remaining(0)));
}

fn stored(fixture: &Fixture, session: SessionId, sequence: u64) -> Option<Digest> {
    fixture.view().block_digest(BlockId { session, sequence }).unwrap()
}

fn published(session: SessionId, sequence: u64) -> Digest {
    extent(session, sequence, 0, LENGTH).extent.digest
}

#[test]
fn digest_costs_one_row_and_follows_the_block() {
    let (mut fixture, session) = Fixture::with_pool();
    for sequence in 0..10 {
        file(&mut fixture, session, sequence);
    }
    relocate(&mut fixture, session, 9, NewLocation::Replicas(replicas(session, 10)));
    fixture.check();
    let view = fixture.view();
    let rows_read = || Family::ALL.into_iter().map(|family| view.take_rows_read(family)).sum::<u64>();
    rows_read();
    assert_eq!(view.block_digest(BlockId { session, sequence: 10 }).unwrap(), Some(published(session, 9)));
    assert_eq!(rows_read(), 1);
}

#[test]
fn digest_of_a_block_that_was_given_up_is_found_in_a_snapshot_and_then_in_the_cache() {
    let (mut fixture, session) = Fixture::with_pool();
    let lin = file(&mut fixture, session, 1);
    let extent = fixture.view().extents(lin, 0, 1).unwrap().remove(0).extent;
    fixture.snapshot("before");
    fixture.remove(Lin::ROOT, "1").unwrap();
    relocate(&mut fixture, session, 1, NewLocation::Lost);

    let view = fixture.view();
    assert_eq!(view.given_up_digest(extent.block, || false).unwrap(), Some(extent.digest));
    assert_eq!(view.given_up_digest(extent.block, || true).unwrap(), None, "the search was cancelled");
    view.cache_digest(&extent).unwrap();
    assert_eq!(view.given_up_digest(extent.block, || true).unwrap(), Some(extent.digest));
}

#[test]
fn search_for_blocks_that_were_given_up_is_repeated_only_after_a_loss() {
    let (mut fixture, session) = Fixture::with_pool();
    for sequence in 0..10 {
        file(&mut fixture, session, sequence);
    }
    let search = GivenUpSearch::default();
    let find = |fixture: &Fixture| {
        let view = fixture.view();
        let losses = view.losses(&BTreeMap::new(), &BTreeMap::new()).unwrap();
        view.take_rows_read(Family::Location);
        (losses.has_given_up(&search).unwrap(), view.take_rows_read(Family::Location) > 0)
    };
    relocate(&mut fixture, session, 0, NewLocation::Replicas(replicas(session, 10)));
    assert_eq!(find(&fixture), (false, true));
    relocate(&mut fixture, session, 1, NewLocation::Replicas(replicas(session, 11)));
    assert_eq!(find(&fixture), (false, false));
    relocate(&mut fixture, session, 2, NewLocation::Lost);
    assert_eq!([find(&fixture), find(&fixture)], [(true, true); 2]);
    relocate(&mut fixture, session, 2, NewLocation::Healed(replicas(session, 12), published(session, 2)));
    assert_eq!([find(&fixture), find(&fixture)], [(false, true), (false, false)]);
}

#[test]
fn pass_misses_no_block_that_is_cloned_or_left_to_a_snapshot() {
    let (mut fixture, session) = Fixture::with_pool();
    let to = fixture.file(Lin::ROOT, "clone");
    let [.., from] = [0, 1, 2].map(|sequence| file(&mut fixture, session, sequence));
    assert!(fixture.view().has_all_digests().unwrap(), "a new cluster needs no pass");
    // This move is the only operation that still writes a row without a digest.
    for sequence in 0..3 {
        relocate(&mut fixture, session, sequence, NewLocation::Lost);
        relocate(&mut fixture, session, sequence, NewLocation::Replicas(replicas(session, 10 + sequence)));
    }
    assert!(!step(&mut fixture));
    assert!(!fixture.view().has_all_digests().unwrap());

    let length = LENGTH.into();
    let clone = CloneRange { from, snapshot: None, from_offset: 0, to, to_offset: 0, length, mtime: None };
    fixture.change(Change::Clone(clone)).unwrap();
    fixture.remove(Lin::ROOT, "2").unwrap();
    fixture.snapshot("before");
    fixture.remove(Lin::ROOT, "1").unwrap();
    assert!((0..20).any(|_| step(&mut fixture)));
    assert!(fixture.view().has_all_digests().unwrap());
    for sequence in 0..3 {
        assert_eq!(stored(&fixture, session, 10 + sequence), Some(published(session, sequence)), "block {sequence}");
    }
    fixture.check();
}

#[test]
fn digest_returns_after_a_heal() {
    let (mut fixture, session) = Fixture::with_pool();
    file(&mut fixture, session, 1);
    relocate(&mut fixture, session, 1, NewLocation::Lost);
    relocate(&mut fixture, session, 1, NewLocation::Healed(replicas(session, 2), published(session, 1)));
    assert_eq!(stored(&fixture, session, 2), Some(published(session, 1)));
}
