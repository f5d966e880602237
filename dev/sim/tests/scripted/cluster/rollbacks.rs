//! Nodes whose disks are put back to an older copy (docs/protocols/storage-cluster.md#rolled-back-nodes).

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use sim::cluster::patient::{eventually, wait_for};
use sim::cluster::{Cli, Cluster, PASSPHRASE, Runtime, simulate, sleep};
use types::problem::Action;
use types::{Create, FileKind, Lin, Name, NewInode};
use wire::AlertCode;

use super::runbooks::{lin, shell};
use crate::remedies::Admin;
use crate::support::runbooks::{assert_stored, blocks, start, stop};
use crate::support::{PROMPT_ALERTS, Webhook, write_random};

const DEADLINE: Duration = Duration::from_mins(2);
const FILE_BYTES: usize = 300_000;
const SHORT_LEASE: &str = "[sessions]\nlease_seconds = 12\n";
/// With [`SHORT_LEASE`], enough for a session to expire and for its blocks to pass the quarantine.
const COLLECTION_TIME: Duration = Duration::from_secs(25);

/// Replaces one path in the cluster's directory with a copy of another.
pub fn copy(cluster: &Cluster, from: &str, to: &str) {
    let _ = fs::remove_dir_all(cluster.path(to));
    assert!(Command::new("cp").arg("-a").args([cluster.path(from), cluster.path(to)]).status().unwrap().success());
}

pub fn put(cli: &Cli, name: &str) {
    write_random(&cli.dir().join(name), FILE_BYTES);
    cli.ok(&format!("fs put {name} /{name}"));
}

/// Returns the mark of `node` that `keeper` has stored. The file also changes when other nodes announce theirs.
fn stored_mark(cluster: &Cluster, keeper: u64, node: u64) -> Option<u64> {
    let bytes = fs::read(cluster.path(&format!("n{keeper}/data/raft/marks"))).ok()?;
    let (marks, _crc) = bytes.split_last_chunk::<4>().unwrap();
    types::encoding::decode::<BTreeMap<u64, u64>>(marks).unwrap().get(&node).copied()
}

fn is_third_node_checking(status: &Value) -> bool {
    status["nodes"][2]["unreconciled_volumes"].as_array().is_some_and(|volumes| !volumes.is_empty())
}

/// Waits until the third node has checked its volume and the cluster is healthy, and returns how many files the third node then has.
fn files_when_healthy(cli: &Cli) -> u64 {
    let is_healthy = |status: &Value| status["health"] == "healthy" && !is_third_node_checking(status);
    // Polls eagerly, because a cluster that claims health too early does so only briefly.
    sim::cluster::eventually("a healthy cluster", || cli.run_json("cluster status").rows().iter().any(is_healthy));
    cli.json("node show n3")["block_bytes"].as_u64().unwrap() / FILE_BYTES as u64
}

fn stored_files(cli: &Cli, node: usize) -> u64 {
    cli.json(&format!("node show n{node}"))["block_bytes"].as_u64().unwrap() / FILE_BYTES as u64
}

fn is_reported_as_reverted(cli: &Cli) -> bool {
    cli.run_json("status").text().contains("metadata_reverted")
}

/// Waits until there is only this hold, and it keeps the blocks of that many files.
#[track_caller]
pub fn until_held(cli: &Cli, id: &str, files: u64) {
    let poll = || {
        let holds = cli.run_json("cluster holds").rows();
        let kept = |hold: &Value| hold["kept_bytes"].as_u64().map(|bytes| bytes / FILE_BYTES as u64);
        let is_held = matches!(&holds[..], [hold] if hold["id"] == id && kept(hold) == Some(files));
        if is_held { Ok(()) } else { Err(format!("{holds:?}")) }
    };
    wait_for(id, DEADLINE, poll).unwrap();
}

/// Runs the commands of the runbook.
pub fn release(cli: &Cli, id: &str) {
    let [commands] = blocks("Held blocks");
    let shown = shell(cli, &[commands[0], &commands[1].replace("ID", id)]);
    assert!(shown.contains(&format!("--release {id}")), "{shown}");
}

/// Copies the third node's disks while it is stopped, and then gives it another file.
fn cluster_with_older_copy() -> Cluster {
    let mut cluster = Cluster::formed(3).unwrap();
    let cli = cluster.cli(1);
    put(&cli, "early");
    eventually("the first replica", || files_when_healthy(&cli) == 1);
    cluster.node(3).terminate(DEADLINE).unwrap();
    copy(&cluster, "n3/data", "old-data");
    copy(&cluster, "n3/volume", "old-volume");
    cluster.node(3).start().unwrap();
    put(&cli, "late");
    eventually("the second replica", || files_when_healthy(&cli) == 2);
    cluster
}

