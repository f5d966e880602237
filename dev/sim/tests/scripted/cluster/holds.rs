//! What the stamps on volumes show, and what a hold pauses (docs/protocols/storage-deletion.md#holds).

use std::fs;
use std::time::Duration;

use sim::cluster::patient::eventually;
use sim::cluster::{Cli, Cluster, simulate, sleep};

use super::rollbacks::{copy, put, release, until_held, write_after_copy_in_open_session};
use super::runbooks::shell;
use crate::support::runbooks::{assert_stored, start, stop};
use crate::support::write_random;

const REVERTED: &str = "metadata_reverted";
/// Longer than the interval between stamps.
const STAMP_TIME: Duration = Duration::from_secs(3);
/// Enough for background work that is not paused.
const WORK_TIME: Duration = Duration::from_secs(10);

fn until_hold(cli: &Cli, id: &str) {
    eventually(id, || cli.run("cluster holds").text().contains(id));
}

/// Sets the hold `metadata_repaired`, which leaves the files and the sites usable.
pub(super) fn hold(cluster: &mut Cluster) {
    stop(cluster, &[1]);
    fs::write(cluster.path("n1/data/repair-report.txt"), "").unwrap();
    start(cluster, &[1]);
    until_hold(&cluster.cli(1), "metadata_repaired");
}

/// Stores a file in each of 16 new directories.
fn put_tree(cli: &Cli, name: &str, file_bytes: usize) {
    for number in 0..16 {
        let dir = cli.dir().join(format!("{name}/{number}"));
        fs::create_dir_all(&dir).unwrap();
        write_random(&dir.join("file"), file_bytes);
    }
    cli.ok(&format!("fs put -r {name} /{name}"));
}

fn add_disk(cli: &Cli) {
    fs::create_dir(cli.dir().join("second")).unwrap();
    cli.ok("disk add DIR/second");
}

fn bytes_on_added_disk(cli: &Cli) -> u64 {
    let disks = cli.rows("disk list");
    let added = disks.iter().find(|disk| disk["directory"].as_str().unwrap().ends_with("second"));
    added.unwrap()["block_bytes"].as_u64().unwrap()
}

#[test]
fn stamp_that_could_not_be_written_is_retried() {
    simulate(|| {
        let mut cluster = Cluster::formed(1).unwrap();
        sleep(STAMP_TIME);
        let obstacle = cluster.path("n1/volume/revision.new");
        fs::create_dir(&obstacle).unwrap();
        fs::remove_file(cluster.path("n1/volume/revision")).unwrap();
        write_after_copy_in_open_session(&mut cluster);
        sleep(STAMP_TIME);
        fs::remove_dir(&obstacle).unwrap();
        sleep(STAMP_TIME);
        cluster.node(1).kill().unwrap();
        copy(&cluster, "old-data", "n1/data");
        start(&mut cluster, &[1]);
        until_held(&cluster.cli(1), REVERTED, 1);
    });
}

#[test]
fn lone_node_that_resumes_on_newer_volumes_overwrites_nothing() {
    simulate(|| {
        let mut cluster = Cluster::prepare(2).unwrap();
        let cli = cluster.cli(1);
        start(&mut cluster, &[1]);
        cli.all_ok(&["cluster init --bootstrap-expect 1", "cluster status --wait"]);
        put(&cli, "early");
        sleep(STAMP_TIME);

        // The paused process is the snapshot. The second machine continues in its place.
        cluster.node(1).pause();
        copy(&cluster, "n1/data", "n2/data");
        copy(&cluster, "n1/volume", "n2/volume");
        cluster.node(2).reconfigure("name = \"n2\"", "name = \"n1\"").unwrap();
        start(&mut cluster, &[2]);
        put(&cluster.cli(2), "late");
        stop(&mut cluster, &[2]);
        shell(&cli, &["cp -r n2/volume/segments n2/volume/revision n1/volume"]);
        cluster.node(1).resume();
        cli.run("fs put early /meanwhile");
        until_hold(&cli, REVERTED);

        stop(&mut cluster, &[1]);
        copy(&cluster, "n2/data", "n1/data");
        start(&mut cluster, &[1]);
        assert_stored(&cli, "late");
    });
}

