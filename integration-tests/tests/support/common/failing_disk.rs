//! Writes and reads files while a volume fails, and waits for it to recover.

use std::fs;
use std::time::Duration;

use serde_json::Value;

use super::Cluster;
use super::patient::wait_for;

/// The third attempt to reopen a volume happens after one minute.
pub const DEADLINE: Duration = Duration::from_secs(180);

/// Writes a multi-block file whose contents are derived from its name.
pub fn put(cluster: &Cluster, node: usize, name: &str) {
    let local = cluster.path("local");
    fs::write(&local, name.repeat(400_000)).unwrap();
    cluster.cli(node).ok(&["fs", "put", &local.display().to_string(), &format!("/{name}")]);
}

pub fn assert_reads(cluster: &Cluster, node: usize, names: &[String]) {
    for name in names {
        let cat = || cluster.cli(node).try_ok(&["fs", "cat", &format!("/{name}")]);
        let bytes = wait_for("a readable file", DEADLINE, cat).unwrap().stdout;
        assert!(bytes == name.repeat(400_000).as_bytes(), "{name} through node {node}");
    }
}

/// Returns the failed volumes of a node.
pub fn failed_volumes(cluster: &Cluster, node: usize) -> Vec<Value> {
    let status = cluster.cli(1).json("cluster status");
    status["nodes"][node - 1]["failed_volumes"].as_array().unwrap().clone()
}

/// Waits until a node has failed to reopen a volume.
pub fn wait_for_failed_reopen(cluster: &mut Cluster, node: usize) {
    let has_failed = || {
        if cluster.node(node).log().contains("failed to reopen volume") { Ok(()) } else { Err("no failed attempt yet") }
    };
    wait_for("a failed reopen", DEADLINE, has_failed).unwrap();
}

pub fn wait_until_recovered(cluster: &Cluster, node: usize) {
    let has_recovered =
        || if failed_volumes(cluster, node).is_empty() { Ok(()) } else { Err("still reported as failed") };
    wait_for("the volume to recover", DEADLINE, has_recovered).unwrap();
}
