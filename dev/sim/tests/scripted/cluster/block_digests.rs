//! Repair before, during and after the pass that copies digests into the rows of blocks.

use std::fs;
use std::time::Duration;

use sim::cluster::patient::{eventually, wait_for};
use sim::cluster::{Cluster, simulate, sleep, world};

use super::idle::rows_read;
use crate::support::write_random;

const DEADLINE: Duration = Duration::from_mins(3);
/// At one extent per step, the pass outlasts the restart of a node.
const FILES: usize = 300;
/// Too long to be stored inline.
const LENGTH: usize = 5000;
/// A node updates its metrics within this time.
const METRICS_DELAY: Duration = Duration::from_secs(11);

fn has_copied_digests(cluster: &Cluster) -> bool {
    cluster.nodes().iter().any(|node| node.log().contains("finished copying the digests"))
}

/// Restarts a node without its segments. The restart also empties its cache of digests.
fn lose_blocks(cluster: &mut Cluster, node: usize) {
    cluster.node(node).terminate(DEADLINE).unwrap();
    for segment in fs::read_dir(cluster.node(node).dir().join("volume/segments")).unwrap() {
        fs::remove_file(segment.unwrap().path()).unwrap();
    }
    cluster.node(node).start().unwrap();
}

/// Writes a file while a node is rebuilt, and returns the extents that the node has read by the end.
fn rebuild(cluster: &Cluster, node: usize) -> u64 {
    let cli = cluster.cli(node % 3 + 1);
    cli.ok(&format!("fs put DIR/files/0 /during-{node}"));
    let repaired = || cluster.nodes()[node - 1].metric("holdfast_node_repaired_replicas_total");
    eventually("the repairs", || repaired() >= Some(FILES as u64));
    wait_for("full redundancy", DEADLINE, || cli.try_ok("cluster status --check")).unwrap();
    sleep(METRICS_DELAY);
    rows_read(cluster, "extent")[node - 1]
}

#[test]
fn disks_are_rebuilt_around_the_raise_and_afterwards_without_a_search() {
    simulate(|| {
        world().enable_fault_point("short-digest-step", 1);
        let mut cluster =
            Cluster::start_prepared(3, |node| node.set_variable("HOLDFAST_TEST_FORMAT_LEVEL", "2")).unwrap();
        cluster.form().unwrap();
        let cli = cluster.cli(2);
        fs::create_dir(cluster.path("files")).unwrap();
        for number in 0..FILES {
            write_random(&cluster.path(&format!("files/{number}")), LENGTH);
        }
        cli.ok("fs put -r DIR/files /files");
        lose_blocks(&mut cluster, 2);
        assert!(rebuild(&cluster, 2) >= FILES as u64, "level 2 needs the search");

        cli.ok("cluster upgrade --to 3");
        sleep(Duration::from_secs(3));
        // It is the leader, so another one must continue the pass.
        lose_blocks(&mut cluster, 1);
        assert!(!has_copied_digests(&cluster));
        rebuild(&cluster, 1);
        eventually("the end of the pass", || has_copied_digests(&cluster));

        lose_blocks(&mut cluster, 3);
        let extents = rebuild(&cluster, 3);
        assert!(extents < 10, "{extents} extents were read");
        assert_eq!(cli.json("pool scrub")["errors"], 0);
        cli.ok("fsck");
    });
}
