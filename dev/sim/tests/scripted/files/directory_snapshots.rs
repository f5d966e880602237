//! Snapshots of one directory (docs/protocols/storage-data.md#directory-snapshots).

use std::fs;
use std::time::Duration;

use sim::cluster::{Cli, Cluster, eventually, simulate, sleep};

use crate::support::{snapshots, write_random};

const MIB: usize = 1 << 20;

#[track_caller]
fn write(cli: &Cli, path: &str, text: &str) {
    cli.with_input(text.as_bytes()).ok(&format!("fs put - {path}"));
}

/// Stores random bytes, and returns them.
#[track_caller]
fn put(cli: &Cli, path: &str, length: usize) -> Vec<u8> {
    let name = path.replace('/', "-");
    write_random(&cli.dir().join(&name), length);
    cli.ok(&format!("fs put DIR/{name} {path}"));
    fs::read(cli.dir().join(name)).unwrap()
}

fn names(cli: &Cli, line: &str) -> Vec<String> {
    cli.rows(line).iter().map(|row| row["name"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn commands_use_what_a_snapshot_covers_and_refuse_the_rest() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = &cluster.cli(1);
        cli.ok("fs mkdir -p /office/finance/2026 /office/sales");
        write(cli, "/office/finance/2026/ledger", "old");
        write(cli, "/office/sales/leads", "leads");
        cli.fails("snapshot create x --path /office/fiance", "/office/fiance does not exist");
        cli.fails("snapshot create x --path /office/sales/leads", "/office/sales/leads is not a directory");
        assert_eq!(cli.json("snapshot create year-end --path /office/finance")["path"], "/office/finance");
        cli.all_ok(&["snapshot create sales --path /office/sales", "snapshot create all"]);
        assert_eq!(names(cli, "snapshot list --path /office/finance/2026"), ["year-end", "all"]);
        assert_eq!(names(cli, "snapshot list --path /office"), ["all"]);

        write(cli, "/office/finance/2026/ledger", "new");
        write(cli, "/office/sales/leads", "more leads");
        cli.ok("snapshot create later");
        assert_eq!(cli.ok("snapshot diff year-end later").matches("/office/sales").count(), 0);
        assert!(cli.ok("snapshot diff year-end later").contains("/office/finance/2026/ledger"));
        for line in [
            "snapshot rollback year-end /office",
            "snapshot rollback year-end /office/sales",
            "snapshot rollback year-end / --changed-by 1000",
            "snapshot restore year-end /office --to /copy",
            "snapshot diff year-end sales",
        ] {
            let refusal = cli.fails(line, "covers only");
            assert!(refusal.stderr.contains("year-end"), "{}", refusal.stderr);
        }
        cli.fails("snapshot rollback year-end /office/finance/../sales", "..");
        cli.fails("fs get --at year-end /office/sales/leads DIR/leads", "year-end");
        cli.fails("fs ls --at year-end /office", "year-end");
        cli.ok("snapshot restore year-end /office/finance/2026 --to /office/sales/audit/2026");
        assert_eq!(cli.bytes("fs cat /office/sales/audit/2026/ledger"), b"old");
        cli.ok("snapshot rollback year-end /office/finance");
        assert_eq!(cli.bytes("fs cat /office/finance/2026/ledger"), b"old");
        assert_eq!(cli.bytes("fs cat /office/sales/leads"), b"more leads");

        cli.ok("fs mv /office/finance /accounts");
        assert!(names(cli, "snapshot list --path /accounts").contains(&"year-end".to_owned()));
        cli.ok("user create vera --role viewer");
        assert!(!cluster.cli_without_cluster().ok("--context vera snapshot list").contains("finance"));
        cli.ok("fsck");
    });
}

#[test]
fn symbolic_link_does_not_lead_a_rollback_out_of_the_snapshot() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = &cluster.cli(1);
        cli.all_ok(&["fs mkdir /a /b", "fs ln -s / /a/top", "fs ln -s /b /a/other", "snapshot create s --path /a"]);
        write(cli, "/b/new", "new");
        for path in ["/a/top/", "/a/top/b", "/a/other/", "/a/other/new", "/a/top/."] {
            cli.run(&format!("snapshot rollback s {path}"));
            assert_eq!(cli.bytes("fs cat /b/new"), b"new", "{path}");
        }
    });
}

