//! Opens the repositories and nodes that earlier versions wrote.
//!
//! `scripts/make-fixture` writes two files for a release into `fixtures/`. The archive has a repository, a node that was
//! killed, and the trees that were stored in them. The JSON file has commands, and what they must print or restore. Version 0.1.0
//! promised only its repository. Later fixtures also have three nodes. The nodes of the latest release open as they
//! are, those of 0.4.0 are converted, and the older ones must be refused.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use testkit::cluster::{Cli, Cluster, Programs, eventually};
use testkit::compare::{CompareOptions, compare};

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

/// Extracts some directories of an archive and starts a node next to them.
fn start(archive: &Path, members: &[&str]) -> Cluster {
    let cluster = Cluster::start_prepared(1, |node| {
        extract(archive, node.dir(), members);
        // The URL of the site is relative to the working directory.
        node.work_in_own_dir();
        // The steps expect the file events of the day of the release.
        node.configure("[audit]\nkeep_days = 36500\n").unwrap();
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

/// The archive has a repository and a kit. Release 0.3.0 wrote them after `export create office /office --allow group:staff=write
/// --allow user:reader=read`, which it stored only as ACLs. The expected answers are those that it gave.
#[test]
fn restricted_export_of_release_0_3_0_admits_the_same_people_after_a_recovery() {
    let cluster = start(&fixture("0.3.0-restricted.txz"), &["bucket", "kit"]);
    cluster.form().unwrap();
    let mut steps = vec![json!({ "command": "cluster recover --kit kit" })];
    for (user, reads, writes) in [("writer", true, true), ("reader", true, false), ("outsider", false, false)] {
        for (path, change) in [("/office", "create"), ("/office/note", "edit"), ("/office/note", "delete")] {
            let rows = json!([{ "action": "read", "allowed": reads }, { "action": change, "allowed": writes }]);
            steps.push(json!({ "command": format!("fs access {path} --user {user}"), "rows": rows }));
        }
    }
    run_steps(&cluster.cli(1), &cluster.path("n1"), &steps.into());
}

/// The directories of a fixture's lone node.
const LONE_NODE: [&str; 6] = ["bucket", "kit", "passphrase", "trees", "data", "volume"];

/// The latest release, whose nodes this tree must open.
const RELEASE: &str = env!("CARGO_PKG_VERSION");

#[test]
fn killed_node_of_the_latest_release_is_opened() {
    let cluster = start(&fixture(&format!("{RELEASE}.txz")), &LONE_NODE);
    cluster.wait_until_ready().unwrap();
    run_steps(&cluster.cli(1), &cluster.path("n1"), &steps_of(RELEASE)["node"]);
}

#[test]
fn killed_cluster_of_the_latest_release_is_opened() {
    let mut cluster = prepare_three(&fixture(&format!("{RELEASE}.txz")));
    for number in 1..=3 {
        cluster.node(number).start().unwrap();
    }
    cluster.wait_until_ready().unwrap();
    run_steps(&cluster.cli(1), cluster.dir(), &steps_of(RELEASE)["cluster"]);
}

fn steps_of(release: &str) -> Value {
    serde_json::from_slice(&fs::read(fixture(&format!("{release}.json"))).unwrap()).unwrap()
}

/// Returns the steps of release 0.4.0 under `key`, without the one that expects its format level.
fn steps_after_conversion(key: &str) -> Value {
    let all = steps_of("0.4.0");
    all[key].as_array().unwrap().iter().filter(|step| step["command"] != "cluster upgrade").cloned().collect()
}

/// Returns the files that decide which release opens a node, and what that finds in its Raft directory.
fn decisive_files(node: &Path) -> Vec<Vec<u8>> {
    let log = fs::read_dir(node.join("data/raft/log")).unwrap().map(|segment| segment.unwrap().path());
    let others = ["data/identity.toml", "data/raft/vote", "data/raft/state/CURRENT", "volume/volume"];
    others.map(|name| node.join(name)).into_iter().chain(log).map(|path| fs::read(path).unwrap()).collect()
}

#[test]
fn killed_node_of_release_0_4_0_is_converted() {
    let cluster = start(&fixture("0.4.0.txz"), &LONE_NODE);
    cluster.wait_until_ready().unwrap();
    let cli = cluster.cli(1);
    let dir = cluster.path("n1");
    assert_eq!(cli.json("cluster upgrade")["format_level"], types::encoding::FORMAT_LEVEL);
    run_steps(&cli, &dir, &steps_after_conversion("node"));

    // Release 0.4.0 opens only format 1 of the identity, and volumes up to version 2.
    assert!(fs::read_to_string(dir.join("data/identity.toml")).unwrap().starts_with("format = 2"));
    eventually("the volume's new version", || fs::read(dir.join("volume/volume")).unwrap()[4] == 3);
}

#[test]
fn killed_cluster_of_release_0_4_0_is_converted_once_all_its_nodes_have_started() {
    let mut cluster = prepare_three(&fixture("0.4.0.txz"));
    let before = decisive_files(&cluster.path("n1"));
    for number in [1, 2] {
        cluster.node(number).launch().unwrap();
    }
    let waits_for_third = |line: &str| line.contains("node n3 does not respond") && !line.contains("node n2");
    eventually("the first node to wait for the third", || cluster.node(1).log().lines().any(waits_for_third));
    cluster.node(1).kill().unwrap();
    assert!(decisive_files(&cluster.path("n1")) == before, "a majority has converted without the third node");

    for number in [1, 3] {
        cluster.node(number).start().unwrap();
    }
    cluster.wait_until_ready().unwrap();
    assert!(cluster.cli(1).rows("fs locks /locked").is_empty(), "a mount of the previous release has kept its session");

    // The log cannot rebuild this state, and the new node cannot replay it. Both must get a Raft snapshot.
    cluster.node(2).terminate(Duration::from_secs(60)).unwrap();
    // The node may have written a copy of the metadata by now, and would repair itself from that.
    let copy = cluster.path("n2/volume/metadata");
    if copy.exists() {
        fs::remove_dir_all(copy).unwrap();
    }
    fs::remove_dir_all(cluster.path("n2/data/raft/state")).unwrap();
    cluster.node(2).launch().unwrap();
    cluster.node(4).start().unwrap();
    cluster.join(4, 1).unwrap();
    eventually("equal digests", || {
        let digests: Vec<_> = cluster.nodes().iter().map(|node| node.metric("holdfast_raft_state_digest")).collect();
        digests.iter().all(|digest| digest.is_some() && *digest == digests[0])
    });
    for number in [2, 4] {
        assert!(cluster.node(number).metric("holdfast_raft_snapshots_installed_total") > Some(0), "node {number}");
    }
    run_steps(&cluster.cli(2), cluster.dir(), &steps_after_conversion("cluster"));
}

#[test]
fn older_nodes_are_refused_and_left_as_they_were() {
    for (archive, level) in [("0.2.0.txz", 1), ("0.3.0.txz", 2)] {
        let mut cluster = Cluster::prepare(1, &Programs::find().unwrap()).unwrap();
        let node = cluster.node(1);
        extract(&fixture(archive), node.dir(), &LONE_NODE);
        let before = decisive_files(node.dir());
        node.launch().unwrap();
        let mut status = None;
        eventually("the node to exit", || {
            status = node.exit_status().unwrap();
            status.is_some()
        });
        let log = node.log();
        assert_eq!(status.unwrap().code(), Some(64), "a service manager must not start it again: {log}");
        assert!(log.contains(&format!("at format level {level}")) && log.contains("release 0.4.0 first"), "{log}");
        assert_eq!(log.contains("run 0.3.0"), level == 1, "release 0.4.0 refuses level 1: {log}");
        assert!(decisive_files(node.dir()) == before, "{archive} has changed");
    }
}
