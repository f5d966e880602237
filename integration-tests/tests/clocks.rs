//! Clocks that are wrong, and clocks that are set while the nodes run (rule P2).

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;
use testkit::cluster::{Cluster, Daemon, wait_for};

use crate::schedules::{eventually, snapshots};

const DEADLINE: Duration = Duration::from_secs(60);

/// The wall clock of a node, which the library libfaketime shows to its process.
struct WallClock {
    setting: PathBuf,
}

impl WallClock {
    fn of(node: &mut Daemon, library: &Path) -> Self {
        let clock = Self { setting: node.dir().join("clock") };
        clock.set_off(0);
        node.set_variable("LD_PRELOAD", library);
        node.set_variable("FAKETIME_TIMESTAMP_FILE", &clock.setting);
        node.set_variable("FAKETIME_NO_CACHE", "1");
        // A clock that is set does not change how long anything takes.
        node.set_variable("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        node.set_variable("NO_FAKE_STAT", "1");
        clock
    }

    /// Sets it so many hours off the true time.
    fn set_off(&self, hours: i32) {
        let new = self.setting.with_extension("new");
        fs::write(&new, format!("{hours:+}h\n")).unwrap();
        fs::rename(new, &self.setting).unwrap();
    }
}

/// Three nodes with clocks of their own, unless this machine cannot give them any.
fn cluster_with_clocks() -> Option<(Cluster, Vec<WallClock>)> {
    let dirs = fs::read_dir("/usr/lib").unwrap().map(|entry| entry.unwrap().path());
    let Some(library) = dirs.map(|dir| dir.join("faketime/libfaketimeMT.so.1")).find(|path| path.exists()) else {
        testkit::skip("libfaketime is not installed");
        return None;
    };
    let mut clocks = Vec::new();
    let mut cluster = Cluster::start_prepared(3, |node| clocks.push(WallClock::of(node, &library))).unwrap();
    // The library leaves them behind when a process is killed. Those that run have them open.
    for pid in (1..=3).filter_map(|node| cluster.node(node).pid()) {
        let _not_made = fs::remove_file(format!("/dev/shm/faketime_shm_{pid}"));
        let _not_made = fs::remove_file(format!("/dev/shm/sem.faketime_sem_{pid}"));
    }
    cluster.form().unwrap();
    Some((cluster, clocks))
}

#[test]
fn schedules_catch_up_once_after_downtime_and_survive_clock_jumps() {
    let Some((mut cluster, clocks)) = cluster_with_clocks() else { return };
    let cli = cluster.cli(1);
    let create = ["snapshot", "schedule", "create"];
    cli.ok(&[&create[..], &["yearly", "--schedule", "@every 366d", "--keep-last", "9"]].concat()).unwrap();
    cli.ok(&[&create[..], &["tick", "--schedule", "@every 1s"]].concat()).unwrap();
    // The fast schedule shows that the scheduler has had several turns.
    let yearly_runs = || {
        let before = snapshots(&cli, "tick-").len();
        eventually("more ticks", || snapshots(&cli, "tick-").len() >= before + 3);
        snapshots(&cli, "yearly-").len()
    };
    assert_eq!(yearly_runs(), 0);

    (1..=3).for_each(|node| cluster.node(node).kill().unwrap());
    clocks.iter().for_each(|clock| clock.set_off(2 * 366 * 24));
    (1..=3).for_each(|node| cluster.node(node).start().unwrap());
    assert_eq!(yearly_runs(), 1, "two slots were missed");

    clocks.iter().for_each(|clock| clock.set_off(0));
    assert_eq!(yearly_runs(), 2, "schedules restart from a clock that was set back");
    clocks.iter().for_each(|clock| clock.set_off(3 * 366 * 24));
    assert_eq!(yearly_runs(), 3);
    assert!(status(&cluster)["time_jump"].is_object());
}

fn status(cluster: &Cluster) -> Value {
    cluster.cli(1).json(&["cluster", "status"]).unwrap()
}

/// Puts a file through each node, and reads it through the next one.
fn assert_files_work(cluster: &Cluster, label: &str) {
    let local = cluster.path("local");
    for node in 1..=3 {
        let (path, content) = (format!("/{label}-{node}"), vec![node as u8; 300_000]);
        fs::write(&local, &content).unwrap();
        cluster.cli(node).ok(&["fs", "put", &local.display().to_string(), &path]).unwrap();
        assert!(cluster.cli(node % 3 + 1).ok(&["fs", "cat", &path]).unwrap() == content, "{path}");
    }
}

#[test]
fn clocks_that_are_set_while_a_cluster_runs_are_shown_until_an_admin_accepts_the_time() {
    let Some((cluster, clocks)) = cluster_with_clocks() else { return };
    assert_files_work(&cluster, "before");
    let before = status(&cluster);
    assert_eq!(before["time_jump"], Value::Null, "{before}");

    clocks.iter().for_each(|clock| clock.set_off(3));
    assert_files_work(&cluster, "during");
    let during = status(&cluster);
    let (from, shown) = (during["time_jump"]["from"].as_str().unwrap(), during["time_jump"]["shown"].as_str().unwrap());
    let state = during["state_time"].as_str().unwrap();
    assert!(from < state && state < shown, "only a little of the jump is taken: {during}");
    assert_eq!(during["ready"], true, "{during}");
    let said = String::from_utf8(cluster.cli(2).ok(&["cluster", "status"]).unwrap()).unwrap();
    assert!(said.contains("holdfast cluster accept-time"), "{said}");

    cluster.cli(3).ok(&["cluster", "accept-time", shown]).unwrap();
    let after = status(&cluster);
    assert_eq!(after["time_jump"], Value::Null, "{after}");
    assert!(after["state_time"].as_str().unwrap() >= shown, "{after}");
    assert_files_work(&cluster, "after");
    assert_eq!(status(&cluster)["time_jump"], Value::Null);
}

#[test]
fn a_wrong_clock_matters_while_its_node_leads_and_is_forgotten_once_it_is_right() {
    let Some((cluster, clocks)) = cluster_with_clocks() else { return };
    let leader = |status: &Value| status["leader"].as_u64().unwrap() as usize;
    let leads = leader(&status(&cluster));
    let clock_of = |node: usize| &clocks[node - 1];
    clock_of(leads % 3 + 1).set_off(5);
    clock_of((leads + 1) % 3 + 1).set_off(-5);
    assert_files_work(&cluster, "others");
    let now = status(&cluster);
    assert!(leader(&now) != leads || now["time_jump"].is_null(), "{now}");

    clocks.iter().for_each(|clock| clock.set_off(5));
    assert_files_work(&cluster, "leader");
    assert!(status(&cluster)["time_jump"].is_object());
    clocks.iter().for_each(|clock| clock.set_off(0));
    wait_for("the end of the jump", DEADLINE, || {
        assert_files_work(&cluster, "right");
        let now = status(&cluster);
        if now["time_jump"].is_null() { Ok(()) } else { Err(now.to_string()) }
    })
    .unwrap();
}
