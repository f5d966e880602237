//! Volumes that return to their cluster, or serve its recovery (docs/protocols/storage-cluster.md#returning-volumes).

use std::fs;
use std::time::Duration;

use serde_json::Value;
use sim::cluster::patient::eventually;
use sim::cluster::{Cli, Cluster, simulate, sleep};

use super::runbooks::{corrupt_replica, form, shell, until_error};
use crate::support::runbooks::{blocks, start, stop};
use crate::support::{files_under, write_random};

const MIB: u64 = 1 << 20;
/// Short ticks end the quarantine of freed replicas soon.
const SHORT_TICKS: &str = "[sessions]\nlease_seconds = 30\n";

/// Starts four nodes, and forms a cluster of the first three.
fn three_of_four() -> Cluster {
    let cluster = Cluster::start_prepared(4, |node| node.configure(SHORT_TICKS).unwrap()).unwrap();
    form(&cluster);
    cluster
}

/// Writes a file of random bytes to the local tree.
fn write(cluster: &Cluster, name: &str, length: u64) {
    let path = cluster.path(&format!("tree/{name}"));
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    write_random(&path, length as usize);
}

fn put(cluster: &Cluster, node: usize, name: &str) {
    write(cluster, name, 50_000);
    cluster.cli(node).ok(&format!("fs put DIR/tree/{name} /tree/{name}"));
}

#[track_caller]
fn assert_readable(cluster: &Cluster, nodes: &[usize]) {
    let tree = cluster.path("tree");
    for &node in nodes {
        let copy = cluster.cli(node).download("fs get -r /tree");
        for path in files_under(&tree).into_iter().filter(|path| path.is_file()) {
            let read = fs::read(copy.join(path.strip_prefix(&tree).unwrap())).unwrap();
            assert!(read == fs::read(&path).unwrap(), "{} through node {node}", path.display());
        }
    }
}

#[track_caller]
fn until_status(cli: &Cli, what: &str, is_reached: impl Fn(&Value, &[Value]) -> bool) {
    let poll = |status: Value| status["nodes"].as_array().is_some_and(|nodes| is_reached(&status, nodes.as_slice()));
    eventually(what, || cli.run_json("cluster status").rows().into_iter().any(poll));
}

fn is_settled(status: &Value) -> bool {
    status["health"] == "healthy" && status["recovery"]["moving_groups"] == 0
}

/// Joins a node with the commands of the runbook.
fn join_again(cluster: &Cluster, node: usize) {
    let [join] = blocks("Intact disks");
    let token = cluster.cli(1).ok(&join[0].replace("holdfast ", ""));
    cluster.cli(node).ok(&join[1].replace("holdfast ", "").replace("TOKEN", token.trim()));
}

#[test]
fn second_survivor_brings_the_blocks_that_a_forced_cluster_lacks() {
    simulate(|| {
        let mut cluster = three_of_four();
        let survivor = cluster.cli(1);
        cluster.join(4, 1).unwrap();
        eventually("placement groups without the survivor", || {
            let nodes = survivor.rows("node list");
            let groups: Vec<_> = nodes.iter().map(|node| node["placement_groups"].as_u64().unwrap()).collect();
            groups[0] * 10 <= groups.iter().sum::<u64>() * 3
        });
        // Small files are placed by their directories.
        (0..96).for_each(|number| write(&cluster, &format!("{number}/file-{number}"), 10_000));
        survivor.ok("fs put -r DIR/tree /tree");
        until_status(&survivor, "all replicas", |status, _| is_settled(status));
        // The second survivor gets blocks of a session that the first never hears of.
        stop(&mut cluster, &[1]);
        write_random(&cluster.path("late"), 50_000);
        eventually("a write without the survivor", || cluster.cli(2).try_ok("fs put DIR/late /late").is_ok());
        (2..=4).for_each(|node| cluster.node(node).kill().unwrap());

        cluster.node(1).start_with(&["--force-new-cluster"]).unwrap();
        eventually("the forced cluster", || survivor.try_ok("fs ls /").is_ok());
        until_status(&survivor, "blocks to be reported as lost", |status, _| status["health"] == "unavailable");
        start(&mut cluster, &[2]);
        until_error(&cluster.cli(2), "restart holdfastd and join it again");
        stop(&mut cluster, &[2]);
        start(&mut cluster, &[2]);
        join_again(&cluster, 2);
        assert!(cluster.path("n2/data/former/raft").is_dir());

        until_status(&survivor, "all blocks", |status, nodes| status["health"] != "unavailable" && nodes.len() == 2);
        put(&cluster, 1, "after-1");
        put(&cluster, 2, "after-2");
        assert_readable(&cluster, &[1, 2]);
        survivor.ok("fsck");
    });
}

