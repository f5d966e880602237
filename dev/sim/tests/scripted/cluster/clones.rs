//! Virtual machines that are cloned, or resumed from a snapshot (docs/protocols/storage-cluster.md#one-process-for-each-node).

use std::fs;

use serde_json::Value;
use sim::cluster::patient::{eventually, wait_for};
use sim::cluster::{Cli, Cluster, simulate};

use super::rollbacks::copy;
use super::runbooks::{form, shell};
use crate::support::runbooks::{DEADLINE, assert_stored, blocks, start, stop, until_healthy};
use crate::support::write_random;

/// One block, which is long enough for erasure coding.
const FILE_BYTES: usize = 200_000;
const ORIGINAL: usize = 3;
const CLONE: usize = 4;
const DUPLICATE: &str = "another process is running as this node";

/// Forms a cluster of three nodes that codes files as 2+1, so that each needs its shard on the third once another is lost.
fn coded_cluster() -> Cluster {
    let mut cluster = Cluster::prepare(4).unwrap();
    start(&mut cluster, &[1, 2, 3]);
    form(&cluster);
    cluster.node(CLONE).reconfigure("name = \"n4\"", "name = \"n3\"").unwrap();
    cluster.cli(1).ok("pool set default --erasure 2+1 --erasure-after 0s --erasure-without-backup");
    put_coded(&cluster.cli(1), "early");
    cluster
}

fn copy_disks(cluster: &Cluster, from: usize, to: usize) {
    for disk in ["data", "volume"] {
        copy(cluster, &format!("n{from}/{disk}"), &format!("n{to}/{disk}"));
    }
}

pub fn put(cli: &Cli, name: &str) {
    write_random(&cli.dir().join(name), FILE_BYTES);
    cli.ok(&format!("fs put {name} /{name}"));
}

fn put_coded(cli: &Cli, name: &str) {
    put(cli, name);
    eventually("shards", || cli.json(&format!("fs stat /{name}"))["placement"]["coded_bytes"]["2+1"] == FILE_BYTES);
}

#[track_caller]
pub fn wait_for_refusal(cluster: &mut Cluster, node: usize, reason: &str) {
    let node = cluster.node(node);
    eventually("the node to exit", || !node.is_running());
    let failure = node.failure().unwrap().to_string();
    assert!(failure.contains("code 64:") && failure.contains(reason), "{failure}");
}

/// Pauses the third node, and lets a clone take its place and store a shard of `/late`.
fn replace_by_clone(cluster: &mut Cluster) {
    cluster.node(ORIGINAL).pause();
    copy_disks(cluster, ORIGINAL, CLONE);
    start(cluster, &[CLONE]);
    until_healthy(&cluster.cli(1), &["n1", "n2", "n3"]);
    put_coded(&cluster.cli(1), "late");
}

/// Kills the second node as soon as the status says that the data survives that, and reads the files.
fn assert_survives_as_claimed(cluster: &mut Cluster) {
    let cli = cluster.cli(1);
    let survives = |status: &Value| status["survival"]["nodes"] == 1;
    sim::cluster::eventually("redundancy", || cli.run_json("cluster status").rows().iter().any(survives));
    cluster.node(2).kill().unwrap();
    wait_for("a leader", DEADLINE, || cli.try_ok("fs ls /")).unwrap();
    ["early", "late"].into_iter().for_each(|name| assert_stored(&cli, name));
}

#[test]
fn clone_of_a_running_node_is_refused_whatever_it_advertises() {
    simulate(|| {
        let mut cluster = coded_cluster();
        copy_disks(&cluster, ORIGINAL, CLONE);
        let [own, original] = [CLONE, ORIGINAL].map(|node| cluster.node(node).address().to_string());
        let reason = format!("{DUPLICATE}, at {original}");
        cluster.node(CLONE).launch().unwrap();
        put_coded(&cluster.cli(1), "late");
        wait_for_refusal(&mut cluster, CLONE, &reason);

        cluster.node(CLONE).reconfigure(&own, &original).unwrap();
        cluster.node(CLONE).launch().unwrap();
        wait_for_refusal(&mut cluster, CLONE, &reason);
        assert_eq!(cluster.node(ORIGINAL).log().matches("running as a cluster member").count(), 1);
        assert_survives_as_claimed(&mut cluster);
    });
}

