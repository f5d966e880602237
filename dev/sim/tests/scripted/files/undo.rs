//! `snapshot rollback --changed-by`. The planner's own tests cover the combinations of changes.

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};
use sim::cluster::{Cli, Cluster, eventually, simulate, world};

use crate::support::write_random;

const UNDO: &str = "snapshot rollback monday /office --changed-by bob";
/// Each level of directories takes its own commits, which leaves time to kill a node.
const DEPTH: usize = 20;

fn office(nodes: usize) -> Cluster {
    let cluster = Cluster::formed(nodes).unwrap();
    let cli = cluster.cli(1);
    cli.all_ok(&["fs mkdir /office", "export create all / --no-root-squash"]);
    for user in ["alice", "bob"] {
        cli.ok(&format!("user create {user} --role client --export all --run-as 0:0"));
    }
    cluster
}

/// Runs an `fs` command with the user's name as its input.
fn by(cluster: &Cluster, user: &str, line: &str) {
    cluster.cli_without_cluster().with_input(user.as_bytes()).ok(&format!("--context {user} fs {line}"));
}

fn names(cli: &Cli) -> Vec<String> {
    cli.rows("fs ls /office").iter().map(|row| row["name"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn undo_keeps_the_work_of_others_and_can_be_undone() {
    simulate(|| {
        let cluster = office(1);
        let cli = cluster.cli(1);
        write_random(&cli.dir().join("large"), 300_000);
        let large = fs::read(cli.dir().join("large")).unwrap();
        cli.ok("fs put large /office/large");
        ["moved", "shared"].into_iter().for_each(|name| by(&cluster, "alice", &format!("put - /office/{name}")));
        cli.ok("snapshot create monday");
        for line in ["append /office/large", "append /office/shared", "mv /office/moved /moved", "put - /office/note"] {
            by(&cluster, "bob", line);
        }
        ["append /office/shared", "put - /office/new"].into_iter().for_each(|line| by(&cluster, "alice", line));
        let damaged = names(&cli);

        cli.fails("snapshot rollback monday /office --changed-by bobb", "bobb");
        let planned = cli.json(&format!("{UNDO} --dry-run"));
        assert_eq!(planned["changes"], json!(["M /office/large", "R /office/moved", "- /office/note"]));
        assert_eq!(planned["left_paths"], json!(["/office/shared: someone else has changed it since"]));
        assert_eq!((names(&cli), cli.rows("snapshot list").len()), (damaged.clone(), 1));

        cli.ok("user create vera --role viewer");
        cli.exits(0, "job wait snapshot-rollback-1").assert_stdout("/office/shared");
        let shown = cluster.cli_without_cluster().ok("--context vera job wait snapshot-rollback-1");
        assert!(!shown.contains("/office/"), "{shown}");

        let report = cli.ok(UNDO);
        assert!(report.contains("/office/shared: someone else"), "{report}");
        assert_eq!(names(&cli), ["large", "moved", "new", "shared"]);
        assert!(cli.bytes("fs cat /office/large") == large);
        assert_eq!(cli.bytes("fs cat /office/shared"), b"alicebobalice");
        assert_eq!(cli.json(UNDO)["undo_snapshot"], Value::Null);

        let advice = report.lines().find_map(|line| line.split_once("to undo all of it: holdfast ")).unwrap().1;
        cli.ok(advice);
        assert_eq!((names(&cli), cli.bytes("fs cat /moved")), (damaged, b"alice".to_vec()));

        cli.all_ok(&["audit --files --set-size 0", "fs mkdir /unseen", "audit --files --set-size 1GiB"]);
        cli.ok("snapshot create tuesday");
        cli.fails(UNDO, "use snapshot tuesday");
    });
}

#[test]
fn only_recreated_directories_get_their_settings_back_even_after_a_cancellation() {
    simulate(|| {
        let cluster = office(1);
        let cli = cluster.cli(1);
        let serves = |export: &str| cli.try_ok(&format!("fs --export {export} ls /")).is_ok();
        cli.all_ok(&["fs mkdir /office/old", "export create old /office/old", "snapshot create monday"]);
        cli.all_ok(&["fs rm -r --yes /office/old", "fs mkdir /office/old"]);
        cli.ok(&format!("fs mkdir -p /office/new{}", "/d".repeat(DEPTH)));
        cli.all_ok(&["export create new /office/new", "quota set /office/new --bytes 1GiB", "snapshot create noon"]);
        by(&cluster, "bob", "rm -r --yes /office/new");

        cluster.nodes()[0].machine().set_disk_delay(Duration::from_millis(50));
        cli.ok(&format!("{UNDO} --detach"));
        eventually("the first directory", || cli.try_ok("fs stat /office/new").is_ok());
        cli.ok("job cancel snapshot-rollback-1");
        cluster.nodes()[0].machine().set_disk_delay(Duration::ZERO);
        assert!(!serves("new"));

        // Bob has changed nothing there, so this job has no steps.
        let idle = "snapshot rollback monday /office/old --changed-by bob";
        cli.ok(&format!("{idle} --dry-run"));
        assert!(!serves("new"));
        assert_eq!(cli.json(idle)["undo_snapshot"], Value::Null);
        assert!(serves("new"));
        assert_eq!(cli.json("quota show /office/new")["bytes_limit"], 1 << 30);
        cli.ok(UNDO);
        assert!(!serves("old"));
    });
}

#[test]
fn undo_copies_from_more_snapshots_than_a_session_can_pin() {
    simulate(|| {
        let cluster = office(1);
        let cli = cluster.cli(1);
        let directories: Vec<_> = (0..64).map(|number| format!("/office/{number}")).collect();
        cli.all_ok(&["snapshot create monday", &format!("fs mkdir {}", directories.join(" "))]);
        for (number, directory) in directories.iter().enumerate() {
            cli.ok(&format!("snapshot create hour-{number}"));
            by(&cluster, "bob", &format!("rm -r {directory}"));
        }
        assert_eq!(cli.json(UNDO)["added"], directories.len());
        assert_eq!(names(&cli).len(), directories.len());
    });
}

#[test]
fn undo_survives_the_loss_of_its_node() {
    simulate(|| {
        let mut cluster = office(3);
        let cli = cluster.cli(1);
        let deep = format!("/office{}", "/d".repeat(DEPTH));
        let junk = format!("/office{}", "/x".repeat(DEPTH));
        for line in [format!("mkdir -p {deep}"), format!("put - {deep}/file"), "put - /office/report".to_owned()] {
            by(&cluster, "alice", &line);
        }
        cli.ok("snapshot create monday");
        // The node is lost while it recreates directories, and then while it removes some.
        for (marker, exists) in [("/office/d/d", true), (junk.as_str(), false)] {
            for line in ["rm -r /office/d", &format!("mkdir -p {junk}"), "append /office/report"] {
                by(&cluster, "bob", line);
            }
            let started = cli.json(&format!("{UNDO} --detach"));
            let job = started["job"].as_str().unwrap();
            let deadline = world().now() + Duration::from_mins(1);
            while cli.try_ok(&format!("fs stat {marker}")).is_ok() != exists {
                assert!(world().now() < deadline, "{marker}");
                world().advance(Duration::from_millis(1));
            }
            let running = cli.json(&format!("job show {job}"));
            assert_eq!(running["state"], "running", "{running}");
            let node = running["node"].as_u64().unwrap() as usize;
            cluster.node(node).kill().unwrap();
            cluster.node(node).start().unwrap();
            cluster.wait_until_ready().unwrap();

            let done = cli.json(&format!("job wait {job}"));
            assert_eq!([&done["added"], &done["modified"], &done["removed"]], [DEPTH + 1, 1, DEPTH], "{done}");
            assert_eq!(names(&cli), ["d", "report"]);
            assert_eq!(cli.bytes(&format!("fs cat {deep}/file /office/report")), b"alicealice");
        }
    });
}

#[test]
fn directory_stays_if_someone_adds_a_file_to_it_during_the_undo() {
    simulate(|| {
        let cluster = office(1);
        let cli = cluster.cli(1);
        let deep = format!("/office{}", "/d".repeat(DEPTH));
        cli.all_ok(&[&format!("fs mkdir -p {deep}/folder/inner /office/payroll"), "snapshot create monday"]);
        by(&cluster, "bob", &format!("mv {deep}/folder /office/payroll/folder"));
        by(&cluster, "bob", "rm -r /office/d");

        cluster.nodes()[0].machine().set_disk_delay(Duration::from_millis(50));
        cli.ok(&format!("{UNDO} --detach"));
        eventually("the first directory", || cli.try_ok("fs stat /office/d").is_ok());
        by(&cluster, "alice", "put - /office/payroll/folder/inner/salaries");
        cluster.nodes()[0].machine().set_disk_delay(Duration::ZERO);

        cli.exits(0, "job wait snapshot-rollback-1").assert_stdout("/folder: someone else");
        cli.ok("fs stat /office/payroll/folder/inner/salaries");
    });
}
