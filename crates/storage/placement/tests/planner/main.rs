//! Properties of the placement planner, on simulated clusters. A failure prints its seed.

#![allow(clippy::indexing_slicing, clippy::panic, reason = "a test fails by panicking")]

mod disks;
mod division;
mod simulation;

use std::collections::BTreeSet;

use placement::{Disposition, DrainError, excluded_members};
use types::{
    Backfill, BlockCount, Constraint, Labels, NodeId, PlacementGroup, Pool, PoolId, PoolOperation, Rank, ReplicaChange,
    ReplicaState, RoundTrips,
};

use self::simulation::{GIB, Simulation, volume};

const SEEDS: u64 = 4;

fn simulations(sizes: &'static [u64]) -> impl Iterator<Item = Simulation> {
    testkit::seeds(SEEDS).map(move |seed| {
        let mut cluster = Simulation::new(seed, sizes);
        cluster.write(GIB / 4);
        cluster
    })
}

fn assert_fully_replicated(cluster: &Simulation) {
    for group in &cluster.topology.groups {
        let wanted = usize::from(cluster.pool(group).replicas);
        assert_eq!((cluster.copies(group), group.replicas.len()), (wanted, wanted), "{group:?}");
    }
}

fn nodes(group: &PlacementGroup) -> BTreeSet<u64> {
    group.replicas.iter().map(|replica| replica.node.0).collect()
}

fn changes(cluster: &Simulation) -> Vec<ReplicaChange> {
    let change = |operation| if let PoolOperation::Change(planned) = operation { Some(planned.change) } else { None };
    cluster.topology.plan().operations.into_iter().filter_map(change).collect()
}

#[test]
fn new_node_takes_its_share_and_little_else_moves() {
    for mut cluster in simulations(&[1000; 3]) {
        let total = cluster.bytes_on(volume(1)) * 3;
        let mut capacity = 3000;
        for size in [1000, 1500, 1000, 750] {
            let new = cluster.add_node(size, "");
            capacity += size;
            let copied = cluster.settle() as f64;
            let share = (total / capacity * size) as f64;
            let held = cluster.bytes_on(new) as f64;
            assert!((held / share - 1.0).abs() <= 0.15, "holds {held} of {share} at a capacity of {capacity}");
            assert!(copied <= 1.3 * share, "copied {copied} for {share} at a capacity of {capacity}");
            assert_fully_replicated(&cluster);
        }
    }
}

#[test]
fn one_node_grows_to_seven_and_back() {
    for mut cluster in simulations(&[1000]) {
        for _ in 0..6 {
            cluster.add_node(1000, "");
            cluster.round();
        }
        cluster.settle();
        assert_eq!(cluster.topology.pools[0].replicas, 3);
        assert_fully_replicated(&cluster);
        for number in (2..=7).rev() {
            if number == 3 {
                assert!(matches!(cluster.topology.drain_error(&[volume(3)]), Some(DrainError::Nodes(_))));
                cluster.topology.pools[0] = Pool { replicas_fixed: true, ..Pool::new(PoolId::DEFAULT, 1) };
            }
            assert_eq!(cluster.topology.drain_error(&[volume(number)]), None);
            cluster.set(volume(number), Disposition::Evacuate);
            cluster.settle();
            assert_eq!(cluster.bytes_on(volume(number)), 0);
            assert_fully_replicated(&cluster);
        }
    }
}

#[test]
fn lost_node_is_rebuilt_on_several_and_a_restart_moves_nothing() {
    for mut cluster in simulations(&[1000; 7]) {
        cluster.set(volume(1), Disposition::Keep);
        assert_eq!(cluster.settle(), 0);
        let lost = cluster.bytes_on(volume(1));
        let before = cluster.bytes_on(volume(2));
        assert_eq!(cluster.topology.redundancy(&cluster.topology.pools).under_replicated_bytes, lost);
        cluster.set(volume(1), Disposition::Lost);
        assert!(cluster.settle() <= lost * 3 / 2);
        assert!(cluster.bytes_on(volume(2)) < before + lost / 2);
        assert_fully_replicated(&cluster);
    }
}

