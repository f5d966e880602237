//! The digests in the rows of blocks, and the pass that adds them to older rows.

use namespace::Family;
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
    let outcome = fixture.run(Operation::Replicas(ReplicaOperation::CopyDigests { extents_max: 1 })).unwrap();
    fixture.check();
    outcome == Outcome::Remaining(0)
}

fn finish(fixture: &mut Fixture) {
    assert!((0..20).any(|_| step(fixture)));
}

fn replicas(session: SessionId, sequence: u64) -> NewLocation {
    let id = BlockId { session, sequence };
    let acknowledged = ReplicaSet(0b111);
    NewLocation::Replicas(NewReplicas { id, length: LENGTH, pg: PgId(2), pg_version: PgVersion(1), acknowledged })
}

fn relocate(fixture: &mut Fixture, session: SessionId, sequence: u64, to: NewLocation) {
    let block = BlockId { session, sequence };
    let from = fixture.view().block_location(block).unwrap().unwrap();
    assert_eq!(fixture.run(Operation::Relocate(vec![Relocation { block, from, to }])), Ok(Outcome::Remaining(0)));
    fixture.check();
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
    fixture.set_format_level(3);
    finish(&mut fixture);
    for sequence in 0..10 {
        file(&mut fixture, session, sequence);
    }
    relocate(&mut fixture, session, 9, replicas(session, 10));
    let view = fixture.view();
    let rows_read = || Family::ALL.into_iter().map(|family| view.take_rows_read(family)).sum::<u64>();
    rows_read();
    view.search_digests(vec![BlockId { session, sequence: 10 }], || false).unwrap();
    assert_eq!(rows_read(), 1);
    assert_eq!(stored(&fixture, session, 10), Some(published(session, 9)));
}

#[test]
fn pass_misses_no_block_that_is_moved_cloned_or_left_to_a_snapshot() {
    let (mut fixture, session) = Fixture::with_pool();
    fixture.set_format_level(2);
    let to = fixture.file(Lin::ROOT, "clone");
    let [.., from] = [0, 1, 2, 3, 4].map(|sequence| file(&mut fixture, session, sequence));
    relocate(&mut fixture, session, 1, replicas(session, 11));
    assert!(!step(&mut fixture));
    assert_eq!([0, 11].map(|sequence| stored(&fixture, session, sequence)), [None; 2], "level 2 stores no digests");

    fixture.set_format_level(3);
    assert!(!step(&mut fixture));
    let length = LENGTH.into();
    let clone = CloneRange { from, snapshot: None, from_offset: 0, to, to_offset: 0, length, mtime: None };
    fixture.change(Change::Clone(clone)).unwrap();
    fixture.remove(Lin::ROOT, "4").unwrap();
    relocate(&mut fixture, session, 0, replicas(session, 10));
    relocate(&mut fixture, session, 2, replicas(session, 12));
    fixture.snapshot("before");
    fixture.remove(Lin::ROOT, "3").unwrap();
    finish(&mut fixture);
    for (original, current) in (0..).zip([10, 11, 12, 3, 4]) {
        assert_eq!(stored(&fixture, session, current), Some(published(session, original)), "block {original}");
    }
}

#[test]
fn digest_returns_after_a_heal_and_after_a_salvage() {
    let (mut fixture, session) = Fixture::with_pool();
    fixture.set_format_level(3);
    file(&mut fixture, session, 1);
    finish(&mut fixture);
    relocate(&mut fixture, session, 1, NewLocation::Lost);
    relocate(&mut fixture, session, 1, replicas(session, 2));
    finish(&mut fixture);
    assert_eq!(stored(&fixture, session, 2), Some(published(session, 1)));

    let salvaged = fixture.damage_and_salvage(&[Family::Block], |_| 0);
    assert!(salvaged.losses.is_empty(), "{salvaged:?}");
    assert_eq!(stored(&fixture, session, 2), Some(published(session, 1)));
}
