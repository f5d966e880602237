//! What holders lack, and what they say of it.

use namespace::{Backlog, Repair};
use types::{
    BlockId, Content, CopyOperation, FreedCopy, Lin, NodeId, Operation, OperationError, PgId, ReplicaSet, SessionId,
    VolumeId,
};
use uuid::Uuid;

use crate::world::{Answer, World, extent};

/// Writes a file of one block, of which some replicas have a copy.
fn write(world: &mut World, session: SessionId, sequence: u64, replicas: u16) -> (PgId, BlockId) {
    let file = world.file(Lin::ROOT, &sequence.to_string());
    let mut new = extent(session, sequence, 0, 10);
    new.acknowledged = ReplicaSet(replicas);
    let written = (new.extent.pg, new.extent.block);
    world.write(file, Content::Extents(vec![new])).unwrap();
    written
}

fn made(world: &mut World, node: NodeId, blocks: &[BlockId]) -> Answer {
    world.run(Operation::Copies(CopyOperation::Made { node, blocks: blocks.to_vec() }))
}

fn lost(world: &mut World, node: NodeId, blocks: &[BlockId]) -> Answer {
    world.run(Operation::Copies(CopyOperation::Lost { node, blocks: blocks.to_vec() }))
}

fn repairs(world: &World, node: NodeId) -> Vec<(u8, BlockId)> {
    let repairs = world.view().repairs(node, None, 100).unwrap();
    repairs.into_iter().map(|Repair { left, block, .. }| (left, block)).collect()
}

#[test]
fn a_copy_is_missing_until_its_holder_has_made_it() {
    let (mut world, session) = World::with_pool();
    let (pg, block) = write(&mut world, session, 1, 0b011);
    let missing = world.view().placement_group(pg).unwrap().replicas[2].node;
    assert_eq!(repairs(&world, missing), [(2, block)]);
    let since = world.view().state_time();
    assert_eq!(world.view().backlogs().unwrap(), [Backlog { node: missing, copies: 1, since }]);
    write(&mut world, session, 5, 0b011);
    assert_eq!(world.view().backlogs().unwrap(), [Backlog { node: missing, copies: 2, since }]);
    assert_eq!([missing, NodeId(99)].map(|node| world.view().lacking(node).unwrap()), [2, 0]);

    made(&mut world, missing, &[block]).unwrap();
    made(&mut world, missing, &[block]).unwrap();
    assert_eq!(world.view().short_of(pg, block).unwrap(), []);
    assert_eq!(world.view().backlogs().unwrap(), [Backlog { node: missing, copies: 1, since }]);
    world.check();
}

#[test]
fn blocks_with_the_fewest_copies_come_first() {
    let (mut world, session) = World::with_pool();
    let blocks: Vec<_> = [1, 5, 9].into_iter().map(|sequence| write(&mut world, session, sequence, 0b011)).collect();
    let replicas = world.view().placement_group(blocks[0].0).unwrap().replicas;
    let [first, _, last] = [0, 1, 2].map(|replica| replicas[replica].node);
    lost(&mut world, first, &[blocks[2].1]).unwrap();
    assert_eq!(repairs(&world, last), [(1, blocks[2].1), (2, blocks[0].1), (2, blocks[1].1)]);
    made(&mut world, first, &[blocks[2].1]).unwrap();
    assert_eq!(repairs(&world, last), [(2, blocks[0].1), (2, blocks[1].1), (2, blocks[2].1)]);
    world.check();
}

#[test]
fn what_is_not_in_use_or_of_another_group_is_not_lost() {
    let (mut world, session) = World::with_pool();
    let stranger = world.add_node(9);
    let (_, block) = write(&mut world, session, 1, 0b111);
    let unpublished = BlockId { session, sequence: 2 };
    lost(&mut world, stranger, &[block]).unwrap();
    lost(&mut world, NodeId(1), &[unpublished]).unwrap();
    assert_eq!(world.view().backlogs().unwrap(), []);
    let counted_on = |world: &World, node, volume| {
        world.view().counted_copies(node, VolumeId(Uuid::from_u128(volume)), &[unpublished, block]).unwrap()
    };
    let counted = |world: &World, node| counted_on(world, node, 1);
    assert_eq!((counted(&world, NodeId(1)), counted_on(&world, stranger, 9)), (vec![block], vec![]));
    assert_eq!(counted_on(&world, NodeId(1), 2), [], "an old copy on another volume is none that could be lost");
    lost(&mut world, NodeId(1), &[block]).unwrap();
    assert_eq!(repairs(&world, NodeId(1)), [(2, block)]);
    assert_eq!(counted(&world, NodeId(1)), []);

    world.remove(Lin::ROOT, "1").unwrap();
    lost(&mut world, NodeId(1), &[block]).unwrap();
    made(&mut world, NodeId(1), &[block]).unwrap();
    assert_eq!(world.view().backlogs().unwrap(), [], "a copy that is to be deleted is not to be made");
    assert_eq!(world.view().freed(NodeId(1), None, 10).unwrap(), [FreedCopy { since: 0, block }]);
    world.check();
}

#[test]
fn all_copies_that_a_volume_should_have_are_told_page_by_page() {
    let (mut world, session) = World::with_pool();
    let replicas = [0b111, 0b110, 0b111, 0b111];
    let blocks: Vec<_> =
        (1..).zip(replicas).map(|(sequence, replicas)| write(&mut world, session, sequence, replicas)).collect();
    let lacking = world.view().placement_group(blocks[1].0).unwrap().replicas.remove(0);
    let (mut told, mut after) = (Vec::new(), None);
    for _ in 0..2 {
        let (page, last) = world.view().next_counted_copies(lacking.node, lacking.volume, after, 3).unwrap();
        told.push(page);
        after = last;
    }
    assert_eq!(told, [vec![blocks[0].1, blocks[2].1], vec![blocks[3].1]]);
    assert_eq!(after, None);
}

#[test]
fn an_operation_names_a_bounded_number_of_blocks() {
    let (mut world, session) = World::with_pool();
    let blocks: Vec<_> = (0..1025).map(|sequence| BlockId { session, sequence }).collect();
    assert!(matches!(lost(&mut world, NodeId(1), &blocks), Err(OperationError::OutOfRange { .. })));
    lost(&mut world, NodeId(1), &blocks[1..]).unwrap();
}

#[test]
fn freed_copies_are_told_in_the_order_in_which_they_were_freed() {
    let (mut world, session) = World::with_pool();
    let [(_, first), (_, second)] = [1, 2].map(|sequence| write(&mut world, session, sequence, 0b111));
    world.remove(Lin::ROOT, "2").unwrap();
    world.tick(3);
    world.remove(Lin::ROOT, "1").unwrap();
    let copies = [FreedCopy { since: 0, block: second }, FreedCopy { since: 3, block: first }];
    assert_eq!(world.view().freed(NodeId(1), None, 10).unwrap(), copies);
    assert_eq!(world.view().freed(NodeId(1), Some(copies[0]), 10).unwrap(), [copies[1]]);
    world.check();
}
