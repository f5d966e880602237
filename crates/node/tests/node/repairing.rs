//! Copies that are missing are made again.

use runtime::Files;
use types::NodeId;
use wire::v1;

use crate::broken_disks::damage_a_block;
use crate::daemons::{Daemons, content, get, put};

pub const FILES: u64 = 6;
pub const FILE_LENGTH: usize = 3 << 20;

pub async fn node(daemons: &Daemons, asked: usize, number: usize) -> Result<v1::NodeStatus, String> {
    let status = daemons.client(asked).await.status().await.map_err(|error| error.to_string())?;
    status.nodes.get(number).cloned().ok_or_else(|| format!("{status:?}"))
}

pub async fn put_all(daemons: &Daemons) {
    let session = daemons.client(0).await.open_session("test").await.unwrap();
    for number in 0..FILES {
        put(&session, &number.to_string(), &content(number, FILE_LENGTH)).await;
    }
}

/// Waits until a node lacks nothing.
pub async fn whole(daemons: &Daemons, asked: usize, number: usize) {
    let look = || async {
        let node = node(daemons, asked, number).await?;
        let is_whole = node.reachable && node.missing_copies == 0 && node.damaged_blocks == 0;
        if is_whole && node.unreconciled_volumes.is_empty() { Ok(()) } else { Err(format!("{node:?}")) }
    };
    daemons.until("the node has all its copies", look).await;
}

/// Takes the blocks from a node, which goes on without them.
pub async fn lose_volume(daemons: &mut Daemons, number: usize) {
    assert!(daemons.terminate(number).success(), "{}", daemons.logs());
    let volume = daemons.home(number).join("disk/volume");
    Files::real().rename(&volume, &daemons.home(number).join("lost")).unwrap();
    Files::real().create_dirs(&volume).unwrap();
    daemons.spawn(number);
    daemons.ready(number).await;
}

