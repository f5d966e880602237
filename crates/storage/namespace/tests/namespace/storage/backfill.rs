//! Changes to pools and placement groups, and backfill.

use types::{
    BlockId, BlockLocation, Change, Constraint, Content, GroupChange, Lin, NodeId, NodeVolume, Operation,
    OperationError, PgId, PoolId, PoolOperation, Rank, Registration, ReplicaChange, ReplicaOperation, ReplicaSet,
    ReplicaState, SessionId, VolumeId,
};
use uuid::Uuid;

use crate::fixture::{Fixture, OperationResult, extent};

/// Initial blocks: four per placement group.
const BLOCKS: u64 = 16;
/// The group under test, which is on nodes 1, 2 and 3 in this order. It holds the blocks divisible by four.
const PG: PgId = PgId(1);
const OLD: NodeId = NodeId(1);

/// Creates one-block files, and a new node without replicas.
fn with_files() -> (Fixture, SessionId, NodeVolume) {
    let (mut fixture, session) = Fixture::with_pool();
    for sequence in 1..=BLOCKS {
        write(&mut fixture, session, sequence, 0b111).unwrap();
    }
    let new = fixture.add_node(9);
    let new = fixture.volume(new);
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

fn change_group(fixture: &mut Fixture, pg: PgId, change: ReplicaChange) -> OperationResult {
    let version = fixture.view().placement_group(pg).unwrap().version;
    let result = fixture.run(Operation::Pool(PoolOperation::Change(GroupChange { pg, version, change })));
    fixture.check();
    result
}

fn set_replicas(fixture: &mut Fixture, replicas: u16, fixed: bool) {
    fixture.run(Operation::Pool(PoolOperation::SetReplicas { pool: PoolId::DEFAULT, replicas, fixed })).unwrap();
}

/// Takes one step of at most three blocks, and returns whether there was work.
fn backfill(fixture: &mut Fixture) -> bool {
    let groups = fixture.view().next_backfills(u64::MAX).unwrap();
    let has_work = !groups.is_empty();
    fixture.run(Operation::Replicas(ReplicaOperation::Backfill { groups, blocks_max: 3 })).unwrap();
    fixture.check();
    has_work
}

/// Advances all backfills as far as possible and returns the number of steps.
fn backfill_all(fixture: &mut Fixture) -> usize {
    (0..).take_while(|_| backfill(fixture)).count()
}

fn missing(fixture: &Fixture, node: NodeId) -> Vec<BlockId> {
    let mut blocks: Vec<_> =
        fixture.view().repairs(node, None, 100).unwrap().iter().map(|repair| repair.block).collect();
    blocks.sort_unstable();
    blocks
}

fn repair_all(fixture: &mut Fixture, NodeVolume { node, volume }: NodeVolume) {
    let blocks = missing(fixture, node);
    fixture.run(Operation::Replicas(ReplicaOperation::Repaired { node, volume, blocks })).unwrap();
}

fn finish(fixture: &mut Fixture, new: NodeVolume) {
    backfill_all(fixture);
    repair_all(fixture, new);
    backfill_all(fixture);
}

fn state(fixture: &Fixture, node: NodeId) -> Option<ReplicaState> {
    fixture.view().placement_group(PG).unwrap().replica_of(node).map(|replica| replica.state)
}

fn blocks(fixture: &Fixture) -> Vec<BlockId> {
    fixture.view().group_blocks(PG, None, 100).unwrap().into_iter().map(|(block, _)| block).collect()
}

fn strays(fixture: &Fixture, volume: VolumeId) -> Vec<BlockId> {
    fixture.view().stray_replicas(volume, &blocks(fixture), |_| true).unwrap()
}

#[test]
fn move_keeps_its_source_until_backfill_ends() {
    let (mut fixture, session, new) = with_files();
    let before = blocks(&fixture);
    let old = fixture.volume(OLD);
    assert_eq!(before.iter().map(|block| block.sequence).collect::<Vec<_>>(), [4, 8, 12, 16]);
    change_group(&mut fixture, PG, ReplicaChange::Add { to: new, replaces: Some(OLD) }).unwrap();
    let rejected = write(&mut fixture, session, 20, 0b1001);
    assert!(matches!(rejected, Err(OperationError::TooFewReplicas { acknowledged: 1, .. })), "{rejected:?}");

    assert_eq!(backfill_all(&mut fixture), 2, "the scan costs only the group's four blocks");
    assert_eq!(missing(&fixture, new.node), before);
    assert_eq!(fixture.view().group_usage().unwrap()[&PG].lacking_bytes(new.node), 40);
    assert_eq!(state(&fixture, new.node), Some(ReplicaState::Backfilling));
    assert_eq!((state(&fixture, OLD), strays(&fixture, old.volume)), (Some(ReplicaState::Active), vec![]));
    fixture.remove(Lin::ROOT, "4").unwrap();
    assert_eq!(missing(&fixture, new.node), before[1..], "a freed block needs no backfill");
    write(&mut fixture, session, 24, 0b1110).unwrap();

    finish(&mut fixture, new);
    assert_eq!((state(&fixture, new.node), state(&fixture, OLD)), (Some(ReplicaState::Active), None));
    assert_eq!(fixture.view().backlogs().unwrap(), [], "the old node's repairs are gone");
    assert_eq!(strays(&fixture, old.volume), blocks(&fixture));
    let untrusted = fixture.view().stray_replicas(old.volume, &before, |replica| replica.node != new.node);
    assert_eq!(untrusted.unwrap(), []);
}

#[test]
fn new_replica_lacks_the_blocks_that_its_scan_has_not_reached() {
    let (mut fixture, _, new) = with_files();
    change_group(&mut fixture, PG, ReplicaChange::Replace { from: OLD, to: new }).unwrap();
    let lost = |fixture: &Fixture| {
        let losses = fixture.view().losses(&[(new.volume, new.node)].into(), &[].into()).unwrap();
        let is_lost = |id: &BlockId| losses.is_lost_at(&BlockLocation::Replicas { pg: PG, id: *id }).unwrap();
        blocks(fixture).into_iter().filter(is_lost).count()
    };
    assert_eq!(lost(&fixture), 4);
    backfill(&mut fixture);
    assert_eq!(lost(&fixture), 4);
    repair_all(&mut fixture, new);
    assert_eq!(lost(&fixture), 1);
}

#[test]
fn scan_without_a_source_continues_despite_a_full_queue() {
    let (mut fixture, session, new) = with_files();
    let survivor = fixture.volume(NodeId(2));
    change_group(&mut fixture, PG, ReplicaChange::Replace { from: OLD, to: new }).unwrap();
    let losses = |fixture: &Fixture, volumes: &[NodeVolume]| {
        let volumes = volumes.iter().map(|on| (on.volume, on.node)).collect();
        fixture.view().losses(&volumes, &[].into()).unwrap()
    };
    backfill(&mut fixture);
    assert_eq!(fixture.view().next_backfills(3).unwrap(), [], "the queue is full");
    assert_eq!(losses(&fixture, &[new, survivor]).groups_awaiting_scan(), []);
    let groups = losses(&fixture, &[new]).groups_awaiting_scan();
    assert_eq!(groups, [PG]);

    fixture.run(Operation::Replicas(ReplicaOperation::Backfill { groups, blocks_max: 3 })).unwrap();
    write(&mut fixture, session, 20, 0b111).unwrap();
    let after = losses(&fixture, &[new]);
    assert_eq!(after.groups_awaiting_scan(), []);
    let is_lost = |id| after.is_lost_at(&BlockLocation::Replicas { pg: PG, id }).unwrap();
    assert_eq!(blocks(&fixture).into_iter().map(is_lost).collect::<Vec<_>>(), [true, true, true, true, false]);
}

#[test]
fn move_ends_the_backfill_of_its_source() {
    let (mut fixture, _, new) = with_files();
    let source = fixture.add_node(10);
    let to = fixture.volume(source);
    change_group(&mut fixture, PG, ReplicaChange::Replace { from: OLD, to }).unwrap();
    change_group(&mut fixture, PG, ReplicaChange::Add { to: new, replaces: Some(source) }).unwrap();
    backfill(&mut fixture);
    backfill(&mut fixture);
    assert_eq!(missing(&fixture, source).len(), 2, "the scan for the source is unfinished");

    repair_all(&mut fixture, new);
    backfill_all(&mut fixture);
    assert_eq!((state(&fixture, new.node), state(&fixture, source)), (Some(ReplicaState::Active), None));
    assert_eq!(fixture.view().backlogs().unwrap(), []);
}

#[test]
fn rebuilding_replica_counts_for_writes_but_not_for_old_blocks() {
    let (mut fixture, session, new) = with_files();
    change_group(&mut fixture, PG, ReplicaChange::Replace { from: OLD, to: new }).unwrap();
    let expected =
        |fixture: &Fixture| fixture.view().next_expected_replicas(new.node, new.volume, None, 100).unwrap().0;
    assert_eq!((expected(&fixture), strays(&fixture, fixture.volume(OLD).volume)), (vec![], vec![]));
    let lost = ReplicaOperation::Lost { node: NodeId(3), blocks: blocks(&fixture)[3..].to_vec() };
    fixture.run(Operation::Replicas(lost)).unwrap();
    let sole = |fixture: &Fixture| fixture.view().sole_replicas(NodeId(2), 10).unwrap();
    assert_eq!(sole(&fixture), 1, "an unscanned replica counts as empty");

    backfill(&mut fixture);
    repair_all(&mut fixture, new);
    assert_eq!(expected(&fixture).len(), 3, "the last block is not scanned yet");
    write(&mut fixture, session, 20, 0b110).unwrap();
    finish(&mut fixture, new);
    assert_eq!((state(&fixture, new.node), sole(&fixture)), (Some(ReplicaState::Active), 0));
}

#[test]
fn move_between_volumes_of_a_node_ignores_repairs_on_the_old_one() {
    let (mut fixture, _, _) = with_files();
    let old = fixture.volume(OLD);
    let new = NodeVolume { node: OLD, volume: VolumeId(Uuid::from_u128(77)) };
    fixture.run(Operation::Register(Registration::AddVolume { node: OLD, volume: new.volume })).unwrap();
    for pg in (1..=4).map(PgId) {
        change_group(&mut fixture, pg, ReplicaChange::Replace { from: OLD, to: new }).unwrap();
    }
    finish(&mut fixture, old);
    assert_eq!(missing(&fixture, OLD).len() as u64, BLOCKS);
    assert!(fixture.view().volumes_in_use().unwrap().contains(&old.volume));
    finish(&mut fixture, new);
    assert!(!fixture.view().volumes_in_use().unwrap().contains(&old.volume));
    assert_eq!((strays(&fixture, old.volume), strays(&fixture, new.volume)), (blocks(&fixture), vec![]));
}

#[test]
fn interrupted_move_between_volumes_keeps_its_first_source() {
    let (mut fixture, _, substitute) = with_files();
    let old = fixture.volume(OLD);
    let new = NodeVolume { node: OLD, volume: VolumeId(Uuid::from_u128(77)) };
    fixture.run(Operation::Register(Registration::AddVolume { node: OLD, volume: new.volume })).unwrap();
    for to in [new, substitute] {
        change_group(&mut fixture, PG, ReplicaChange::Replace { from: OLD, to }).unwrap();
    }
    assert_eq!(fixture.view().group_usage().unwrap()[&PG].backfills[&substitute.node].replaces, Some(old.volume));
}

#[test]
fn block_is_unreadable_only_if_all_given_nodes_lack_it() {
    let (mut fixture, _, _) = with_files();
    for (node, index) in [(1, 0), (2, 0), (3, 1)] {
        let lost = ReplicaOperation::Lost { node: NodeId(node), blocks: vec![blocks(&fixture)[index]] };
        fixture.run(Operation::Replicas(lost)).unwrap();
    }
    let lack = |nodes: [u64; 2]| fixture.view().all_lack_a_block(PG, &nodes.map(NodeId), 10).unwrap();
    assert_eq!([lack([1, 2]), lack([1, 3])], [true, false]);
}

#[test]
fn write_quorum_follows_the_replicas_not_the_setting() {
    let (mut fixture, session, _) = with_files();
    let remove = |fixture: &mut Fixture, node| change_group(fixture, PG, ReplicaChange::Remove { node: NodeId(node) });
    assert!(matches!(remove(&mut fixture, 3), Err(OperationError::LastActiveReplica { .. })));
    set_replicas(&mut fixture, 1, true);
    write(&mut fixture, session, 20, 0b100).unwrap();
    assert!(remove(&mut fixture, 3).is_err(), "only node 3 has the new block");
    remove(&mut fixture, 2).unwrap();
    remove(&mut fixture, 1).unwrap();
    assert_eq!(fixture.view().sole_replicas(NodeId(3), 10).unwrap(), 5);

    set_replicas(&mut fixture, 3, true);
    let to = fixture.volume(OLD);
    change_group(&mut fixture, PG, ReplicaChange::Add { to, replaces: None }).unwrap();
    write(&mut fixture, session, 24, 0b01).expect("the group has one active replica");
    finish(&mut fixture, to);
    assert!(write(&mut fixture, session, 28, 0b01).is_err(), "now it has two");
}

#[test]
fn regained_replica_restarts_backfill() {
    let (mut fixture, _, new) = with_files();
    let add = ReplicaChange::Add { to: new, replaces: None };
    change_group(&mut fixture, PG, add).unwrap();
    backfill(&mut fixture);
    repair_all(&mut fixture, new);
    change_group(&mut fixture, PG, ReplicaChange::Remove { node: new.node }).unwrap();
    change_group(&mut fixture, PG, add).unwrap();
    backfill_all(&mut fixture);
    assert_eq!(missing(&fixture, new.node), blocks(&fixture));
}

#[test]
fn replaced_nodes_deletion_queue_is_drained() {
    let (mut fixture, _, new) = with_files();
    for name in ["1", "2", "3"] {
        fixture.remove(Lin::ROOT, name).unwrap();
    }
    for pg in (1..=4).map(PgId) {
        assert_eq!(fixture.view().freed_on_replaced_node(2).unwrap(), None, "the node still has a replica");
        change_group(&mut fixture, pg, ReplicaChange::Replace { from: OLD, to: new }).unwrap();
    }
    for step in [2, 1] {
        let (node, replicas) = fixture.view().freed_on_replaced_node(2).unwrap().unwrap();
        assert_eq!((node, replicas.len()), (OLD, step));
        fixture.change(Change::AcknowledgeFreed { node, replicas }).unwrap();
    }
    assert_eq!(fixture.view().freed_on_replaced_node(2).unwrap(), None);
    assert_eq!(fixture.view().freed(NodeId(2), None, 10).unwrap().len(), 3);
}

#[test]
fn pools_are_unique_follow_the_default_and_never_reuse_ids() {
    let (mut fixture, _, new) = with_files();
    let ensure = PoolOperation::Ensure { constraint: Constraint { rank: Rank::A, ..Constraint::default() } };
    let add = |pool| PoolOperation::AddGroups { pool: PoolId(pool), existing: 0, groups: vec![vec![new]] };
    let delete = PoolOperation::Delete { pool: PoolId(2) };
    for operation in [ensure.clone(), add(2), delete, ensure.clone(), ensure, add(3), add(3)] {
        fixture.run(Operation::Pool(operation)).unwrap();
        fixture.check();
    }
    let groups = fixture.view().placement_groups().unwrap();
    assert_eq!(groups.iter().map(|group| group.id.0).collect::<Vec<_>>(), [1, 2, 3, 4, 6]);
    set_replicas(&mut fixture, 2, true);
    set_replicas(&mut fixture, 3, false);
    let pools = fixture.view().pools().unwrap();
    assert_eq!(pools.iter().map(|pool| (pool.id.0, pool.replicas)).collect::<Vec<_>>(), [(1, 2), (3, 2)]);
}

#[test]
fn shrunk_pool_returns_to_the_chosen_count() {
    let (mut fixture, _) = Fixture::with_pool();
    let counts = |fixture: &Fixture| {
        let pool = fixture.view().pools().unwrap().remove(0);
        (pool.replicas, pool.replicas_chosen)
    };
    set_replicas(&mut fixture, 4, true);
    for _ in 0..2 {
        fixture.run(Operation::Pool(PoolOperation::Shrink)).unwrap();
        assert_eq!(counts(&fixture), (1, Some(4)));
    }
    for (nodes, expected) in [(3, (3, Some(4))), (2, (3, Some(4))), (5, (4, None)), (5, (4, None))] {
        set_replicas(&mut fixture, nodes, false);
        assert_eq!(counts(&fixture), expected);
    }
    fixture.run(Operation::Pool(PoolOperation::Shrink)).unwrap();
    set_replicas(&mut fixture, 2, true);
    assert_eq!(counts(&fixture), (2, None));
}