#[test]
fn older_copy_is_repaired_before_the_cluster_is_healthy() {
    simulate(|| {
        let mut cluster = cluster_with_older_copy();
        let cli = cluster.cli(1);
        for disks in [&["volume"][..], &["data"], &["data", "volume"]] {
            cluster.node(3).terminate(DEADLINE).unwrap();
            disks.iter().for_each(|disk| copy(&cluster, &format!("old-{disk}"), &format!("n3/{disk}")));
            cluster.node(3).start().unwrap();
            assert_eq!(files_when_healthy(&cli), 2, "{disks:?}");
            assert!(cluster.cli(3).ok("fs ls /").contains("late"), "{disks:?}");
            assert!(!is_reported_as_reverted(&cli), "{disks:?}");
        }
        assert!(cluster.nodes().iter().all(|node| !node.log().contains("panicked")));
    });
}

#[test]
fn metadata_older_than_the_volume_repeats_no_block_id() {
    simulate(|| {
        let mut cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        cluster.node(1).terminate(DEADLINE).unwrap();
        copy(&cluster, "n1/data", "old-data");
        cluster.node(1).start().unwrap();
        (0..10).for_each(|number| put(&cli, &format!("lost-{number}")));
        let last_lost = lin(&cli, "/lost-9");
        cluster.node(1).terminate(DEADLINE).unwrap();
        copy(&cluster, "old-data", "n1/data");
        cluster.node(1).start().unwrap();

        put(&cli, "new");
        assert!(lin(&cli, "/new") > last_lost);
        assert!(cli.bytes("fs cat /new") == fs::read(cluster.path("new")).unwrap());
        assert!(cluster.node(1).log().contains("a volume is newer than the metadata"));
        cli.ok("fsck");
    });
}

/// Copies the data directory of a running lone node to `old-data`. Then stores `/late` in a session that is older than the
/// copy, as a mount does.
pub fn write_after_copy_in_open_session(cluster: &mut Cluster) {
    let runtime = Runtime::new().unwrap();
    let endpoints = vec![wire::Endpoint::Unix(cluster.node(1).socket())];
    let session = runtime.block_on(async {
        let options = client::Options::new(endpoints, runtime::Tasks::new("test"));
        client::Client::connect(options).await.unwrap().open_session("mount").await.unwrap()
    });
    copy(cluster, "n1/data", "old-data");
    write_random(&cluster.path("late"), FILE_BYTES);
    let content = fs::read(cluster.path("late")).unwrap();
    runtime.block_on(async move {
        let inode = NewInode::new(FileKind::File, 0o644);
        let mut writer = session.write_file(Create::new(Lin::ROOT, Name::new("late").unwrap(), inode));
        writer.write(0, &content).await.unwrap();
        writer.finish().await.unwrap();
    });
}

/// Starts a lone node without its volume, and advances its metadata beyond `revision`.
fn advance_without_volume(cluster: &mut Cluster, revision: u64) {
    let cli = cluster.cli(1);
    let [volume, unmounted] = ["n1/volume", "unmounted"].map(|name| cluster.path(name));
    fs::rename(&volume, &unmounted).unwrap();
    fs::create_dir(&volume).unwrap();
    start(cluster, &[1]);
    let mut round = 0;
    eventually("a later revision", || {
        round += 1;
        let path = format!("/{round}").repeat(100);
        cli.ok(&format!("fs mkdir -p {path}"));
        lin(&cli, &path) > revision
    });
    stop(cluster, &[1]);
    fs::remove_dir(&volume).unwrap();
    fs::rename(&unmounted, &volume).unwrap();
}

