//! Nodes whose disks are put back to an older copy (docs/protocols/storage-cluster.md#rolled-back-nodes).

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use sim::cluster::patient::eventually;
use sim::cluster::{Cli, Cluster, simulate};

use super::runbooks::lin;
use crate::support::{Webhook, write_random};

const DEADLINE: Duration = Duration::from_mins(2);
const FILE_BYTES: usize = 300_000;

/// Replaces one path in the cluster's directory with a copy of another.
fn copy(cluster: &Cluster, from: &str, to: &str) {
    let _ = fs::remove_dir_all(cluster.path(to));
    assert!(Command::new("cp").arg("-a").args([cluster.path(from), cluster.path(to)]).status().unwrap().success());
}

fn put(cli: &Cli, name: &str) {
    write_random(&cli.dir().join(name), FILE_BYTES);
    cli.ok(&format!("fs put {name} /{name}"));
}

/// Returns the mark of `node` that `keeper` has stored. The file also changes when other nodes announce theirs.
fn stored_mark(cluster: &Cluster, keeper: u64, node: u64) -> Option<u64> {
    let bytes = fs::read(cluster.path(&format!("n{keeper}/data/raft/marks"))).ok()?;
    let (marks, _crc) = bytes.split_last_chunk::<4>().unwrap();
    types::encoding::decode::<BTreeMap<u64, u64>>(marks).unwrap().get(&node).copied()
}

fn is_third_node_checking(status: &Value) -> bool {
    status["nodes"][2]["unreconciled_volumes"].as_array().is_some_and(|volumes| !volumes.is_empty())
}

/// Waits until the third node has checked its volume and the cluster is healthy, and returns how many files the third node then has.
fn files_when_healthy(cli: &Cli) -> u64 {
    let is_healthy = |status: &Value| status["health"] == "healthy" && !is_third_node_checking(status);
    // Polls eagerly, because a cluster that claims health too early does so only briefly.
    sim::cluster::eventually("a healthy cluster", || cli.run_json("cluster status").rows().iter().any(is_healthy));
    cli.json("node show n3")["block_bytes"].as_u64().unwrap() / FILE_BYTES as u64
}

/// Copies the third node's disks while it is stopped, and then gives it another file.
fn cluster_with_older_copy() -> Cluster {
    let mut cluster = Cluster::formed(3).unwrap();
    let cli = cluster.cli(1);
    put(&cli, "early");
    eventually("the first replica", || files_when_healthy(&cli) == 1);
    cluster.node(3).terminate(DEADLINE).unwrap();
    copy(&cluster, "n3/data", "old-data");
    copy(&cluster, "n3/volume", "old-volume");
    cluster.node(3).start().unwrap();
    put(&cli, "late");
    eventually("the second replica", || files_when_healthy(&cli) == 2);
    cluster
}

#[test]
fn older_copy_is_repaired_before_the_cluster_is_healthy() {
    simulate(|| {
        let mut cluster = cluster_with_older_copy();
        let cli = cluster.cli(1);
        for disks in [&["volume"][..], &["data"], &["data", "volume"]] {
            cluster.node(3).terminate(DEADLINE).unwrap();
            disks.iter().for_each(|disk| copy(&cluster, &format!("old-{disk}"), &format!("n3/{disk}")));
            cluster.node(3).start().unwrap();
            assert_eq!(files_when_healthy(&cli), 2, "{disks:?}");
            assert!(cluster.cli(3).ok("fs ls /").contains("late"), "{disks:?}");
        }
        assert!(cluster.nodes().iter().all(|node| !node.log().contains("panicked")));
    });
}

#[test]
fn metadata_older_than_the_volume_repeats_no_block_id() {
    simulate(|| {
        let mut cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        cluster.node(1).terminate(DEADLINE).unwrap();
        copy(&cluster, "n1/data", "old-data");
        cluster.node(1).start().unwrap();
        (0..10).for_each(|number| put(&cli, &format!("lost-{number}")));
        let last_lost = lin(&cli, "/lost-9");
        cluster.node(1).terminate(DEADLINE).unwrap();
        copy(&cluster, "old-data", "n1/data");
        cluster.node(1).start().unwrap();

        put(&cli, "new");
        assert!(lin(&cli, "/new") > last_lost);
        assert!(cli.bytes("fs cat /new") == fs::read(cluster.path("new")).unwrap());
        assert!(cluster.node(1).log().contains("a volume is newer than the metadata"));
        cli.ok("fsck");
    });
}

