//! The format levels that a node accepts. `scripts/upgrade` tests a raise between two builds.

use std::fs;
use std::path::Path;
use std::time::Duration;

use namespace::{Family, damage};
use sim::cluster::{Cluster, eventually, simulate, sleep};
use types::encoding::FORMAT_LEVEL;

use crate::support::runbooks::stop;

const DEADLINE: Duration = Duration::from_secs(60);

/// Writes a record of less than 128 bytes into the state store of a stopped node, as another release might have left it.
pub fn plant_record(node: &Path, kind: &str, name: &str, json: &str) {
    let stores = node.join("data/raft/state");
    let current = fs::read_to_string(stores.join("CURRENT")).unwrap();
    let key = format!("{kind}\0{name}\0");
    // Row version 1, the mask of all three fields, two revisions, and the length of the document.
    let row = [&[1_u8, 0b111, 1, 1, u8::try_from(json.len()).unwrap()][..], json.as_bytes()].concat();
    damage::put_row(&stores.join(current.trim()), Family::Record, key.as_bytes(), &row).unwrap();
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

        for (node, level, advice) in [
            (2, FORMAT_LEVEL + 1, "upgrade Holdfast on this node"),
            (3, FORMAT_LEVEL - 1, "put back the whole data directory"),
        ] {
            cluster.node(node).terminate(DEADLINE).unwrap();
            plant_record(cluster.node(node).dir(), "format level", "cluster", &format!(r#"{{"level":{level}}}"#));
            cluster.node(node).launch().unwrap();
            eventually("the node to exit", || !cluster.node(node).is_running());
            let failure = cluster.node(node).failure().unwrap();
            assert!(failure.to_string().contains(advice), "{failure}");
        }
    });
}

#[test]
fn raise_is_offered_until_it_is_made() {
    simulate(|| {
        let mut cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        assert!(!cli.ok("status").contains("upgrade_unfinished"));
        cluster.node(1).terminate(DEADLINE).unwrap();
        cluster.node(1).set_variable("HOLDFAST_TEST_NEXT_FORMAT_LEVEL", "1");
        cluster.node(1).start().unwrap();
        cluster.wait_until_ready().unwrap();
        assert!(cli.ok("status").contains("upgrade_unfinished"));

        // The node declares its own level shortly after it has started.
        let next = FORMAT_LEVEL + 1;
        eventually("the raise", || cli.try_ok(&format!("cluster upgrade --to {next}")).is_ok());
        assert_eq!(cli.json("cluster upgrade")["format_level"], next);
        assert!(!cli.ok("status").contains("upgrade_unfinished"));
    });
}

#[test]
fn waiting_for_the_cluster_outlasts_a_conversion_and_names_the_missing_node() {
    simulate(|| {
        let mut cluster = Cluster::formed(3).unwrap();
        // The node must have applied the declarations, which would otherwise replace the planted record.
        cluster.cli(1).ok("user list");
        stop(&mut cluster, &[1, 2, 3]);
        plant_record(cluster.node(1).dir(), "format level", "cluster", r#"{"level":3}"#);
        // The node would take the edit for a flipped bit, and restore the copy.
        fs::remove_file(cluster.path("n1/data/identity.toml.copy")).unwrap();
        let identity = cluster.path("n1/data/identity.toml");
        fs::write(&identity, fs::read_to_string(&identity).unwrap().replacen("format = 2", "format = 1", 1)).unwrap();
        cluster.node(1).start().unwrap();

        let waiting = cluster.cli(1).start("cluster status --wait");
        sleep(Duration::from_secs(10));
        let notice = waiting.stderr();
        assert!(cluster.node(1).is_running(), "{:?}", cluster.node(1).failure());
        assert!(notice.contains("waits for the conversion") && notice.contains("node n2 does not respond"), "{notice}");
        sleep(Duration::from_mins(3));
        assert!(waiting.is_running(), "{}", waiting.stderr());
    });
}