#[test]
fn only_replica_stays_until_it_is_abandoned() {
    let mut cluster = Simulation::new(testkit::seed(), &[1000]);
    cluster.topology.pools[0].replicas_fixed = true;
    cluster.write(GIB);
    cluster.set(volume(1), Disposition::Lost);
    cluster.add_node(1000, "");
    assert_eq!(cluster.settle(), 0);
    assert_eq!(cluster.topology.redundancy(&cluster.topology.pools).unreadable_groups, 64);
    cluster.set(volume(1), Disposition::Abandoned);
    cluster.settle();
    assert_eq!(cluster.bytes_on(volume(1)), 0);
}

#[test]
fn lost_replica_is_copied_but_kept_while_the_others_are_incomplete() {
    for mut cluster in simulations(&[1000; 3]) {
        for usage in cluster.topology.usage.values_mut() {
            usage.missing.extend([2, 3].map(|node| (NodeId(node), BlockCount { blocks: 1, bytes: 1 })));
        }
        cluster.set(volume(1), Disposition::Lost);
        assert_eq!(cluster.topology.incomplete_groups().len(), cluster.topology.groups.len());
        cluster.add_volume(NodeId(1), 1000, Labels::default());
        let spare = cluster.add_node(1000, "");
        let is_move =
            |change| matches!(change, ReplicaChange::Add { to, replaces: Some(NodeId(1)) } if to.volume == spare);
        assert_eq!(
            changes(&cluster).into_iter().filter(|change| is_move(*change)).count(),
            cluster.topology.groups.len()
        );
    }
}

#[test]
fn interrupted_move_between_disks_continues_from_its_source() {
    let mut cluster = Simulation::new(testkit::seed(), &[1000]);
    cluster.topology.pools[0].replicas_fixed = true;
    cluster.write(GIB);
    let failed = cluster.add_volume(NodeId(1), 1000, Labels::default());
    for group in &mut cluster.topology.groups {
        (group.replicas[0].volume, group.replicas[0].state) = (failed, ReplicaState::Rebuilding);
        let usage = cluster.topology.usage.get_mut(&group.id).unwrap();
        usage.backfills.insert(NodeId(1), Backfill::new(Some(volume(1))));
    }
    cluster.set(volume(1), Disposition::Evacuate);
    cluster.set(failed, Disposition::Lost);
    cluster.add_node(1000, "");
    let changes = changes(&cluster);
    assert!(!changes.is_empty() && changes.iter().all(|change| matches!(change, ReplicaChange::Add { .. })));
}

#[test]
fn unreconciled_replica_does_not_become_the_only_one() {
    for mut cluster in simulations(&[1000; 3]) {
        cluster.topology.pools[0] = Pool { replicas_fixed: true, ..Pool::new(PoolId::DEFAULT, 1) };
        cluster.topology.volumes.get_mut(&volume(1)).unwrap().is_reconciled = false;
        [2, 3].into_iter().for_each(|number| cluster.set(volume(number), Disposition::Evacuate));
        cluster.settle();
        assert!(cluster.topology.groups.iter().all(|group| group.replicas.len() == 2));
        cluster.topology.volumes.get_mut(&volume(1)).unwrap().is_reconciled = true;
        cluster.settle();
        assert_fully_replicated(&cluster);
    }
}

#[test]
fn full_substitute_is_reported_and_not_overfilled() {
    for mut cluster in simulations(&[1000; 3]) {
        let small = cluster.add_node(4, "");
        assert!(matches!(cluster.topology.drain_error(&[volume(1)]), Some(DrainError::Space(_))));
        cluster.set(volume(1), Disposition::Lost);
        cluster.settle();
        assert!((3 * GIB..=4 * GIB).contains(&cluster.bytes_on(small)));
        assert!(cluster.topology.plan().without_space > 0);
    }
}

#[test]
fn small_node_is_not_overfilled_by_groups_that_compress_less_than_the_average() {
    for mut cluster in simulations(&[10; 3]) {
        // The three nodes store a quarter of the bytes, and the groups that move may not compress at all.
        for id in (1..=3).map(volume) {
            let stored = cluster.bytes_on(id) / 4;
            let space = cluster.topology.volumes.get_mut(&id).unwrap().space.as_mut().unwrap();
            (space.block_bytes, space.free_bytes) = (stored, space.capacity_bytes - stored);
        }
        cluster.add_node(1, "");
        let moved = cluster.topology.plan().move_bytes;
        assert!((1..=GIB * 3 / 4).contains(&moved), "{moved} bytes move");
    }
}

