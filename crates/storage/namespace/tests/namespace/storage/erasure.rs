//! Coded blocks: their publication, and the rules that keep their shards.

use types::{
    BlockId, BlockLocation, Content, ErasureCheck, ErasurePolicy, GroupChange, Lin, NewLocation, NewReplicas, NodeId,
    Operation, PgId, PgVersion, PoolId, PoolOperation, Relocation, ReplicaChange, ReplicaOperation, ReplicaSet,
    SessionId,
};

use crate::fixture::{Fixture, OperationResult, extent};

const SHARD_POOL: PoolId = PoolId(2);
/// The coded group. Node `n` holds shard `n - 1`.
const PG: PgId = PgId(5);
const LENGTH: u32 = ErasurePolicy::BLOCK_LENGTH_MIN;

fn pool(fixture: &mut Fixture, operation: PoolOperation) -> OperationResult {
    let result = fixture.run(Operation::Pool(operation));
    fixture.check();
    result
}

/// Creates a coded group, and a file with one replicated block.
fn with_coded_group() -> (Fixture, SessionId) {
    let (mut fixture, session) = Fixture::with_pool();
    let policy = ErasurePolicy { scheme: "2+1".parse().unwrap(), after_seconds: 0, without_backup: true };
    pool(&mut fixture, PoolOperation::SetErasure { pool: PoolId::DEFAULT, erasure: Some(policy) }).unwrap();
    let members = [1, 2, 3].map(|node| fixture.volume(NodeId(node)));
    let add =
        |members: &[_]| PoolOperation::AddGroups { pool: SHARD_POOL, existing: 0, groups: vec![members.to_vec()] };
    pool(&mut fixture, add(&members[..2])).expect_err("a shard has no member");
    pool(&mut fixture, add(&members)).unwrap();
    let file = fixture.file(Lin::ROOT, "file");
    fixture.write(file, Content::Extents(vec![extent(session, 0, 0, LENGTH)])).unwrap();
    assert!(fixture.view().record::<ErasureCheck>(&file.to_string()).unwrap().is_some());
    (fixture, session)
}

fn stored(session: SessionId, sequence: u64, acknowledged: u16) -> NewReplicas {
    let id = BlockId { session, sequence };
    NewReplicas { id, length: LENGTH, pg: PG, pg_version: PgVersion(1), acknowledged: ReplicaSet(acknowledged) }
}

fn relocate(fixture: &mut Fixture, session: SessionId, to: NewLocation) -> OperationResult {
    let block = BlockId { session, sequence: 0 };
    let from = BlockLocation::Replicas { pg: PgId(1), id: block };
    let result = fixture.run(Operation::Relocate(vec![Relocation { block, from, to }]));
    fixture.check();
    result
}

/// Converts the block, ends the session, and returns the coded block's ID.
fn with_coded_block() -> (Fixture, BlockId) {
    let (mut fixture, session) = with_coded_group();
    let new = stored(session, 16, 0b111);
    relocate(&mut fixture, session, NewLocation::Shards(new)).unwrap();
    fixture.run(Operation::CloseSession { session }).unwrap();
    (fixture, new.id)
}

fn change(fixture: &mut Fixture, change: ReplicaChange) -> OperationResult {
    let version = fixture.view().placement_group(PG).unwrap().version;
    let result = pool(fixture, PoolOperation::Change(GroupChange { pg: PG, version, change }));
    backfill(fixture);
    result
}

fn backfill(fixture: &mut Fixture) {
    fixture.run(Operation::Replicas(ReplicaOperation::Backfill { groups: vec![PG], blocks_max: 10 })).unwrap();
}

fn repaired(fixture: &mut Fixture, node: NodeId, stored: BlockId) {
    let volume = fixture.volume(node).volume;
    fixture.run(Operation::Replicas(ReplicaOperation::Repaired { node, volume, blocks: vec![stored] })).unwrap();
    backfill(fixture);
    fixture.check();
}

#[test]
fn coded_group_takes_only_complete_sets_of_shards() {
    let (mut fixture, session) = with_coded_group();
    let mut replicas = extent(session, 1, 0, LENGTH);
    replicas.extent.pg = PG;
    let other = fixture.file(Lin::ROOT, "other");
    fixture.write(other, Content::Extents(vec![replicas])).expect_err("clients write replicas");
    for to in [
        NewLocation::Replicas(stored(session, 16, 0b111)),
        NewLocation::Shards(stored(session, 16, 0b011)),
        NewLocation::Shards(stored(session, 17, 0b111)),
        NewLocation::Shards(NewReplicas { pg: PgId(2), ..stored(session, 16, 0b111) }),
    ] {
        assert!(relocate(&mut fixture, session, to.clone()).is_err(), "{to:?}");
    }
}