#[test]
fn lone_node_on_an_older_data_directory_deletes_nothing_until_the_loss_is_accepted() {
    simulate(|| {
        let mut cluster = Cluster::formed_with(1, &format!("{PROMPT_ALERTS}{SHORT_LEASE}")).unwrap();
        let cli = cluster.cli(1);
        let webhook = Webhook::subscribe(&cli, "hook");
        put(&cli, "early");
        write_after_copy_in_open_session(&mut cluster);
        // Only the periodic stamp precedes a crash.
        sleep(Duration::from_secs(3));
        cli.ok("fs mkdir /last");
        let last_revision = lin(&cli, "/last");
        cluster.node(1).kill().unwrap();
        copy(&cluster, "n1/data", "right-data");
        copy(&cluster, "old-data", "n1/data");
        advance_without_volume(&mut cluster, last_revision + 10);

        start(&mut cluster, &[1]);
        // The hold does not cover the block of this file.
        put(&cli, "meanwhile");
        cli.all_ok(&["fs rm /early", "fs rm /meanwhile"]);
        for _ in 0..2 {
            sleep(COLLECTION_TIME);
            assert_eq!(stored_files(&cli, 1), 2, "exactly the blocks from before the hold must remain");
            stop(&mut cluster, &[1]);
            start(&mut cluster, &[1]);
        }
        let alert = webhook.wait_for("firing", "metadata_reverted");
        assert!(alert["summary"].as_str().unwrap().contains("n1/volume"), "{alert}");
        until_held(&cli, "metadata_reverted", 2);

        stop(&mut cluster, &[1]);
        copy(&cluster, "right-data", "n1/data");
        start(&mut cluster, &[1]);
        for name in ["early", "late"] {
            assert!(cli.bytes(&format!("fs cat /{name}")) == fs::read(cluster.path(name)).unwrap(), "{name}");
        }
        cli.ok("fs rm /early");
        eventually("the freed block to be deleted", || stored_files(&cli, 1) == 1);
        assert!(!is_reported_as_reverted(&cli));

        stop(&mut cluster, &[1]);
        copy(&cluster, "old-data", "n1/data");
        start(&mut cluster, &[1]);
        eventually("the alert", || is_reported_as_reverted(&cli));
        let [accept] = blocks("An older data directory");
        shell(&cli, &accept);
        eventually("the unknown block to be deleted", || stored_files(&cli, 1) == 0);
        cluster.node(1).kill().unwrap();
        start(&mut cluster, &[1]);
        put(&cli, "new");
        assert!(!is_reported_as_reverted(&cli));
    });
}

#[test]
fn older_data_directory_writes_no_backup() {
    simulate(|| {
        let mut cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1).with_variables(&[("HOLDFAST_PASSPHRASE", PASSPHRASE.to_owned())]);
        fs::create_dir(cli.dir().join("bucket")).unwrap();
        put(&cli, "early");
        cli.all_ok(&[
            "site add cloud file://DIR/bucket",
            "repo kit cloud --output DIR/kit",
            "policy create p / --site cloud",
            "backup run p",
        ]);
        stop(&mut cluster, &[1]);
        copy(&cluster, "n1/data", "old-data");
        start(&mut cluster, &[1]);
        cli.ok("fs mkdir /directory");
        stop(&mut cluster, &[1]);
        copy(&cluster, "n1/data", "right-data");

        copy(&cluster, "old-data", "n1/data");
        start(&mut cluster, &[1]);
        eventually("the alert", || is_reported_as_reverted(&cli));
        assert!(!cli.fails("backup run p", "metadata_reverted").stderr.contains("check the mount"));
        // The check of the site's owner has given up by then.
        sleep(Duration::from_mins(2));
        let status = cli.run("status").text();
        assert!(!status.contains("site_unreachable") && !status.contains("site_owner_unknown"), "{status}");
        put(&cli, "meanwhile");

        stop(&mut cluster, &[1]);
        copy(&cluster, "right-data", "n1/data");
        start(&mut cluster, &[1]);
        cli.ok("backup run p");
        until_held(&cli, "unknown_blocks", 1);
        cli.all_ok(&["policy update p --keep-last 1", "fs mkdir /more", "backup run p"]);
        assert_eq!(cli.rows("repo list --kit DIR/kit").len(), 3, "a backup has expired during the hold");
        cli.fails("repo prune cloud", "unknown_blocks");
        release(&cli, "unknown_blocks");
        cli.ok("repo prune cloud");

        // The site now has backups that the older metadata does not know.
        stop(&mut cluster, &[1]);
        copy(&cluster, "old-data", "n1/data");
        start(&mut cluster, &[1]);
        until_held(&cli, "metadata_reverted", 1);
        release(&cli, "metadata_reverted");
        cli.all_ok(&["site adopt cloud --kit DIR/kit", "backup run p"]);
    });
}

