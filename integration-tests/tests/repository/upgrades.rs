//! Opens the repositories and nodes that earlier versions wrote.
//!
//! `scripts/make-fixture` writes two files for a release into `fixtures/`. The archive has a repository, a node that was
//! killed, and the trees that were stored in them. The JSON file has commands, and what they must print or restore. Version 0.1.0
//! promised only its repository. Later fixtures also have three nodes. Those of 0.2.0 are at format level 1, and must be refused.
//! `0.2.0-raised.txz` has the three nodes of 0.2.0 after release 0.3.0 has raised their level and converted a password.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use testkit::cluster::{Cli, Cluster, Programs, eventually};
use testkit::compare::{CompareOptions, compare};
use types::{Condition, RecordWrite};

use super::offline_raft;

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures").join(name)
}

/// Returns the archive and the expectations of each release.
fn fixtures() -> Vec<(PathBuf, Value)> {
    let files = fs::read_dir(fixture("")).unwrap();
    let listings = files.map(|file| file.unwrap().path()).filter(|path| path.extension() == Some("json".as_ref()));
    let read = |path: PathBuf| (path.with_extension("txz"), serde_json::from_slice(&fs::read(path).unwrap()).unwrap());
    let fixtures: Vec<_> = listings.map(read).collect();
    assert!(!fixtures.is_empty());
    fixtures
}

fn extract(archive: &Path, dir: &Path, arguments: &[&str]) {
    let mut tar = Command::new("tar");
    tar.args(["--extract", "--preserve-permissions", "--xattrs", "--file"]).arg(archive).args(arguments);
    assert!(tar.current_dir(dir).status().unwrap().success());
}

/// Extracts the three nodes of an archive, and gives them new ports. A fourth node is empty. None is started.
fn prepare_three(archive: &Path) -> Cluster {
    let mut cluster = Cluster::prepare(4, &Programs::find().unwrap()).unwrap();
    extract(archive, cluster.dir(), &["trees"]);
    let peers = cluster.nodes()[..3].iter().map(|node| format!("n{} = \"127.0.0.1:{}\"", node.number(), node.port()));
    let peers = format!("[network.peers]\n{}\n", peers.collect::<Vec<_>>().join("\n"));
    for number in 1..=3 {
        let node = cluster.node(number);
        extract(archive, node.dir(), &["--strip-components=2", &format!("cluster/n{number}")]);
        node.configure(&peers).unwrap();
    }
    cluster
}

fn start_three(cluster: &mut Cluster) {
    for number in 1..=3 {
        cluster.node(number).start().unwrap();
    }
    cluster.wait_until_ready().unwrap();
}

/// Extracts some directories of an archive and starts a node next to them.
fn start(archive: &Path, members: &[&str]) -> Cluster {
    let cluster = Cluster::start_prepared(1, |node| {
        extract(archive, node.dir(), members);
        // The URL of the site is relative to the working directory.
        node.work_in_own_dir();
    });
    cluster.unwrap()
}

/// Runs each step's command in `dir`. Output may have gained fields since the fixture was made.
fn run_steps(cli: &Cli, dir: &Path, steps: &Value) {
    assert!(!steps.as_array().unwrap().is_empty());
    for (number, step) in steps.as_array().unwrap().iter().enumerate() {
        let line = step["command"].as_str().unwrap();
        let out = format!("out-{number}");
        let words: Vec<_> = line.split(' ').map(|word| if word == "OUT" { out.as_str() } else { word }).collect();
        let output = cli.command(&words).arg("--json").current_dir(dir).output().unwrap();
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        if let Some(tree) = step["tree"].as_str() {
            let comparison = compare(&dir.join(tree), &dir.join(&out), CompareOptions::default()).unwrap();
            assert!(comparison.entries > 1 && comparison.differences.is_empty(), "{line}: {comparison:#?}");
        }
        let stdout = String::from_utf8(output.stdout).unwrap();
        let rows: Vec<Value> = stdout.lines().map(|row| serde_json::from_str(row).unwrap()).collect();
        for expected in step["rows"].as_array().into_iter().flatten() {
            let matches = |row: &Value| expected.as_object().unwrap().iter().all(|(key, value)| row[key] == *value);
            assert!(rows.iter().any(matches), "{line}: no row has {expected}:\n{stdout}");
        }
    }
}

#[test]
fn repositories_of_earlier_releases_are_restored_and_adopted() {
    for (archive, steps) in fixtures() {
        let cluster = start(&archive, &["bucket", "kit", "passphrase", "trees"]);
        run_steps(cluster.cli_without_cluster(), &cluster.path("n1"), &steps["repository"]);
        cluster.form().unwrap();
        run_steps(&cluster.cli(1), &cluster.path("n1"), &steps["recovery"]);
    }
}

