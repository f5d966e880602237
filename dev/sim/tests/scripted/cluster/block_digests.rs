//! Repair finds the digest of each block in its row.

use std::fs;
use std::time::Duration;

use sim::cluster::patient::{eventually, wait_for};
use sim::cluster::{Cluster, simulate, sleep};

use super::idle::rows_read;
use crate::support::write_random;

const DEADLINE: Duration = Duration::from_mins(3);
const FILES: u64 = 100;
/// Too long to be stored inline.
const LENGTH: usize = 5000;
/// A node updates its metrics within this time.
const METRICS_DELAY: Duration = Duration::from_secs(11);

#[test]
fn disk_is_rebuilt_without_reading_the_extents() {
    simulate(|| {
        let mut cluster = Cluster::formed(3).unwrap();
        let cli = cluster.cli(1);
        fs::create_dir(cluster.path("files")).unwrap();
        for number in 0..FILES {
            write_random(&cluster.path(&format!("files/{number}")), LENGTH);
        }
        cli.ok("fs put -r DIR/files /files");
        // Otherwise the restarted node might read extents to catch up with the log.
        sleep(METRICS_DELAY);

        cluster.node(3).terminate(DEADLINE).unwrap();
        for segment in fs::read_dir(cluster.node(3).dir().join("volume/segments")).unwrap() {
            fs::remove_file(segment.unwrap().path()).unwrap();
        }
        cluster.node(3).start().unwrap();
        eventually("the repairs", || cluster.nodes()[2].metric("holdfast_node_repaired_replicas_total") >= Some(FILES));
        wait_for("full redundancy", DEADLINE, || cli.try_ok("cluster status --check")).unwrap();
        sleep(METRICS_DELAY);

        let extents = rows_read(&cluster, "extent")[2];
        assert!(extents < 10, "{extents} extents were read");
        assert_eq!(cli.json("pool scrub")["errors"], 0);
    });
}
