//! Snapshot locks and minimum retention against an admin, and retention against an operator
//! (docs/protocols/storage-data.md#snapshot-locks, docs/protocols/protection-backups.md#minimum-retention).

use std::fs;

use sim::cluster::{Cli, Cluster, eventually, simulate};

use crate::support::{nodes_with_clocks, snapshots, write_random};

const CONFLICT: i32 = 4;
const DENIED: i32 = 5;

fn add_policy(cli: &Cli, options: &str) {
    fs::create_dir(cli.dir().join("repository")).unwrap();
    cli.add_site("file://DIR/repository");
    fs::write(cli.dir().join("file"), "text").unwrap();
    cli.all_ok(&["fs mkdir /home", "fs put DIR/file /home/file"]);
    cli.ok(&format!("policy create nightly --site cloud /home {options}"));
}

/// Returns the numbers of the retained backups, oldest first.
fn backups(cli: &Cli) -> Vec<u64> {
    let mut numbers: Vec<_> = cli.rows("backup list").iter().map(|row| row["backup"].as_u64().unwrap()).collect();
    numbers.sort_unstable();
    numbers
}

#[test]
fn admin_shortens_neither_a_lock_nor_a_minimum_retention() {
    simulate(|| {
        let (cluster, clocks) = nodes_with_clocks(1, "");
        let cli = cluster.cli_without_cluster();
        add_policy(cli, "--keep-within 3d --keep-last 1");
        cli.all_ok(&[
            "backup run nightly",
            "backup run nightly",
            "snapshot create monday",
            "snapshot lock monday --for 30d",
        ]);
        assert!(cli.json("snapshot show monday")["locked_until"].is_string());
        cli.exits(CONFLICT, "snapshot lock monday --for 1s").assert_stderr("can only be extended");
        cli.exits(2, "snapshot lock monday --for 36500d").assert_stderr("at most 366d");
        cli.ok("snapshot lock monday --for 31d");

        // Locks that end: the base of a policy outlives the next backup, and then goes by itself.
        let base = snapshots(cli, "backup-").remove(0);
        cli.all_ok(&[&format!("snapshot lock {base} --for 8s"), "backup run nightly"]);

        cli.ok(&[
            "snapshot",
            "schedule",
            "create",
            "tick",
            "--schedule",
            "@every 1s",
            "--keep-last",
            "1",
            "--lock-for",
            "7d",
        ]);
        eventually("locked snapshots to outlast their retention", || snapshots(cli, "tick-").len() >= 3);
        cli.ok("snapshot schedule update tick --clear lock-for");
        let locked = snapshots(cli, "tick-")[..3].to_vec();
        cli.all_ok(&["snapshot schedule delete tick", "fs rm -r /home", "snapshot rollback monday /home"]);
        eventually("the unlocked base to be deleted", || !snapshots(cli, "backup-").contains(&base));

        let assert_protected = || {
            for name in locked.iter().map(String::as_str).chain(["monday"]) {
                cli.exits(CONFLICT, &format!("snapshot delete {name}")).assert_stderr("it is locked");
            }
            cli.exits(CONFLICT, "backup delete 1").assert_stderr("minimum retention");
            cli.ok("repo prune cloud --grace 0s");
            assert_eq!(backups(cli)[..3], [1, 2, 3]);
        };
        cli.all_ok(&["policy update nightly --keep-within 1s", "policy update nightly --clear keep-within"]);
        assert_protected();
        cli.ok("policy delete nightly");
        assert_protected();
        cli.all_ok(&["policy create nightly --site cloud /home --keep-last 1", "backup run nightly"]);
        assert_protected();

        clocks[0].set_offset(400 * 24);
        cli.ok("snapshot create later");
        let jump = cli.json("cluster status")["time_jump"]["leader_clock"].clone();
        cli.all_ok(&[&format!("cluster accept-time {}", jump.as_str().unwrap()), "backup run nightly"]);
        assert_protected();
        assert_eq!(cli.ok("fs cat --at monday /home/file"), "text");
    });
}

#[test]
fn admin_cannot_tier_a_locked_snapshot_to_a_site_of_its_own() {
    simulate(|| {
        const BYTES: usize = 20_000;
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli_without_cluster();
        write_random(&cli.dir().join("old"), BYTES);
        write_random(&cli.dir().join("new"), BYTES);
        cli.all_ok(&["fs put DIR/old /old", "snapshot create monday", "snapshot lock monday --for 30d"]);

        fs::create_dir(cli.dir().join("own")).unwrap();
        cli.add_site("file://DIR/own");
        cli.all_ok(&["fs put DIR/new /new", "policy create p --site cloud /", "backup run p"]);
        let tiered = cli.json("fs tier / --kit DIR/kit");
        assert_eq!(tiered["tiered_bytes"], BYTES);
        assert_eq!(tiered["pinned_bytes"], BYTES);
        fs::remove_dir_all(cli.dir().join("own")).unwrap();
        assert!(cli.bytes("fs cat --at monday /old") == fs::read(cli.dir().join("old")).unwrap());
    });
}

#[test]
fn minimum_retention_and_lock_end() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli_without_cluster();
        add_policy(cli, "--keep-within 2s");
        cli.all_ok(&["backup run nightly", "snapshot create brief", "snapshot lock brief --for 2s"]);
        eventually("the lock to end", || cli.run("snapshot delete brief").code == Some(0));
        cli.ok("backup run nightly");
        assert_eq!(backups(cli), [2]);
    });
}

#[test]
fn operator_displaces_no_backup_or_snapshot() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli_without_cluster();
        add_policy(cli, "--keep-last 2");
        cli.all_ok(&["user create otto --role operator", "backup run nightly", "snapshot create monday"]);
        cli.ok("snapshot schedule create yearly --schedule @yearly --keep-last 5 --lock-for 60d");
        let otto = |line: &str| format!("--context otto {line}");
        for _ in 0..3 {
            cli.ok(&otto("backup run nightly"));
        }
        cli.ok("repo prune cloud");
        assert_eq!(backups(cli)[..4], [1, 2, 3, 4]);

        for line in [
            "snapshot delete monday",
            "snapshot lock monday --for 32d",
            &format!("snapshot lock {} --for 1d", snapshots(cli, "backup-")[0]),
            "snapshot schedule create mine --schedule @yearly --lock-for 32d",
            "snapshot schedule update yearly --keep-last 1",
            "snapshot schedule update yearly --schedule @hourly",
            "snapshot schedule update yearly --lock-for 1s",
            "snapshot schedule pause yearly",
            "snapshot schedule delete yearly",
            "status --dismiss ransomware_suspected",
        ] {
            cli.exits(DENIED, &otto(line));
        }
        for line in [
            "snapshot lock monday --for 30d",
            "snapshot schedule update yearly --keep-last 6",
            "snapshot schedule create plain --schedule @yearly",
            "snapshot schedule pause plain",
            "snapshot schedule delete plain",
        ] {
            cli.ok(&otto(line));
        }
        cli.all_ok(&["backup run nightly", "backup run nightly"]);
        assert_eq!(backups(cli).len(), 2, "the backups of an admin do displace those of an operator");
    });
}
