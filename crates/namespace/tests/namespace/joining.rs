//! New holders of replicas: they get everything before they count.

use namespace::View;
use types::{
    BlockId, Change, Content, CopyOperation, ErrorKind, Lin, NodeId, Operation, OperationError, Outcome, PgId,
    PgVersion, Registration, ReplicaChange, ReplicaSet, ReplicaState, Revision, SessionId, VolumeId,
};
use uuid::Uuid;

use crate::world::{Answer, World, extent};

/// Blocks in the beginning: two for each of the four placement groups.
const BLOCKS: u64 = 8;

/// A world with files of one block each, and a node that has none of them.
fn with_files() -> (World, SessionId, NodeId) {
    let (mut world, session) = World::with_pool();
    for sequence in 1..=BLOCKS {
        write(&mut world, session, sequence, 0b111).unwrap();
    }
    let new = world.add_node(9);
    (world, session, new)
}

/// Writes a file of one block to its group as it is now.
fn write(world: &mut World, session: SessionId, sequence: u64, replicas: u16) -> Answer {
    let file = world.file(Lin::ROOT, &sequence.to_string());
    let mut new = extent(session, sequence, 0, 10);
    new.pg_version = world.view().placement_group(new.extent.pg).unwrap().version;
    new.acknowledged = ReplicaSet(replicas);
    world.write(file, Content::Extents(vec![new]))
}

/// All replicas of a node for another one.
fn changes(view: &View, from: NodeId, to: NodeId, volume: u128) -> Vec<ReplicaChange> {
    let groups = view.placement_groups().unwrap().into_iter().filter(|group| group.replica_of(from).is_some());
    let volume = VolumeId(Uuid::from_u128(volume));
    groups.map(|group| ReplicaChange { pg: group.id, version: group.version, from, to, volume }).collect()
}

fn replace(world: &mut World, replicas: Vec<ReplicaChange>) -> Answer {
    world.run(Operation::Register(Registration::ReassignReplicas { replicas }))
}

fn join(world: &mut World, since: Revision) -> u64 {
    match world.run(Operation::Copies(CopyOperation::Join { since, blocks_max: 3 })) {
        Ok(Outcome::Remaining(replicas)) => replicas,
        other => panic!("{other:?}"),
    }
}

/// Goes on with all that can be gone on with; gives how many steps that took.
fn join_all(world: &mut World) -> usize {
    for steps in 0.. {
        let Some(since) = world.view().next_joining(u64::MAX).unwrap() else { return steps };
        join(world, since);
        world.check();
    }
    unreachable!("it comes to an end")
}

fn lacking(world: &World, node: NodeId) -> Vec<BlockId> {
    let mut blocks: Vec<_> = world.view().repairs(node, None, 100).unwrap().iter().map(|repair| repair.block).collect();
    blocks.sort_unstable();
    blocks
}

fn make_all(world: &mut World, node: NodeId) {
    let blocks = lacking(world, node);
    world.run(Operation::Copies(CopyOperation::Made { node, blocks })).unwrap();
}

fn states(world: &World, node: NodeId) -> Vec<ReplicaState> {
    let groups = world.view().placement_groups().unwrap();
    groups.iter().filter_map(|group| group.replica_of(node)).map(|replica| replica.state).collect()
}

#[test]
fn a_new_holder_counts_once_it_has_everything_that_was_there_before_it() {
    let (mut world, session, new) = with_files();
    let blocks: Vec<_> = (1..=BLOCKS).map(|sequence| BlockId { session, sequence }).collect();
    let old = NodeId(1);
    let replicas = changes(&world.view(), old, new, 9);
    replace(&mut world, replicas).unwrap();
    world.check();
    assert_eq!((states(&world, new), states(&world, old)), (vec![ReplicaState::Joining; 4], vec![]));

    let replicas = world.view().placement_group(PgId(2)).unwrap().replicas;
    let full = replicas.iter().position(|replica| replica.node != new).unwrap();
    let without_one = 0b111 & !(1 << full);
    let refused = write(&mut world, session, BLOCKS + 1, without_one);
    assert!(matches!(refused, Err(OperationError::TooFewCopies { acknowledged: 1, .. })), "{refused:?}");
    write(&mut world, session, BLOCKS + 2, 0b111).unwrap();

    assert!(join_all(&mut world) >= 3, "in bounded steps");
    let of_before: Vec<_> = lacking(&world, new).into_iter().filter(|block| block.sequence <= BLOCKS).collect();
    assert_eq!(of_before, blocks);
    assert_eq!(states(&world, new), [ReplicaState::Joining; 4]);
    world.remove(Lin::ROOT, "3").unwrap();
    assert!(!lacking(&world, new).contains(&blocks[2]), "what is freed need not be fetched");

    make_all(&mut world, new);
    join_all(&mut world);
    assert_eq!(states(&world, new), [ReplicaState::Full; 4]);
    assert_eq!(world.view().backlogs().unwrap(), []);
    write(&mut world, session, BLOCKS + 9, without_one).unwrap();
}

