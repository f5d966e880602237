//! Nodes that are reverted to images of different moments (docs/protocols/storage-cluster.md#diverged-histories).

use std::fs;
use std::time::Duration;

use serde_json::Value;
use sim::cluster::patient::{eventually, wait_for};
use sim::cluster::{Cli, Cluster, simulate, sleep};

use super::clones::{put, wait_for_refusal};
use super::rollbacks::copy;
use super::runbooks::shell;
use crate::support::runbooks::{DEADLINE, assert_stored, blocks, start, stop};

const RUNBOOK: &str = "Diverged metadata";
/// Enough for a change to reach the disks of all nodes.
const SETTLING_TIME: Duration = Duration::from_secs(3);

fn take_images(cluster: &Cluster, nodes: &[usize]) {
    for node in nodes {
        for disk in ["data", "volume"] {
            copy(cluster, &format!("n{node}/{disk}"), &format!("old-{disk}-{node}"));
        }
    }
}

/// Kills all nodes, and puts those with an image back to it.
fn revert(cluster: &mut Cluster, nodes: &[usize]) {
    sleep(SETTLING_TIME);
    (1..=cluster.nodes().len()).for_each(|node| cluster.node(node).kill().unwrap());
    for node in nodes {
        for disk in ["data", "volume"] {
            copy(cluster, &format!("old-{disk}-{node}"), &format!("n{node}/{disk}"));
        }
    }
}

fn until_ok(cli: &Cli, line: &str) -> String {
    wait_for(line, DEADLINE, || cli.try_ok(line)).unwrap().text()
}

/// Returns three stopped nodes, of which only the third knows `/newer` and its backup. They have held `elections` in between.
fn with_newer_third_node(elections: usize) -> Cluster {
    let mut cluster = Cluster::formed(3).unwrap();
    let cli = cluster.cli(1);
    fs::create_dir(cluster.path("bucket")).unwrap();
    cli.add_site("file://DIR/bucket");
    put(&cli, "early");
    cli.ok("policy create p / --site cloud");
    let are_voters = |status: &Value| (0..3).all(|index| status["nodes"][index]["role"] == "voter");
    eventually("three voters", || cli.run_json("cluster status").rows().iter().any(are_voters));
    sleep(SETTLING_TIME);
    take_images(&cluster, &[1, 2]);
    put(&cli, "newer");
    cli.ok("backup run p");
    for _ in 0..elections {
        stop(&mut cluster, &[1, 2, 3]);
        start(&mut cluster, &[1, 2, 3]);
        until_ok(&cluster.cli(3), "fs ls /");
    }
    revert(&mut cluster, &[1, 2]);
    cluster
}

fn holds(cli: &Cli) -> Vec<Value> {
    cli.rows("cluster holds").iter().map(|hold| hold["id"].clone()).collect()
}

/// Starts a node, which must serve nothing, exit and cause a hold.
#[track_caller]
fn assert_refused(cluster: &mut Cluster, node: usize) {
    cluster.node(node).start().unwrap();
    let listed = cluster.cli(node).run("fs ls /");
    assert_ne!(listed.code, Some(0), "{listed:?}");
    wait_for_refusal(cluster, node, RUNBOOK);
    assert_eq!(holds(&cluster.cli(1)), ["metadata_diverged"]);
    let status = cluster.cli(1).run("status").text();
    assert!(status.contains("node_diverged") && status.contains("--force-new-cluster"), "{status}");
}

fn continue_without_third_node(cluster: &mut Cluster) {
    start(cluster, &[1, 2]);
    until_ok(&cluster.cli(1), "fs ls /");
    put(&cluster.cli(1), "meanwhile");
    assert_refused(cluster, 3);
}

fn join_again(cluster: &mut Cluster, node: usize, member: usize) {
    fs::rename(cluster.path(&format!("n{node}/data")), cluster.path(&format!("aside-{node}"))).unwrap();
    start(cluster, &[node]);
    cluster.join(node, member).unwrap();
}

/// Follows the runbook in favour of `survivor`.
fn continue_from(cluster: &mut Cluster, survivor: usize, others: &[usize]) {
    let [_, force] = blocks(RUNBOOK);
    let cli = cluster.cli(survivor);
    stop(cluster, others);
    cluster.node(survivor).start_with(&[force[0].strip_prefix("holdfastd --config node.toml ").unwrap()]).unwrap();
    until_ok(&cli, "fs ls /");
    others.iter().for_each(|node| join_again(cluster, *node, survivor));
    until_ok(&cli, "status");
    assert_eq!(holds(&cli), ["cluster_forced"]);
    assert_stored(&cluster.cli(1), "newer");
}

#[test]
fn cluster_keeps_its_history_against_a_node_with_a_later_term() {
    simulate(|| {
        let mut cluster = with_newer_third_node(2);
        continue_without_third_node(&mut cluster);
        let cli = cluster.cli(1);
        join_again(&mut cluster, 3, 1);
        let [release, _] = blocks(RUNBOOK);
        shell(&cli, &release);
        cli.all_ok(&["site adopt cloud --kit DIR/kit", "backup run p"]);
        until_ok(&cli, "status");
        assert_eq!(holds(&cli), [""; 0]);
        ["early", "meanwhile"].into_iter().for_each(|name| assert_stored(&cluster.cli(3), name));
    });
}

#[test]
fn cluster_goes_back_to_the_history_of_the_newest_node() {
    simulate(|| {
        let mut cluster = with_newer_third_node(0);
        continue_without_third_node(&mut cluster);
        assert_refused(&mut cluster, 3);
        put(&cluster.cli(1), "held");
        continue_from(&mut cluster, 3, &[1, 2]);
        cluster.cli(3).all_ok(&["backup run p", "fsck"]);
    });
}

#[test]
fn other_history_of_the_same_leader_and_term_is_noticed() {
    simulate(|| {
        let mut cluster = Cluster::prepare(2).unwrap();
        let cli = cluster.cli(1);
        start(&mut cluster, &[1, 2]);
        cli.ok("cluster init --bootstrap-expect 1");
        cluster.join(2, 1).unwrap();
        let is_replicated = || cli.run_json("cluster status").rows().iter().any(|row| row["survival"]["nodes"] == 1);
        eventually("two replicas", is_replicated);
        stop(&mut cluster, &[1]);
        take_images(&cluster, &[1]);
        start(&mut cluster, &[1]);
        eventually("two replicas", is_replicated);
        put(&cli, "newer");
        let term = cli.json("cluster status")["term"].clone();
        revert(&mut cluster, &[1]);

        start(&mut cluster, &[1]);
        // Its log becomes the longer one.
        until_ok(&cli, &format!("fs mkdir -p {}", "/directory".repeat(100)));
        assert_eq!(cli.run_json("cluster status").rows()[0]["term"], term);
        assert_refused(&mut cluster, 2);
        continue_from(&mut cluster, 2, &[1]);
    });
}

#[test]
fn nodes_that_start_together_elect_the_newest_of_images_seconds_apart() {
    simulate(|| {
        let mut cluster = with_newer_third_node(0);
        start(&mut cluster, &[1, 2, 3]);
        assert!(until_ok(&cluster.cli(1), "fs ls /").contains("newer"));
        assert_stored(&cluster.cli(1), "newer");
    });
}