/// Takes the blocks from all nodes but the last one, and reads all files.
async fn assert_enough_alone(daemons: &mut Daemons) {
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

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_was_away_fetches_what_was_written_meanwhile_and_is_then_enough_alone() {
    let mut daemons = Daemons::start(3);
    daemons.form().await;
    daemons.kill(2);
    put_all(&daemons).await;
    let away = node(&daemons, 0, 2).await.unwrap();
    assert!(away.missing_copies >= FILES && away.missing_since.is_some(), "{away:?}");
    daemons.spawn(2);
    whole(&daemons, 0, 2).await;

    assert_enough_alone(&mut daemons).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_block_that_went_bad_on_the_disk_is_fetched_from_another_node() {
    let mut daemons = Daemons::start(3);
    daemons.form().await;
    put_all(&daemons).await;
    whole(&daemons, 0, 2).await;
    assert!(daemons.terminate(2).success(), "{}", daemons.logs());
    damage_a_block(&daemons, 2);
    daemons.spawn(2);
    repaired(&daemons, 2).await;
    whole(&daemons, 0, 2).await;
    assert_enough_alone(&mut daemons).await;
}

/// Waits until a node has made a copy again since it was started.
async fn repaired(daemons: &Daemons, number: usize) {
    let look = || async {
        let repaired = daemons.figure(number, "node_repaired_copies_total").await?;
        if repaired > 0 { Ok(()) } else { Err("none was".to_owned()) }
    };
    daemons.until("a copy is made again", look).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_that_nothing_on_the_disk_names_any_more_are_missed_and_made_again() {
    let mut daemons = Daemons::start(3);
    daemons.form().await;
    put_all(&daemons).await;
    whole(&daemons, 0, 2).await;
    assert!(daemons.terminate(2).success(), "{}", daemons.logs());
    let volume = daemons.home(2).join("disk/volume");
    for dir in ["index", "segments"] {
        Files::real().remove_dir_all(&volume.join(dir)).unwrap();
    }
    daemons.spawn(2);
    repaired(&daemons, 2).await;
    whole(&daemons, 0, 2).await;
    assert_enough_alone(&mut daemons).await;
}

/// A cluster whose third node is lost, and whose fourth one has taken over what it had.
async fn with_a_replaced_node(more: &str) -> Daemons {
    let mut daemons = Daemons::start_with(4, more);
    daemons.form_of(3).await;
    let client = daemons.client(0).await;
    let token = client.create_tokens(1).await.unwrap().remove(0);
    daemons.join(3, &token).await;
    put_all(&daemons).await;
    daemons.kill(2);
    replace_third_by_fourth(&daemons).await;
    daemons
}

/// Gives the replicas of the third node of the cluster, which is lost, to the fourth.
pub async fn give_replicas_of_third_to_fourth(daemons: &Daemons) {
    let client = daemons.client(0).await;
    let nodes = client.status().await.unwrap().nodes;
    let [lost, new] = [2, 3].map(|number| NodeId(nodes[number].node.as_ref().unwrap().id));
    let plan = client.plan_replacement(lost, None, &[]).await.unwrap();
    assert!(plan.replicas.iter().all(|replica| replica.to == new) && plan.left.is_empty(), "{plan:?}");
    client.reassign_replicas(plan.replicas).await.unwrap();
}

/// Gives what the third node of the cluster had to the fourth, and waits until that one has it.
async fn replace_third_by_fourth(daemons: &Daemons) {
    give_replicas_of_third_to_fourth(daemons).await;
    let has_taken_over = || async {
        let (old, new) = (node(daemons, 0, 2).await?, node(daemons, 0, 3).await?);
        let has_all = new.joining_groups == 0 && new.missing_copies == 0;
        let votes = (old.role(), new.role()) == (v1::NodeRole::Learner, v1::NodeRole::Voter);
        if has_all && votes { Ok(()) } else { Err(format!("{old:?} {new:?}")) }
    };
    daemons.until("the new node has taken over", has_taken_over).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_node_is_replaced_by_another_one_which_is_then_enough_alone() {
    let mut daemons = with_a_replaced_node("").await;
    daemons.kill(1);
    lose_volume(&mut daemons, 0).await;
    assert_readable(&daemons, 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_that_lost_its_data_joins_anew_and_takes_the_place_of_the_node_that_it_was() {
    let mut daemons = Daemons::start(3);
    daemons.form().await;
    put_all(&daemons).await;
    let token = daemons.client(0).await.create_tokens(1).await.unwrap().remove(0);
    daemons.kill(2);
    let home = daemons.home(2);
    Files::real().rename(&home.join("disk"), &home.join("away")).unwrap();
    daemons.spawn(2);
    daemons.join(2, &token).await;
    whole(&daemons, 0, 3).await;
    replace_third_by_fourth(&daemons).await;
    assert_enough_alone(&mut daemons).await;
}

/// How many copies on a node wait for their removal.
pub async fn quarantined(daemons: &Daemons, number: usize) -> Result<u64, String> {
    daemons.figure(number, "node_orphans_quarantined").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_node_that_comes_back_keeps_its_copies_while_a_holder_has_lost_its_disk() {
    let mut daemons = with_a_replaced_node("[sessions]\nlease_seconds = 6\n").await;
    lose_volume(&mut daemons, 3).await;
    daemons.spawn(2);
    let found = || async { if quarantined(&daemons, 2).await? > 0 { Ok(()) } else { Err("none".to_owned()) } };
    daemons.until("the old copies are found", found).await;
    let judged = || async { if quarantined(&daemons, 2).await? == 0 { Ok(()) } else { Err("some".to_owned()) } };
    daemons.until("their quarantine is over", judged).await;
    let answers = || async {
        let node = node(&daemons, 0, 2).await?;
        if node.reachable { Ok(node) } else { Err(format!("{node:?}")) }
    };
    let node = daemons.until("the node answers", answers).await;
    assert!(node.block_bytes > 0, "{node:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_node_that_comes_back_gives_its_old_copies_up() {
    let mut daemons = with_a_replaced_node("[sessions]\nlease_seconds = 6\n").await;
    daemons.spawn(2);
    let is_empty = || async {
        let node = node(&daemons, 0, 2).await?;
        if node.reachable && node.block_bytes == 0 { Ok(()) } else { Err(format!("{node:?}")) }
    };
    daemons.until("the old copies are gone", is_empty).await;
    assert_readable(&daemons, 2).await;
}