#[test]
fn move_to_a_volume_that_has_filled_up_is_given_up_and_a_blocked_repair_is_reported() {
    let mut cluster = Simulation::new(testkit::seed(), &[1000; 3]);
    cluster.write(GIB / 4);
    let new = cluster.add_node(10, "");
    let group = &mut cluster.topology.groups[0];
    group.replicas.push(types::Replica { node: NodeId(4), volume: new, state: ReplicaState::Backfilling, shard: 0 });
    let pg = group.id;
    cluster.topology.usage.get_mut(&pg).unwrap().backfills.insert(NodeId(4), Backfill::new(Some(volume(1))));
    let set_free = |cluster: &mut Simulation, id, bytes| {
        cluster.topology.volumes.get_mut(&id).unwrap().space.as_mut().unwrap().free_bytes = bytes;
    };
    let is_cancellation = |change: &ReplicaChange| matches!(change, ReplicaChange::Remove { node: NodeId(4) });
    assert!(!changes(&cluster).iter().any(is_cancellation));
    set_free(&mut cluster, new, GIB / 2);
    assert!(changes(&cluster).iter().any(is_cancellation));

    let other = cluster.topology.groups[1].id;
    cluster.topology.usage.get_mut(&other).unwrap().missing.insert(NodeId(2), BlockCount { blocks: 1, bytes: 1 });
    assert_eq!(cluster.topology.plan().without_space, 0);
    set_free(&mut cluster, volume(2), GIB);
    assert_eq!(cluster.topology.plan().without_space, 1);
}

#[test]
fn volume_that_was_taken_back_counts_only_once_it_is_verified() {
    let mut cluster = Simulation::new(testkit::seed(), &[1000; 3]);
    cluster.write(GIB / 4);
    let topology = &mut cluster.topology;
    let pool = topology.pools[0].clone();
    assert_eq!(topology.survivable_losses(&pool), Some(2));
    let group = &mut topology.groups[0];
    let returned = &mut group.replicas[0];
    returned.state = ReplicaState::Rebuilding;
    let usage = topology.usage.get_mut(&group.id).unwrap();
    usage.backfills.insert(returned.node, Backfill::new(Some(returned.volume)));
    let bytes = usage.live.bytes;
    assert_eq!(topology.survivable_losses(&pool), Some(1));
    let found = topology.redundancy(&[pool]);
    assert_eq!((found.degraded_groups, found.under_replicated_bytes, found.misplaced_bytes), (1, bytes, 0));
}

#[test]
fn disks_are_filled_and_retired_within_a_node() {
    for mut cluster in simulations(&[1000; 3]) {
        let total = cluster.bytes_on(volume(1));
        let new = cluster.add_volume(NodeId(1), 1000, Labels::default());
        cluster.settle();
        assert!(cluster.bytes_on(new).abs_diff(total / 2) < total / 20);
        cluster.set(volume(1), Disposition::Evacuate);
        cluster.settle();
        assert_eq!(cluster.bytes_on(new), total);
    }
}

#[test]
fn replicas_spread_over_locations_and_obey_the_constraint() {
    for mut cluster in simulations(&[1000; 3]) {
        cluster.topology.volumes.values_mut().for_each(|volume| volume.labels.location = "tokyo".to_owned());
        for location in ["osaka", "osaka", "sapporo", "sapporo"] {
            cluster.add_node(1000, location);
        }
        let constraint =
            Constraint { locations: ["tokyo", "osaka"].map(str::to_owned).into(), ..Constraint::default() };
        cluster.topology.pools.push(Pool { constraint, ..Pool::new(PoolId(2), 3) });
        cluster.settle();
        for group in &cluster.topology.groups {
            let locations: BTreeSet<_> = nodes(group).into_iter().map(|node| node.max(2) / 2).collect();
            assert_eq!(locations.len(), if group.pool == PoolId::DEFAULT { 3 } else { 2 }, "{group:?}");
        }
        cluster.write(GIB / 4);
        [1, 2, 3].into_iter().for_each(|number| cluster.set(volume(number), Disposition::Lost));
        cluster.settle();
        assert_eq!(cluster.topology.shortfall(&cluster.topology.pools[1]).map(|shortfall| shortfall.nodes), Some(2));
    }
}