#[test]
fn volumes_outlive_the_data_directory_of_one_node_and_then_of_all() {
    simulate(|| {
        let mut cluster = three_of_four();
        let cli = cluster.cli(1);
        write(&cluster, "coded", 4 * MIB);
        write(&cluster, "replicated", 100_000);
        write(&cluster, "damaged", 100_000);
        cli.all_ok(&[
            "fs put -r DIR/tree /tree",
            "pool set default --erasure 2+1 --erasure-after 0s --erasure-without-backup",
        ]);
        until_status(&cli, "shards instead of replicas", |status, nodes| {
            is_settled(status) && nodes.iter().all(|node| node["block_bytes"].as_u64().unwrap() < 3 * MIB)
        });

        refuse_copy_of_live_volume(&cluster);
        stop(&mut cluster, &[4]);
        take_back_volume(&mut cluster);
        recover_from_volumes(&mut cluster);
    });
}

fn refuse_copy_of_live_volume(cluster: &Cluster) {
    let cli = cluster.cli(1);
    shell(&cli, &["mkdir -p n4/volume", "cp -r n2/volume/{volume,owner,segments} n4/volume"]);
    let token = cli.ok("cluster token");
    cluster.cli(4).fails(&format!("cluster join {}", token.trim()), "in use by node n2");
    assert_eq!(cli.rows("node list").len(), 3);
}

fn take_back_volume(cluster: &mut Cluster) {
    cluster.node(3).kill().unwrap();
    fs::remove_dir_all(cluster.path("n3/data")).unwrap();
    start(cluster, &[3]);
    cluster.cli(3).fails("cluster init --bootstrap-expect 1 --name other", "--reuse-volumes");
    // The leader may have been killed.
    eventually("a leader", || cluster.cli(1).try_ok("fs ls /").is_ok());
    join_again(cluster, 3);
    until_status(&cluster.cli(1), "the former node's removal", |status, nodes| is_settled(status) && nodes.len() == 3);
    let repaired = |what: &str| cluster.nodes()[2].metric(&format!("holdfast_node_repaired_{what}_total")).unwrap();
    assert!(repaired("replicas") > 0, "the blocks were not verified");
    assert_eq!(repaired("bytes"), 0, "the blocks were copied again");
    put(cluster, 3, "after-joining");
    assert_readable(cluster, &[1, 2, 3]);
}

fn recover_from_volumes(cluster: &mut Cluster) {
    let cli = cluster.cli(1);
    fs::create_dir(cluster.path("bucket")).unwrap();
    cli.add_site("file://DIR/bucket");
    cli.all_ok(&["policy create daily --site cloud /", "backup run daily"]);
    for node in 1..=3 {
        cluster.node(node).kill().unwrap();
        fs::remove_dir_all(cluster.path(&format!("n{node}/data"))).unwrap();
        corrupt_replica(cluster, node, "tree/damaged");
    }
    // The context of the lost cluster.
    drop(fs::remove_dir_all(cluster.path("home")));
    (1..=3).for_each(|node| cluster.node(node).start_with(&["--reuse-volumes"]).unwrap());
    form(cluster);
    let previous = [1, 2, 3].map(|node| cluster.path(&format!("n{node}/volume/previous")));
    assert!(previous.iter().all(|dir| dir.is_dir()));

    cli.finds("cluster recover --kit DIR/kit --instant", "omit --instant");
    let fetched = cli.json("cluster recover --kit DIR/kit")["bytes_fetched"].as_u64().unwrap();
    assert!((100_000..2 * MIB).contains(&fetched), "only the damaged file needs the site, not {fetched} bytes");
    // Each node that has blocks left sets or extends the hold.
    eventually("the remaining blocks to be released", || {
        cli.run("cluster holds --release volumes_reused");
        previous.iter().all(|dir| !dir.exists())
    });
    put(cluster, 2, "after-recovering");
    assert_readable(cluster, &[1, 2, 3]);
    cli.ok("fsck");
}