#[test]
fn locked_snapshot_holds_only_its_directory_and_a_newer_base_gives_way() {
    simulate(|| {
        let cluster = Cluster::formed_with(1, "[blocks]\nreserve_mib = 1\ncapacity_mib = 64\n").unwrap();
        let cli = &cluster.cli(1);
        fs::create_dir(cluster.path("bucket")).unwrap();
        cli.add_site("file://DIR/bucket");
        cli.all_ok(&["fs mkdir -p /top/a /b /home", "policy create p --site cloud /home"]);
        write(cli, "/home/file", "text");
        let ledger = put(cli, "/top/a/ledger", 4 * MIB);
        put(cli, "/b/first", 20 * MIB);
        put(cli, "/b/second", 20 * MIB);
        cli.all_ok(&["snapshot create locked --path /top/a", "snapshot lock locked --for 30d", "fs rm /b/first"]);
        assert_eq!(cli.json("fs df")["snapshot_bytes"], 0);

        cli.all_ok(&["backup run p", "fs rm -r /top /b/second"]);
        assert_eq!(cli.json("fs df")["backup_base_bytes"], 20 * MIB);
        eventually("the space of the first file", || cli.json("fs df")["freeing_bytes"] == 0);
        put(cli, "/b/third", 34 * MIB);
        eventually("the base to give way", || snapshots(cli, "") == ["locked"]);
        cli.fails("snapshot delete locked", "locked");
        cli.ok("snapshot restore locked /top/a");
        assert!(cli.bytes("fs cat /top/a/ledger") == ledger);
        cli.ok("fsck");
    });
}

#[test]
fn schedule_whose_directory_has_gone_alerts_and_expires_nothing() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = &cluster.cli(1);
        let create = ["snapshot", "schedule", "create", "finance", "--path", "/finance", "--schedule", "@every 1m"];
        let create = [&create[..], &["--keep-last", "2"]].concat();
        cli.fails(&create[..], "/finance does not exist");
        cli.ok("fs mkdir /finance");
        cli.ok(&create[..]);
        sleep(Duration::from_secs(200));
        cli.ok("fs mv /finance /moved");
        let before = snapshots(cli, "finance-");
        assert_eq!(before.len(), 2);
        assert_eq!(cli.rows("snapshot list")[0]["path"], "/finance");
        cli.exits(1, "status").assert_stdout("there is no directory at /finance");
        sleep(Duration::from_secs(200));
        assert_eq!(snapshots(cli, "finance-"), before);

        cli.ok("user create otto --role operator");
        let update = "snapshot schedule update finance --path /moved";
        cluster.cli_without_cluster().fails(&format!("--context otto {update}"), "only an admin");
        cli.exits(0, update).assert_stderr("its snapshots of /finance will expire");
        sleep(Duration::from_secs(200));
        assert!(cli.rows("snapshot list").iter().all(|row| row["path"] == "/moved"));
        assert!(snapshots(cli, "finance-").iter().all(|name| !before.contains(name)));
        let many = cli.exits(0, "snapshot schedule create many --schedule @hourly --keep-last 9000");
        assert!(many.stderr.contains("9002"), "{}", many.stderr);
    });
}

#[test]
fn undo_from_a_directory_snapshot_removes_no_file_that_was_moved_in() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = &cluster.cli(1);
        cli.all_ok(&["fs mkdir /office /other", "export create all / --no-root-squash"]);
        cli.ok("user create bob --role client --export all --run-as 0:0");
        for path in ["/office/changed", "/office/left", "/other/arrived", "/other/linked"] {
            write(cli, path, path);
        }
        cli.all_ok(&["fs ln /other/linked /office/linked", "snapshot create monday --path /office"]);
        let bob = cluster.cli_without_cluster().with_input(b"bob");
        for line in
            ["append /office/changed", "append /office/linked", "mv /office/left /other", "mv /other/arrived /office"]
        {
            bob.ok(&format!("--context bob fs {line}"));
        }
        let report = cli.ok("snapshot rollback monday /office --changed-by bob");
        for path in ["/office/changed", "/office/left"] {
            assert_eq!(cli.bytes(&format!("fs cat {path}")), path.as_bytes(), "{report}");
        }
        let arrived = ["/other/arrived", "/office/arrived"].map(|path| cli.run(&format!("fs cat {path}")).stdout);
        assert!(arrived.contains(&b"/other/arrived".to_vec()), "{report}");
        assert!(cli.bytes("fs cat /other/linked").starts_with(b"/other/linked"), "{report}");
    });
}
