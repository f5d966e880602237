//! A cluster that grows, heals and shrinks by itself.

use std::fs;
use std::time::Duration;

use serde_json::Value;
use testkit::cluster::{Cli, Cluster, wait_for};

const DEADLINE: Duration = Duration::from_mins(3);
/// Small files are placed by directory, so these spread over the placement groups.
const DIRECTORIES: u64 = 256;
const FILE_BYTES: u64 = 16 << 10;
const TOTAL: u64 = DIRECTORIES * FILE_BYTES;
/// The capacity of each node.
const CAPACITY: u64 = 2 << 30;

fn number(value: &Value) -> u64 {
    value.as_u64().unwrap()
}

fn wait_for_status(cli: &Cli, what: &str, is_reached: impl Fn(&Value) -> bool) -> Value {
    let probe = || {
        let status = cli.json("cluster status");
        if is_reached(&status) {
            return Ok(status);
        }
        // Each status starts a process and queries all nodes.
        std::thread::sleep(Duration::from_millis(250));
        Err(status.to_string())
    };
    wait_for(what, DEADLINE, probe).unwrap()
}

/// Waits until nothing moves and the online nodes store `replicas` copies of the data. Returns the bytes of each node.
fn settle(cli: &Cli, replicas: u64) -> Vec<u64> {
    let stored = |status: &Value| -> Vec<u64> {
        status["nodes"].as_array().unwrap().iter().map(|node| number(&node["block_bytes"])).collect()
    };
    stored(&wait_for_status(cli, "the replicas to settle", |status| {
        let is_exact = (replicas * TOTAL..replicas * TOTAL * 102 / 100).contains(&stored(status).iter().sum());
        status["health"] == "healthy" && status["recovery"]["moving_groups"] == 0 && is_exact
    }))
}

/// Returns the bytes that the nodes have fetched from each other.
fn copied(cluster: &mut Cluster, nodes: &[usize]) -> u64 {
    nodes.iter().map(|&node| cluster.node(node).metric("holdfast_node_repaired_bytes_total").unwrap()).sum()
}

fn write_tree(cluster: &Cluster) {
    let seed = testkit::seed();
    for directory in 0..DIRECTORIES {
        let directory = cluster.path(&format!("tree/{directory}"));
        let mut content = vec![0; FILE_BYTES as usize];
        seed.fill(&mut content);
        fs::create_dir_all(&directory).unwrap();
        fs::write(directory.join("file"), content).unwrap();
    }
    cluster.cli(1).ok(&["fs", "put", "-r", cluster.path("tree").to_str().unwrap(), "/tree"]);
}

fn assert_tree_is_intact(cluster: &Cluster, copy: &str) {
    cluster.cli(1).ok(&["fs", "get", "-r", "/tree", cluster.path(copy).to_str().unwrap()]);
    for directory in 0..DIRECTORIES {
        let read = |tree: &str| fs::read(cluster.path(&format!("{tree}/{directory}/file"))).unwrap();
        assert!(read(copy) == read("tree"), "directory {directory} differs");
    }
    cluster.cli(1).ok("fsck");
}

#[test]
fn one_node_grows_heals_and_shrinks() {
    let limit = format!("[blocks]\ncapacity_mib = {}\n", CAPACITY >> 20);
    let mut cluster = Cluster::start_prepared(4, |node| node.configure(&limit).unwrap()).unwrap();
    let cli = cluster.cli(1);
    cli.json("cluster init --bootstrap-expect 1");
    cli.json("cluster status --wait");
    write_tree(&cluster);

    [2, 3].into_iter().for_each(|node| cluster.join(node, 1).unwrap());
    settle(&cli, 3);
    assert_eq!(cli.json("pool show default")["replicas"], 3);
    assert_eq!(cli.json("fs df")["capacity_bytes"], CAPACITY);

    let before = copied(&mut cluster, &[1, 2, 3]);
    cluster.join(4, 1).unwrap();
    wait_for_status(&cli, "data on the new node", |status| status["nodes"][3]["block_bytes"].as_u64() > Some(0));
    let held = settle(&cli, 3)[3];
    let share = 3 * TOTAL / 4;
    let moved = copied(&mut cluster, &[1, 2, 3, 4]) - before;
    assert!(held.abs_diff(share) <= share * 15 / 100 && moved <= share * 13 / 10, "{held} and {moved} for {share}");
    assert_eq!(cli.json("fs df")["capacity_bytes"], 4 * CAPACITY / 3);

    drain_and_resume(&cli, share);
    heal(&mut cluster);
    assert_tree_is_intact(&cluster, "healed");

    cli.json("pool set default --replicas 1");
    settle(&cli, 1);
    replace_disk(&cluster);
    assert_tree_is_intact(&cluster, "shrunk");
    assert!(cli.run("pool set default --replicas 4").text().contains("needs 4 nodes for its replicas, but has 3"));
    assert_eq!(cli.run("cluster status --check").code, Some(1));

    [3, 4].into_iter().for_each(|node| cluster.node(node).kill().unwrap());
    let status = wait_for_status(&cli, "the loss of quorum", |status| status["health"] == "unavailable");
    assert!(status["ready"] == false && status["alerts"].to_string().contains("No quorum"), "{status}");
}

/// Empties node 4, and lets it take its share again.
fn drain_and_resume(cli: &Cli, share: u64) {
    let held = |status: &Value| status["nodes"][3]["block_bytes"].as_u64();
    cli.ok("node drain n4");
    wait_for_status(cli, "an empty node", |status| held(status) == Some(0));
    cli.ok("node resume n4");
    wait_for_status(cli, "data on the resumed node", |status| held(status) > Some(share / 2));
    settle(cli, 3);
}

/// Gives node 1 a new disk, and retires its old one.
fn replace_disk(cluster: &Cluster) {
    let cli = cluster.cli(1);
    fs::create_dir(cluster.path("new-disk")).unwrap();
    cli.all_ok(&["disk add DIR/new-disk", "disk remove n1 DIR/n1/volume"]);
    let disks: Vec<_> = cli.rows("disk list").into_iter().filter(|disk| disk["name"] == "n1").collect();
    assert!(disks.len() == 1 && disks[0]["directory"].as_str().unwrap().ends_with("/new-disk"), "{disks:?}");
    settle(&cli, 1);
}

/// Kills node 2, whose replicas are rebuilt on the others, but only after the timeout.
fn heal(cluster: &mut Cluster) {
    let cli = cluster.cli(1);
    let survivors = [1, 3, 4];
    let volumes = cli.json("pool show default")["volumes"].clone();
    let lost = number(&volumes[1]["data_bytes"]);
    let before = copied(cluster, &survivors);
    cluster.node(2).kill().unwrap();
    let status = wait_for_status(&cli, "a degraded cluster", |status| status["health"] == "degraded");
    assert_eq!(status["recovery"]["under_replicated_bytes"], lost, "{status}");
    cli.exits(1, "status").assert_stdout("n2 is unreachable").assert_stdout("under-replicated");
    assert_eq!(copied(cluster, &survivors), before);

    cli.json("pool set default --replicas 3 --down-timeout 1s");
    wait_for_status(&cli, "the rebuild", |status| status["recovery"]["under_replicated_bytes"] == 0);
    // A survivor that is slow to respond must not count as lost.
    cli.json("pool set default --down-timeout 10m");
    settle(&cli, 3);
    let rebuilt = copied(cluster, &survivors) - before;
    assert!((lost..lost * 11 / 10).contains(&rebuilt), "{rebuilt} for {lost}");
}