#[test]
fn a_new_holder_is_not_taken_to_have_what_it_is_not_told_to_lack_yet() {
    let (mut world, _, new) = with_files();
    let replicas = changes(&world.view(), NodeId(1), new, 9);
    replace(&mut world, replicas).unwrap();
    let counted = |world: &World| {
        let (counted, _) = world.view().next_counted_copies(new, VolumeId(Uuid::from_u128(9)), None, 100).unwrap();
        counted.len()
    };
    assert_eq!(counted(&world), 0);
    let since = world.view().next_joining(u64::MAX).unwrap().unwrap();
    join(&mut world, since);
    assert_eq!((lacking(&world, new).len(), counted(&world)), (3, 0));
    make_all(&mut world, new);
    assert_eq!(counted(&world), 3, "the others are still to be noted");
}

#[test]
fn what_the_old_holder_lacked_is_forgotten() {
    let (mut world, session, new) = with_files();
    let group = world.view().placement_group(PgId(1)).unwrap();
    let old = group.replicas[0].node;
    write(&mut world, session, 12, 0b110).unwrap();
    assert_eq!(lacking(&world, old), [BlockId { session, sequence: 12 }]);
    assert_eq!(world.view().only_copies(group.replicas[1].node, 10).unwrap(), 0);
    let lost = CopyOperation::Lost { node: group.replicas[2].node, blocks: vec![BlockId { session, sequence: 12 }] };
    world.run(Operation::Copies(lost)).unwrap();
    assert_eq!(world.view().only_copies(group.replicas[1].node, 10).unwrap(), 1);
    assert_eq!(world.view().only_copies(group.replicas[2].node, 10).unwrap(), 0);

    let replicas = changes(&world.view(), old, new, 9);
    replace(&mut world, replicas).unwrap();
    world.check();
    join_all(&mut world);
    assert_eq!(lacking(&world, old), []);
    assert_eq!(lacking(&world, new).len(), BLOCKS as usize + 1);
}

#[test]
fn what_a_replaced_node_was_to_delete_is_forgotten_in_steps_and_nothing_of_the_others() {
    let (mut world, _, new) = with_files();
    for name in ["1", "2", "3"] {
        world.remove(Lin::ROOT, name).unwrap();
    }
    assert_eq!(world.view().freed_by_replaced(2).unwrap(), None, "all have replicas");
    let old = NodeId(1);
    let mut replicas = changes(&world.view(), old, new, 9);
    let last = replicas.split_off(3);
    replace(&mut world, replicas).unwrap();
    assert_eq!(world.view().freed_by_replaced(2).unwrap(), None, "it has one left, and is waited for");
    replace(&mut world, last).unwrap();
    for step in [2, 1] {
        let (node, copies) = world.view().freed_by_replaced(2).unwrap().unwrap();
        assert_eq!((node, copies.len()), (old, step));
        world.change(Change::AcknowledgeFreed { node, copies }).unwrap();
    }
    assert_eq!(world.view().freed_by_replaced(2).unwrap(), None);
    let freed = |node| world.view().freed(node, None, 10).unwrap().len();
    let other = world
        .view()
        .placement_group(PgId(1))
        .unwrap()
        .replicas
        .iter()
        .find(|replica| replica.node != new)
        .unwrap()
        .node;
    assert_eq!((freed(old), freed(other)), (0, 3));
    world.check();
}

#[test]
fn who_lost_a_replica_keeps_its_copies_until_every_replica_has_its_own() {
    let (mut world, session, new) = with_files();
    let blocks: Vec<_> = (1..=BLOCKS).map(|sequence| BlockId { session, sequence }).collect();
    let old = NodeId(1);
    let surplus = |world: &World| world.view().surplus_copies(old, &blocks, |_| true).unwrap();
    assert_eq!(surplus(&world), [], "they are those of its replicas");
    let replicas = changes(&world.view(), old, new, 9);
    replace(&mut world, replicas).unwrap();
    assert_eq!(surplus(&world), [], "nothing is noted yet of what the new holder lacks");
    join_all(&mut world);
    make_all(&mut world, new);
    assert_eq!(surplus(&world), [], "the new holder does not count yet");
    join_all(&mut world);
    assert_eq!(surplus(&world), blocks);
    let without_new = world.view().surplus_copies(old, &blocks, |replica| replica.node != new).unwrap();
    assert_eq!(without_new, [], "one cannot count on the new holder's disk");

    let replicas = world.view().placement_group(PgId(4)).unwrap().replicas;
    let full = replicas.iter().map(|replica| replica.node).find(|node| *node != new).unwrap();
    world.run(Operation::Copies(CopyOperation::Lost { node: full, blocks: vec![blocks[2]] })).unwrap();
    world.remove(Lin::ROOT, "4").unwrap();
    let others: Vec<_> = blocks.iter().copied().filter(|block| ![3, 4].contains(&block.sequence)).collect();
    assert_eq!(surplus(&world), others, "one lacks a copy, and one is not in use");
}

