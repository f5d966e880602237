//! Raising the format level, as far as one build can show it. `scripts/upgrade` uses two.

use std::fs;
use std::path::Path;
use std::time::Duration;

use namespace::{Family, damage};
use sim::cluster::{Cluster, eventually, simulate, wait_for};
use types::encoding::FORMAT_LEVEL;

const DEADLINE: Duration = Duration::from_secs(60);

/// Writes the cluster's format level into the state store of a stopped node, as another release would have left it.
fn plant_level(node: &Path, level: u32) {
    let stores = node.join("data/raft/state");
    let current = fs::read_to_string(stores.join("CURRENT")).unwrap();
    let json = format!(r#"{{"level":{level}}}"#);
    // Row version 1, the mask of all three fields, two revisions, and the length of the document.
    let row = [&[1_u8, 0b111, 1, 1, u8::try_from(json.len()).unwrap()][..], json.as_bytes()].concat();
    damage::put_row(&stores.join(current.trim()), Family::Record, b"format level\0cluster\0", &row).unwrap();
}

#[test]
fn level_is_raised_only_with_every_node_and_excludes_older_releases() {
    simulate(|| {
        let mut cluster = Cluster::formed(3).unwrap();
        let cli = cluster.cli(1);
        assert_eq!(cli.json("cluster upgrade")["format_level"], FORMAT_LEVEL);
        cli.fails(&format!("cluster upgrade --to {}", FORMAT_LEVEL + 1), "node n2 supports only level");

        // Every node must have applied the same declarations before the record is replaced.
        (1..=3).for_each(|node| drop(cluster.cli(node).ok("user list")));
        for node in 1..=3 {
            cluster.node(node).terminate(DEADLINE).unwrap();
            plant_level(cluster.node(node).dir(), FORMAT_LEVEL - 1);
        }
        (1..=2).for_each(|node| cluster.node(node).start().unwrap());
        cli.ok("cluster status --wait");
        let raise = format!("cluster upgrade --to {FORMAT_LEVEL}");
        cli.fails(&raise, "node n3 is offline");
        let is_offered = || cli.run_json("status").text().contains("upgrade_unfinished");
        assert!(!is_offered());
        for line in ["audit --files", "audit --files --set-size 0", "user block 1000", "user unblock 1000"] {
            cli.fails(line, "format level 2");
        }

        cluster.node(3).start().unwrap();
        wait_for("status to offer the raise", DEADLINE, || if is_offered() { Ok(()) } else { Err("no alert") })
            .unwrap();
        // A node declares its level just after it has started.
        wait_for("the raise", DEADLINE, || cli.try_ok(&raise)).unwrap();
        assert!(!is_offered());
        assert_eq!(cli.json(&raise)["former_level"], FORMAT_LEVEL);
        assert_eq!(cli.rows("audit").iter().filter(|row| row["action"] == "cluster.upgrade").count(), 1);
        cli.fails(&format!("cluster upgrade --to {}", FORMAT_LEVEL - 1), "cannot be lowered");

        cluster.node(3).terminate(DEADLINE).unwrap();
        plant_level(cluster.node(3).dir(), FORMAT_LEVEL + 1);
        cluster.node(3).launch().unwrap();
        eventually("the node to exit", || !cluster.node(3).is_running());
        let failure = cluster.node(3).failure().unwrap();
        assert!(failure.message.contains("upgrade Holdfast on this node"), "{failure}");
    });
}
