//! Jobs of all kinds, and the commands that list jobs and backups.

use std::time::Duration;

use serde_json::Value;
use sim::cluster::{simulate, wait_for};

use super::{Fixture, assert_contains, text};

impl Fixture {
    /// Runs a command with `--json`, and returns one field of each object that it printed.
    #[track_caller]
    fn column(&self, arguments: &str, field: &str) -> Vec<Value> {
        self.cli.rows(arguments).iter().map(|row| row[field].clone()).collect()
    }

    /// Waits until a job is in a phase, on a node for which `is_expected` holds. Returns that node.
    #[track_caller]
    fn wait_for_phase(&self, job: &str, phase: &str, is_expected: impl Fn(&Value) -> bool) -> Value {
        let look = || {
            let job = self.cluster.cli(1).try_json(&["job", "show", job]).unwrap_or_default();
            if job["phase"] == phase && is_expected(&job["node"]) { Ok(job["node"].clone()) } else { Err(job) }
        };
        wait_for(phase, Duration::from_mins(2), look).unwrap()
    }

    /// Starts a backup that does not end, so that prunes wait for it.
    fn start_endless_backup(&self) {
        self.shell("head -c 100K /dev/urandom > tree/large");
        self.cli.ok("fs put tree/large /tree");
        self.cli.ok("policy update p --bandwidth-limit 1");
        self.cli.ok("backup run p --detach");
    }
}

#[test]
fn prune_outlives_its_command_and_its_node() {
    simulate(|| {
        let mut fixture = Fixture::with_nodes(3);
        fixture.put_and_back_up();
        fixture.put_and_back_up();
        fixture.cli.ok("policy update p --keep-last 1");
        assert_eq!(fixture.column("backup list", "backup"), [2, 1]);
        fixture.start_endless_backup();

        fixture.cli.fails("policy delete p", "job backup-3 is running");
        let command = fixture.cluster.cli(3).start("repo prune cloud");
        let lost = fixture.wait_for_phase("prune-1", "waiting for backups", |_| true);
        command.kill();
        fixture.cluster.node(3).kill().unwrap();
        fixture.wait_for_phase("prune-1", "waiting for backups", |node| *node != lost);

        fixture.cli.ok("job cancel backup-3");
        assert_contains(&fixture.cli.ok("job wait prune-1"), "1 removed");
        assert_eq!(fixture.column("backup list", "backup"), [2]);
        assert_eq!(fixture.column("job list", "job"), ["prune-1", "backup-3", "backup-2", "backup-1"]);
        assert_eq!(fixture.column("audit", "action").iter().filter(|action| *action == "repo.prune").count(), 1);
    });
}

#[test]
fn cancelled_prune_changes_nothing_and_releases_the_site() {
    simulate(|| {
        let fixture = Fixture::with_backups(2);
        fixture.cli.ok("policy update p --keep-last 1");
        fixture.start_endless_backup();
        assert_eq!(fixture.column("repo prune cloud --detach", "job"), ["prune-1"]);
        fixture.wait_for_phase("prune-1", "waiting for backups", |_| true);
        assert_contains(&fixture.cli.ok("status"), "job prune-1 (cloud): waiting for backups");
        assert_eq!(fixture.column("job list --kind prune", "job"), ["prune-1"]);
        let kinds = "acl, backup, defragment, delete, disk-replace, heal, move, prune, rebuild, recall, restore, rotate-ca, scrub, snapshot-restore, snapshot-rollback, tier, verify";
        fixture.cli.exits(2, "job list --kind prunes").assert_stderr(kinds);
        fixture.cli.exits(4, "job dismiss prune-1").assert_stderr("still running");

        assert_eq!(fixture.column("job cancel prune-1", "state"), ["cancelled"]);
        fixture.cli.exits(1, "job wait prune-1").assert_stderr("job prune-1 was cancelled");
        assert_eq!(fixture.column("audit", "action")[0], "job.cancel");
        fixture.cli.ok("job cancel backup-3");
        assert_eq!(fixture.column("backup list", "backup"), [2, 1]);
        fixture.cli.ok("policy update p --bandwidth-limit 1GiB");
        fixture.cli.ok("backup run p");
    });
}

#[test]
fn status_reports_a_failed_prune_until_one_succeeds_or_it_is_dismissed() {
    simulate(|| {
        let fixture = Fixture::with_backups(1);
        let fail = |job: &str| {
            // Without its tables, the cluster's copy of the newest commit is of no use.
            fixture.shell("for path in repository/{,mirror/}{commits,tables}; do mv $path $path.away; done");
            fixture.cli.exits(4, "repo prune cloud").assert_stderr(&format!("job {job} failed"));
            fixture.shell("for path in repository/{,mirror/}{commits,tables}; do mv $path.away $path; done");
            let status = fixture.cli.exits(1, "status");
            assert_contains(&status.stderr, &format!("job_failed {job}"));
            assert_contains(&text(&status.stdout), "is not the one that this cluster wrote last");
        };
        fail("prune-1");
        fixture.cli.ok("repo prune cloud --dry-run");
        fixture.cli.exits(1, "status");
        fixture.cli.ok("repo prune cloud");
        fixture.cli.ok("status");

        fail("prune-4");
        fixture.cli.exits(4, "job cancel prune-4").assert_stderr("already finished");
        fixture.cli.ok("job dismiss prune-4");
        fixture.cli.ok("status");
        fixture.cli.exits(3, "job wait prune-5").assert_stderr("does not exist");
    });
}

