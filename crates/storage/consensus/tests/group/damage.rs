//! Members whose log or state store is damaged.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use consensus::{ConsensusError, Context, Damage, DamagedState, Healing, LossyRepair, Stopped};
use runtime::{Clock, Files, Metrics, Tasks};
use tempfile::TempDir;
use types::NodeId;

use crate::fixture::{
    Net, Node, Setup, TIMEOUT, add_voter, assert_converged, create_file, group_with_lagging_member, has_file, image,
    names, options, read, start_three,
};
use crate::net::MemberTransport;

/// Overwrites part of the first block of each table, in place. A running member may delete files meanwhile.
fn damage_tables(dir: &Path) {
    let files = Files::real();
    for entry in files.list(dir).unwrap_or_default() {
        if entry.path.is_dir() {
            damage_tables(&entry.path);
        } else if entry.path.extension().is_some_and(|kind| kind == "sst")
            && let Ok(file) = files.open_update(&entry.path)
        {
            file.write_all_at(10, &[0xA5; 4]).unwrap();
        }
    }
}

/// Flips a bit in each table of a versioned column family. A table names its family.
fn damage_family(dir: &TempDir, family: &str) {
    let files = Files::real();
    for path in names(&dir.path().join("raft/state")) {
        let bytes = files.read(&path).unwrap();
        let has = |text: &str| bytes.windows(text.len()).any(|window| window == text.as_bytes());
        if path.extension().is_some_and(|kind| kind == "sst") && has(family) && !has(&format!("{family}_history")) {
            files.open_update(&path).unwrap().write_all_at(10, &[bytes[10] ^ 1]).unwrap();
        }
    }
}

/// Flips a bit in the log entry that creates the file `name`, which must be in the newest segment.
fn damage_entry(dir: &TempDir, name: &str) {
    let files = Files::real();
    let path = names(&dir.path().join("raft/log")).pop_last().unwrap();
    let bytes = files.read(&path).unwrap();
    let at = bytes.windows(name.len()).position(|window| window == name.as_bytes()).unwrap();
    files.open_update(&path).unwrap().write_all_at(at as u64, &[bytes[at] ^ 1]).unwrap();
}

fn heal(id: u64, dir: &TempDir, setup: &Setup) -> Result<bool, ConsensusError> {
    let healing = consensus::heal(&options(NodeId(id), dir, setup), &setup.files, DamagedState::Discard)?;
    Ok(healing == Healing::Done)
}

