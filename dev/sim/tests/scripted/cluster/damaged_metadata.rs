//! Nodes whose Raft log or state is damaged (docs/protocols/storage-cluster.md#damaged-metadata).

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use memchr::memmem::find;
use sim::cluster::patient::eventually;
use sim::cluster::{Cluster, simulate, sleep};

use super::runbooks::put;
use crate::support::files_under;
use crate::support::runbooks::{assert_stored, start};

fn flip_bit(path: &Path, at: usize) {
    let byte = fs::read(path).unwrap()[at];
    fs::File::options().write(true).open(path).unwrap().write_all_at(&[byte ^ 1], at as u64).unwrap();
}

/// Damages the first entry of a node's log that names a file.
fn damage_entry(cluster: &Cluster, node: usize, name: &str) {
    let segment = files_under(&cluster.path(&format!("n{node}/data/raft/log"))).pop().unwrap();
    flip_bit(&segment, find(&fs::read(&segment).unwrap(), name.as_bytes()).unwrap());
}

#[track_caller]
fn until_stored(cluster: &Cluster, node: usize, name: &str) {
    let cli = cluster.cli(node);
    eventually(&format!("node {node} to serve {name}"), || cli.try_ok(&format!("fs cat /{name}")).is_ok());
    assert_stored(&cli, name);
}

#[test]
fn damaged_entry_costs_a_lone_node_nothing_after_a_minute() {
    simulate(|| {
        let mut cluster = Cluster::formed(1).unwrap();
        put(&cluster.cli(1), "rotten");
        put(&cluster.cli(1), "later");
        sleep(Duration::from_mins(1));
        cluster.node(1).kill().unwrap();
        damage_entry(&cluster, 1, "rotten");
        start(&mut cluster, &[1]);
        until_stored(&cluster, 1, "rotten");
        until_stored(&cluster, 1, "later");
    });
}