/// Release 0.3.0 had no access lists, and both releases kept accounts in records of other kinds.
#[test]
fn recovered_accounts_and_exports_of_earlier_releases_admit_whom_they_did() {
    for release in ["0.3.0.txz", "0.4.0.txz"] {
        let cluster = start(&fixture(release), &["bucket", "kit", "passphrase", "trees"]);
        cluster.form().unwrap();
        let reads = |path: &str, user: &str, allowed: bool| {
            let row = json!({ "action": "read", "allowed": allowed });
            json!({ "command": format!("fs access {path} --user {user}"), "rows": [row] })
        };
        let steps = json!([
            { "command": "cluster recover --kit kit" },
            { "command": "user list", "rows": [
                { "name": "test-viewer", "role": "viewer", "uid": null, "has_password": true },
                { "name": "test-only", "role": "client", "exports": ["home"], "has_password": false },
                { "name": "test-member", "role": null, "groups": ["users", "test-group"], "has_password": true, "blocked": true },
            ] },
            { "command": "export list", "rows": [
                { "name": "home", "clients": ["192.0.2.0/24"], "root_squash": true },
                { "name": "office", "blocked": ["192.0.2.7/32"] },
            ] },
            reads("/tree/copy", "test-member", false),
            { "command": "user unblock test-member" },
            reads("/tree/copy", "test-member", true),
            // Only root may read it.
            reads("/tree/log", "test-member", false),
        ]);
        run_steps(&cluster.cli(1), &cluster.path("n1"), &steps);
    }
}

#[test]
fn nodes_of_earlier_releases_are_opened() {
    let mut released = fixtures();
    released.retain(|(archive, _)| !archive.ends_with("0.1.0.txz") && !archive.ends_with("0.2.0.txz"));
    assert!(!released.is_empty());
    for (archive, steps) in released {
        let single = start(&archive, &["bucket", "kit", "passphrase", "trees", "data", "volume"]);
        single.wait_until_ready().unwrap();
        run_steps(&single.cli(1), &single.path("n1"), &steps["node"]);
        drop(single);

        let mut three = prepare_three(&archive);
        start_three(&mut three);
        run_steps(&three.cli(1), three.dir(), &steps["cluster"]);
    }
}

/// Starts the first node, which must exit with this advice.
fn assert_refused(cluster: &mut Cluster, advice: &str) {
    let node = cluster.node(1);
    node.launch().unwrap();
    let mut status = None;
    eventually("the node to exit", || {
        status = node.exit_status().unwrap();
        status.is_some()
    });
    let log = node.log();
    assert!(!status.unwrap().success() && log.contains(advice), "{log}");
}

/// Returns the steps of release 0.2.0 under `key`, without those that expect format level 1 or a removed command.
fn steps_after_raise(key: &str) -> Value {
    let all: Value = serde_json::from_slice(&fs::read(fixture("0.2.0.json")).unwrap()).unwrap();
    let applies = |step: &&Value| step["command"] != "cluster upgrade" && step["command"] != "smb user list";
    all[key].as_array().unwrap().iter().filter(applies).cloned().collect()
}

#[test]
fn node_of_release_0_2_0_is_refused_until_its_upgrade_is_finished() {
    let mut cluster = Cluster::prepare(1, &Programs::find().unwrap()).unwrap();
    let dir = cluster.path("n1");
    extract(&fixture("0.2.0.txz"), &dir, &["bucket", "kit", "passphrase", "trees", "data", "volume"]);
    cluster.node(1).work_in_own_dir();

    let vote = || fs::read(dir.join("data/raft/vote")).unwrap();
    let before = vote();
    assert_refused(&mut cluster, "run release 0.3.0 on every node");
    assert_eq!(vote(), before, "Raft has started, and the only voter has elected itself");

    // Release 0.3.0 cannot be stopped reliably between the raise and the conversion, so the test writes both.
    let (kind, name, value) = ("format level".into(), "cluster".into(), Some(r#"{"level":2}"#.into()));
    offline_raft::commit(&dir, RecordWrite { kind, name, condition: Condition::Present, value });
    assert_refused(&mut cluster, "still has console passwords");

    // Release 0.3.0 deletes the record when it converts the password.
    let (kind, name) = ("console password".into(), "test-viewer".into());
    offline_raft::commit(&dir, RecordWrite { kind, name, condition: Condition::Present, value: None });
    cluster.node(1).start().unwrap();
    cluster.wait_until_ready().unwrap();
    run_steps(&cluster.cli(1), &dir, &steps_after_raise("node"));
}

#[test]
fn new_node_replays_a_log_that_began_at_level_1_to_the_same_digest() {
    let mut cluster = prepare_three(&fixture("0.2.0-raised.txz"));
    start_three(&mut cluster);
    run_steps(&cluster.cli(1), cluster.dir(), &steps_after_raise("cluster"));

    cluster.node(4).start().unwrap();
    cluster.join(4, 1).unwrap();
    // The first node's state continues the one that releases 0.2.0 and 0.3.0 left.
    let [first, .., new] = cluster.nodes() else { panic!("the cluster has four nodes") };
    eventually("equal digests", || {
        let digest = first.metric("holdfast_raft_state_digest");
        digest.is_some() && digest == new.metric("holdfast_raft_state_digest")
    });
    assert_eq!(new.metric("holdfast_raft_snapshots_installed_total"), Some(0), "it has replayed the log");
}