#[test]
fn forced_cluster_keeps_the_blocks_of_lost_changes_even_when_it_is_full() {
    simulate(|| {
        let tables = format!("{PROMPT_ALERTS}{SHORT_LEASE}[blocks]\nreserve_mib = 1\ncapacity_mib = 24\n");
        let mut cluster = Cluster::formed_with(3, &tables).unwrap();
        let cli = cluster.cli(1);
        let webhook = Webhook::subscribe(&cli, "hook");
        copy(&cluster, "n1/data", "old-data");
        put(&cli, "late");
        eventually("the replica", || stored_files(&cli, 1) == 1);
        stop(&mut cluster, &[1, 2, 3]);
        copy(&cluster, "old-data", "n1/data");
        cluster.node(1).start_with(&["--force-new-cluster"]).unwrap();
        webhook.wait_for("firing", "blocks_held cluster_forced");
        until_held(&cli, "cluster_forced", 1);

        write_random(&cluster.path("large"), 25 << 20);
        cli.fails("fs put large /large", "the hold cluster_forced");
        cli.run("fs rm /large");
        sleep(COLLECTION_TIME);
        assert_eq!(stored_files(&cli, 1), 1);
        release(&cli, "cluster_forced");
        eventually("the unknown block to be deleted", || stored_files(&cli, 1) == 0);
    });
}

#[test]
fn recovery_on_reused_volumes_keeps_what_no_backup_has() {
    simulate(|| {
        let mut cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        fs::create_dir(cluster.path("bucket")).unwrap();
        cli.add_site("file://DIR/bucket");
        put(&cli, "early");
        cli.all_ok(&["policy create p / --site cloud", "backup run p"]);
        put(&cli, "late");
        stop(&mut cluster, &[1]);
        fs::rename(cluster.path("n1/data"), cluster.path("lost-data")).unwrap();
        cluster.node(1).start_with(&["--reuse-volumes"]).unwrap();
        cli.ok("cluster init --bootstrap-expect 1 --name recovered");
        cluster.wait_until_ready().unwrap();
        cli.ok("cluster recover --kit DIR/kit");
        until_held(&cli, "volumes_reused", 1);

        stop(&mut cluster, &[1]);
        start(&mut cluster, &[1]);
        sleep(Duration::from_secs(10));
        shell(&cli, &["cp -a n1/volume/previous/* kept"]);
        release(&cli, "volumes_reused");
        eventually("the previous volume to be deleted", || !cluster.path("n1/volume/previous").exists());
        assert!(cli.rows("cluster holds").is_empty());

        // The other way on that the alert gives.
        stop(&mut cluster, &[1]);
        copy(&cluster, "lost-data", "n1/data");
        copy(&cluster, "kept", "n1/volume");
        start(&mut cluster, &[1]);
        assert_stored(&cli, "late");
    });
}

#[test]
fn older_data_directory_is_noticed_on_a_volume_without_a_revision() {
    simulate(|| {
        let mut cluster = Cluster::formed_with(1, SHORT_LEASE).unwrap();
        let cli = cluster.cli(1);
        copy(&cluster, "n1/data", "old-data");
        cli.ok(&format!("fs mkdir -p {}", "/directory".repeat(100)));
        put(&cli, "late");
        stop(&mut cluster, &[1]);
        fs::remove_file(cluster.path("n1/volume/revision")).unwrap();
        copy(&cluster, "old-data", "n1/data");
        start(&mut cluster, &[1]);
        sleep(COLLECTION_TIME);
        assert_eq!(stored_files(&cli, 1), 1);
        assert!(is_reported_as_reverted(&cli));
    });
}

#[test]
fn older_data_directories_on_all_nodes_stop_deletion_on_each() {
    simulate(|| {
        let mut cluster = Cluster::formed_with(3, SHORT_LEASE).unwrap();
        let cli = cluster.cli(1);
        let nodes = [1, 2, 3];
        nodes.into_iter().for_each(|node| copy(&cluster, &format!("n{node}/data"), &format!("old-{node}")));
        put(&cli, "late");
        eventually("three replicas", || nodes.into_iter().all(|node| stored_files(&cli, node) == 1));
        stop(&mut cluster, &nodes);
        nodes.into_iter().for_each(|node| copy(&cluster, &format!("old-{node}"), &format!("n{node}/data")));
        start(&mut cluster, &nodes);
        sleep(COLLECTION_TIME);
        assert_eq!(nodes.map(|node| stored_files(&cli, node)), [1, 1, 1]);
        assert!(is_reported_as_reverted(&cli));
    });
}

