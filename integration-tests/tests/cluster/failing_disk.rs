//! Failure and recovery of a volume's disk while its node is running.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;
use testkit::cluster::{Cluster, wait_for};
use testkit::power::DeviceState;

use crate::support::LossyDisk;

/// The third attempt to reopen a volume happens after one minute.
const DEADLINE: Duration = Duration::from_secs(180);

/// Writes a multi-block file whose contents are derived from its name.
fn put(cluster: &Cluster, node: usize, name: &str) {
    let local = cluster.path("local");
    fs::write(&local, name.repeat(400_000)).unwrap();
    cluster.cli(node).ok(&["fs", "put", &local.display().to_string(), &format!("/{name}")]);
}

fn assert_reads(cluster: &Cluster, node: usize, names: &[String]) {
    for name in names {
        let cat = || cluster.cli(node).try_ok(&["fs", "cat", &format!("/{name}")]);
        let bytes = wait_for("a readable file", DEADLINE, cat).unwrap().stdout;
        assert!(bytes == name.repeat(400_000).as_bytes(), "{name} through node {node}");
    }
}

/// Returns the failed volumes of a node.
fn failed_volumes(cluster: &Cluster, node: usize) -> Vec<Value> {
    let status = cluster.cli(1).json("cluster status");
    status["nodes"][node - 1]["failed_volumes"].as_array().unwrap().clone()
}

/// Waits until a node has failed to reopen a volume.
fn wait_for_failed_reopen(cluster: &mut Cluster, node: usize) {
    let has_failed = || {
        if cluster.node(node).log().contains("failed to reopen volume") { Ok(()) } else { Err("no failed attempt yet") }
    };
    wait_for("a failed reopen", DEADLINE, has_failed).unwrap();
}

fn wait_until_recovered(cluster: &Cluster, node: usize) {
    let has_recovered =
        || if failed_volumes(cluster, node).is_empty() { Ok(()) } else { Err("still reported as failed") };
    wait_for("the volume to recover", DEADLINE, has_recovered).unwrap();
}

#[test]
fn read_only_disk_still_serves_reads() {
    let disk = match LossyDisk::new() {
        Err(error) if error.is_unavailable() => return testkit::skip(&error.to_string()),
        disk => disk.unwrap(),
    };
    let prepared = Cluster::start_prepared(1, |node| symlink(disk.dir(), node.dir().join("volume")).unwrap());
    let mut cluster = prepared.unwrap();
    cluster.form().unwrap();
    put(&cluster, 1, "before");

    disk.set_state(DeviceState::ReadOnly);
    fs::write(cluster.path("more"), vec![7; 2_000_000]).unwrap();
    let more = cluster.path("more").display().to_string();
    let mut blocked = cluster.cli(1).command(&["fs", "put", &more, "/more"]).stderr(Stdio::null()).spawn().unwrap();
    wait_for_failed_reopen(&mut cluster, 1);
    assert_reads(&cluster, 1, &["before".to_owned()]);
    blocked.kill().unwrap();
    blocked.wait().unwrap();

    disk.set_state(DeviceState::Healthy);
    wait_until_recovered(&cluster, 1);
    put(&cluster, 1, "after");
    assert_reads(&cluster, 1, &["before", "after"].map(str::to_owned));
    cluster.destroy().unwrap();
}
