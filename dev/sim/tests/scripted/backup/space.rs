//! The space that snapshots hold, and base snapshots that give way
//! (docs/protocols/protection-backups.md#base-snapshot).

use std::fs;
use std::os::unix::fs::FileExt as _;

use serde_json::{Value, json};
use sim::cluster::{Cli, Cluster, eventually, simulate};

use crate::support::{assert_same, files_under, snapshots, write_random};

const MIB: usize = 1 << 20;

/// Stores random bytes.
#[track_caller]
fn put(cli: &Cli, path: &str, length: usize) {
    let name = path.replace('/', "-");
    write_random(&cli.dir().join(&name), length);
    cli.ok(&format!("fs put DIR/{name} {path}"));
}

/// Returns the live data, what snapshots hold, what bases hold of that, and what is being freed.
fn space(cli: &Cli) -> Value {
    let df = cli.json("fs df");
    json!([df["used_bytes"], df["snapshot_bytes"], df["backup_base_bytes"], df["freeing_bytes"]])
}

fn has_alert(cli: &Cli, code: &str) -> bool {
    cli.json("status")["alerts"].as_array().unwrap().iter().any(|alert| alert["code"] == code)
}

#[test]
fn base_is_shown_and_gives_way_before_writes_fail() {
    simulate(|| {
        let cluster = Cluster::formed_with(1, "[blocks]\nreserve_mib = 1\ncapacity_mib = 64\n").unwrap();
        let cli = &cluster.cli(1);
        let bucket = cluster.path("bucket");
        fs::create_dir(&bucket).unwrap();
        cli.add_site("file://DIR/bucket");
        cli.all_ok(&["fs mkdir /home /scratch", "policy create p --site cloud /home"]);
        put(cli, "/home/kept", 7 * MIB);
        put(cli, "/home/gone", MIB);
        put(cli, "/scratch/large", 20 * MIB);
        cli.all_ok(&["backup run p", "fs rm /scratch/large /home/gone"]);
        put(cli, "/scratch/mine", 4 * MIB);
        cli.all_ok(&["snapshot create mine", "fs rm /scratch/mine"]);
        assert_eq!(space(cli), json!([7 * MIB, 25 * MIB, 21 * MIB, 0]));
        let listed: Vec<_> = cli.rows("snapshot list").iter().map(|row| row["exclusive_bytes"].clone()).collect();
        assert_eq!(listed, [21 * MIB, 4 * MIB]);
        assert!(cli.ok("fs df").contains("21.00 MiB") && cli.ok("snapshot list").contains("21.00 MiB"));

        // A running backup keeps both of its snapshots.
        put(cli, "/home/slow", MIB);
        cli.all_ok(&["policy update p --bandwidth-limit 1", "backup run p --detach"]);
        let pinned = snapshots(cli, "backup-p-");
        assert_eq!(pinned.len(), 2);
        put(cli, "/scratch/first", 15 * MIB);
        for name in &pinned {
            let refused = cli.fails(&format!("snapshot delete {name}"), "a running backup needs it");
            assert!(!refused.stderr.contains("policy"), "{}", refused.stderr);
        }
        cli.all_ok(&["job cancel backup-2", "policy update p --bandwidth-limit 1GiB", "fs rm /home/slow"]);

        eventually("the base to give way", || space(cli) == json!([22 * MIB, 4 * MIB, 0, 0]));
        put(cli, "/scratch/second", 24 * MIB);
        assert_eq!(snapshots(cli, ""), ["mine"]);
        assert!(has_alert(cli, "base_released") && !has_alert(cli, "volume_full"));
        let exposure = cli.json("status")["exposure"][0].clone();
        assert!(exposure["recovery_point"].is_string() && exposure["unprotected_files"] == 0, "{exposure}");

        let stored = || files_under(&bucket).iter().map(|path| fs::metadata(path).unwrap().len()).sum::<u64>();
        let before = stored();
        put(cli, "/home/new", 10_000);
        cli.ok("backup run p");
        assert!(stored() - before < 100_000, "{} bytes were uploaded", stored() - before);
        assert!(!has_alert(cli, "base_released"));
        assert_same(&cli.download("fs get -r /home"), &cli.download("restore --kit DIR/kit --path /home"));
        assert!(cli.download("restore --kit DIR/kit --backup 1").join("home/gone").exists());
        cli.all_ok(&["repo prune cloud --grace 0", "repo check --kit DIR/kit --deep", "fsck"]);
    });
}

#[test]
fn deleted_data_is_shown_until_it_is_freed() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = &cluster.cli(1);
        put(cli, "/file", 3 * MIB);
        cli.all_ok(&["snapshot create monday", "snapshot create tuesday", "fs rm /file"]);
        assert_eq!(space(cli), json!([0, 3 * MIB, 0, 0]));
        assert_eq!(cli.json("snapshot show monday")["exclusive_bytes"], 0);
        cli.ok("snapshot delete tuesday");
        assert_eq!(cli.json("snapshot show monday")["exclusive_bytes"], 3 * MIB);
        cli.ok("snapshot delete monday");
        assert_eq!(space(cli), json!([0, 0, 0, 3 * MIB]));
        eventually("the snapshots to be dropped", || cli.rows("snapshot list").is_empty());
        assert_eq!(space(cli), json!([0, 0, 0, 3 * MIB]), "the replicas are in quarantine");
    });
}

#[test]
fn long_measurement_runs_in_the_background() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = &cluster.cli(1);
        // Each range between two holes is an extent, and each clone has as many.
        let file = fs::File::create(cluster.path("sparse")).unwrap();
        (0..1000_u64).for_each(|number| file.write_all_at(&[1; 4096], number << 20).unwrap());
        cli.all_ok(&["fs mkdir /tree", "fs put DIR/sparse /tree/0"]);
        (1..12).for_each(|number| drop(cli.ok(&format!("fs clone /tree/0 /tree/{number}"))));
        cli.all_ok(&["snapshot create monday", "fs rm -r /tree"]);

        cli.exits(0, "fs df").assert_stderr("lower bounds");
        eventually("the measurement", || {
            let list = cli.run_json("snapshot list");
            list.stderr.contains("are as of") && list.last_row()["exclusive_bytes"] == 1000 * 4096
        });
    });
}