#[test]
fn excluded_member_does_not_count_for_writes_and_is_not_rebuilt() {
    let mut cluster = Simulation::new(testkit::seed(), &[1000; 4]);
    cluster.write(GIB / 4);
    let group = &mut cluster.topology.groups[0];
    group.replicas[0].state = ReplicaState::Rebuilding;
    let group = group.clone();
    cluster.topology.usage.entry(group.id).or_default().backfills.insert(group.replicas[0].node, Backfill::new(None));
    cluster.topology.volumes.values_mut().for_each(|volume| volume.labels.rank = Rank::A);
    cluster.topology.pools[0].constraint.rank = Rank::A;
    let demote = |cluster: &mut Simulation, index: usize| {
        cluster.topology.volumes.get_mut(&group.replicas[index].volume).unwrap().labels.rank = Rank::B;
        cluster.topology.is_writable(&cluster.topology.pools[0], &group)
    };

    assert!(demote(&mut cluster, 0));
    let replaces = |change| matches!(change, ReplicaChange::Replace { from, .. } if from == group.replicas[0].node);
    assert!(changes(&cluster).into_iter().any(replaces));
    assert!(!demote(&mut cluster, 1));
}

#[test]
fn replicas_gather_within_the_largest_distance() {
    for mut cluster in simulations(&[1000; 5]) {
        for from in 1..=5 {
            let micros = (1..=5).map(|to| (NodeId(to), if (from > 2) == (to > 2) { 100 } else { 9000 })).collect();
            cluster.topology.distances.0.insert(NodeId(from), RoundTrips { micros });
        }
        cluster.topology.pools[0].constraint.max_distance_us = Some(1000);
        let topology = &cluster.topology;
        for group in &topology.groups {
            let near = nodes(group).into_iter().filter(|node| *node > 2).count();
            let minority = nodes(group).into_iter().filter(|node| (*node > 2) == (near == 1)).map(NodeId).collect();
            assert_eq!(excluded_members(group, &topology.pools[0].constraint, &topology.distances, |_| true), minority);
        }
        cluster.settle();
        assert!(cluster.topology.groups.iter().all(|group| nodes(group) == BTreeSet::from([3, 4, 5])));
    }
}

#[test]
fn random_events_never_lower_redundancy_and_always_settle() {
    for mut cluster in simulations(&[1000; 4]) {
        for _ in 0..30 {
            let volumes = cluster.topology.volumes.values();
            let up: Vec<_> = volumes.filter(|volume| volume.disposition == Disposition::Target).cloned().collect();
            let chosen = up[cluster.seed.below(up.len() as u64) as usize].clone();
            let nodes = up.iter().map(|volume| volume.node).collect::<BTreeSet<_>>().len();
            let is_safe = cluster.topology.groups.iter().all(|group| cluster.copies(group) > 1);
            let size = 500 + cluster.seed.below(1500);
            match cluster.seed.below(7) {
                0 if up.len() < 10 => _ = cluster.add_node(size, ["a", "b", ""][size as usize % 3]),
                1 if up.len() < 10 => _ = cluster.add_volume(chosen.node, size, chosen.labels),
                2 if nodes > 4 => cluster.set(chosen.id, Disposition::Evacuate),
                3 if nodes > 4 && is_safe => cluster.set(chosen.id, Disposition::Lost),
                4 => {
                    let replicas = 1 + cluster.seed.below(4) as u16;
                    cluster.topology.pools[0] = Pool { replicas_fixed: true, ..Pool::new(PoolId::DEFAULT, replicas) };
                }
                _ => cluster.write(GIB / 64),
            }
            cluster.round();
        }
        cluster.settle();
        assert_fully_replicated(&cluster);
        assert!(cluster.topology.plan().is_complete);
    }
}

