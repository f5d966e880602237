//! `fs defragment`, and what the background leaves to it.

use std::fs;
use std::time::Duration;

use sim::cluster::{Cli, Cluster, PASSPHRASE, simulate, sleep};

/// Long enough for a block, so that appending it earns no budget.
const PIECE: usize = 64 << 10;
const PIECES: usize = 12;

fn extents(cli: &Cli, path: &str) -> u64 {
    cli.json(&format!("fs defragment --dry-run {path}"))["extents_before"].as_u64().unwrap()
}

#[test]
fn command_exceeds_the_budget_and_says_what_that_costs() {
    simulate(|| {
        let cluster = Cluster::formed_with(1, "[blocks]\ndefragment_after_seconds = 1\n").unwrap();
        let cli = cluster.cli(1).with_variables(&[("HOLDFAST_PASSPHRASE", PASSPHRASE.to_owned())]);
        fs::create_dir(cluster.path("repository")).unwrap();
        cli.add_site(&format!("file://{}", cluster.path("repository").display()));
        let content = testkit::noise(1, PIECES * PIECE);
        cli.ok("fs mkdir /vms");
        for (index, piece) in content.chunks(PIECE).enumerate() {
            cli.with_input(piece).ok(if index == 0 { "fs put - /vms/disk" } else { "fs append /vms/disk" });
        }
        sleep(Duration::from_secs(10));
        assert_eq!(extents(&cli, "/vms"), PIECES as u64, "first writes earn no budget");
        cli.all_ok(&[
            "fs clone /vms/disk /clone",
            "policy create daily --site cloud /vms",
            "backup run daily",
            "snapshot create before",
        ]);

        let estimate = cli.json("fs defragment --dry-run /vms");
        for cost in ["rewritten_bytes", "snapshot_bytes", "unshared_bytes", "backup_bytes"] {
            assert_eq!(estimate[cost], content.len(), "{estimate}");
        }
        assert!(estimate["files"] == 1 && estimate["extents_after"] == 1, "{estimate}");
        assert_eq!(extents(&cli, "/vms"), PIECES as u64);

        let output = cli.run("fs defragment /vms");
        assert!(
            output.code == Some(0)
                && output.stderr.contains("will rewrite")
                && output.stderr.contains("snapshots keep"),
            "{output}"
        );
        assert_eq!([extents(&cli, "/vms"), extents(&cli, "/clone")], [1, PIECES as u64]);
        assert!(cli.bytes("fs cat /vms/disk") == content);
        assert!(cli.ok("fs defragment /vms").contains("nothing to defragment"));
        cli.ok("snapshot create after");
        let differences = cli.ok("snapshot diff before after");
        assert!(!differences.contains("disk"), "{differences}");
    });
}
