//! `fs defragment`, and what the background leaves to it.

use std::fs;
use std::time::Duration;

use sim::cluster::{Cli, Cluster, PASSPHRASE, simulate, sleep};

use crate::cluster::erasure::corrupt;

/// Long enough for a block, so that appending it earns no budget.
const PIECE: usize = 64 << 10;
const PIECES: usize = 12;

fn extents(cli: &Cli, path: &str) -> u64 {
    cli.json(&format!("fs defragment --dry-run {path}"))["extents_before"].as_u64().unwrap()
}

/// Creates `/vms/disk` with an extent for each piece.
fn write_in_pieces(cli: &Cli, content: &[u8]) {
    cli.ok("fs mkdir /vms");
    for (index, piece) in content.chunks(PIECE).enumerate() {
        cli.with_input(piece).ok(if index == 0 { "fs put - /vms/disk" } else { "fs append /vms/disk" });
    }
}

#[test]
fn file_with_several_names_is_rewritten_once() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        write_in_pieces(&cli, &testkit::noise(1, 3 * PIECE));
        cli.ok("fs ln /vms/disk /vms/link");
        for command in ["fs defragment --dry-run /vms", "fs defragment /vms"] {
            let report = cli.json(command);
            assert!(report["rewritten_bytes"] == 3 * PIECE && report["extents_before"] == 3, "{report}");
        }
    });
}

#[test]
fn command_merges_what_it_can_read_and_fails_for_the_rest() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        let content = testkit::noise(1, 3 * PIECE);
        write_in_pieces(&cli, &content);
        corrupt(&cluster, &content[1000..1032]);
        let output = cli.exits(1, "fs defragment /vms");
        assert!(output.stderr.contains("1 block could not be read"), "{output}");
        assert_eq!(extents(&cli, "/vms"), 2);
    });
}

#[test]
fn command_exceeds_the_budget_and_says_what_that_costs() {
    simulate(|| {
        let cluster = Cluster::formed_with(1, "[blocks]\ndefragment_after_seconds = 1\n").unwrap();
        let cli = cluster.cli(1).with_variables(&[("HOLDFAST_PASSPHRASE", PASSPHRASE.to_owned())]);
        fs::create_dir(cluster.path("repository")).unwrap();
        cli.add_site(&format!("file://{}", cluster.path("repository").display()));
        let content = testkit::noise(1, PIECES * PIECE);
        write_in_pieces(&cli, &content);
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

/// Returns a cluster in which `/vms/disk` has been defragmented after a backup and the snapshot `before`.
fn defragmented_cluster() -> Cluster {
    let cluster = Cluster::formed(1).unwrap();
    let cli = cluster.cli(1).with_variables(&[("HOLDFAST_PASSPHRASE", PASSPHRASE.to_owned())]);
    fs::create_dir(cluster.path("repository")).unwrap();
    cli.add_site(&format!("file://{}", cluster.path("repository").display()));
    write_in_pieces(&cli, &testkit::noise(1, 3 * PIECE));
    cli.all_ok(&["policy create daily --site cloud /vms", "backup run daily", "snapshot create before"]);
    let report = cli.json("fs defragment /vms");
    assert!(report["rewritten_bytes"] == 3 * PIECE && report["extents_after"] == 1, "{report}");
    cluster
}

/// Checks that a command keeps the defragmented file, but replaces it once it has been written.
fn assert_replaces_only_if_written(command: &str) {
    let cluster = defragmented_cluster();
    let cli = cluster.cli(1).with_variables(&[("HOLDFAST_PASSPHRASE", PASSPHRASE.to_owned())]);
    let lin = || cli.json("fs stat /vms/disk")["lin"].as_u64().unwrap();
    let original = lin();
    let report = cli.ok(command);
    assert!(report.contains("nothing differs") && lin() == original, "{report}");
    cli.with_input(&testkit::noise(2, PIECE)).ok("fs append /vms/disk");
    cli.all_ok(&["fs defragment /vms", command]);
    assert!(cli.bytes("fs cat /vms/disk") == testkit::noise(1, 3 * PIECE));
}

#[test]
fn overwrite_keeps_a_file_that_was_only_defragmented() {
    simulate(|| assert_replaces_only_if_written("restore --kit DIR/kit --path /vms --to-cluster --overwrite /vms"));
}

#[test]
fn rollback_keeps_a_file_that_was_only_defragmented() {
    simulate(|| assert_replaces_only_if_written("snapshot rollback before /vms"));
}