#[test]
fn a_holder_that_joins_is_no_second_copy_before_it_is_noted_what_it_lacks() {
    let (mut world, session, new) = with_files();
    let replicas = world.view().placement_group(PgId(1)).unwrap().replicas;
    write(&mut world, session, 12, 0b111).unwrap();
    let given = changes(&world.view(), replicas[0].node, new, 9);
    replace(&mut world, given).unwrap();
    let lost = CopyOperation::Lost { node: replicas[2].node, blocks: vec![BlockId { session, sequence: 12 }] };
    world.run(Operation::Copies(lost)).unwrap();
    let only_copies = |world: &World| world.view().only_copies(replicas[1].node, 10).unwrap();
    assert_eq!(only_copies(&world), 1, "nothing is noted yet");
    join_all(&mut world);
    assert_eq!(only_copies(&world), 1);
    make_all(&mut world, new);
    assert_eq!(only_copies(&world), 0);
}

#[test]
fn a_replica_that_passes_on_and_comes_back_is_not_full_before_its_time() {
    let (mut world, _, new) = with_files();
    let other = world.add_node(10);
    let old = NodeId(1);
    let replicas = changes(&world.view(), old, new, 9);
    replace(&mut world, replicas).unwrap();
    join_all(&mut world);
    for (from, to, volume) in [(new, other, 10), (other, new, 9)] {
        let replicas = changes(&world.view(), from, to, volume);
        replace(&mut world, replicas).unwrap();
        world.check();
    }
    join_all(&mut world);
    assert_eq!(states(&world, new), [ReplicaState::Joining; 4]);
    assert_eq!(lacking(&world, new).len(), BLOCKS as usize);
    make_all(&mut world, new);
    join_all(&mut world);
    assert_eq!(states(&world, new), [ReplicaState::Full; 4]);
}

#[test]
fn two_replicas_of_one_group_do_not_pass_on_at_once() {
    let (mut world, _, new) = with_files();
    let other = world.add_node(10);
    let before = world.view().placement_groups().unwrap();
    let nodes: Vec<_> = before[0].replicas.iter().map(|replica| replica.node).collect();
    let first = changes(&world.view(), nodes[0], new, 9)[0];
    let mut second = changes(&world.view(), nodes[1], other, 10)[0];
    // As it will be once the first replica has passed on.
    second.version = first.version.next();
    let refused = replace(&mut world, vec![first, second]).unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::InvalidRequest, "{refused}");
    assert_eq!(world.view().placement_groups().unwrap(), before);
    for replica in [first, second] {
        replace(&mut world, vec![replica]).unwrap();
        world.check();
    }
}

#[test]
fn a_replica_is_given_only_to_whom_it_helps_and_never_the_last_one() {
    let (mut world, _, new) = with_files();
    let view = world.view();
    let replicas = changes(&view, NodeId(1), new, 9);
    let with = |change: fn(&mut ReplicaChange)| {
        let mut replicas = replicas.clone();
        change(&mut replicas[3]);
        replicas
    };
    let refused = replace(&mut world, with(|replica| replica.version = PgVersion(2)));
    assert!(matches!(refused, Err(OperationError::StalePlacement { .. })), "{refused:?}");
    let refused = replace(&mut world, with(|replica| replica.volume = VolumeId(Uuid::from_u128(1))));
    assert!(matches!(refused, Err(OperationError::NoRecord { .. })), "{refused:?}");
    let refused = replace(&mut world, with(|replica| replica.to = NodeId(99)));
    assert!(matches!(refused, Err(OperationError::NoNode { .. })), "{refused:?}");
    let nodes: Vec<_> = view.placement_group(PgId(1)).unwrap().replicas.iter().map(|replica| replica.node).collect();
    let refused = replace(&mut world, changes(&view, nodes[0], nodes[1], 1));
    assert!(refused.is_err(), "{refused:?}");
    assert_eq!(world.view().placement_groups().unwrap(), view.placement_groups().unwrap());

    let others = [world.add_node(10), world.add_node(11)];
    for (from, to, volume) in [(nodes[0], new, 9), (nodes[1], others[0], 10)] {
        let replicas = changes(&world.view(), from, to, volume);
        replace(&mut world, replicas).unwrap();
    }
    let replicas = changes(&world.view(), nodes[2], others[1], 11);
    let refused = replace(&mut world, replicas);
    assert!(matches!(refused, Err(OperationError::LastFullReplica { .. })), "{refused:?}");
}