#[test]
fn detached_verification_keeps_its_report() {
    simulate(|| {
        let fixture = Fixture::with_backups(2);
        assert_eq!(fixture.column("repo verify cloud --read-data 100% --detach", "job"), ["verify-1"]);
        for _ in 0..2 {
            assert_eq!(fixture.column("job wait", "objects_read"), [fixture.objects("objects/").len()]);
        }
        fixture.cli.ok("repo verify cloud --every never");
        assert_eq!(fixture.column("audit", "action")[..2], ["repo.schedule_verification", "repo.verify"]);
    });
}

#[test]
fn tiering_recalls_and_restores_from_snapshots_are_audited_jobs() {
    simulate(|| {
        let fixture = Fixture::with_backups(2);
        assert_eq!(fixture.column("fs tier --kit kit /tree --detach", "job"), ["tier-1"]);
        assert_eq!(fixture.column("job wait tier-1", "tiered_bytes"), [100_000]);
        // A recall would use a replica that has not been deleted yet.
        let is_empty = || if fixture.column("disk list", "block_bytes") == [0] { Ok(()) } else { Err("blocks remain") };
        wait_for("the local replicas to be deleted", Duration::from_mins(2), is_empty).unwrap();
        assert_eq!(fixture.column("fs recall /tree/file-1 --detach", "subject"), ["/tree/file-1"]);
        assert_eq!(fixture.column("job wait recall-1", "recalled_bytes"), [50_000]);

        fixture.cli.ok("snapshot create monday");
        fixture.cli.fails("snapshot restore monday /tree", "already exists");
        assert_eq!(fixture.column("snapshot restore monday /tree --to /copy --detach", "job"), ["snapshot-restore-1"]);
        assert_eq!(fixture.column("job wait snapshot-restore-1", "files"), [2]);
        let actions = ["snapshot.restore", "snapshot.create", "file.recall", "file.tier"];
        assert_eq!(fixture.column("audit", "action")[..4], actions);
        fixture.cli.all_ok(&["snapshot delete monday", "status"]);

        fixture.shell("mv repository/objects objects");
        fixture.cli.fails("fs recall /tree/file-2", "job recall-2 failed");
        fixture.cli.finds("status", "recall of /tree/file-2 failed");
    });
}

#[test]
fn snapshot_restore_that_loses_its_node_leaves_neither_temporary_files_nor_a_pin() {
    simulate(|| {
        let mut fixture = Fixture::new();
        // Files with blocks are restored under temporary names. The others extend the directory beyond a page of 256.
        fixture.shell("head -c 400000 /dev/urandom | split -b 5000 - tree/file-; touch tree/small-{1..200}");
        fixture.cli.all_ok(&["fs put -r tree /", "snapshot create monday"]);
        // Computation takes no time, so only a slow disk keeps the job running until the node is killed.
        fixture.cluster.node(1).machine().set_disk_delay(Duration::from_millis(20));
        fixture.cli.ok("snapshot restore monday /tree --to /copy --detach");
        let has_begun = || fixture.cluster.cli(1).try_json(&["fs", "stat", "/copy/file-aa"]).map_err(|_| "no file yet");
        wait_for("the first file", Duration::from_mins(2), has_begun).unwrap();
        fixture.cluster.node(1).kill().unwrap();
        fixture.cluster.node(1).machine().set_disk_delay(Duration::ZERO);
        fixture.cluster.node(1).start().unwrap();

        fixture.cli.all_ok(&["job wait snapshot-restore-1", "snapshot delete monday"]);
        assert_eq!(fixture.cli.ok("fs ls /copy"), fixture.cli.ok("fs ls /tree"));
    });
}

#[test]
fn rebuild_fails_when_its_keys_are_lost_with_the_node() {
    simulate(|| {
        let mut fixture = Fixture::with_backups(1);
        fixture.shell("mkdir other");
        fixture.cli.ok("site add other file://DIR/other --passphrase-file passphrase");
        fixture.cli.ok("repo kit other --passphrase-file passphrase --output other.kit");
        fixture.start_endless_backup();
        assert_eq!(fixture.column("site rebuild cloud --kit other.kit --detach", "job"), ["rebuild-1"]);
        fixture.wait_for_phase("rebuild-1", "waiting for backups", |_| true);

        fixture.cluster.node(1).kill().unwrap();
        fixture.cluster.node(1).start().unwrap();
        fixture.cli.exits(4, "job wait rebuild-1").assert_stderr("start the rebuild again");
        fixture.cli.finds("status", "rebuild of cloud failed");
    });
}
