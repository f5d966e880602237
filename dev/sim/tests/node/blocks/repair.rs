//! Replica repair and node replacement.

use runtime::Files;
use wire::v1;

use super::failed_volumes::corrupt_block;
use crate::harness::{Daemons, content, get, put, simulate};

pub const FILES: u64 = 6;
/// Shorter files would share the placement group of their directory.
pub const FILE_LENGTH: usize = 1 << 20;

pub async fn node(daemons: &Daemons, asked: usize, number: usize) -> Result<v1::NodeStatus, String> {
    let status = daemons.client(asked).await.status().await.map_err(|error| error.to_string())?;
    status.nodes.get(number).cloned().ok_or_else(|| format!("{status:?}"))
}

pub async fn put_all(daemons: &Daemons) {
    put_all_with_length(daemons, FILE_LENGTH).await;
}

pub async fn put_all_with_length(daemons: &Daemons, length: usize) {
    let session = daemons.client(0).await.open_session("test").await.unwrap();
    for number in 0..FILES {
        put(&session, &number.to_string(), &content(number, length)).await;
    }
}

/// Waits until a node has no missing or corrupt replicas.
pub async fn wait_until_repaired(daemons: &Daemons, asked: usize, number: usize) {
    let poll = || async {
        let node = node(daemons, asked, number).await?;
        let is_healthy = node.reachable && node.missing_replicas == 0 && node.damaged_blocks == 0;
        if is_healthy && node.unreconciled_volumes.is_empty() { Ok(()) } else { Err(format!("{node:?}")) }
    };
    daemons.until("the node has all its replicas", poll).await;
}

/// Restarts a node without its volume.
pub async fn lose_volume(daemons: &mut Daemons, number: usize) {
    assert!(daemons.terminate(number).await.success());
    let volume = daemons.home(number).join("disk/volume");
    Files::real().rename(&volume, &daemons.home(number).join("lost")).unwrap();
    Files::real().create_dirs(&volume).unwrap();
    daemons.spawn(number);
    daemons.ready(number).await;
}

/// Removes the volumes of the first two nodes and reads all files.
async fn assert_readable_from_last_node(daemons: &mut Daemons) {
    lose_volume(daemons, 0).await;
    lose_volume(daemons, 1).await;
    assert_readable(daemons, 1).await;
}

pub async fn assert_readable(daemons: &Daemons, through: usize) {
    let client = daemons.client(through).await;
    for number in 0..FILES {
        let name = number.to_string();
        let read = daemons.until("the file is read", || get(&client, &name)).await;
        assert!(read == content(number, FILE_LENGTH), "file {number}");
    }
}

#[test]
fn offline_node_catches_up_on_missed_blocks() {
    simulate(async || {
        let mut daemons = Daemons::start(3);
        daemons.form().await;
        daemons.kill(2).await;
        put_all(&daemons).await;
        let offline = node(&daemons, 0, 2).await.unwrap();
        assert!(offline.missing_replicas >= FILES && offline.missing_since.is_some(), "{offline:?}");
        daemons.spawn(2);
        wait_until_repaired(&daemons, 0, 2).await;

        assert_readable_from_last_node(&mut daemons).await;
    });
}

#[test]
fn corrupt_block_is_repaired() {
    simulate(async || {
        let mut daemons = Daemons::start(3);
        daemons.form().await;
        put_all(&daemons).await;
        wait_until_repaired(&daemons, 0, 2).await;
        assert!(daemons.terminate(2).await.success());
        corrupt_block(&daemons, 2);
        daemons.spawn(2);
        repaired(&daemons, 2).await;
        wait_until_repaired(&daemons, 0, 2).await;
        assert_readable_from_last_node(&mut daemons).await;
    });
}

/// Waits until a node has repaired a replica since it started.
async fn repaired(daemons: &Daemons, number: usize) {
    let poll = || async {
        let repaired = daemons.metric(number, "node_repaired_replicas_total").await?;
        if repaired > 0 { Ok(()) } else { Err("nothing repaired yet".to_owned()) }
    };
    daemons.until("a replica is repaired", poll).await;
}