/// Stops a member whose flush may fail, and returns a copy of its directory that nothing has open.
async fn stop(node: Node) -> TempDir {
    let _flushed = node.handle.stop(TIMEOUT).await;
    image(node.dir.path())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_leader_sends_no_snapshot_and_gets_one_itself() {
    let net = Net::default();
    let (mut nodes, third, setup) = group_with_lagging_member(&net).await;
    let first = nodes.remove(0);
    damage_tables(first.dir.path());
    let third = Node::start_in(&net, 3, third, &setup).await.unwrap();
    let clock = Clock::real();
    let found = async {
        while first.handle.damage().is_none() {
            clock.sleep(Duration::from_millis(10)).await;
        }
    };
    clock.timeout(TIMEOUT, found).await.unwrap();
    assert_eq!(first.metric("raft_snapshots_sent_total"), 0);

    let dir = stop(first).await;
    assert!(heal(1, &dir, &setup).unwrap());
    assert!(dir.path().join("raft/damaged/state").exists());
    let first = Node::start_in(&net, 1, dir, &setup).await.unwrap();
    read(&nodes[0]).await;
    create_file(&nodes[0], "afterwards").await;
    assert_converged(&[&first, &nodes[0], &third]).await;
    for node in [&first, &third] {
        assert!(has_file(&read(node).await, "file 99"));
        assert!(node.handle.scrub().unwrap() > 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repaired_members_elect_only_the_member_that_has_everything() {
    let net = Net::default();
    let setup = Setup::default();
    let mut nodes = start_three(&net, &setup).await;
    for name in ["on all", "on all as well"] {
        create_file(&nodes[0], name).await;
    }
    nodes[2].wait_for_file("on all as well").await;
    let third = stop(nodes.remove(2)).await;
    create_file(&nodes[0], "on two").await;
    let second = stop(nodes.remove(1)).await;
    let first = stop(nodes.remove(0)).await;
    let repair = |id, dir: &TempDir| {
        damage_tables(dir.path());
        damage_entry(dir, "on all");
        assert!(heal(id, dir, &setup).unwrap());
    };

    repair(1, &first);
    let impatient = Setup { request_deadline: Duration::from_secs(3), ..Setup::default() };
    let first = Node::start_in(&net, 1, first, &impatient).await.unwrap();
    let third = Node::start_in(&net, 3, third, &impatient).await.unwrap();
    assert!(third.handle.read().await.is_err(), "a leader was elected that lacks a committed entry");

    let third = stop(third).await;
    repair(3, &third);
    let third = Node::start_in(&net, 3, third, &setup).await.unwrap();
    let second = Node::start_in(&net, 2, second, &setup).await.unwrap();
    for node in [&second, &first, &third] {
        assert!(has_file(&read(node).await, "on two"), "node {}", node.id);
    }
}

/// Copies of the directories of two voters.
struct Pair {
    first: TempDir,
    second: TempDir,
    /// The second voter before the entries "kept", "rotten" and "later", as if the first had never committed them.
    lagging: TempDir,
}

async fn pair(setup: &Setup) -> Pair {
    let net = Net::default();
    let first = Node::start(&net, 1, setup).await;
    let second = Node::start(&net, 2, setup).await;
    first.handle.initialize().await.unwrap();
    add_voter(&first.handle, &second).await;
    create_file(&first, "on both").await;
    first.handle.scrub().unwrap();
    let lagging = image(second.dir.path());
    for name in ["kept", "rotten", "later"] {
        create_file(&first, name).await;
    }
    let pair = Pair { first: image(first.dir.path()), second: image(second.dir.path()), lagging };
    // A mark could reveal that the entries were committed.
    setup.files.remove_if_exists(&pair.first.path().join("raft/marks")).unwrap();
    pair
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_two_voters_that_has_lost_uncommitted_entries_blocks_no_election() {
    let setup = Setup::default();
    // The first voter keeps either nothing, or a longer log than the second has.
    for is_emptied in [true, false] {
        let Pair { first, lagging, .. } = pair(&setup).await;
        if is_emptied {
            damage_tables(first.path());
            let segment = names(&first.path().join("raft/log")).pop_first().unwrap();
            let byte = setup.files.read(&segment).unwrap()[70];
            setup.files.open_update(&segment).unwrap().write_all_at(70, &[byte ^ 1]).unwrap();
        } else {
            damage_entry(&first, "rotten");
        }
        assert!(heal(1, &first, &setup).unwrap());
        assert!(first.path().join("raft/incomplete").exists());

        let net = Net::default();
        let first = Node::start_in(&net, 1, first, &setup).await.unwrap();
        let second = Node::start_in(&net, 2, lagging, &setup).await.unwrap();
        for node in [&second, &first] {
            let view = read(node).await;
            assert_eq!(["on both", "kept", "rotten"].map(|name| has_file(&view, name)), [true, !is_emptied, false]);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_voters_that_have_both_lost_an_entry_elect_no_leader() {
    let setup = Setup::default();
    let Pair { first, second, .. } = pair(&setup).await;
    for (id, dir) in [(1, &first), (2, &second)] {
        damage_entry(dir, "rotten");
        assert!(heal(id, dir, &setup).unwrap());
    }
    let net = Net::default();
    let impatient = Setup { request_deadline: Duration::from_secs(3), ..setup };
    let _first = Node::start_in(&net, 1, first, &impatient).await.unwrap();
    let second = Node::start_in(&net, 2, second, &impatient).await.unwrap();
    assert!(second.handle.read().await.is_err(), "a leader was elected that lacks a committed entry");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_with_other_voters_discards_its_state_only_on_request_and_never_continues_alone() {
    let net = Net::default();
    let (mut nodes, _third, setup) = group_with_lagging_member(&net).await;
    let first = nodes.remove(0);
    first.handle.scrub().unwrap();
    let dir = stop(first).await;
    drop(nodes);
    damage_family(&dir, "dentry");
    let kept = consensus::heal(&options(NodeId(1), &dir, &setup), &setup.files, DamagedState::Keep).unwrap();
    assert!(matches!(kept, Healing::Postponed(_)) && !dir.path().join("raft/damaged").exists(), "{kept:?}");
    assert!(heal(1, &dir, &setup).unwrap());

    let refused = LossyRepair::prepare(&options(NodeId(1), &dir, &setup), &setup.files).err();
    assert!(matches!(refused, Some(ConsensusError::RepairRefused { .. })), "the other voters may have everything");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_with_missing_tables_is_rebuilt() {
    let net = Net::default();
    let setup = Setup::default();
    let node = Node::start(&net, 1, &setup).await;
    node.handle.initialize().await.unwrap();
    create_file(&node, "flushed").await;
    node.handle.scrub().unwrap();
    let dir = stop(node).await;
    for path in names(&dir.path().join("raft/state/store-00000001")) {
        if path.extension().is_some_and(|kind| kind == "sst") {
            Files::real().remove(&path).unwrap();
        }
    }
    assert!(heal(1, &dir, &setup).unwrap());
    let node = Node::start_in(&net, 1, dir, &setup).await.unwrap();
    assert!(has_file(&read(&node).await, "flushed"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_voter_heals_an_applied_entry_and_keeps_the_log_before_another() {
    let net = Net::default();
    let setup = Setup::default();
    let node = Node::start(&net, 1, &setup).await;
    node.handle.initialize().await.unwrap();
    for name in ["applied", "flushed"] {
        create_file(&node, name).await;
    }
    node.handle.scrub().unwrap();
    damage_entry(&node.dir, "applied");
    node.handle.scrub().unwrap_err();
    assert!(matches!(node.handle.damage(), Some(Damage::Log(_))));
    let dir = stop(node).await;
    assert!(heal(1, &dir, &setup).unwrap());
    let prepare = |dir: &TempDir| LossyRepair::prepare(&options(NodeId(1), dir, &setup), &setup.files);
    assert!(matches!(prepare(&dir).err(), Some(ConsensusError::RepairRefused { .. })));

    let node = Node::start_in(&net, 1, dir, &setup).await.unwrap();
    read(&node).await;
    for name in ["kept", "rotten", "later"] {
        create_file(&node, name).await;
    }
    let dir = node.kill().await;
    damage_entry(&dir, "rotten");
    assert!(matches!(heal(1, &dir, &setup), Err(ConsensusError::NeedsRepair { is_log_intact: false, .. })));
    let repair = prepare(&dir).unwrap();
    assert_eq!(repair.losses[1..], ["  /later"]);
    repair.commit().unwrap();

    let force = async |member: &mut Stopped| {
        assert!(member.is_forcing(), "IDs could be used again");
        member.force_new_group(|_| Ok::<_, ConsensusError>(Vec::new())).await.unwrap();
    };
    let node = Node::start_prepared(&net, 1, dir, &setup, force).await.unwrap();
    let view = read(&node).await;
    assert_eq!(["applied", "kept", "rotten", "later"].map(|name| has_file(&view, name)), [true, true, false, false]);
    assert!(view.check().unwrap().is_empty());
    assert!(node.dir.path().join("raft/damaged-1/log").exists());
    drop(view);

    node.handle.scrub().unwrap();
    let dir = node.kill().await;
    damage_family(&dir, "inode");
    let before = tables(&dir);
    assert!(matches!(prepare(&dir).err(), Some(ConsensusError::BeyondRepair { .. })), "it has no copy");
    assert_eq!(tables(&dir), before);
}

/// Gives the state's manifest the length that `cut` computes from its present one.
fn truncate_manifest(dir: &TempDir, cut: fn(u64) -> u64) {
    let store = names(&dir.path().join("raft/state/store-00000001"));
    let manifest = store.iter().rfind(|path| path.to_string_lossy().contains("MANIFEST")).unwrap();
    let manifest = Files::real().open_update(manifest).unwrap();
    manifest.set_len(cut(manifest.len().unwrap())).unwrap();
}

/// Returns the contents of all tables in a member's directory.
fn tables(dir: &TempDir) -> BTreeSet<Vec<u8>> {
    let tables = names(dir.path()).into_iter().filter(|path| path.extension().is_some_and(|kind| kind == "sst"));
    tables.map(|path| Files::real().read(&path).unwrap()).collect()
}

/// Returns the services for the first member while it is stopped.
fn context(net: &Net) -> Context {
    let clock = Clock::real();
    let transport =
        MemberTransport { from: NodeId(1), net: net.clone(), clock: clock.clone(), tasks: Tasks::new("wire") };
    let transport = Arc::new(transport);
    Context { tasks: Tasks::new("test"), clock, files: Files::real(), metrics: Metrics::new(), transport }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn truncated_manifest_costs_no_table() {
    let net = Net::default();
    let setup = Setup::default();
    let node = Node::start(&net, 1, &setup).await;
    node.handle.initialize().await.unwrap();
    create_file(&node, "earlier").await;
    node.handle.scrub().unwrap();
    create_file(&node, "later").await;
    let intact = stop(node).await;
    // This makes the log begin after the state.
    damage_entry(&intact, "earlier");
    assert!(heal(1, &intact, &setup).unwrap());

    let cuts: [fn(u64) -> u64; 3] = [|length| length - 100, |length| length / 2, |length| length / 10];
    for (round, cut) in cuts.into_iter().enumerate() {
        let dir = image(intact.path());
        truncate_manifest(&dir, cut);
        let before = tables(&dir);

        let options = options(NodeId(1), &dir, &setup);
        let refused = Stopped::open(options.clone(), context(&net)).await.err();
        assert!(refused.as_ref().is_some_and(ConsensusError::is_damage), "round {round}: {refused:?}");
        let healed = heal(1, &dir, &setup);
        assert!(matches!(healed, Err(ConsensusError::NeedsRepair { is_log_intact: false, .. })), "{healed:?}");
        match LossyRepair::prepare(&options, &setup.files) {
            Ok(repair) => {
                assert!(repair.is_outdated, "round {round}");
                repair.commit().unwrap();
                Stopped::open(options, context(&net)).await.unwrap();
            }
            Err(error) => assert!(matches!(error, ConsensusError::BeyondRepair { .. }), "round {round}: {error}"),
        }
        assert_eq!(before.difference(&tables(&dir)).count(), 0, "round {round}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_voter_takes_the_state_of_a_learner_only_if_that_loses_nothing() {
    let net = Net::default();
    let setup = Setup::default();
    let voter = Node::start(&net, 1, &setup).await;
    let learner = Node::start(&net, 2, &setup).await;
    voter.handle.initialize().await.unwrap();
    voter.handle.add_learner(learner.id, "node-2:1").await.unwrap();
    create_file(&voter, "on both").await;
    learner.wait_for_file("on both").await;
    let learner = stop(learner).await;
    for name in ["on one", "the last"] {
        create_file(&voter, name).await;
    }
    let killed = voter.kill().await;
    let _learner = Node::start_in(&net, 2, learner, &setup).await.unwrap();

    let fetch = async |dir: &TempDir, damaged: &str| {
        damage_entry(dir, damaged);
        consensus::fetch_state(options(NodeId(1), dir, &setup), context(&net)).await.unwrap()
    };
    assert!(!fetch(&image(killed.path()), "on one").await);
    assert!(fetch(&killed, "on both").await);
    let voter = Node::start_in(&net, 1, killed, &setup).await.unwrap();
    let view = read(&voter).await;
    assert_eq!(["on both", "on one", "the last"].map(|name| has_file(&view, name)), [true; 3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn truncated_manifest_costs_no_table_that_a_damaged_log_cannot_rebuild() {
    let net = Net::default();
    let setup = Setup::default();
    let node = Node::start(&net, 1, &setup).await;
    node.handle.initialize().await.unwrap();
    create_file(&node, "earlier").await;
    node.handle.scrub().unwrap();
    for name in ["later", "the last"] {
        create_file(&node, name).await;
    }
    let intact = stop(node).await;

    // Damage to the last entry looks like a torn write.
    for damaged in ["later", "the last"] {
        let dir = image(intact.path());
        damage_entry(&dir, damaged);
        truncate_manifest(&dir, |length| length - 100);
        let before = tables(&dir);
        let options = options(NodeId(1), &dir, &setup);
        let refused = Stopped::open(options.clone(), context(&net)).await.err();
        assert!(refused.as_ref().is_some_and(ConsensusError::is_damage), "{damaged}: {refused:?}");
        LossyRepair::prepare(&options, &setup.files).unwrap().commit().unwrap();
        Stopped::open(options, context(&net)).await.unwrap();
        assert_eq!(before.difference(&tables(&dir)).count(), 0, "{damaged}");
    }
}
