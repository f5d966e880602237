//! Simultaneous power loss on all nodes of a cluster that uses erasure coding.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::time::Duration;

use runtime::Seed;
use serde_json::{Value, json};
use sim::Drive;
use sim::cluster::{Cluster, Command, patient, simulate, wait_for, world};

const NODES: usize = 3;
const RECOVERY_DEADLINE: Duration = Duration::from_secs(120);
/// Files acknowledged per node before the power loss, so that there is data to lose.
const FILES_PER_NODE: usize = 12;

/// Small segments force frequent block index flushes. Short ticks end the quarantine of freed replicas soon.
const SETTINGS: &str = "[blocks]\nsegment_mib = 1\n[metadata]\nlog_entries = 1000\n[sessions]\nlease_seconds = 12\n";
/// The exit code after which a request may be retried.
const UNAVAILABLE: i32 = 6;

/// Acknowledged files and their lengths.
type Acknowledged = BTreeMap<String, usize>;

/// Returns incompressible contents unique to `path`.
fn content(path: &str, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    Seed::fixed(0).child(path).fill(&mut bytes);
    bytes
}

/// A running `fs put`.
struct Put {
    node: usize,
    path: String,
    length: usize,
    command: Command,
}

impl Put {
    fn start(cluster: &Cluster, node: usize, number: usize) -> Self {
        // Inline, one block, and more than one segment.
        let length = [100, 50_000, 1_200_000][number % 3];
        let path = format!("/node-{node}-{number}");
        fs::write(cluster.path(&format!("local-{node}")), content(&path, length)).unwrap();
        let command = cluster.cli(node).start(&format!("fs put DIR/local-{node} {path}"));
        Self { node, path, length, command }
    }
}

/// Cuts the power during writes through every node, and returns the acknowledged files.
fn write_until_power_loss(cluster: &mut Cluster, drives: &[Arc<Drive>]) -> Acknowledged {
    let mut acknowledged = Acknowledged::new();
    let mut counts = [0; NODES];
    let mut puts: Vec<_> = (1..=NODES).map(|node| Put::start(cluster, node, 0)).collect();
    while counts.iter().any(|count| *count < FILES_PER_NODE) {
        let ended = || puts.iter().position(|put| !put.command.is_running());
        world().advance_until("a write", RECOVERY_DEADLINE, || ended().is_some()).unwrap();
        let index = ended().unwrap();
        let Put { node, path, length, command } = puts.remove(index);
        command.wait(RECOVERY_DEADLINE).unwrap().assert_code(0);
        acknowledged.insert(path, length);
        counts[node - 1] += 1;
        puts.push(Put::start(cluster, node, counts[node - 1]));
    }
    drives.iter().for_each(|drive| drive.cut_power());
    puts.iter().for_each(|put| put.command.kill());
    for (node, drive) in (1..).zip(drives) {
        drive.crash(|| cluster.node(node).kill().unwrap());
        cluster.node(node).machine().set_powered(true);
    }
    acknowledged
}

/// Stores a file, and waits until only its shards remain.
fn put_coded_file(cluster: &Cluster) -> Acknowledged {
    let cli = cluster.cli(1);
    let path = "/coded";
    let length = 200_000;
    fs::write(cluster.path("local"), content(path, length)).unwrap();
    cli.ok("pool set default --erasure 2+1 --erasure-after 0s --erasure-without-backup");
    cli.ok("fs put DIR/local /coded");
    // Once its replicas are gone, this file survives only if its shards were synced.
    let has_only_shards = || {
        let status = cli.json("cluster status");
        let has_shard = |node: &Value| (1..length as u64).contains(&node["block_bytes"].as_u64().unwrap());
        if status["nodes"].as_array().unwrap().iter().all(has_shard) { Ok(()) } else { Err(status.to_string()) }
    };
    patient::wait_for("the conversion", RECOVERY_DEADLINE, has_only_shards).unwrap();
    Acknowledged::from([(path.to_owned(), length)])
}

/// Only the first definite answer counts, because a file that appears later means a stale read
/// (docs/protocols/storage-cluster.md#linearizable-reads).
fn check_files(cluster: &Cluster, acknowledged: &Acknowledged) {
    for (number, (path, length)) in acknowledged.iter().enumerate() {
        let cli = cluster.cli(number % NODES + 1);
        let read = wait_for("an answer", RECOVERY_DEADLINE, || {
            let read = cli.run(&["fs", "cat", path]);
            if read.code == Some(UNAVAILABLE) { Err(read.stderr) } else { Ok(read) }
        });
        let read = read.unwrap();
        assert!(read.stdout == content(path, *length), "{path} is not what was put: {}", read.stderr);
    }
}

/// Checks that all nodes have the same state and no missing replicas.
fn check_nodes(cluster: &mut Cluster) {
    let healthy = patient::wait_for("healthy volumes", RECOVERY_DEADLINE, || {
        let status = cluster.cli(1).try_json("cluster status").map_err(|error| error.to_string())?;
        let is_healthy = |node: &Value| {
            let has_none = |what: &str| node[what] == 0 || node[what] == json!([]);
            node["reachable"] == true
                && ["missing_replicas", "damaged_blocks", "unreconciled_volumes", "failed_volumes"]
                    .into_iter()
                    .all(has_none)
        };
        if status["nodes"].as_array().unwrap().iter().all(is_healthy) { Ok(()) } else { Err(status.to_string()) }
    });
    healthy.unwrap();
    let equal = patient::wait_for("equal states", RECOVERY_DEADLINE, || {
        let digests: Vec<_> = (1..=NODES).map(|node| cluster.node(node).metric("holdfast_raft_state_digest")).collect();
        let are_equal = digests.iter().all(|digest| digest.is_some() && *digest == digests[0]);
        if are_equal { Ok(()) } else { Err(format!("{digests:?}")) }
    });
    equal.unwrap();
}

#[test]
fn power_loss_during_erasure_coding_loses_no_acknowledged_write() {
    simulate(|| {
        let mut drives = Vec::new();
        let prepared = Cluster::start_prepared(NODES, |node| {
            node.configure(SETTINGS).unwrap();
            drives.push(Drive::attach(&world(), node.machine()));
        });
        let mut cluster = prepared.unwrap();
        cluster.form().unwrap();
        let mut acknowledged = put_coded_file(&cluster);
        acknowledged.extend(write_until_power_loss(&mut cluster, &drives));
        (1..=NODES).for_each(|node| cluster.node(node).start().unwrap());
        cluster.wait_until_ready().unwrap();
        check_files(&cluster, &acknowledged);
        check_nodes(&mut cluster);
    });
}
