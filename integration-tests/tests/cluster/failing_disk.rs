//! Failure and recovery of a volume's disk while its node is running.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Stdio;

use testkit::cluster::Cluster;
use testkit::power::DeviceState;

use crate::support::LossyDisk;
use crate::support::failing_disk::{assert_reads, put, wait_for_failed_reopen, wait_until_recovered};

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
