//! Replicas of placement groups that pass to other nodes.

use types::{CopyOperation, Operation, PgId, Registration, ReplicaChange, Revision};

use crate::{Prepare, World};

/// Blocks that are there, all in the one placement group.
const BLOCKS: u32 = 1000;

/// A store whose blocks have two copies, and a third node.
pub fn world() -> World {
    let mut world = World::new(2);
    for _ in 0..BLOCKS {
        world.file_of_a_block();
    }
    world
}

/// Operations on replicas. After them no quorum of the placement group is full, so that it takes no blocks.
pub const OPERATIONS: &[(&str, Prepare)] = &[
    ("give a replica to another node", |world| replace(world)),
    ("note a thousand blocks that a new holder lacks", |world| {
        let since = begin(world);
        Operation::Copies(CopyOperation::Join { since, blocks_max: BLOCKS })
    }),
];

/// The first replica passes on again and again; whoever has the other one has everything.
fn replace(world: &World) -> Operation {
    let (pg, view) = (PgId(1), world.view());
    let group = view.placement_group(pg).unwrap();
    let spare = view.nodes().unwrap().into_iter().find(|node| group.replica_of(node.id).is_none()).unwrap();
    let (from, volume) = (group.replicas.first().unwrap().node, *spare.volumes.first().unwrap());
    let replicas = vec![ReplicaChange { pg, version: group.version, from, to: spare.id, volume }];
    Operation::Register(Registration::ReassignReplicas { replicas })
}

/// Gives the replica away; gives the operation that did it.
fn begin(world: &mut World) -> Revision {
    let replace = replace(world);
    world.apply(replace);
    world.view().revision()
}
