//! Classes, slow disks and replacements.

use placement::{Disposition, PlacementKey, PlacementMap, Topology};
use types::{DiskClass, Labels, Lin, NodeId, Pool, PoolId, VolumeId};

use crate::assert_fully_replicated;
use crate::simulation::{GIB, Simulation, volume};

/// Returns three nodes with data on a hard disk each, and the SSD of this size that each has just got.
fn mixed(gibibytes: u64) -> (Simulation, [VolumeId; 3]) {
    let mut cluster = Simulation::new(testkit::seed(), &[1000; 3]);
    cluster.write(GIB);
    let ssds = [1, 2, 3].map(|node| {
        let ssd = cluster.add_volume(NodeId(node), gibibytes, Labels::default());
        cluster.topology.classes.0.extend([(volume(node), DiskClass::Hdd), (ssd, DiskClass::Ssd)]);
        ssd
    });
    (cluster, ssds)
}

#[test]
fn class_gives_way_only_to_redundancy() {
    let (mut cluster, ssds) = mixed(100);
    let bytes = cluster.bytes_on(volume(1));
    cluster.topology.pools[0].constraint.class = Some(DiskClass::Ssd);
    let pool = cluster.topology.pools[0].clone();
    assert!(cluster.topology.groups.iter().all(|group| cluster.topology.is_writable(&pool, group)));
    assert_eq!(cluster.settle(), 3 * bytes);
    assert_eq!(ssds.map(|ssd| cluster.bytes_on(ssd)), [bytes; 3]);
    assert_eq!(cluster.topology.usable_space(&pool).capacity_bytes, 100 * GIB);

    cluster.set(ssds[0], Disposition::Lost);
    assert_eq!(cluster.settle(), bytes);
    assert_fully_replicated(&cluster);
    assert_eq!(cluster.topology.class_shortfall(&pool).map(|shortfall| shortfall.nodes), Some(2));
}

#[test]
fn small_files_use_ssds_until_those_are_nearly_full() {
    let (mut cluster, ssds) = mixed(10);
    cluster.settle();
    let Topology { classes, pools, groups, .. } = &cluster.topology;
    let small = classes.small_file_groups(pools, groups);
    assert_eq!(small.len(), 3);
    let map = PlacementMap::new(pools, groups).with_small_file_groups(small.clone());
    let is_small = |key, attempt| small.contains(&map.choose(PoolId::DEFAULT, key, attempt).unwrap().id);
    for lin in (1..200).map(Lin) {
        assert!(is_small(PlacementKey::of_directory(lin), 0) && !is_small(PlacementKey::of_file(lin, 0), 0));
        assert!(!is_small(PlacementKey::of_directory(lin), 1), "retries reach the hard disks");
    }

    for (gibibytes, do_stay) in [(2, true), (3, false)] {
        for pg in &small {
            cluster.topology.usage.entry(*pg).or_default().live.bytes = gibibytes * GIB;
        }
        cluster.settle();
        let stored = ssds.map(|ssd| cluster.bytes_on(ssd));
        assert!(stored.iter().all(|bytes| (*bytes == 3 * gibibytes * GIB) == do_stay), "{gibibytes}: {stored:?}");
    }
}

#[test]
fn slow_disk_keeps_its_data_and_receives_only_what_fits_nowhere_else() {
    let mut cluster = Simulation::new(testkit::seed(), &[1000; 3]);
    cluster.write(GIB);
    let slow = cluster.add_node(1000, "");
    cluster.topology.slow.extend([slow, volume(3)]);
    assert_eq!(cluster.settle(), 0);
    cluster.add_node(1000, "");
    cluster.set(volume(1), Disposition::Lost);
    cluster.settle();
    assert_eq!(cluster.bytes_on(slow), 0);
    cluster.set(volume(2), Disposition::Lost);
    cluster.settle();
    assert_fully_replicated(&cluster);
}

#[test]
fn rebuild_uses_all_disks_although_one_is_empty() {
    let mut cluster = Simulation::new(testkit::seed(), &[1000; 3]);
    let mut receivers = [1000; 3].map(|size| cluster.add_volume(NodeId(1), size, Labels::default())).to_vec();
    cluster.settle();
    cluster.write(GIB);
    receivers.push(cluster.add_volume(NodeId(1), 1000, Labels::default()));
    let lost = cluster.bytes_on(volume(1));
    let before: Vec<_> = receivers.iter().map(|id| cluster.bytes_on(*id)).collect();
    cluster.set(volume(1), Disposition::Lost);
    cluster.round();
    let received: Vec<_> = receivers.iter().zip(before).map(|(id, before)| cluster.bytes_on(*id) - before).collect();
    assert!(received.iter().all(|bytes| (lost / 6..lost / 3).contains(bytes)), "{received:?} of {lost}");
}

#[test]
fn replacement_copies_each_replica_once() {
    for disposition in [Disposition::Evacuate, Disposition::Lost] {
        let mut cluster = Simulation::new(testkit::seed(), &[1000; 5]);
        cluster.write(GIB);
        cluster.topology.balanced = None;
        cluster.settle();
        let bytes = cluster.bytes_on(volume(1));
        cluster.set(volume(1), disposition);
        assert!((bytes..bytes + GIB).contains(&cluster.topology.room_to_replace(volume(1), 0)));
        let new = cluster.add_volume(NodeId(1), 1000, Labels::default());
        cluster.topology.successors.insert(volume(1), new);
        assert_eq!((cluster.settle(), cluster.bytes_on(new)), (bytes, bytes));
    }
}

#[test]
fn deficit_is_what_the_small_node_lacks() {
    let mut cluster = Simulation::new(testkit::seed(), &[1000; 2]);
    cluster.write(GIB);
    cluster.add_node(20, "");
    let pool = Pool { replicas: 3, ..cluster.topology.pools[0].clone() };
    assert_eq!(cluster.topology.deficit(&pool, None, 0), cluster.bytes_on(volume(1)) - 19 * GIB);
}
