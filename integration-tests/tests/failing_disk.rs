//! The disk below the blocks of a running node fails, and works again.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;
use testkit::cluster::{Cluster, wait_for};
use testkit::power::Medium;

use crate::lossy_disk::LossyDisk;

/// The third try to reopen a volume comes after a minute.
const DEADLINE: Duration = Duration::from_secs(180);

/// Puts a file of some blocks through a node; its name says what is in it.
fn put(cluster: &Cluster, node: usize, name: &str) {
    let local = cluster.path("local");
    fs::write(&local, name.repeat(400_000)).unwrap();
    cluster.cli(node).ok(&["fs", "put", &local.display().to_string(), &format!("/{name}")]).unwrap();
}

fn assert_reads(cluster: &Cluster, node: usize, names: &[String]) {
    for name in names {
        let cat = || cluster.cli(node).ok(&["fs", "cat", &format!("/{name}")]);
        let bytes = wait_for("a readable file", DEADLINE, cat).unwrap();
        assert!(bytes == name.repeat(400_000).as_bytes(), "{name} through node {node}");
    }
}

/// The volumes that a node cannot use.
fn failed_volumes(cluster: &Cluster, node: usize) -> Vec<Value> {
    let status = cluster.cli(1).json(&["cluster", "status"]).unwrap();
    status["nodes"][node - 1]["failed_volumes"].as_array().unwrap().clone()
}

/// Waits until a node has tried to go on with a volume whose disk still fails.
fn wait_for_a_try_that_fails(cluster: &mut Cluster, node: usize) {
    let is_refused =
        || if cluster.node(node).log().contains("is not reopened") { Ok(()) } else { Err("no try failed") };
    wait_for("a try that fails", DEADLINE, is_refused).unwrap();
}

fn wait_until_whole(cluster: &Cluster, node: usize) {
    let is_whole =
        || if failed_volumes(cluster, node).is_empty() { Ok(()) } else { Err("it is still shown as failed") };
    wait_for("a volume that works again", DEADLINE, is_whole).unwrap();
}

#[test]
fn a_volume_whose_disk_fails_and_works_again_goes_on_without_a_restart_and_loses_nothing() {
    let seed = testkit::seed();
    let mut disk = match LossyDisk::new() {
        Err(error) if error.is_unavailable() => return testkit::skip(&error.to_string()),
        disk => disk.unwrap(),
    };
    let prepared = Cluster::start_prepared(3, |node| {
        if node.number() == 2 {
            symlink(disk.dir(), node.dir().join("volume")).unwrap();
        }
    });
    let mut cluster = prepared.unwrap();
    cluster.form().unwrap();
    let mut names = vec!["before".to_owned()];
    put(&cluster, 2, "before");

    disk.set_medium(Medium::Fails);
    wait_for("a volume that is shown as failed", DEADLINE, || {
        let name = format!("failing{}", names.len());
        put(&cluster, names.len() % 3 + 1, &name);
        names.push(name);
        if failed_volumes(&cluster, 2).is_empty() { Err("it is not shown") } else { Ok(()) }
    })
    .unwrap();
    assert_reads(&cluster, 2, &names);
    wait_for_a_try_that_fails(&mut cluster, 2);
    disk.set_medium(Medium::Works);
    wait_until_whole(&cluster, 2);

    // Without the third node each block needs both others.
    cluster.node(3).kill().unwrap();
    put(&cluster, 1, "after");
    names.push("after".to_owned());
    assert_reads(&cluster, 2, &names);
    cluster.node(2).kill().unwrap();
    disk.lose_power(&seed);
    cluster.node(2).start().unwrap();
    cluster.node(3).start().unwrap();
    cluster.wait_until_ready().unwrap();
    cluster.node(1).kill().unwrap();
    assert_reads(&cluster, 2, &["before", "after"].map(str::to_owned));
    cluster.destroy().unwrap();
}

#[test]
fn a_disk_that_takes_nothing_any_more_gives_what_it_has() {
    let disk = match LossyDisk::new() {
        Err(error) if error.is_unavailable() => return testkit::skip(&error.to_string()),
        disk => disk.unwrap(),
    };
    let prepared = Cluster::start_prepared(1, |node| symlink(disk.dir(), node.dir().join("volume")).unwrap());
    let mut cluster = prepared.unwrap();
    cluster.form().unwrap();
    put(&cluster, 1, "before");

    disk.set_medium(Medium::ReadOnly);
    fs::write(cluster.path("more"), vec![7; 2_000_000]).unwrap();
    let more = cluster.path("more").display().to_string();
    let mut refused = cluster.cli(1).command(&["fs", "put", &more, "/more"]).stderr(Stdio::null()).spawn().unwrap();
    wait_for_a_try_that_fails(&mut cluster, 1);
    assert_reads(&cluster, 1, &["before".to_owned()]);
    refused.kill().unwrap();
    refused.wait().unwrap();

    disk.set_medium(Medium::Works);
    wait_until_whole(&cluster, 1);
    put(&cluster, 1, "after");
    assert_reads(&cluster, 1, &["before", "after"].map(str::to_owned));
    cluster.destroy().unwrap();
}