#[test]
fn shards_are_kept_and_expected_until_their_block_is_freed() {
    let (mut fixture, block) = with_coded_block();
    let shards = [0, 1, 2].map(|index| block.shard(index));
    pool(&mut fixture, PoolOperation::Shrink).unwrap();
    pool(&mut fixture, PoolOperation::SetReplicas { pool: SHARD_POOL, replicas: 1, fixed: true }).unwrap_err();
    pool(&mut fixture, PoolOperation::SetErasure { pool: PoolId::DEFAULT, erasure: None }).unwrap();
    pool(&mut fixture, PoolOperation::Delete { pool: SHARD_POOL }).unwrap_err();
    let view = fixture.view();
    assert_eq!(view.pool(SHARD_POOL).unwrap().replicas, 3);
    assert_eq!(view.orphaned_blocks(&[shards[0], shards[2], block.shard(3)]).unwrap(), [block.shard(3)]);
    for (node, shard) in (1..).map(NodeId).zip(shards) {
        let volume = fixture.volume(node).volume;
        assert_eq!(view.next_expected_replicas(node, volume, None, 10).unwrap().0, [shard]);
        assert_eq!(view.expected_replicas(node, volume, &shards).unwrap(), [shard]);
        assert_eq!(view.stray_replicas(volume, &[shard], |_| true).unwrap(), []);
    }

    fixture.remove(Lin::ROOT, "file").unwrap();
    fixture.tick(1);
    let view = fixture.view();
    assert_eq!(view.orphaned_blocks(&shards).unwrap(), shards);
    for (node, shard) in (1..).map(NodeId).zip(shards) {
        assert!(view.freed(node, None, 10).unwrap().iter().any(|freed| freed.block == shard));
    }
    pool(&mut fixture, PoolOperation::Delete { pool: SHARD_POOL }).unwrap();
}

#[test]
fn member_that_returns_for_another_shard_keeps_its_old_one_until_all_are_complete() {
    let (mut fixture, block) = with_coded_block();
    let first = fixture.volume(NodeId(1));
    let new = fixture.add_node(9);
    let new = fixture.volume(new);
    let strays = |fixture: &Fixture| {
        fixture.view().stray_replicas(first.volume, &[block.shard(0), block.shard(1)], |_| true).unwrap()
    };
    change(&mut fixture, ReplicaChange::Add { to: new, replaces: None }).expect_err("there is no fourth shard");
    change(&mut fixture, ReplicaChange::Remove { node: first.node }).expect_err("no other member has the shard");
    change(&mut fixture, ReplicaChange::Add { to: new, replaces: Some(first.node) }).unwrap();
    repaired(&mut fixture, new.node, block.shard(0));
    change(&mut fixture, ReplicaChange::Replace { from: NodeId(2), to: first }).unwrap();

    repaired(&mut fixture, first.node, block.shard(0));
    assert_eq!(fixture.view().nodes_missing(PG, block).unwrap(), [first.node], "that was the wrong shard");
    assert_eq!(fixture.view().repairs(first.node, None, 10).unwrap()[0].replicas_left, 1);
    assert!(fixture.view().all_lack_a_block(PG, &[first.node, new.node], 10).unwrap());
    assert!(!fixture.view().all_lack_a_block(PG, &[first.node, new.node, NodeId(3)], 10).unwrap());
    assert_eq!(strays(&fixture), []);
    repaired(&mut fixture, first.node, block.shard(1));
    assert_eq!(strays(&fixture), [block.shard(0)]);

    let lose = |stored| Operation::Replicas(ReplicaOperation::Lost { node: first.node, blocks: vec![stored] });
    fixture.run(lose(block.shard(0))).unwrap();
    assert_eq!(fixture.view().missing_replicas(first.node).unwrap(), 0);
    fixture.run(lose(block.shard(1))).unwrap();
    assert_eq!(fixture.view().missing_replicas(first.node).unwrap(), 1);
}

#[test]
fn coded_block_that_only_a_snapshot_uses_keeps_its_digest() {
    let (mut fixture, block) = with_coded_block();
    fixture.snapshot("before");
    fixture.remove(Lin::ROOT, "file").unwrap();
    let view = fixture.view();
    assert_eq!(view.block_digest(block).unwrap(), Some(extent(block.session, 0, 0, LENGTH).extent.digest));
    assert!(view.is_id_in_use(block.shard(2)).unwrap());
}

#[test]
fn lost_block_of_a_snapshot_is_named_and_keeps_its_extent_when_given_up() {
    let (mut fixture, coded) = with_coded_block();
    let block = BlockId { sequence: 0, ..coded };
    let snapshot = fixture.snapshot("before");
    fixture.remove(Lin::ROOT, "file").unwrap();
    let losses = |fixture: &Fixture, nodes: &[u64]| {
        let volumes = nodes.iter().map(|node| (fixture.volume(NodeId(*node)).volume, NodeId(*node))).collect();
        fixture.view().losses(&volumes, &[].into()).unwrap()
    };
    let count = |fixture: &Fixture, nodes: &[u64]| losses(fixture, nodes).count(|_| true, 10).unwrap().blocks;
    assert_eq!([count(&fixture, &[1, 2]), count(&fixture, &[1])], [0, 1]);
    let lost = ReplicaOperation::Lost { node: NodeId(1), blocks: vec![coded.shard(0)] };
    fixture.run(Operation::Replicas(lost)).unwrap();
    assert_eq!([count(&fixture, &[1, 2, 3]), count(&fixture, &[1, 2])], [0, 1]);
    assert!(losses(&fixture, &[1, 2, 3]).files(None).unwrap().files.is_empty());
    let file = losses(&fixture, &[1, 2]).files(None).unwrap().files.remove(0);
    assert!(file.path == "/file" && !file.is_current && !file.blocks[&block].is_given_up, "{file:?}");
    assert_eq!(file.snapshots[0].name, "before");

    let from = BlockLocation::Replicas { pg: PG, id: coded };
    fixture.run(Operation::Relocate(vec![Relocation { block, from, to: NewLocation::Lost }])).unwrap();
    fixture.check();
    assert_eq!((count(&fixture, &[1]), fixture.view().missing_replicas(NodeId(1)).unwrap()), (0, 0));
    assert!(losses(&fixture, &[1, 2, 3]).files(None).unwrap().files[0].blocks[&block].is_given_up);

    fixture.drop_snapshot(snapshot.id, 100);
    fixture.check();
    assert_eq!(fixture.view().block_location(block).unwrap(), None);
}
