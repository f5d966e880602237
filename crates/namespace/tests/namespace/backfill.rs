//! Replica reassignment and backfill.

use namespace::View;
use types::{
    BlockId, Change, Content, ErrorKind, Lin, NodeId, Operation, OperationError, Outcome, PgId, PgVersion,
    Registration, ReplicaChange, ReplicaOperation, ReplicaSet, ReplicaState, Revision, SessionId, VolumeId,
};
use uuid::Uuid;

use crate::fixture::{Fixture, OperationResult, extent};

/// Initial blocks: two per placement group.
const BLOCKS: u64 = 8;

/// Creates one-block files, and a new node without replicas.
fn with_files() -> (Fixture, SessionId, NodeId) {
    let (mut fixture, session) = Fixture::with_pool();
    for sequence in 1..=BLOCKS {
        write(&mut fixture, session, sequence, 0b111).unwrap();
    }
    let new = fixture.add_node(9);
    (fixture, session, new)
}

/// Writes a one-block file at the current group version.
fn write(fixture: &mut Fixture, session: SessionId, sequence: u64, replicas: u16) -> OperationResult {
    let file = fixture.file(Lin::ROOT, &sequence.to_string());
    let mut new = extent(session, sequence, 0, 10);
    new.pg_version = fixture.view().placement_group(new.extent.pg).unwrap().version;
    new.acknowledged = ReplicaSet(replicas);
    fixture.write(file, Content::Extents(vec![new]))
}

/// Returns changes that move all of a node's replicas to another.
fn changes(view: &View, from: NodeId, to: NodeId, volume: u128) -> Vec<ReplicaChange> {
    let groups = view.placement_groups().unwrap().into_iter().filter(|group| group.replica_of(from).is_some());
    let volume = VolumeId(Uuid::from_u128(volume));
    groups.map(|group| ReplicaChange { pg: group.id, version: group.version, from, to, volume }).collect()
}

fn replace(fixture: &mut Fixture, replicas: Vec<ReplicaChange>) -> OperationResult {
    fixture.run(Operation::Register(Registration::ReassignReplicas { replicas }))
}

fn backfill(fixture: &mut Fixture, since: Revision) -> u64 {
    match fixture.run(Operation::Replicas(ReplicaOperation::Backfill { since, blocks_max: 3 })) {
        Ok(Outcome::Remaining(replicas)) => replicas,
        other => panic!("{other:?}"),
    }
}

/// Advances all backfills as far as possible and returns the number of steps.
fn backfill_all(fixture: &mut Fixture) -> usize {
    for steps in 0.. {
        let Some(since) = fixture.view().next_backfill(u64::MAX).unwrap() else { return steps };
        backfill(fixture, since);
        fixture.check();
    }
    unreachable!("backfill terminates")
}

fn missing(fixture: &Fixture, node: NodeId) -> Vec<BlockId> {
    let mut blocks: Vec<_> =
        fixture.view().repairs(node, None, 100).unwrap().iter().map(|repair| repair.block).collect();
    blocks.sort_unstable();
    blocks
}

fn repair_all(fixture: &mut Fixture, node: NodeId) {
    let blocks = missing(fixture, node);
    fixture.run(Operation::Replicas(ReplicaOperation::Repaired { node, blocks })).unwrap();
}

fn states(fixture: &Fixture, node: NodeId) -> Vec<ReplicaState> {
    let groups = fixture.view().placement_groups().unwrap();
    groups.iter().filter_map(|group| group.replica_of(node)).map(|replica| replica.state).collect()
}

#[test]
fn replica_becomes_active_after_backfill() {
    let (mut fixture, session, new) = with_files();
    let blocks: Vec<_> = (1..=BLOCKS).map(|sequence| BlockId { session, sequence }).collect();
    let old = NodeId(1);
    let replicas = changes(&fixture.view(), old, new, 9);
    replace(&mut fixture, replicas).unwrap();
    fixture.check();
    assert_eq!((states(&fixture, new), states(&fixture, old)), (vec![ReplicaState::Backfilling; 4], vec![]));

    let replicas = fixture.view().placement_group(PgId(2)).unwrap().replicas;
    let active = replicas.iter().position(|replica| replica.node != new).unwrap();
    let without_one = 0b111 & !(1 << active);
    let rejected = write(&mut fixture, session, BLOCKS + 1, without_one);
    assert!(matches!(rejected, Err(OperationError::TooFewReplicas { acknowledged: 1, .. })), "{rejected:?}");
    write(&mut fixture, session, BLOCKS + 2, 0b111).unwrap();

    assert!(backfill_all(&mut fixture) >= 3, "in bounded steps");
    let of_before: Vec<_> = missing(&fixture, new).into_iter().filter(|block| block.sequence <= BLOCKS).collect();
    assert_eq!(of_before, blocks);
    assert_eq!(states(&fixture, new), [ReplicaState::Backfilling; 4]);
    fixture.remove(Lin::ROOT, "3").unwrap();
    assert!(!missing(&fixture, new).contains(&blocks[2]), "a freed block needs no backfill");

    repair_all(&mut fixture, new);
    backfill_all(&mut fixture);
    assert_eq!(states(&fixture, new), [ReplicaState::Active; 4]);
    assert_eq!(fixture.view().backlogs().unwrap(), []);
    write(&mut fixture, session, BLOCKS + 9, without_one).unwrap();
}

