//! Background work costs what changed, so an idle cluster reads next to nothing.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use sim::cluster::patient::wait_for;
use sim::cluster::{Cli, Cluster, PASSPHRASE, simulate, sleep};

use super::rollbacks::copy;
use crate::support::runbooks::{start, stop};

const DEADLINE: Duration = Duration::from_mins(4);
/// The files in each directory. Reading any one row for each of them exceeds what the test allows. An idle node reads
/// about 25 rows of a table in each period.
const FILES: u64 = 50;
/// Just enough for erasure coding.
const LENGTH: usize = 128 << 10;
/// Orphan collection and the alerts run at least once between two updates of the counters.
const SHORT_INTERVALS: &str = "[sessions]\nlease_seconds = 24\n[alerts]\ninterval_seconds = 1\n";
/// The tables that grow with the files.
const TABLES: [&str; 11] = [
    "inode",
    "dentry",
    "link",
    "extent",
    "inode_history",
    "extent_history",
    "changed",
    "accessed",
    "block",
    "group_block",
    "location",
];

/// Returns the sum of the samples of each node that start with `prefix`.
fn counters(cluster: &Cluster, prefix: &str) -> Vec<u64> {
    let value = |line: &str| line.strip_prefix(prefix)?.rsplit(' ').next()?.parse::<u64>().ok();
    cluster.nodes().iter().map(|node| node.metrics().unwrap().lines().filter_map(value).sum()).collect()
}

pub(super) fn rows_read(cluster: &Cluster, table: &str) -> Vec<u64> {
    counters(cluster, &format!("holdfast_state_rows_read_total{{table=\"{table}\"}}"))
}

fn listed_blocks(cluster: &Cluster) -> Vec<u64> {
    counters(cluster, "holdfast_volume_listed_blocks_total")
}

/// Waits until each of some counters is above its earlier value.
fn wait_until_grown(what: &str, before: &[u64], counters: impl Fn() -> Vec<u64>) {
    let check = || {
        let now = counters();
        if now.iter().zip(before).all(|(now, before)| now > before) { Ok(()) } else { Err(format!("{now:?}")) }
    };
    wait_for(what, DEADLINE, check).unwrap();
}

fn largest_growth(before: &[u64], after: &[u64]) -> u64 {
    after.iter().zip(before).map(|(after, before)| after - before).max().unwrap()
}

/// Waits for a whole period between two updates of the counters in which no node lists a block or scans a table.
fn wait_until_idle(cluster: &Cluster) {
    let check = || {
        let listed = listed_blocks(cluster);
        let before = TABLES.map(|table| (table, rows_read(cluster, table)));
        // A node looks up records all the time.
        wait_until_grown("the counters", &rows_read(cluster, "record"), || rows_read(cluster, "record"));
        let growth = |(table, before): (_, Vec<u64>)| (table, largest_growth(&before, &rows_read(cluster, table)));
        let rows = BTreeMap::from(before.map(growth));
        let listed = largest_growth(&listed, &listed_blocks(cluster));
        println!("{listed} blocks listed, rows read: {rows:?}");
        if listed == 0 && rows.values().all(|rows| *rows < FILES) {
            Ok(())
        } else {
            Err(format!("{listed} blocks, {rows:?}"))
        }
    };
    wait_for("the cluster to be idle", DEADLINE, check).unwrap();
}

fn put_files(cluster: &Cluster, path: &str) {
    let local = cluster.path("source");
    fs::create_dir_all(&local).unwrap();
    for number in 0..FILES {
        let content = format!("{path}/{number}").repeat(LENGTH);
        fs::write(local.join(number.to_string()), &content[..LENGTH]).unwrap();
    }
    cluster.cli(1).ok(&format!("fs put -r DIR/source {path}"));
}

