//! Growing and shrinking a cluster, failure detection, maintenance, disks and certificate renewal
//! (docs/protocols/storage-cluster.md#failure-detection).

use std::fs;
use std::time::Duration;

use serde_json::Value;
use sim::cluster::patient::wait_for;
use sim::cluster::{Cli, Cluster, simulate, sleep};

const DEADLINE: Duration = Duration::from_mins(2);

/// Waits until the rows that a listing prints satisfy `condition`, and returns them.
fn until(cli: &Cli, line: &str, what: &str, condition: impl Fn(&[Value]) -> bool) -> Vec<Value> {
    let poll = || {
        let rows = cli.run_json(line).rows();
        if !rows.is_empty() && condition(&rows) { Ok(rows) } else { Err(Value::Array(rows)) }
    };
    wait_for(what, DEADLINE, poll).unwrap()
}

fn voters(nodes: &[Value]) -> usize {
    nodes.iter().filter(|node| node["role"] == "voter" || node["role"] == "leader").count()
}

fn until_healthy(cli: &Cli) {
    until(cli, "cluster status", "health", |status| status[0]["health"] == "healthy");
}

/// Creates a cluster on the first node, and stores files in enough directories to use many placement groups.
fn create(cluster: &Cluster) {
    cluster.cli(1).ok("cluster init --bootstrap-expect 1");
    cluster.cli(1).ok("cluster status --wait");
    let seed = testkit::seed();
    let mut content = vec![0; 100_000];
    for number in 0..16 {
        seed.fill(&mut content);
        fs::create_dir_all(cluster.path(&format!("tree/{number}"))).unwrap();
        fs::write(cluster.path(&format!("tree/{number}/file")), &content).unwrap();
    }
    cluster.cli(1).ok(&format!("fs put -r {} /tree", cluster.path("tree").display()));
}

fn assert_intact(cluster: &Cluster, through: usize) {
    for number in 0..16 {
        let read = cluster.cli(through).bytes(&format!("fs cat /tree/{number}/file"));
        assert!(read == fs::read(cluster.path(&format!("tree/{number}/file"))).unwrap(), "file {number}");
    }
    cluster.cli(through).ok("fsck");
}

fn until_told_of_removal(cluster: &Cluster, node: usize) {
    let poll = || {
        let stderr = cluster.cli(node).run("node list").stderr;
        if stderr.contains("has been removed") { Ok(()) } else { Err(stderr) }
    };
    wait_for("the node to learn of its removal", DEADLINE, poll).unwrap();
}

/// Asks two of three voters to enter maintenance at the same time, and returns them to service.
fn assert_only_one_may_stop(cluster: &Cluster) {
    let ask = |node| cluster.cli(node).start(&format!("node maintenance n{node}"));
    for _ in 0..3 {
        let admitted = [2, 3].map(ask).map(|command| command.wait(DEADLINE).unwrap().code == Some(0));
        assert_ne!(admitted, [true, true]);
        cluster.cli(1).ok("node resume n2");
        cluster.cli(1).ok("node resume n3");
    }
}

#[test]
fn lost_node_is_replaced_unless_it_is_in_maintenance() {
    simulate(|| {
        let mut cluster = Cluster::start(4).unwrap();
        create(&cluster);
        let cli = cluster.cli(1);
        [2, 3].into_iter().for_each(|node| cluster.join(node, 1).unwrap());
        until(&cli, "node list", "three voters", |nodes| voters(nodes) == 3);
        cluster.join(4, 1).unwrap();
        until_healthy(&cli);
        assert_only_one_may_stop(&cluster);
        wait_for("maintenance", DEADLINE, || cli.try_ok("node maintenance n3")).unwrap();
        cli.fails("node maintenance n2", "no quorum");
        cluster.node(3).kill().unwrap();
        cli.ok("pool set default --down-timeout 1s");

        // It is down only after two seconds of agreement, so the timeout has passed.
        until(&cli, "node list", "the node to be down", |nodes| nodes[2]["health"] == "down");
        assert_intact(&cluster, 1);
        let node = &cli.run_json("node list").rows()[2];
        assert!(node["health"] == "down" && node["role"] == "voter" && node["placement_groups"] != 0, "{node}");

        cli.ok("node resume n3");
        let is_replaced =
            |node: &Value| node["health"] == "out" && node["role"] == "learner" && node["placement_groups"] == 0;
        until(&cli, "node list", "the node to be replaced", |nodes| is_replaced(&nodes[2]) && voters(nodes) == 3);
        wait_for("the new voter to have the CA key", DEADLINE, || cluster.cli(4).try_ok("cluster token")).unwrap();
        cli.ok("pool set default --down-timeout 5s");
        cluster.node(3).start().unwrap();
        until(&cli, "node list", "the node to return", |nodes| {
            nodes[2]["health"] == "up" && nodes[2]["placement_groups"] != 0
        });

        // The newest node, whose ID is the highest ever assigned, is removed while it is dead.
        until_healthy(&cli);
        cluster.node(4).kill().unwrap();
        cli.ok("node remove n4");
        cluster.node(4).start().unwrap();
        until_told_of_removal(&cluster, 4);
        until_healthy(&cli);
        assert_intact(&cluster, 3);
    });
}

