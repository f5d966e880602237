//! Wrong clocks and clock jumps. Cluster time follows the leader's clock only in bounded steps
//! (docs/protocols/storage-cluster.md#cluster-time).

use std::fs;
use std::time::Duration;

use serde_json::Value;
use sim::cluster::patient::{eventually, wait_for};
use sim::cluster::{Cluster, simulate};

use crate::support::{cluster_with_clocks, snapshots};

const DEADLINE: Duration = Duration::from_secs(60);

#[test]
fn schedules_catch_up_once_after_downtime_and_survive_clock_jumps() {
    simulate(|| {
        let (mut cluster, clocks) = cluster_with_clocks();
        let cli = cluster.cli(1);
        let create = ["snapshot", "schedule", "create"];
        cli.ok(&[&create[..], &["yearly", "--schedule", "@every 366d", "--keep-last", "9"]].concat());
        cli.ok(&[&create[..], &["tick", "--schedule", "@every 1s"]].concat());
        // The fast schedule shows that the scheduler has run several times.
        let yearly_runs = || {
            let before = snapshots(&cli, "tick-").len();
            eventually("more ticks", || snapshots(&cli, "tick-").len() >= before + 3);
            snapshots(&cli, "yearly-").len()
        };
        assert_eq!(yearly_runs(), 0);

        (1..=3).for_each(|node| cluster.node(node).kill().unwrap());
        clocks.iter().for_each(|clock| clock.set_offset(2 * 366 * 24));
        (1..=3).for_each(|node| cluster.node(node).start().unwrap());
        assert_eq!(yearly_runs(), 1, "two slots were missed");

        clocks.iter().for_each(|clock| clock.set_offset(0));
        assert_eq!(yearly_runs(), 2, "schedules restart from a clock that was set back");
        clocks.iter().for_each(|clock| clock.set_offset(3 * 366 * 24));
        assert_eq!(yearly_runs(), 3);
        assert!(status(&cluster)["time_jump"].is_object());
    });
}

#[test]
fn run_that_catches_up_after_an_outage_has_the_right_date() {
    simulate(|| {
        let (mut cluster, clocks) = cluster_with_clocks();
        let cli = cluster.cli(1);
        cli.ok(&["snapshot", "schedule", "create", "daily", "--schedule", "@every 24h"]);
        cli.ok(&["snapshot", "create", "before"]);
        let is_recorded = |node| cluster.path(&format!("n{node}/data/clock.toml")).exists();
        eventually("the nodes to record that their clocks agree", || (1..=3).all(is_recorded));
        (1..=3).for_each(|node| cluster.node(node).kill().unwrap());
        clocks.iter().for_each(|clock| clock.set_offset(48));
        (1..=3).for_each(|node| cluster.node(node).start().unwrap());
        eventually("the missed run", || snapshots(&cli, "daily-").len() == 1);

        let created = |name: &str| -> jiff::Timestamp {
            cli.json(&["snapshot", "show", name])["created"].as_str().unwrap().parse().unwrap()
        };
        let hours = created(&snapshots(&cli, "daily-")[0]).duration_since(created("before")).as_hours();
        assert_eq!(hours, 48);
    });
}

fn status(cluster: &Cluster) -> Value {
    cluster.cli(1).json("cluster status")
}

/// Writes a file through each node and reads it through the next.
fn assert_files_work(cluster: &Cluster, label: &str) {
    let local = cluster.path("local");
    for node in 1..=3 {
        let path = format!("/{label}-{node}");
        let content = vec![node as u8; 300_000];
        fs::write(&local, &content).unwrap();
        cluster.cli(node).ok(&["fs", "put", &local.display().to_string(), &path]);
        assert!(cluster.cli(node % 3 + 1).bytes(&["fs", "cat", &path]) == content, "{path}");
    }
}

#[test]
fn clock_jump_is_reported_until_accepted() {
    simulate(|| {
        let (cluster, clocks) = cluster_with_clocks();
        assert_files_work(&cluster, "before");
        let before = status(&cluster);
        assert_eq!(before["time_jump"], Value::Null, "{before}");

        clocks.iter().for_each(|clock| clock.set_offset(3));
        assert_files_work(&cluster, "during");
        let during = status(&cluster);
        let from = during["time_jump"]["from"].as_str().unwrap();
        let leader_clock = during["time_jump"]["leader_clock"].as_str().unwrap();
        let state = during["state_time"].as_str().unwrap();
        assert!(from < state && state < leader_clock, "cluster time advances only by a bounded step: {during}");
        assert_eq!(during["ready"], true, "{during}");
        let text = cluster.cli(2).ok("cluster status");
        assert!(text.contains("holdfast cluster accept-time"), "{text}");

        cluster.cli(3).ok(&["cluster", "accept-time", leader_clock]);
        let after = status(&cluster);
        assert_eq!(after["time_jump"], Value::Null, "{after}");
        assert!(after["state_time"].as_str().unwrap() >= leader_clock, "{after}");
        assert_files_work(&cluster, "after");
        assert_eq!(status(&cluster)["time_jump"], Value::Null);
    });
}

#[test]
fn only_the_leaders_clock_causes_a_jump_and_correction_clears_it() {
    simulate(|| {
        let (cluster, clocks) = cluster_with_clocks();
        let leader = |status: &Value| status["leader"].as_u64().unwrap() as usize;
        let first_leader = leader(&status(&cluster));
        let clock_of = |node: usize| &clocks[node - 1];
        clock_of(first_leader % 3 + 1).set_offset(5);
        clock_of((first_leader + 1) % 3 + 1).set_offset(-5);
        assert_files_work(&cluster, "others");
        let now = status(&cluster);
        assert!(leader(&now) != first_leader || now["time_jump"].is_null(), "{now}");

        clocks.iter().for_each(|clock| clock.set_offset(5));
        assert_files_work(&cluster, "leader");
        assert!(status(&cluster)["time_jump"].is_object());
        clocks.iter().for_each(|clock| clock.set_offset(0));
        wait_for("the jump to clear", DEADLINE, || {
            assert_files_work(&cluster, "right");
            let now = status(&cluster);
            if now["time_jump"].is_null() { Ok(()) } else { Err(now.to_string()) }
        })
        .unwrap();
    });
}