#[test]
fn reconciliation_finds_and_repairs_lost_segments() {
    simulate(async || {
        let mut daemons = Daemons::start(3);
        daemons.form().await;
        put_all(&daemons).await;
        wait_until_repaired(&daemons, 0, 2).await;
        assert!(daemons.terminate(2).await.success());
        let volume = daemons.home(2).join("disk/volume");
        for dir in ["index", "segments"] {
            Files::real().remove_dir_all(&volume.join(dir)).unwrap();
        }
        daemons.spawn(2);
        repaired(&daemons, 2).await;
        wait_until_repaired(&daemons, 0, 2).await;
        assert_readable_from_last_node(&mut daemons).await;
    });
}

/// Returns a cluster in which the fourth node has replaced the third.
async fn with_a_replaced_node() -> Daemons {
    let mut daemons = Daemons::start(4);
    daemons.form_of(3).await;
    let client = daemons.client(0).await;
    let token = client.create_tokens(1).await.unwrap().remove(0);
    // A write that meets the move of its group is repeated, and leaves an orphan that outlasts the test in quarantine.
    put_all(&daemons).await;
    daemons.join(3, &token).await;
    daemons.kill(2).await;
    replace_third_by_fourth(&daemons).await;
    daemons
}

/// Starts to move the replicas and the vote of the third node to the fourth.
pub async fn drain_third(daemons: &Daemons) {
    let drain = || async {
        let node = node(daemons, 0, 2).await?.node.unwrap().id;
        let request = v1::SetNodeModeRequest { node, mode: v1::NodeMode::Draining.into(), force: false };
        daemons.client(0).await.set_node_mode(request).await.map_err(|error| error.to_string())
    };
    daemons.until("the drain is accepted", drain).await;
}

/// Drains the third node and waits until the fourth node has backfilled and votes.
async fn replace_third_by_fourth(daemons: &Daemons) {
    drain_third(daemons).await;
    let has_taken_over = || async {
        let old = node(daemons, 0, 2).await?;
        let new = node(daemons, 0, 3).await?;
        let has_all = old.unused && new.backfilling_groups == 0 && new.missing_replicas == 0;
        let votes = (old.role(), new.role()) == (v1::NodeRole::Learner, v1::NodeRole::Voter);
        if has_all && votes { Ok(()) } else { Err(format!("{old:?} {new:?}")) }
    };
    daemons.until("the new node has taken over", has_taken_over).await;
}

#[test]
fn replacement_node_backfills_all_blocks() {
    simulate(async || {
        let mut daemons = with_a_replaced_node().await;
        daemons.kill(1).await;
        lose_volume(&mut daemons, 0).await;
        assert_readable(&daemons, 3).await;
    });
}

#[test]
fn wiped_machine_rejoins_and_replaces_itself() {
    simulate(async || {
        let mut daemons = Daemons::start(3);
        daemons.form().await;
        put_all(&daemons).await;
        let token = daemons.client(0).await.create_tokens(1).await.unwrap().remove(0);
        daemons.kill(2).await;
        let home = daemons.home(2);
        Files::real().rename(&home.join("disk"), &home.join("away")).unwrap();
        daemons.spawn(2);
        daemons.join(2, &token).await;
        wait_until_repaired(&daemons, 0, 3).await;
        replace_third_by_fourth(&daemons).await;
        assert_readable_from_last_node(&mut daemons).await;
    });
}

/// Starts the replaced node with a short lease, from which it derives the interval of its collector.
fn return_third(daemons: &mut Daemons) {
    daemons.reconfigure(2, "[metrics]", "[sessions]\nlease_seconds = 6\n[metrics]");
    daemons.spawn(2);
}

#[test]
fn stray_replicas_are_kept_while_a_replica_volume_is_failed() {
    simulate(async || {
        let mut daemons = with_a_replaced_node().await;
        lose_volume(&mut daemons, 3).await;
        return_third(&mut daemons);
        let responds = || node(&daemons, 2, 2);
        daemons.until("the node responds", responds).await;
        // The collector needs less time than this to delete them in the next test.
        runtime::Clock::real().sleep(std::time::Duration::from_secs(10)).await;
        let status = daemons.until("the node responds", responds).await;
        assert!(status.block_bytes > 0, "{status:?}");
    });
}

#[test]
fn returning_replaced_node_deletes_stray_replicas() {
    simulate(async || {
        let mut daemons = with_a_replaced_node().await;
        return_third(&mut daemons);
        let is_empty = || async {
            let node = node(&daemons, 0, 2).await?;
            if node.reachable && node.block_bytes == 0 { Ok(()) } else { Err(format!("{node:?}")) }
        };
        daemons.until("the stray replicas are deleted", is_empty).await;
        assert_readable(&daemons, 2).await;
    });
}