/// Gives a node a second disk, and stores files on both.
fn fill_two_disks(cluster: &Cluster, node: usize) {
    let cli = cluster.cli(node);
    fs::create_dir(cluster.path(&format!("n{node}/second"))).unwrap();
    cli.ok(&format!("disk add DIR/n{node}/second"));
    eventually("placement groups on every disk", || {
        cli.rows("disk list").iter().all(|disk| disk["placement_groups"].as_u64() > Some(16))
    });
    (0..12).for_each(|number| write(cluster, &format!("{number}/file"), 10_000));
    cli.ok("fs put -r DIR/tree /tree");
    until_status(&cli, "all replicas", |status, _| is_settled(status));
}

#[test]
fn disks_of_a_node_may_trade_mount_points() {
    simulate(|| {
        let mut cluster = Cluster::formed(1).unwrap();
        fill_two_disks(&cluster, 1);
        stop(&mut cluster, &[1]);
        shell(&cluster.cli(1), &["cd n1; mv volume first; mv second volume; mv first second"]);
        start(&mut cluster, &[1]);
        cluster.wait_until_ready().unwrap();
        assert_readable(&cluster, &[1]);

        // The disk that the node joined with is now in the directory that was added.
        cluster.cli(1).ok("disk remove n1 DIR/n1/second");
        eventually("the disk to be closed", || cluster.node(1).log().contains("closing retired volume"));
        stop(&mut cluster, &[1]);
        start(&mut cluster, &[1]);
        cluster.wait_until_ready().unwrap();
        assert_readable(&cluster, &[1]);
    });
}

#[test]
fn disk_that_was_forgotten_in_a_join_is_added_later() {
    simulate(|| {
        let mut cluster = Cluster::formed(3).unwrap();
        fill_two_disks(&cluster, 3);
        stop(&mut cluster, &[3]);
        fs::remove_dir_all(cluster.path("n3/data")).unwrap();
        start(&mut cluster, &[3]);
        join_again(&cluster, 3);
        // The balancer has time to react.
        sleep(Duration::from_secs(30));
        cluster.cli(3).ok("disk add DIR/n3/second");
        until_status(&cluster.cli(1), "the former node's removal", |status, nodes| {
            is_settled(status) && nodes.len() == 3
        });
        assert_eq!(cluster.cli(1).rows("disk list").len(), 4);
        assert_readable(&cluster, &[3]);
    });
}

#[test]
fn spent_token_points_to_the_unmounted_data_directory() {
    simulate(|| {
        let mut cluster = Cluster::start(2).unwrap();
        cluster.cli(1).ok("cluster init --bootstrap-expect 1");
        let token = cluster.cli(1).ok("cluster token");
        cluster.cli(2).ok(&format!("cluster join {}", token.trim()));
        stop(&mut cluster, &[2]);
        fs::rename(cluster.path("n2/data"), cluster.path("n2/unmounted")).unwrap();
        // The admin socket may open before the refusal.
        let _started = cluster.node(2).start_with(&["--join", token.trim()]);
        eventually("the node to exit", || !cluster.node(2).is_running());
        let failure = cluster.node(2).failure().unwrap().to_string();
        assert!(failure.contains("n2/data holds no member") && failure.contains("mount it"), "{failure}");

        shell(&cluster.cli(1), &["rm -r n2/data; mv n2/unmounted n2/data"]);
        cluster.node(2).start_with(&["--join", token.trim()]).unwrap();
        eventually("the node to serve", || cluster.cli(2).try_ok("fs ls /").is_ok());
    });
}
