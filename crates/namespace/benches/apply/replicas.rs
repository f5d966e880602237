//! Replica reassignment and backfill.

use types::{Operation, PgId, Registration, ReplicaChange, ReplicaOperation, Revision};

use crate::{Fixture, Prepare};

/// Blocks in the only placement group.
const BLOCKS: u32 = 1000;

/// Creates a store with two replicas per block and a spare node.
pub fn fixture() -> Fixture {
    let mut fixture = Fixture::new(2);
    for _ in 0..BLOCKS {
        fixture.file_of_a_block();
    }
    fixture
}

/// These leave the placement group without a write quorum.
pub const OPERATIONS: &[(&str, Prepare)] = &[
    ("reassign a replica", |fixture| replace(fixture)),
    ("scan 1000 blocks for backfill", |fixture| {
        let since = begin(fixture);
        Operation::Replicas(ReplicaOperation::Backfill { since, blocks_max: BLOCKS })
    }),
];

/// Reassigns the first replica; the second stays active throughout.
fn replace(fixture: &Fixture) -> Operation {
    let (pg, view) = (PgId(1), fixture.view());
    let group = view.placement_group(pg).unwrap();
    let spare = view.nodes().unwrap().into_iter().find(|node| group.replica_of(node.id).is_none()).unwrap();
    let (from, volume) = (group.replicas.first().unwrap().node, *spare.volumes.first().unwrap());
    let replicas = vec![ReplicaChange { pg, version: group.version, from, to: spare.id, volume }];
    Operation::Register(Registration::ReassignReplicas { replicas })
}

/// Reassigns the replica and returns the revision.
fn begin(fixture: &mut Fixture) -> Revision {
    let replace = replace(fixture);
    fixture.apply(replace);
    fixture.view().revision()
}
