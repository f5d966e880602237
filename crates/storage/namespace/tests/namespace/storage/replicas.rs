//! Missing and freed replicas.

use namespace::{Backlog, Repair};
use types::{
    BlockId, Content, FreedReplica, Lin, NodeId, Operation, OperationError, PgId, ReplicaOperation, ReplicaSet,
    SessionId, VolumeId,
};
use uuid::Uuid;

use crate::fixture::{Fixture, OperationResult, extent};

/// Writes a one-block file acknowledged by the given replicas.
fn write(fixture: &mut Fixture, session: SessionId, sequence: u64, replicas: u16) -> (PgId, BlockId) {
    let file = fixture.file(Lin::ROOT, &sequence.to_string());
    let mut new = extent(session, sequence, 0, 10);
    new.acknowledged = ReplicaSet(replicas);
    let written = (new.extent.pg, new.extent.block);
    fixture.write(file, Content::Extents(vec![new])).unwrap();
    written
}

fn repaired(fixture: &mut Fixture, node: NodeId, blocks: &[BlockId]) -> OperationResult {
    let volume = VolumeId(Uuid::from_u128(node.0.into()));
    fixture.run(Operation::Replicas(ReplicaOperation::Repaired { node, volume, blocks: blocks.to_vec() }))
}

fn lost(fixture: &mut Fixture, node: NodeId, blocks: &[BlockId]) -> OperationResult {
    fixture.run(Operation::Replicas(ReplicaOperation::Lost { node, blocks: blocks.to_vec() }))
}

fn repairs(fixture: &Fixture, node: NodeId) -> Vec<(u8, BlockId)> {
    let repairs = fixture.view().repairs(node, None, 100).unwrap();
    repairs.into_iter().map(|Repair { replicas_left, block, .. }| (replicas_left, block)).collect()
}

#[test]
fn replica_is_missing_until_repaired() {
    let (mut fixture, session) = Fixture::with_pool();
    let (pg, block) = write(&mut fixture, session, 1, 0b011);
    let missing = fixture.view().placement_group(pg).unwrap().replicas[2].node;
    assert_eq!(repairs(&fixture, missing), [(2, block)]);
    let since = fixture.view().state_time();
    assert_eq!(fixture.view().backlogs().unwrap(), [Backlog { node: missing, replicas: 1, since }]);
    write(&mut fixture, session, 5, 0b011);
    assert_eq!(fixture.view().backlogs().unwrap(), [Backlog { node: missing, replicas: 2, since }]);
    assert_eq!([missing, NodeId(99)].map(|node| fixture.view().missing_replicas(node).unwrap()), [2, 0]);

    repaired(&mut fixture, missing, &[block]).unwrap();
    repaired(&mut fixture, missing, &[block]).unwrap();
    assert_eq!(fixture.view().nodes_missing(pg, block).unwrap(), []);
    assert_eq!(fixture.view().backlogs().unwrap(), [Backlog { node: missing, replicas: 1, since }]);
    fixture.check();
}

#[test]
fn repair_prefers_blocks_with_fewest_replicas() {
    let (mut fixture, session) = Fixture::with_pool();
    let blocks: Vec<_> = [1, 5, 9].into_iter().map(|sequence| write(&mut fixture, session, sequence, 0b011)).collect();
    let replicas = fixture.view().placement_group(blocks[0].0).unwrap().replicas;
    let [first, _, last] = [0, 1, 2].map(|replica| replicas[replica].node);
    lost(&mut fixture, first, &[blocks[2].1]).unwrap();
    assert_eq!(repairs(&fixture, last), [(1, blocks[2].1), (2, blocks[0].1), (2, blocks[1].1)]);
    repaired(&mut fixture, first, &[blocks[2].1]).unwrap();
    assert_eq!(repairs(&fixture, last), [(2, blocks[0].1), (2, blocks[1].1), (2, blocks[2].1)]);
    fixture.check();
}