/// Returns five nodes, of which the first three have all shards.
fn coded_cluster() -> Simulation {
    let mut cluster = Simulation::new(testkit::seed(), &[1000; 5]);
    let scheme = types::ErasureScheme { data: 2, parity: 1 };
    let member = |shard: u8| {
        let node = u64::from(shard) + 1;
        types::Replica { node: NodeId(node), volume: volume(node), state: ReplicaState::Active, shard }
    };
    cluster.topology.pools[0].shards = Some(types::ShardPool { parent: PoolId::DEFAULT, scheme });
    for group in &mut cluster.topology.groups {
        group.scheme = Some(scheme);
        group.replicas = (0..3).map(member).collect();
    }
    cluster.write(GIB);
    cluster
}

#[test]
fn one_unrecoverable_block_does_not_stop_later_rebuilds() {
    let mut cluster = coded_cluster();
    for group in &mut cluster.topology.groups {
        let state = ReplicaState::Backfilling;
        group.replicas.push(types::Replica { node: NodeId(4), volume: volume(4), state, shard: 2 });
        let usage = cluster.topology.usage.get_mut(&group.id).unwrap();
        let backfill = Backfill { scan: types::BackfillScan::Complete, ..Backfill::new(Some(volume(3))) };
        usage.backfills.insert(NodeId(4), backfill);
        usage.missing.extend([1, 4].map(|node| (NodeId(node), BlockCount { blocks: 1, bytes: 1 })));
    }
    cluster.set(volume(3), Disposition::Lost);
    cluster.set(volume(2), Disposition::Lost);
    let is_rebuild = |change: &ReplicaChange| matches!(change, ReplicaChange::Add { replaces: Some(NodeId(2)), .. });
    assert_eq!(changes(&cluster).into_iter().filter(is_rebuild).count(), cluster.topology.groups.len());
}

#[test]
fn lost_shards_are_replaced_only_while_enough_others_remain() {
    let mut cluster = coded_cluster();
    let pool = cluster.topology.pools[0].clone();
    assert_eq!(cluster.topology.survivable_losses(&pool), Some(1));

    cluster.set(volume(1), Disposition::Lost);
    let is_rebuild = |change: &ReplicaChange| matches!(change, ReplicaChange::Replace { from: NodeId(1), .. });
    assert_eq!(changes(&cluster).into_iter().filter(is_rebuild).count(), cluster.topology.groups.len());
    assert_eq!(cluster.topology.survivable_losses(&pool), Some(0));

    cluster.set(volume(2), Disposition::Lost);
    assert_eq!(changes(&cluster), []);
    assert_eq!(cluster.topology.survivable_losses(&pool), None);
    assert_eq!(cluster.topology.redundancy(&[pool]).unreadable_groups as usize, cluster.topology.groups.len());
}

#[test]
fn single_parity_needs_a_location_for_each_shard() {
    let mut cluster = coded_cluster();
    let mut assess = |data: u8, locations: [&str; 5]| {
        let topology = &mut cluster.topology;
        for (volume, location) in topology.volumes.values_mut().zip(locations) {
            location.clone_into(&mut volume.labels.location);
        }
        let scheme = types::ErasureScheme { data, parity: 1 };
        let shards = Some(types::ShardPool { parent: PoolId::DEFAULT, scheme });
        let pool = Pool { replicas: u16::from(data) + 1, shards, ..topology.pools[0].clone() };
        (topology.location_risk(&pool).map(|risk| risk.locations), topology.survivable_locations(&pool))
    };
    assert_eq!(assess(2, ["a", "b", "c", "a", "b"]), (None, Some(1)));
    assert_eq!(assess(3, ["a", "b", "c", "a", "b"]).0, Some(3), "3+1 over three locations");
    assert_eq!(assess(2, ["a", "a", "b", "c", "c"]), (None, Some(0)), "the shards have not been spread yet");
    assert_eq!(assess(2, ["a", "a", "b", "b", "b"]), (Some(2), Some(0)));
    assert_eq!(assess(2, ["a"; 5]), (None, Some(0)), "a single location promises nothing");
    assert_eq!(assess(2, [""; 5]), (None, None));
}