#[test]
fn cluster_grows_from_one_node_to_five_and_back() {
    simulate(|| {
        let mut cluster = Cluster::start(5).unwrap();
        create(&cluster);
        cluster.cli(1).fails("node remove n1", "needed for quorum");
        cluster.cli(1).fails("node maintenance n1", "no quorum");
        for (nodes, expected) in [([2, 3], 3), ([4, 5], 5)] {
            nodes.into_iter().for_each(|node| cluster.join(node, 1).unwrap());
            let has_data = |node: &Value| node["placement_groups"] != 0;
            until(&cluster.cli(1), "node list", "more voters", |nodes| {
                voters(nodes) == expected && nodes.iter().all(has_data)
            });
        }

        // The first node is the leader, unless the machine is overloaded. It is removed through its own socket.
        assert_eq!(cluster.cli(1).ok("node remove n1"), "node n1 has been removed\n");
        until_told_of_removal(&cluster, 1);
        assert!(!cluster.path("n1/data/keystore/authority.key").exists());
        cluster.node(1).kill().unwrap();
        cluster.node(1).start().unwrap();
        until_told_of_removal(&cluster, 1);

        let cli = cluster.cli(5);
        until(&cli, "node list", "three voters", |nodes| nodes.len() == 4 && voters(nodes) == 3);
        cli.ok("node drain n2");
        until(&cli, "node list", "an empty learner", |nodes| {
            nodes[0]["role"] == "learner" && nodes[0]["placement_groups"] == 0
        });
        cli.fails("node drain n3", "needs 3 nodes");
        cli.ok("pool set default --replicas 1");
        for node in [2, 3, 4] {
            cli.ok(&format!("node remove n{node}"));
            cluster.node(node).kill().unwrap();
        }
        assert_eq!(cli.run_json("node list").rows().len(), 1);
        assert_intact(&cluster, 5);
        cli.ok("cluster token");
        assert_eq!(cli.ok("audit").matches("node.remove").count(), 4);
    });
}

#[test]
fn disks_are_added_and_retired_and_certificates_renewed() {
    simulate(|| {
        const LIFETIME: Duration = Duration::from_secs(6);
        let mut cluster = Cluster::start_prepared(2, |node| {
            let path = node.dir().join("holdfastd.toml");
            let setting = format!("[network]\ncertificate_seconds = {}\n", LIFETIME.as_secs());
            fs::write(&path, fs::read_to_string(&path).unwrap().replace("[network]\n", &setting)).unwrap();
        })
        .unwrap();
        create(&cluster);
        let cli = cluster.cli(1);
        cli.ok("pool set default --replicas 1");
        let old = cluster.path("n1/volume");
        let new = cluster.path("new");
        let add = format!("disk add {}", new.display());
        let retire = format!("disk remove n1 {}", old.display());
        cli.fails(&retire, "last disk");
        cli.fails(&add, "cannot use");
        cli.fails(&format!("disk add {}", cluster.path("tree").display()), "not empty");
        fs::create_dir(&new).unwrap();
        cli.ok(&add);
        cli.ok(&retire);
        assert_eq!(cli.run_json("disk list").rows().len(), 1);
        wait_for("the disk to be closed", DEADLINE, || {
            cluster.node(1).log().find("closing retired volume").ok_or("open")
        })
        .unwrap();

        cluster.join(2, 1).unwrap();
        until(&cli, "node list", "data on both nodes", |nodes| {
            nodes.iter().all(|node| node["block_bytes"].as_u64() > Some(0))
        });
        for node in [1, 2] {
            let renewed =
                || cluster.node(node).log().matches("renewed the node's certificate").nth(2).map(drop).ok_or("not yet");
            wait_for("three renewals", DEADLINE, renewed).unwrap();
        }
        cluster.node(2).kill().unwrap();
        cli.fails("node remove n2", "--accept-loss");

        // Both certificates expire while the cluster is off.
        cluster.node(1).kill().unwrap();
        fs::remove_dir_all(&old).unwrap();
        sleep(LIFETIME + Duration::from_secs(1));
        [1, 2].into_iter().for_each(|node| cluster.node(node).start().unwrap());
        for node in [1, 2] {
            until(&cluster.cli(node), "disk list", "both disks", |disks| {
                disks.iter().all(|disk| disk["state"] == "ok")
            });
        }
        until_healthy(&cli);
        assert_intact(&cluster, 2);

        cluster.node(2).kill().unwrap();
        cli.ok("node remove n2 --accept-loss");
        cli.ok(&format!("fs put -r {} /again", cluster.path("tree").display()));

        fs::remove_file(new.join("volume")).unwrap();
        until(&cli, "disk list", "the deleted volume to fail", |disks| disks.iter().all(|disk| disk["state"] != "ok"));
    });
}
