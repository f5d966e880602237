//! The format levels that a node accepts. A raise needs two builds, so `scripts/upgrade` tests it.

use std::fs;
use std::path::Path;
use std::time::Duration;

use namespace::{Family, damage};
use sim::cluster::{Cluster, eventually, simulate};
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
fn node_runs_only_at_the_levels_that_it_supports() {
    simulate(|| {
        let mut cluster = Cluster::formed(3).unwrap();
        let cli = cluster.cli(1);
        assert_eq!(cli.json("cluster upgrade")["format_level"], FORMAT_LEVEL);
        // Every node must have applied the declarations, which would otherwise replace the planted record.
        (1..=3).for_each(|node| drop(cluster.cli(node).ok("user list")));
        cli.fails(&format!("cluster upgrade --to {}", FORMAT_LEVEL + 1), "node n2 supports only level");
        cli.fails(&format!("cluster upgrade --to {}", FORMAT_LEVEL - 1), "cannot be lowered");
        assert_eq!(cli.json(&format!("cluster upgrade --to {FORMAT_LEVEL}"))["former_level"], FORMAT_LEVEL);

        for (node, level, advice) in
            [(2, FORMAT_LEVEL + 1, "upgrade Holdfast on this node"), (3, 1, "run release 0.3.0 on every node")]
        {
            cluster.node(node).terminate(DEADLINE).unwrap();
            plant_level(cluster.node(node).dir(), level);
            cluster.node(node).launch().unwrap();
            eventually("the node to exit", || !cluster.node(node).is_running());
            let failure = cluster.node(node).failure().unwrap();
            assert!(failure.message.contains(advice), "{failure}");
        }
    });
}
