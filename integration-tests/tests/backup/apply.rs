//! Unattended operation of a cluster configured with `holdfast apply`.

use std::fs;
use std::time::Duration;

use serde_json::Value;
use testkit::cloud::{Action, FaultProxy, ObjectStore, Request};
use testkit::cluster::{Cli, Cluster, eventually};
use testkit::compare::{CompareOptions, compare};
use testkit::tree::{TreeOptions, make};

use crate::support::snapshots;

const FILE: &str = r#"[policy.p]
site = "cloud"
paths = ["/"]
schedule = "@every 3s"

[snapshot_schedule.s]
schedule = "@every 2s"

[site.cloud]
passphrase_file = "passphrase"
kit = "kit"
"#;

/// Writes the file and its passphrase, and returns the file's path.
fn write_file(cluster: &Cluster, text: &str) -> String {
    fs::write(cluster.path("passphrase"), "correct horse battery staple").unwrap();
    fs::write(cluster.path("backup.toml"), text).unwrap();
    cluster.path("backup.toml").display().to_string()
}

/// Returns the 1-based index of the node with this ID. Nodes join in order.
fn node_number(cli: &Cli, id: &Value) -> usize {
    let status = cli.json("cluster status");
    1 + status["nodes"].as_array().unwrap().iter().position(|node| node["node"] == *id).unwrap()
}

fn newest_job(cli: &Cli) -> Value {
    cli.rows("job list --kind backup").into_iter().next().unwrap_or_default()
}

#[test]
fn scheduled_backups_reach_s3_through_failovers_and_restore_without_the_cluster() {
    let Some(store) = ObjectStore::s3() else { return };
    let mut cluster = Cluster::formed(3).unwrap();
    let proxy = FaultProxy::start(&store.endpoint);
    let cli = cluster.cli_without_cluster().clone();
    let tree = cluster.path("tree");
    let seed = testkit::seed();
    fs::create_dir(&tree).unwrap();
    let put = |name: &str| {
        make(&tree.join(name), TreeOptions { entries: 100, bytes_max: 4 << 20 }, &seed.child(name)).unwrap();
        cli.ok(&["fs", "put", "-r", tree.join(name).to_str().unwrap(), &format!("/{name}")]);
    };
    put("first");

    // Stalled uploads keep the first job open until its coordinator is dead.
    let is_upload = |request: &Request| request.method == "PUT" && request.target.contains("/objects/");
    proxy.set(move |request| if is_upload(request) { Action::Delay(Duration::from_secs(15)) } else { Action::Forward });
    let site = format!("url = {:?}\nendpoint = {:?}\nallow_http = true\n", store.url("nas"), proxy.endpoint());
    let file = write_file(&cluster, &format!("{FILE}{site}"));
    cli.clone().with_variables(&store.variables).ok(&["apply", "-f", &file]);
    eventually("an upload", || proxy.take_requests().iter().any(is_upload));
    let interrupted = newest_job(&cli);
    let coordinator = node_number(&cli, &interrupted["coordinator"]);
    cluster.node(coordinator).kill().unwrap();
    proxy.set(|_| Action::Forward);
    let resumed = cli.json(&["job", "wait", interrupted["job"].as_str().unwrap()]);
    assert!(resumed["phase"] == "succeeded" && resumed["coordinator"] != interrupted["coordinator"], "{resumed}");
    assert!(cli.run("status").stderr.contains("node_down"));
    cluster.node(coordinator).start().unwrap();
    eventually("a healthy status", || cli.try_ok("status").is_ok());

    let leader = node_number(&cli, &cli.json("cluster status")["leader"]);
    cluster.node(leader).kill().unwrap();
    put("second");
    let backup = newest_job(&cli)["backup"].as_u64();
    let taken = snapshots(&cli, "s-").len();
    eventually("a later backup", || cli.json("policy show p")["last_backup"].as_u64() > backup);
    eventually("a later snapshot", || snapshots(&cli, "s-").len() > taken);
    // Names end in HHMMSSZ.
    let slot = |name: &String| name.rsplit_once('T').unwrap().1.strip_suffix('Z').unwrap().parse::<u32>().unwrap() / 2;
    let names = snapshots(&cli, "s-");
    assert!(names.windows(2).all(|pair| slot(&pair[0]) != slot(&pair[1])), "a slot ran twice: {names:?}");

    let second = leader % 3 + 1;
    let last = (leader + 1) % 3 + 1;
    eventually("a quorum", || cluster.node(last).metric("holdfast_cluster_has_quorum") == Some(1));
    cluster.node(second).kill().unwrap();
    eventually("no quorum", || cluster.node(last).metric("holdfast_cluster_has_quorum") == Some(0));
    cluster.destroy().unwrap();
    fs::remove_dir_all(cluster.path("home")).unwrap();
    let kit = cluster.path("kit");
    let restored = cluster.path("restored");
    let restore = ["restore", "--kit", kit.to_str().unwrap(), restored.to_str().unwrap()];
    cli.clone().with_variables(&store.variables).ok(&restore);
    for name in ["first", "second"] {
        assert_eq!(compare(&tree.join(name), &restored.join(name), CompareOptions::default()).unwrap().differences, []);
    }
}
