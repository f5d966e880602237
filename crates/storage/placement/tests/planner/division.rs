//! The division of oversized placement groups, beside the moves of replicas.

use placement::{Disposition, Division, SizeFloor};
use types::{BlockCount, PgId, WritePriority};

use crate::assert_fully_replicated;
use crate::simulation::{GIB, Simulation, volume};

const FLOOR: SizeFloor = SizeFloor::Movable;
const MIB: u64 = 1 << 20;

/// Returns nodes of 1 GiB each, and a group that has this many MiB.
fn with_large_group(nodes: usize, mebibytes: u64) -> (Simulation, PgId) {
    let mut cluster = Simulation::new(testkit::seed(), &vec![1; nodes]);
    let pg = cluster.topology.groups[cluster.seed.below(cluster.topology.groups.len() as u64) as usize].id;
    cluster.topology.usage.entry(pg).or_default().live = BlockCount { blocks: 1, bytes: mebibytes * MIB };
    cluster.measure_space();
    (cluster, pg)
}

/// Divides the oversized groups, with rounds of the planner in between. Returns the bytes that have moved to other groups.
fn divide(cluster: &mut Simulation) -> u64 {
    let mut moved = 0;
    for _ in 0..100 {
        for pg in cluster.topology.oversized_groups(FLOOR) {
            while let Some(Division { to, bytes, .. }) = cluster.topology.division(pg, FLOOR) {
                let usage = &mut cluster.topology.usage;
                usage.entry(pg).or_default().live.bytes -= bytes;
                let target = &mut usage.entry(to).or_default().live;
                *target = BlockCount { blocks: 1, bytes: target.bytes + bytes };
                moved += bytes;
                cluster.measure_space();
                if cluster.seed.below(8) == 0 {
                    cluster.round();
                }
            }
        }
        if !cluster.round() && cluster.topology.oversized_groups(FLOOR).is_empty() {
            return moved;
        }
    }
    panic!("the division never ends: {:?}", cluster.topology.oversized_groups(FLOOR));
}

#[test]
fn full_disks_are_evened_out_and_nothing_moves_twice() {
    // With four or five nodes, every other group has a member on a full disk.
    for nodes in [4, 5, 6] {
        let (mut cluster, _) = with_large_group(nodes, 1020);
        let moved = divide(&mut cluster);
        assert!(moved <= 1020 * MIB, "{nodes} nodes: {moved} bytes");
        let stored: Vec<u64> = cluster.topology.volumes.keys().map(|id| cluster.bytes_on(*id)).collect();
        let difference = stored.iter().max().unwrap() - stored.iter().min().unwrap();
        assert!(difference < GIB / 8, "{nodes} nodes: {stored:?}");
        assert_eq!((divide(&mut cluster), cluster.settle()), (0, 0));
    }
}

#[test]
fn group_is_rebuilt_although_no_disk_has_room_for_it() {
    let (mut cluster, pg) = with_large_group(8, 700);
    let members = cluster.topology.groups.iter().find(|group| group.id == pg).unwrap().replicas.clone();
    // The other disks are more than a third full.
    let others = cluster.topology.groups.iter().filter(|group| group.id != pg).map(|group| group.id);
    for other in Vec::from_iter(others) {
        cluster.topology.usage.entry(other).or_default().live = BlockCount { blocks: 1, bytes: 12 * MIB };
    }
    for volume in cluster.topology.volumes.values_mut() {
        if members.iter().all(|member| member.volume != volume.id) {
            volume.space.as_mut().unwrap().capacity_bytes = 900 * MIB;
        }
    }
    cluster.set(members[0].volume, Disposition::Lost);
    cluster.measure_space();
    assert!(cluster.topology.plan().without_space > 0);
    divide(&mut cluster);
    assert_eq!(cluster.topology.plan().without_space, 0);
    assert_fully_replicated(&cluster);
}

#[test]
fn division_waits_for_a_spare_disk_and_for_the_end_of_a_hold() {
    let (mut cluster, pg) = with_large_group(3, 500);
    assert_eq!(cluster.topology.oversized_groups(FLOOR), []);
    cluster.add_node(1, "");
    assert_eq!(cluster.topology.oversized_groups(FLOOR), [pg]);
    assert_eq!(cluster.topology.division(pg, FLOOR).map(|step| step.priority), Some(WritePriority::Background));
    cluster.topology.is_held = true;
    assert_eq!((cluster.topology.oversized_groups(FLOOR), cluster.topology.division(pg, FLOOR)), (Vec::new(), None));
}

#[test]
fn blocks_go_only_to_healthy_groups_that_the_rule_admits() {
    let (mut cluster, pg) = with_large_group(8, 500);
    cluster.topology.pools[0].constraint.rank = types::Rank::A;
    for (number, volume) in (1..).zip(cluster.topology.volumes.values_mut()) {
        volume.labels.rank = if number == 1 { types::Rank::B } else { types::Rank::A };
    }
    cluster.set(volume(2), Disposition::Keep);
    cluster.topology.slow.insert(volume(3));
    let unfit = [1, 2, 3].map(volume);
    let mut steps = 0;
    while let Some(Division { to, bytes, .. }) = cluster.topology.division(pg, FLOOR) {
        let target = cluster.topology.groups.iter().find(|group| group.id == to).unwrap();
        assert!(target.replicas.iter().all(|member| !unfit.contains(&member.volume)), "{target:?}");
        cluster.topology.usage.entry(pg).or_default().live.bytes -= bytes;
        cluster.topology.usage.entry(to).or_default().live.bytes += bytes;
        steps += 1;
    }
    assert!(steps > 0);
}

#[test]
fn ordinary_writes_and_growth_divide_nothing() {
    let mut cluster = Simulation::new(testkit::seed(), &[1000; 4]);
    cluster.write(12 * GIB);
    for _ in 0..8 {
        cluster.add_node(1000, "");
    }
    assert_eq!(divide(&mut cluster), 0);
}