#[track_caller]
fn wait_until_tiered(cli: &Cli, path: &str) {
    let check = || {
        let stat = cli.json(&format!("fs stat {path}"));
        if stat["tiered_bytes"] == LENGTH { Ok(()) } else { Err(stat) }
    };
    wait_for(&format!("{path} to be tiered"), DEADLINE, check).unwrap();
}

#[test]
fn idle_cluster_scans_no_files_or_blocks_and_still_notices_changes() {
    simulate(|| {
        let cluster = Cluster::formed_with(3, SHORT_INTERVALS).unwrap();
        let cli = cluster.cli(1).with_variables(&[("HOLDFAST_PASSPHRASE", PASSPHRASE.to_owned())]);
        fs::create_dir(cluster.path("repository")).unwrap();
        cli.add_site(&format!("file://{}", cluster.path("repository").display()));
        (1..=3).for_each(|node| drop(cli.ok(&format!("node update {node} --rank B"))));
        cli.all_ok(&[
            "fs mkdir /data /ruled",
            "placement set /ruled --rank B",
            "billing update --enable --interval 1s",
            "pool set default --erasure 2+1 --erasure-after 0s",
            "policy create p --site cloud /data --tier-after 1s",
        ]);
        put_files(&cluster, "/data/cold");
        put_files(&cluster, "/ruled/uncovered");
        cli.ok("backup run p");
        // These wait for a backup, and so does their erasure coding.
        put_files(&cluster, "/data/unprotected");
        wait_until_tiered(&cli, "/data/cold/0");
        wait_until_idle(&cluster);

        let before = listed_blocks(&cluster);
        cli.ok("fs put DIR/source/0 /one");
        wait_until_grown("the new block to be checked", &before, || listed_blocks(&cluster));
        assert!(largest_growth(&before, &listed_blocks(&cluster)) < FILES);

        // None of these changes the files that it makes eligible.
        cli.all_ok(&["fs mv /ruled/uncovered /data/moved", "backup run p"]);
        wait_until_tiered(&cli, "/data/moved/0");
        cli.ok("fs recall /data/cold/0");
        wait_until_tiered(&cli, "/data/cold/0");
        cli.all_ok(&["fs pin /data/cold/1", "fs unpin /data/cold/1"]);
        wait_until_tiered(&cli, "/data/cold/1");
    });
}

/// Starts the only node, and returns whether it then reconciles its volume, and whether it searches that for orphans.
fn checks_after_start(cluster: &mut Cluster) -> [bool; 2] {
    start(cluster, &[1]);
    // A node updates its metrics within this time.
    sleep(Duration::from_secs(11));
    [rows_read(cluster, "group_block"), listed_blocks(cluster)].map(|counts| counts[0] >= 100)
}

#[test]
fn start_checks_the_blocks_only_of_a_volume_that_may_have_changed() {
    simulate(|| {
        let mut cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        fs::create_dir(cluster.path("source")).unwrap();
        // A volume with fewer blocks is always checked.
        for number in 0..1001 {
            fs::write(cluster.path(&format!("source/{number}")), format!("{number:5000}")).unwrap();
        }
        cli.ok("fs put -r DIR/source /files");
        sleep(Duration::from_secs(3));
        stop(&mut cluster, &[1]);
        assert_eq!(checks_after_start(&mut cluster), [false, false], "after a shutdown");
        cluster.node(1).kill().unwrap();
        assert_eq!(checks_after_start(&mut cluster), [true, false], "after a crash");

        stop(&mut cluster, &[1]);
        copy(&cluster, "n1/volume", "older");
        start(&mut cluster, &[1]);
        // The older copy then has more blocks than expected, and lacks one.
        cli.ok("fs rm /files/0 /files/1");
        cli.ok("fs put DIR/source/0 /newer");
        stop(&mut cluster, &[1]);
        copy(&cluster, "older", "n1/volume");
        assert_eq!(checks_after_start(&mut cluster), [true, true], "after a revert");
        cli.exits(10, "fs damaged").assert_stdout("/newer");
    });
}