#[test]
fn original_gives_way_to_the_clone_that_replaced_it_and_is_repaired_later() {
    simulate(|| {
        let mut cluster = coded_cluster();
        replace_by_clone(&mut cluster);
        cluster.node(ORIGINAL).resume();
        wait_for_refusal(&mut cluster, ORIGINAL, DUPLICATE);
        assert!(cluster.node(CLONE).is_running());
        cluster.node(CLONE).kill().unwrap();
        start(&mut cluster, &[ORIGINAL]);
        assert_survives_as_claimed(&mut cluster);
    });
}

#[test]
fn process_that_resumes_from_an_earlier_time_restarts_and_finds_its_missing_shards() {
    simulate(|| {
        let mut cluster = coded_cluster();
        replace_by_clone(&mut cluster);
        cluster.node(CLONE).kill().unwrap();
        cluster.node(ORIGINAL).resume();
        assert_survives_as_claimed(&mut cluster);
        assert!(cluster.node(ORIGINAL).log().contains("was resumed from a snapshot"));
    });
}

#[test]
fn process_restarts_even_if_no_peer_remembers_its_clone() {
    simulate(|| {
        let mut cluster = coded_cluster();
        replace_by_clone(&mut cluster);
        [CLONE, 1, 2].into_iter().for_each(|node| cluster.node(node).kill().unwrap());
        start(&mut cluster, &[1, 2]);
        cluster.node(ORIGINAL).resume();
        assert_survives_as_claimed(&mut cluster);
    });
}

#[test]
fn node_on_an_image_of_its_last_run_counts_only_with_its_missing_shards() {
    simulate(|| {
        let mut cluster = coded_cluster();
        copy_disks(&cluster, ORIGINAL, CLONE);
        put_coded(&cluster.cli(1), "late");
        cluster.node(ORIGINAL).kill().unwrap();
        copy_disks(&cluster, CLONE, ORIGINAL);
        start(&mut cluster, &[ORIGINAL]);
        assert_survives_as_claimed(&mut cluster);
    });
}

#[test]
fn reverted_voter_of_two_nodes_leaves_the_newer_metadata_to_the_other() {
    simulate(|| {
        let [check, force] = blocks("Virtual machines");
        let mut cluster = Cluster::prepare(3).unwrap();
        start(&mut cluster, &[1, 2]);
        cluster.cli(1).ok("cluster init --bootstrap-expect 1");
        cluster.join(2, 1).unwrap();
        let cli = cluster.cli(2);
        let is_replicated = || cli.run_json("cluster status").rows().iter().any(|row| row["survival"]["nodes"] == 1);
        eventually("two replicas", is_replicated);
        copy_disks(&cluster, 1, 3);
        put(&cli, "late");
        eventually("two replicas", is_replicated);
        cluster.node(1).kill().unwrap();
        copy_disks(&cluster, 3, 1);
        cluster.node(1).launch().unwrap();
        wait_for_refusal(&mut cluster, 1, "node n2 has later changes");

        stop(&mut cluster, &[2]);
        cluster.node(2).start_with(&[force[0].strip_prefix("holdfastd --config node.toml ").unwrap()]).unwrap();
        wait_for("a leader", DEADLINE, || cli.try_ok("fs ls /")).unwrap();
        fs::rename(cluster.path("n1/data"), cluster.path("aside")).unwrap();
        start(&mut cluster, &[1]);
        cluster.join(1, 2).unwrap();
        wait_for("a status without errors", DEADLINE, || cli.try_ok("status")).unwrap();
        shell(&cli, &check);
        assert_stored(&cluster.cli(1), "late");
    });
}

/// An administrator who removes the clone must not find the original still running, only for it to exit afterwards.
#[test]
fn replaced_leader_exits_without_waiting_for_a_successor() {
    simulate(|| {
        let mut cluster = Cluster::prepare(4).unwrap();
        start(&mut cluster, &[1, 2, 3]);
        form(&cluster);
        until_healthy(&cluster.cli(1), &["n1", "n2", "n3"]);
        cluster.node(CLONE).reconfigure("name = \"n4\"", "name = \"n1\"").unwrap();
        cluster.node(1).pause();
        copy_disks(&cluster, 1, CLONE);
        start(&mut cluster, &[CLONE]);
        wait_for("a leader", DEADLINE, || cluster.cli(CLONE).try_ok("fs ls /")).unwrap();
        cluster.node(1).resume();
        wait_for_refusal(&mut cluster, 1, DUPLICATE);
        assert!(!cluster.node(1).log().contains("failed to transfer leadership"));
    });
}
