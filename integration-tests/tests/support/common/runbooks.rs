//! Reads the commands of docs/runbooks.md, and brings a cluster into the states that they deal with.

use std::fs;
use std::time::Duration;

use super::patient::wait_for;
use super::{Cli, Cluster, Webhook};

const RUNBOOKS: &str = include_str!("../../../../docs/runbooks.md");
pub const DEADLINE: Duration = Duration::from_mins(2);

/// Returns the code blocks of a runbook, without comments.
pub fn blocks<const N: usize>(heading: &str) -> [Vec<&'static str>; N] {
    let section = RUNBOOKS.split("\n## ").find(|section| section.starts_with(heading)).unwrap();
    let code = |line: &'static str| line.split(" # ").next().map(str::trim).filter(|line| !line.is_empty());
    let blocks = section.split("```").skip(1).step_by(2).map(|block| block.lines().skip(1).filter_map(code).collect());
    blocks.collect::<Vec<_>>().try_into().unwrap()
}

pub fn stop(cluster: &mut Cluster, nodes: &[usize]) {
    for node in nodes {
        cluster.node(*node).terminate(DEADLINE).unwrap();
    }
}

pub fn start(cluster: &mut Cluster, nodes: &[usize]) {
    nodes.iter().for_each(|node| cluster.node(*node).start().unwrap());
}

#[track_caller]
pub fn assert_stored(cli: &Cli, name: &str) {
    assert!(cli.bytes(&format!("fs cat /{name}")) == fs::read(cli.dir().join(name)).unwrap(), "{name}");
}

pub fn until_healthy(cli: &Cli, names: &[&str]) {
    let poll = || {
        let nodes = cli.run_json("node list").rows();
        let status = cli.run_json("cluster status").rows();
        let has_nodes = nodes.iter().map(|node| node["name"].as_str().unwrap()).eq(names.iter().copied());
        let is_healthy = status.iter().any(|status| status["health"] == "healthy");
        if has_nodes && is_healthy { Ok(()) } else { Err(format!("{status:?}")) }
    };
    wait_for("a healthy cluster", DEADLINE, poll).unwrap();
}

/// Waits until so many volumes have a current copy of the metadata.
#[track_caller]
pub fn until_copies(cli: &Cli, count: u64) {
    let poll = || {
        let status = cli.run_json("cluster status").rows().pop().unwrap_or_default();
        if status["survival"]["metadata_copies"] == count { Ok(()) } else { Err(status) }
    };
    wait_for(&format!("{count} copies"), DEADLINE, poll).unwrap();
}

/// Gives a cluster what the runbook "A full cluster" names, and a webhook.
pub fn prepare_to_fill(cli: &Cli) -> Webhook {
    fs::create_dir(cli.dir().join("bucket")).unwrap();
    cli.add_site("file://DIR/bucket");
    cli.all_ok(&["fs mkdir /home /scratch", "policy create daily --site cloud /home"]);
    Webhook::subscribe(cli, "hook")
}