#[test]
fn unscanned_blocks_are_not_expected_on_new_replica() {
    let (mut fixture, _, new) = with_files();
    let replicas = changes(&fixture.view(), NodeId(1), new, 9);
    replace(&mut fixture, replicas).unwrap();
    let expected = |fixture: &Fixture| {
        let (expected, _) =
            fixture.view().next_expected_replicas(new, VolumeId(Uuid::from_u128(9)), None, 100).unwrap();
        expected.len()
    };
    assert_eq!(expected(&fixture), 0);
    let since = fixture.view().next_backfill(u64::MAX).unwrap().unwrap();
    backfill(&mut fixture, since);
    assert_eq!((missing(&fixture, new).len(), expected(&fixture)), (3, 0));
    repair_all(&mut fixture, new);
    assert_eq!(expected(&fixture), 3, "the other blocks are not scanned yet");
}

#[test]
fn backfill_clears_old_nodes_repairs() {
    let (mut fixture, session, new) = with_files();
    let group = fixture.view().placement_group(PgId(1)).unwrap();
    let old = group.replicas[0].node;
    write(&mut fixture, session, 12, 0b110).unwrap();
    assert_eq!(missing(&fixture, old), [BlockId { session, sequence: 12 }]);
    assert_eq!(fixture.view().sole_replicas(group.replicas[1].node, 10).unwrap(), 0);
    let lost = ReplicaOperation::Lost { node: group.replicas[2].node, blocks: vec![BlockId { session, sequence: 12 }] };
    fixture.run(Operation::Replicas(lost)).unwrap();
    assert_eq!(fixture.view().sole_replicas(group.replicas[1].node, 10).unwrap(), 1);
    assert_eq!(fixture.view().sole_replicas(group.replicas[2].node, 10).unwrap(), 0);

    let replicas = changes(&fixture.view(), old, new, 9);
    replace(&mut fixture, replicas).unwrap();
    fixture.check();
    backfill_all(&mut fixture);
    assert_eq!(missing(&fixture, old), []);
    assert_eq!(missing(&fixture, new).len(), BLOCKS as usize + 1);
}

#[test]
fn replaced_nodes_deletion_queue_is_drained() {
    let (mut fixture, _, new) = with_files();
    for name in ["1", "2", "3"] {
        fixture.remove(Lin::ROOT, name).unwrap();
    }
    assert_eq!(fixture.view().freed_on_replaced_node(2).unwrap(), None, "no node has been replaced");
    let old = NodeId(1);
    let mut replicas = changes(&fixture.view(), old, new, 9);
    let last = replicas.split_off(3);
    replace(&mut fixture, replicas).unwrap();
    assert_eq!(fixture.view().freed_on_replaced_node(2).unwrap(), None, "the node still has a replica");
    replace(&mut fixture, last).unwrap();
    for step in [2, 1] {
        let (node, copies) = fixture.view().freed_on_replaced_node(2).unwrap().unwrap();
        assert_eq!((node, copies.len()), (old, step));
        fixture.change(Change::AcknowledgeFreed { node, replicas: copies }).unwrap();
    }
    assert_eq!(fixture.view().freed_on_replaced_node(2).unwrap(), None);
    let freed = |node| fixture.view().freed(node, None, 10).unwrap().len();
    let other = fixture
        .view()
        .placement_group(PgId(1))
        .unwrap()
        .replicas
        .iter()
        .find(|replica| replica.node != new)
        .unwrap()
        .node;
    assert_eq!((freed(old), freed(other)), (0, 3));
    fixture.check();
}

#[test]
fn stray_replicas_are_kept_until_fully_replicated() {
    let (mut fixture, session, new) = with_files();
    let blocks: Vec<_> = (1..=BLOCKS).map(|sequence| BlockId { session, sequence }).collect();
    let old = NodeId(1);
    let strays = |fixture: &Fixture| fixture.view().stray_replicas(old, &blocks, |_| true).unwrap();
    assert_eq!(strays(&fixture), [], "the node is still a member");
    let replicas = changes(&fixture.view(), old, new, 9);
    replace(&mut fixture, replicas).unwrap();
    assert_eq!(strays(&fixture), [], "the backfill scan has not run");
    backfill_all(&mut fixture);
    repair_all(&mut fixture, new);
    assert_eq!(strays(&fixture), [], "the new replica is not active yet");
    backfill_all(&mut fixture);
    assert_eq!(strays(&fixture), blocks);
    let without_new = fixture.view().stray_replicas(old, &blocks, |replica| replica.node != new).unwrap();
    assert_eq!(without_new, [], "the new replica's disk is not trusted");

    let replicas = fixture.view().placement_group(PgId(4)).unwrap().replicas;
    let active = replicas.iter().map(|replica| replica.node).find(|node| *node != new).unwrap();
    fixture.run(Operation::Replicas(ReplicaOperation::Lost { node: active, blocks: vec![blocks[2]] })).unwrap();
    fixture.remove(Lin::ROOT, "4").unwrap();
    let others: Vec<_> = blocks.iter().copied().filter(|block| ![3, 4].contains(&block.sequence)).collect();
    assert_eq!(strays(&fixture), others, "one block is under-replicated and one is dead");
}

