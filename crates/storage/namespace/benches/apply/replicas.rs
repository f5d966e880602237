//! Replica reassignment and backfill.

use types::{GroupChange, NodeVolume, Operation, PgId, PoolOperation, ReplicaChange, ReplicaOperation};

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

pub const OPERATIONS: &[(&str, Prepare)] = &[
    ("reassign a replica", |fixture| replace(fixture)),
    ("scan 1000 blocks for backfill", |fixture| {
        let replace = replace(fixture);
        fixture.apply(replace);
        Operation::Replicas(ReplicaOperation::Backfill { groups: vec![PgId(1)], blocks_max: BLOCKS })
    }),
];

/// Reassigns the first replica; the second stays active throughout.
fn replace(fixture: &Fixture) -> Operation {
    let pg = PgId(1);
    let view = fixture.view();
    let group = view.placement_group(pg).unwrap();
    let spare = view.nodes().unwrap().into_iter().find(|node| group.replica_of(node.id).is_none()).unwrap();
    let from = group.replicas.first().unwrap().node;
    let volume = *spare.volumes.first().unwrap();
    let change = ReplicaChange::Replace { from, to: NodeVolume { node: spare.id, volume } };
    Operation::Pool(PoolOperation::Change(GroupChange { pg, version: group.version, change }))
}
