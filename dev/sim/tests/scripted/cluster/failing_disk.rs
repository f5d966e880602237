//! Failure and recovery of a volume's disk while its node is running.

use std::fs;
use std::time::Duration;

use serde_json::Value;
use sim::cluster::patient::wait_for;
use sim::cluster::{Cluster, simulate, world};
use sim::{Drive, Trouble};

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
fn failed_volume_recovers_without_restart_or_data_loss() {
    simulate(|| {
        let mut cluster = Cluster::prepare(3).unwrap();
        let drive = Drive::attach(&world(), cluster.node(2).machine());
        (1..=3).for_each(|node| cluster.node(node).start().unwrap());
        cluster.form().unwrap();
        let mut names = vec!["before".to_owned()];
        put(&cluster, 2, "before");

        drive.set_trouble(Some(Trouble::Errors { dir: "volume", one_in: 1 }));
        wait_for("the volume to fail", DEADLINE, || {
            let name = format!("failing{}", names.len());
            put(&cluster, names.len() % 3 + 1, &name);
            names.push(name);
            if failed_volumes(&cluster, 2).is_empty() { Err("not reported yet") } else { Ok(()) }
        })
        .unwrap();
        wait_for("the replica on the failed volume not to count", DEADLINE, || {
            let losses = cluster.cli(1).json("fs stat /before")["placement"]["survivable_losses"].clone();
            if losses == 1 { Ok(()) } else { Err(losses) }
        })
        .unwrap();
        assert_reads(&cluster, 2, &names);
        wait_for_failed_reopen(&mut cluster, 2);
        drive.set_trouble(None);
        wait_until_recovered(&cluster, 2);

        // With node 3 down, every write needs both remaining nodes.
        cluster.node(3).kill().unwrap();
        put(&cluster, 1, "after");
        names.push("after".to_owned());
        assert_reads(&cluster, 2, &names);
        drive.cut_power();
        drive.crash(|| cluster.node(2).kill().unwrap());
        cluster.node(2).machine().set_powered(true);
        cluster.node(2).start().unwrap();
        cluster.node(3).start().unwrap();
        cluster.wait_until_ready().unwrap();
        cluster.node(1).kill().unwrap();
        assert_reads(&cluster, 2, &["before", "after"].map(str::to_owned));
    });
}