#[test]
fn unscanned_replica_counts_as_empty() {
    let (mut fixture, session, new) = with_files();
    let replicas = fixture.view().placement_group(PgId(1)).unwrap().replicas;
    write(&mut fixture, session, 12, 0b111).unwrap();
    let given = changes(&fixture.view(), replicas[0].node, new, 9);
    replace(&mut fixture, given).unwrap();
    let lost = ReplicaOperation::Lost { node: replicas[2].node, blocks: vec![BlockId { session, sequence: 12 }] };
    fixture.run(Operation::Replicas(lost)).unwrap();
    let sole_replicas = |fixture: &Fixture| fixture.view().sole_replicas(replicas[1].node, 10).unwrap();
    assert_eq!(sole_replicas(&fixture), 1, "the backfill scan has not run");
    backfill_all(&mut fixture);
    assert_eq!(sole_replicas(&fixture), 1);
    repair_all(&mut fixture, new);
    assert_eq!(sole_replicas(&fixture), 0);
}

#[test]
fn regained_replica_restarts_backfill() {
    let (mut fixture, _, new) = with_files();
    let other = fixture.add_node(10);
    let old = NodeId(1);
    let replicas = changes(&fixture.view(), old, new, 9);
    replace(&mut fixture, replicas).unwrap();
    backfill_all(&mut fixture);
    for (from, to, volume) in [(new, other, 10), (other, new, 9)] {
        let replicas = changes(&fixture.view(), from, to, volume);
        replace(&mut fixture, replicas).unwrap();
        fixture.check();
    }
    backfill_all(&mut fixture);
    assert_eq!(states(&fixture, new), [ReplicaState::Backfilling; 4]);
    assert_eq!(missing(&fixture, new).len(), BLOCKS as usize);
    repair_all(&mut fixture, new);
    backfill_all(&mut fixture);
    assert_eq!(states(&fixture, new), [ReplicaState::Active; 4]);
}

#[test]
fn rejects_two_reassignments_in_one_group() {
    let (mut fixture, _, new) = with_files();
    let other = fixture.add_node(10);
    let before = fixture.view().placement_groups().unwrap();
    let nodes: Vec<_> = before[0].replicas.iter().map(|replica| replica.node).collect();
    let first = changes(&fixture.view(), nodes[0], new, 9)[0];
    let mut second = changes(&fixture.view(), nodes[1], other, 10)[0];
    // The version after the first change.
    second.version = first.version.next();
    let rejected = replace(&mut fixture, vec![first, second]).unwrap_err();
    assert_eq!(rejected.kind(), ErrorKind::InvalidRequest, "{rejected}");
    assert_eq!(fixture.view().placement_groups().unwrap(), before);
    for replica in [first, second] {
        replace(&mut fixture, vec![replica]).unwrap();
        fixture.check();
    }
}

#[test]
fn rejects_invalid_reassignments() {
    let (mut fixture, _, new) = with_files();
    let view = fixture.view();
    let replicas = changes(&view, NodeId(1), new, 9);
    let with = |change: fn(&mut ReplicaChange)| {
        let mut replicas = replicas.clone();
        change(&mut replicas[3]);
        replicas
    };
    let rejected = replace(&mut fixture, with(|replica| replica.version = PgVersion(2)));
    assert!(matches!(rejected, Err(OperationError::StalePlacement { .. })), "{rejected:?}");
    let rejected = replace(&mut fixture, with(|replica| replica.volume = VolumeId(Uuid::from_u128(1))));
    assert!(matches!(rejected, Err(OperationError::NoRecord { .. })), "{rejected:?}");
    let rejected = replace(&mut fixture, with(|replica| replica.to = NodeId(99)));
    assert!(matches!(rejected, Err(OperationError::NoNode { .. })), "{rejected:?}");
    let nodes: Vec<_> = view.placement_group(PgId(1)).unwrap().replicas.iter().map(|replica| replica.node).collect();
    let rejected = replace(&mut fixture, changes(&view, nodes[0], nodes[1], 1));
    assert!(rejected.is_err(), "{rejected:?}");
    assert_eq!(fixture.view().placement_groups().unwrap(), view.placement_groups().unwrap());

    let others = [fixture.add_node(10), fixture.add_node(11)];
    for (from, to, volume) in [(nodes[0], new, 9), (nodes[1], others[0], 10)] {
        let replicas = changes(&fixture.view(), from, to, volume);
        replace(&mut fixture, replicas).unwrap();
    }
    let replicas = changes(&fixture.view(), nodes[2], others[1], 11);
    let rejected = replace(&mut fixture, replicas);
    assert!(matches!(rejected, Err(OperationError::LastActiveReplica { .. })), "{rejected:?}");
}