#[test]
fn rolled_back_voter_elects_no_leader_that_lacks_a_file() {
    simulate(|| {
        let mut cluster = cluster_with_older_copy();
        let cli = cluster.cli(1);
        let webhook = Webhook::subscribe(&cli, "hook");
        // The third node announces its progress when it has caught up after a start.
        cluster.node(3).terminate(DEADLINE).unwrap();
        let known = stored_mark(&cluster, 2, 3);
        cluster.node(3).start().unwrap();
        eventually("an announcement", || stored_mark(&cluster, 2, 3) > known);

        cluster.node(2).terminate(DEADLINE).unwrap();
        cli.ok("fs mkdir /acknowledged");
        [1, 3].into_iter().for_each(|node| cluster.node(node).kill().unwrap());
        copy(&cluster, "old-data", "n3/data");
        copy(&cluster, "old-volume", "n3/volume");
        [2, 3].into_iter().for_each(|node| cluster.node(node).start().unwrap());
        let listed = cluster.cli(2).run("fs ls /");
        assert_ne!(listed.code, Some(0), "{listed:?}");
        assert!(cluster.node(3).log().contains("the data directory is an older copy"));
        let status = cluster.cli(2).run("status").text();
        assert!(status.contains("older copy on n3") && status.contains("every voter"), "{status}");

        // Reconciliation needs a leader, and then cannot finish while the segments cannot be listed.
        let segments = cluster.path("n3/volume/segments");
        fs::rename(&segments, cluster.path("segments")).unwrap();
        cluster.node(1).start().unwrap();
        webhook.wait_for("firing", "volume_unreconciled n3");
        cli.exits(1, "status");
        fs::rename(cluster.path("segments"), &segments).unwrap();
        assert_eq!(files_when_healthy(&cli), 2);

        // It votes again.
        cluster.node(1).kill().unwrap();
        eventually("a leader", || cluster.cli(3).try_ok("fs stat /acknowledged").is_ok());
    });
}

#[test]
fn check_after_an_ordinary_start_is_no_error_and_holds_up_no_restart() {
    simulate(|| {
        let mut cluster = Cluster::formed(3).unwrap();
        let cli = cluster.cli(1);
        put(&cli, "early");
        eventually("the replica", || files_when_healthy(&cli) == 1);
        (1..=3).for_each(|node| _ = cluster.node(node).terminate(DEADLINE).unwrap());

        // Reconciliation needs a leader, and then cannot finish while the segments cannot be listed.
        cluster.node(3).start().unwrap();
        let third = cluster.cli(3);
        eventually("an open volume", || third.run_json("cluster status").rows().iter().any(is_third_node_checking));
        fs::rename(cluster.path("n3/volume/segments"), cluster.path("segments")).unwrap();
        [1, 2].into_iter().for_each(|node| cluster.node(node).start().unwrap());
        eventually("a status without errors", || cli.run("status").code == Some(0));
        assert!(is_third_node_checking(&cli.json("cluster status")));
        cli.ok("node maintenance n2");
    });
}

#[test]
fn copies_of_different_ages_elect_the_newest() {
    simulate(|| {
        let mut cluster = Cluster::formed(3).unwrap();
        let cli = cluster.cli(1);
        for node in [3, 2] {
            let are_voters = |status: &Value| (0..3).all(|index| status["nodes"][index]["role"] == "voter");
            eventually("three voters", || cluster.cli(node).run_json("cluster status").rows().iter().any(are_voters));
            cluster.node(node).terminate(DEADLINE).unwrap();
            copy(&cluster, &format!("n{node}/data"), &format!("old-{node}"));
            cli.ok(&format!("fs mkdir /without-{node}"));
            let known = stored_mark(&cluster, 1, node as u64);
            cluster.node(node).start().unwrap();
            eventually("an announcement", || stored_mark(&cluster, 1, node as u64) > known);
        }
        cli.ok("fs mkdir /newest");
        cli.ok("fs stat /newest");
        [3, 2, 1].into_iter().for_each(|node| cluster.node(node).kill().unwrap());

        // Each learns of its rollback from the first node, before it could vote for the other.
        cluster.node(1).start().unwrap();
        copy(&cluster, "old-2", "n2/data");
        copy(&cluster, "old-3", "n3/data");
        for node in [2, 3] {
            cluster.node(node).start().unwrap();
            eventually("the detection", || cluster.node(node).log().contains("the data directory is an older copy"));
        }
        eventually("a leader", || cluster.cli(3).try_ok("fs stat /newest").is_ok());
        files_when_healthy(&cli);
    });
}
