//! What the session of a command holds.

use std::fs;
use std::time::Duration;

use sim::cluster::{Cluster, simulate, wait_for};

/// A pinned snapshot cannot be deleted (docs/protocols/storage-data.md#deadlists).
#[test]
fn clone_pins_its_snapshot_while_running() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        fs::write(cluster.path("file"), vec![7; 1 << 20]).unwrap();
        cli.ok(&["fs", "put", &cluster.path("file").display().to_string(), "/file"]);
        cli.ok("snapshot create monday");
        cluster.nodes()[0].machine().set_disk_delay(Duration::from_millis(50));
        // A clone may finish before the pin is observed, so retry.
        wait_for("a pin", Duration::from_secs(60), || {
            let clone = ["fs", "clone", "--replace", "--at", "monday", "/file", "/clone"];
            let clone = cli.start(&clone);
            let mut pins = 0_u64;
            while clone.is_running() {
                pins = pins.max(cli.json("snapshot list")["pins"].as_u64().unwrap());
            }
            clone.wait(Duration::ZERO).unwrap().assert_code(0);
            if pins > 0 { Ok(()) } else { Err("no pin observed") }
        })
        .unwrap();
        cli.ok("snapshot delete monday");
    });
}