/// The table in `remedies` runs this test.
pub fn rolled_back_voter_elects_no_leader_that_lacks_a_file() {
    let mut cluster = cluster_with_older_copy();
    let cli = cluster.cli(1);
    let webhook = Webhook::subscribe(&cli, "hook");
    // The third node announces its progress when it has caught up after a start.
    cluster.node(3).terminate(DEADLINE).unwrap();
    let known = stored_mark(&cluster, 2, 3);
    cluster.node(3).start().unwrap();
    eventually("an announcement", || stored_mark(&cluster, 2, 3) > known);

    cluster.node(2).terminate(DEADLINE).unwrap();
    cli.ok("fs mkdir /acknowledged");
    [1, 3].into_iter().for_each(|node| cluster.node(node).kill().unwrap());
    copy(&cluster, "old-data", "n3/data");
    copy(&cluster, "old-volume", "n3/volume");
    [2, 3].into_iter().for_each(|node| cluster.node(node).start().unwrap());
    let listed = cluster.cli(2).run("fs ls /");
    assert_ne!(listed.code, Some(0), "{listed:?}");
    assert!(cluster.node(3).log().contains("the data directory is an older copy"));
    let status = cluster.cli(2).run("status").text();
    assert!(status.contains("older copy on n3") && status.contains("Start n1"), "{status}");

    // Reconciliation needs a leader, and then cannot finish while the segments cannot be listed.
    let segments = cluster.path("n3/volume/segments");
    fs::rename(&segments, cluster.path("segments")).unwrap();
    cluster.node(1).start().unwrap();
    webhook.wait_for("firing", "volume_unreconciled n3");
    cli.exits(1, "status");
    let alert = Admin::on(&cluster, 1).sees(AlertCode::VolumeUnreconciled);
    alert.by_hand(Action::WaitForRepair, || fs::rename(cluster.path("segments"), &segments).unwrap());
    assert_eq!(files_when_healthy(&cli), 2);
    alert.assert_cured(|| stored_files(&cli, 3) == 2);

    // It votes again.
    cluster.node(1).kill().unwrap();
    eventually("a leader", || cluster.cli(3).try_ok("fs stat /acknowledged").is_ok());
}

#[test]
fn check_after_an_ordinary_start_is_no_error_and_holds_up_no_restart() {
    simulate(|| {
        let mut cluster = Cluster::formed(3).unwrap();
        let cli = cluster.cli(1);
        put(&cli, "early");
        eventually("the replica", || files_when_healthy(&cli) == 1);
        (1..=3).for_each(|node| _ = cluster.node(node).terminate(DEADLINE).unwrap());

        // Reconciliation needs a leader, and then cannot finish while the segments cannot be listed.
        cluster.node(3).start().unwrap();
        let third = cluster.cli(3);
        eventually("an open volume", || third.run_json("cluster status").rows().iter().any(is_third_node_checking));
        fs::rename(cluster.path("n3/volume/segments"), cluster.path("segments")).unwrap();
        [1, 2].into_iter().for_each(|node| cluster.node(node).start().unwrap());
        eventually("a status without errors", || cli.run("status").code == Some(0));
        assert!(is_third_node_checking(&cli.json("cluster status")));
        eventually("two checked replicas", || cli.json("cluster status")["survival"]["nodes"] == 1);
        eventually("the same for a file", || third.json("fs stat /early")["placement"]["survivable_losses"] == 1);
        cli.ok("node maintenance n2");
    });
}

#[test]
fn copies_of_different_ages_elect_the_newest() {
    simulate(|| {
        let mut cluster = Cluster::formed(3).unwrap();
        let cli = cluster.cli(1);
        for node in [3, 2] {
            let are_voters = |status: &Value| (0..3).all(|index| status["nodes"][index]["role"] == "voter");
            eventually("three voters", || cluster.cli(node).run_json("cluster status").rows().iter().any(are_voters));
            cluster.node(node).terminate(DEADLINE).unwrap();
            copy(&cluster, &format!("n{node}/data"), &format!("old-{node}"));
            cli.ok(&format!("fs mkdir /without-{node}"));
            let known = stored_mark(&cluster, 1, node as u64);
            cluster.node(node).start().unwrap();
            eventually("an announcement", || stored_mark(&cluster, 1, node as u64) > known);
        }
        cli.ok("fs mkdir /newest");
        cli.ok("fs stat /newest");
        [3, 2, 1].into_iter().for_each(|node| cluster.node(node).kill().unwrap());

        // Each learns of its rollback from the first node, before it could vote for the other.
        cluster.node(1).start().unwrap();
        copy(&cluster, "old-2", "n2/data");
        copy(&cluster, "old-3", "n3/data");
        for node in [2, 3] {
            cluster.node(node).start().unwrap();
            eventually("the detection", || cluster.node(node).log().contains("the data directory is an older copy"));
        }
        eventually("a leader", || cluster.cli(3).try_ok("fs stat /newest").is_ok());
        files_when_healthy(&cli);
    });
}
