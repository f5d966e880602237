//! Node crashes, shutdowns and restarts.

use std::fs;
use std::time::Duration;

use sim::cluster::patient::wait_for;
use sim::cluster::{Cluster, simulate};

const RECOVERY_DEADLINE: Duration = Duration::from_secs(60);

/// Writes a multi-block file and returns its contents.
fn put_file(cluster: &Cluster, node: usize, path: &str) -> Vec<u8> {
    let bytes = vec![path.len() as u8; 5_000_000];
    let local = cluster.path("local");
    fs::write(&local, &bytes).unwrap();
    cluster.cli(node).ok(&["fs", "put", &local.display().to_string(), path]);
    bytes
}

fn read_with_retry(cluster: &Cluster, node: usize, path: &str) -> Vec<u8> {
    wait_for("a readable file", RECOVERY_DEADLINE, || cluster.cli(node).try_ok(&["fs", "cat", path])).unwrap().stdout
}

/// Acknowledged writes survive the loss of any minority of nodes, including the leader.
#[test]
fn losing_any_one_of_three_nodes_loses_no_acknowledged_file() {
    simulate(|| {
        let mut cluster = Cluster::formed(3).unwrap();
        for lost in 1..=3 {
            let path = format!("/file-{lost}");
            let bytes = put_file(&cluster, lost, &path);

            cluster.node(lost).kill().unwrap();

            let survivor = lost % 3 + 1;
            assert!(read_with_retry(&cluster, survivor, &path) == bytes, "read through node {survivor}");
            cluster.node(lost).start().unwrap();
            cluster.wait_until_ready().unwrap();
        }
    });
}

/// Acknowledged writes survive a simultaneous crash of all nodes.
#[test]
fn cluster_recovers_after_all_nodes_are_killed() {
    simulate(|| {
        let mut cluster = Cluster::formed(3).unwrap();
        let bytes = put_file(&cluster, 2, "/file");
        for node in 1..=3 {
            cluster.node(node).kill().unwrap();
        }
        for node in 1..=3 {
            cluster.node(node).start().unwrap();
        }
        assert!(read_with_retry(&cluster, 1, "/file") == bytes);
        assert!(read_with_retry(&cluster, 3, "/file") == bytes);
        put_file(&cluster, 1, "/another");
    });
}

#[test]
fn node_shuts_down_cleanly_and_restarts() {
    simulate(|| {
        let mut cluster = Cluster::formed(3).unwrap();
        let bytes = put_file(&cluster, 1, "/file");

        let status = cluster.node(1).terminate(Duration::from_secs(30)).unwrap();

        assert!(status.is_some_and(|status| status.success()), "{status:?}");
        assert!(read_with_retry(&cluster, 2, "/file") == bytes);
        cluster.node(1).start().unwrap();
        assert!(read_with_retry(&cluster, 1, "/file") == bytes);
    });
}
