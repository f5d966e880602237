//! Nodes whose Raft log or state is damaged (docs/protocols/storage-cluster.md#damaged-metadata).

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use memchr::memmem::find;
use sim::cluster::patient::eventually;
use sim::cluster::{Cluster, simulate, sleep};

use super::runbooks::{assert_refused, put};
use crate::support::files_under;
use crate::support::runbooks::{assert_stored, start, stop};

pub fn flip_bit(path: &Path, at: usize) {
    let byte = fs::read(path).unwrap()[at];
    fs::File::options().write(true).open(path).unwrap().write_all_at(&[byte ^ 1], at as u64).unwrap();
}

/// Damages the first entry of a node's log that names a file.
pub fn damage_entry(cluster: &Cluster, node: usize, name: &str) {
    let segment = files_under(&cluster.path(&format!("n{node}/data/raft/log"))).pop().unwrap();
    flip_bit(&segment, find(&fs::read(&segment).unwrap(), name.as_bytes()).unwrap());
}

#[track_caller]
pub fn until_stored(cluster: &Cluster, node: usize, name: &str) {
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

/// An offset in the first block of a table.
const FIRST_ROW: usize = 10;

/// Damages a node's tables of a versioned column family, and returns them. A table names its family.
pub fn damage_family(cluster: &Cluster, node: usize, family: &str) -> Vec<PathBuf> {
    let state = cluster.path(&format!("n{node}/data/raft/state"));
    let current = fs::read_to_string(state.join("CURRENT")).unwrap();
    let mut tables = files_under(&state.join(current.trim()));
    tables.retain(|path| {
        let has = |text: &str| find(&fs::read(path).unwrap(), text.as_bytes()).is_some();
        path.extension().is_some_and(|kind| kind == "sst") && has(family) && !has(&format!("{family}_history"))
    });
    assert!(!tables.is_empty(), "node {node} has no table of {family}");
    tables.iter().for_each(|table| flip_bit(table, FIRST_ROW));
    tables
}

/// Stores the file `precious`, and leaves the nodes with logs that cannot rebuild it: a repaired log begins after the state.
pub fn store_and_shorten_logs(cluster: &mut Cluster, nodes: &[usize]) {
    put(&cluster.cli(1), "precious");
    nodes.iter().for_each(|&node| until_stored(cluster, node, "precious"));
    stop(cluster, nodes);
    nodes.iter().for_each(|&node| damage_entry(cluster, node, "precious"));
    start(cluster, nodes);
    for &node in nodes {
        eventually("the scrub after the repair", || cluster.node(node).log().contains("scrubbed the metadata"));
        until_stored(cluster, node, "precious");
    }
}

/// Leaves a node that is stopped without the copy that would repair it.
pub fn remove_copy(cluster: &Cluster, node: usize) {
    let _removed = fs::remove_dir_all(cluster.path(&format!("n{node}/volume/metadata")));
}

fn has_given_up_state(cluster: &Cluster, node: usize) -> bool {
    cluster.path(&format!("n{node}/data/raft/damaged/state")).exists()
}

fn until_damage_is_reported(cluster: &Cluster, node: usize) {
    let alert = format!("metadata of node n{node} is damaged");
    eventually(&alert, || cluster.cli(node).run("status").text().contains(&alert));
}

fn two_nodes() -> Cluster {
    let cluster = Cluster::start(2).unwrap();
    cluster.cli(1).ok("cluster init --bootstrap-expect 1");
    cluster.join(2, 1).unwrap();
    cluster.wait_until_ready().unwrap();
    cluster
}

#[test]
fn damaged_voters_keep_their_states_until_one_has_verified_its_own() {
    simulate(|| {
        let mut cluster = Cluster::formed(3).unwrap();
        store_and_shorten_logs(&mut cluster, &[1, 2, 3]);
        stop(&mut cluster, &[1]);
        // The running nodes know nothing of their damage.
        let [_, _, third] = [1, 2, 3].map(|node| damage_family(&cluster, node, "extent"));
        (1..=3).for_each(|node| remove_copy(&cluster, node));
        start(&mut cluster, &[1]);
        (1..=3).for_each(|node| until_damage_is_reported(&cluster, node));
        sleep(Duration::from_secs(5));
        assert_eq!([1, 2, 3].map(|node| has_given_up_state(&cluster, node)), [false; 3]);
        cluster.cli(1).ok("fs mkdir /meanwhile");

        stop(&mut cluster, &[3]);
        third.iter().for_each(|table| flip_bit(table, FIRST_ROW));
        start(&mut cluster, &[3]);
        for node in [1, 2] {
            eventually("the repair", || cluster.node(node).log().contains("the repair is complete"));
            until_stored(&cluster, node, "precious");
        }
    });
}

#[test]
fn voter_that_cannot_start_on_its_damaged_state_gives_it_up() {
    simulate(|| {
        let mut cluster = Cluster::formed(3).unwrap();
        store_and_shorten_logs(&mut cluster, &[1]);
        stop(&mut cluster, &[1]);
        damage_family(&cluster, 1, "dentry");
        remove_copy(&cluster, 1);
        // The node must read the damaged table to apply this.
        eventually("a change", || cluster.cli(2).try_ok("fs mv /precious /moved").is_ok());
        cluster.cli(2).ok("fs mv /moved /precious");
        start(&mut cluster, &[1]);
        eventually("the repair", || cluster.node(1).log().contains("the repair is complete"));
        until_stored(&cluster, 1, "precious");
    });
}

#[test]
fn voter_of_two_nodes_is_repaired_with_the_copy_of_the_other() {
    simulate(|| {
        let mut cluster = two_nodes();
        store_and_shorten_logs(&mut cluster, &[1]);
        until_stored(&cluster, 2, "precious");
        stop(&mut cluster, &[2]);
        cluster.cli(1).ok("fs mkdir /unreplicated");
        stop(&mut cluster, &[1]);
        damage_family(&cluster, 1, "extent");
        remove_copy(&cluster, 1);
        assert_refused(&mut cluster, 1, "--repair", "another node may have");

        start(&mut cluster, &[1]);
        until_damage_is_reported(&cluster, 1);
        assert!(!has_given_up_state(&cluster, 1));
        start(&mut cluster, &[2]);
        eventually("the repair", || has_given_up_state(&cluster, 1));
        until_stored(&cluster, 1, "precious");
        cluster.cli(1).all_ok(&["fs ls /unreplicated", "fsck"]);
    });
}

#[test]
fn unrelated_failure_costs_no_damaged_state() {
    simulate(|| {
        let mut cluster = Cluster::formed(3).unwrap();
        store_and_shorten_logs(&mut cluster, &[1, 2]);
        stop(&mut cluster, &[1, 2, 3]);
        damage_family(&cluster, 1, "extent");
        remove_copy(&cluster, 1);
        cluster.node(1).set_variable(node::RESTART_VARIABLE, "1");
        start(&mut cluster, &[1]);
        eventually("the postponement", || cluster.node(1).log().contains("keeping the damaged state"));
        sleep(Duration::from_secs(1));

        // The node cannot store its vote in an election with the second, which has no intact state either.
        fs::create_dir(cluster.path("n1/data/raft/vote.new")).unwrap();
        damage_family(&cluster, 2, "extent");
        start(&mut cluster, &[2]);
        eventually("the failure", || !cluster.node(1).is_running() || has_given_up_state(&cluster, 1));
        assert!(!has_given_up_state(&cluster, 1));
    });
}

#[test]
fn voter_takes_no_state_from_a_learner_with_another_key() {
    simulate(|| {
        let mut cluster = two_nodes();
        sleep(Duration::from_secs(3));
        store_and_shorten_logs(&mut cluster, &[1]);
        stop(&mut cluster, &[1]);
        damage_family(&cluster, 1, "extent");
        remove_copy(&cluster, 1);
        let path = cluster.path("n1/data/member-keys");
        fs::write(&path, fs::read_to_string(&path).unwrap().replace("\n2 ", "\n2 0")).unwrap();
        cluster.node(1).set_variable(node::RESTART_VARIABLE, "1");
        start(&mut cluster, &[1]);
        eventually("the refusal", || cluster.node(1).log().contains("the state needs another node"));
    });
}