#[test]
fn loss_of_dead_or_foreign_block_is_ignored() {
    let (mut fixture, session) = Fixture::with_pool();
    let non_member = fixture.add_node(9);
    let (_, block) = write(&mut fixture, session, 1, 0b111);
    let unpublished = BlockId { session, sequence: 2 };
    lost(&mut fixture, non_member, &[block]).unwrap();
    lost(&mut fixture, NodeId(1), &[unpublished]).unwrap();
    assert_eq!(fixture.view().backlogs().unwrap(), []);
    let expected_on = |fixture: &Fixture, node, volume| {
        fixture.view().expected_replicas(node, VolumeId(Uuid::from_u128(volume)), &[unpublished, block]).unwrap()
    };
    let expected = |fixture: &Fixture, node| expected_on(fixture, node, 1);
    assert_eq!((expected(&fixture, NodeId(1)), expected_on(&fixture, non_member, 9)), (vec![block], vec![]));
    assert_eq!(expected_on(&fixture, NodeId(1), 2), [], "a leftover on another volume is not expected");
    lost(&mut fixture, NodeId(1), &[block]).unwrap();
    assert_eq!(repairs(&fixture, NodeId(1)), [(2, block)]);
    assert_eq!(expected(&fixture, NodeId(1)), []);

    fixture.remove(Lin::ROOT, "1").unwrap();
    lost(&mut fixture, NodeId(1), &[block]).unwrap();
    repaired(&mut fixture, NodeId(1), &[block]).unwrap();
    assert_eq!(fixture.view().backlogs().unwrap(), [], "a freed block needs no repair");
    assert_eq!(fixture.view().freed(NodeId(1), None, 10).unwrap(), [FreedReplica { since: 1, block }]);
    fixture.check();
}

#[test]
fn expected_replicas_are_paged() {
    let (mut fixture, session) = Fixture::with_pool();
    let replicas = [0b111, 0b110, 0b111, 0b111];
    let blocks: Vec<_> =
        (1..).zip(replicas).map(|(sequence, replicas)| write(&mut fixture, session, sequence, replicas)).collect();
    let lacking = fixture.view().placement_group(blocks[1].0).unwrap().replicas.remove(0);
    let mut pages = Vec::new();
    let mut after = None;
    for _ in 0..2 {
        let (page, last) = fixture.view().next_expected_replicas(lacking.node, lacking.volume, after, 3).unwrap();
        pages.push(page);
        after = last;
    }
    assert_eq!(pages, [vec![blocks[3].1, blocks[0].1], vec![blocks[2].1]], "in the order of their groups");
    assert_eq!(after, None);
}

#[test]
fn volume_reads_only_the_blocks_of_its_groups() {
    let mut fixture = Fixture::new();
    let nodes: Vec<NodeId> = (1..=4).map(|number| fixture.add_node(number)).collect();
    fixture.run(Operation::Register(types::Registration::FormPool { replicas: 1, groups: 8, nodes })).unwrap();
    let session = fixture.open_session();
    let groups = fixture.view().placement_groups().unwrap();
    let own = groups[0].replicas[0].clone();
    let mut expected = Vec::new();
    for (sequence, group) in (1..=40).zip(groups.iter().cycle()) {
        let file = fixture.file(Lin::ROOT, &sequence.to_string());
        let mut new = extent(session, sequence, 0, 10);
        new.extent.pg = group.id;
        new.acknowledged = ReplicaSet(1);
        expected.extend(group.replica_of(own.node).map(|_| new.extent.block));
        fixture.write(file, Content::Extents(vec![new])).unwrap();
    }
    let view = fixture.view();
    let rows_read =
        || view.take_rows_read(namespace::Family::Block) + view.take_rows_read(namespace::Family::GroupBlock);
    rows_read();
    let (mut found, mut after) = view.next_expected_replicas(own.node, own.volume, None, 3).unwrap();
    while after.is_some() {
        let page;
        (page, after) = view.next_expected_replicas(own.node, own.volume, after, 3).unwrap();
        found.extend(page);
    }
    found.sort_unstable();
    assert_eq!((found, rows_read()), (expected, 10));
}

#[test]
fn blocks_per_operation_are_limited() {
    let (mut fixture, session) = Fixture::with_pool();
    let blocks: Vec<_> = (0..1025).map(|sequence| BlockId { session, sequence }).collect();
    assert!(matches!(lost(&mut fixture, NodeId(1), &blocks), Err(OperationError::OutOfRange { .. })));
    lost(&mut fixture, NodeId(1), &blocks[1..]).unwrap();
}

#[test]
fn freed_replicas_are_listed_oldest_first() {
    let (mut fixture, session) = Fixture::with_pool();
    let [(_, first), (_, second)] = [1, 2].map(|sequence| write(&mut fixture, session, sequence, 0b111));
    fixture.remove(Lin::ROOT, "2").unwrap();
    fixture.tick(3);
    fixture.remove(Lin::ROOT, "1").unwrap();
    let replicas = [FreedReplica { since: 1, block: second }, FreedReplica { since: 3, block: first }];
    assert_eq!(fixture.view().freed(NodeId(1), None, 10).unwrap(), replicas);
    assert_eq!(fixture.view().freed(NodeId(1), Some(replicas[0]), 10).unwrap(), [replicas[1]]);
    fixture.check();
}