#[test]
fn cluster_on_older_metadata_is_not_healthy() {
    simulate(|| {
        let mut cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        write_after_copy_in_open_session(&mut cluster);
        stop(&mut cluster, &[1]);
        copy(&cluster, "old-data", "n1/data");
        start(&mut cluster, &[1]);
        until_hold(&cli, REVERTED);
        cli.exits(1, "status").assert_stdout(": degraded, 1 of 1");
        cli.exits(1, "cluster status --check").assert_stdout("older copy");
        release(&cli, REVERTED);
        cli.ok("cluster status --check");
    });
}

#[test]
fn coding_waits_for_the_release() {
    simulate(|| {
        let mut cluster = Cluster::formed(3).unwrap();
        let cli = cluster.cli(1);
        put(&cli, "file");
        hold(&mut cluster);
        cli.ok("pool set default --erasure 2+1 --erasure-after 0s --erasure-without-backup");
        let is_coded = || cli.json("fs stat /file")["placement"]["coded_bytes"]["2+1"].is_u64();
        sleep(WORK_TIME);
        assert!(!is_coded());
        release(&cli, "metadata_repaired");
        sleep(WORK_TIME);
        assert!(is_coded());
    });
}

#[test]
fn tiering_and_balancing_wait_for_the_release() {
    simulate(|| {
        let mut cluster = Cluster::formed_with(1, "[blocks]\nreserve_mib = 1\ncapacity_mib = 100\n").unwrap();
        let cli = cluster.cli(1);
        fs::create_dir(cluster.path("bucket")).unwrap();
        cli.add_site("file://DIR/bucket");
        ["cold", "warm"].into_iter().for_each(|name| put_tree(&cli, name, 20_000));
        cli.all_ok(&["policy create p /cold --site cloud", "backup run p"]);
        hold(&mut cluster);
        cli.ok("policy update p --tier-after 1s --kit DIR/kit");
        cli.fails("fs tier /cold --kit DIR/kit", "pauses tiering");
        add_disk(&cli);
        let progress = || [cli.json("fs stat /cold/0/file")["tiered_bytes"] == 20_000, bytes_on_added_disk(&cli) > 0];
        sleep(WORK_TIME);
        assert_eq!(progress(), [false; 2]);
        release(&cli, "metadata_repaired");
        sleep(WORK_TIME);
        assert_eq!(progress(), [true; 2]);
    });
}

#[test]
fn added_disk_takes_writes_during_a_hold() {
    simulate(|| {
        let mut cluster = Cluster::formed_with(1, "[blocks]\nreserve_mib = 1\ncapacity_mib = 16\n").unwrap();
        let cli = cluster.cli(1);
        put_tree(&cli, "old", 1_040_000);
        hold(&mut cluster);
        add_disk(&cli);
        sleep(WORK_TIME);
        put_tree(&cli, "new", 200_000);
    });
}

#[test]
fn hold_lets_tails_be_flushed_but_no_block_be_replaced() {
    simulate(|| {
        let mut cluster = Cluster::formed_with(1, "[blocks]\ndefragment_after_seconds = 1\n").unwrap();
        hold(&mut cluster);
        let cli = cluster.cli(1);
        let extents = || cli.json("fs defragment --dry-run /log")["extents_before"].as_u64().unwrap();
        for line in ["fs put - /log"].into_iter().chain(["fs append /log"; 7]) {
            // As tails, these bytes are two extents.
            cli.with_input(&[b'x'; 8000]).ok(line);
            sleep(Duration::from_secs(4));
        }
        assert_eq!(extents(), 8);
        cli.fails("fs defragment /log", "pauses defragmentation");
        release(&cli, "metadata_repaired");
        sleep(WORK_TIME);
        assert_eq!(extents(), 1);
    });
}
