//! Prunes, verification and Object Lock beside running backups (docs/protocols/protection-repository.md#mark-and-sweep).

mod locks;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use serde_json::Value;
use sim::cluster::{Cli, Cluster, eventually, patient, simulate, sleep, world};
use site::Operation;

use super::bucket::{Bucket, Refusal, Request};
use crate::support::{PROMPT_ALERTS, Webhook, files_under, write_random};

const KIB: usize = 1 << 10;
const PRUNE: &str = "repo prune cloud --grace 0s";

/// A node with objects of 1 MiB, and a policy that keeps one backup of `/tree`.
struct Fixture {
    cluster: Cluster,
    cli: Cli,
    bucket: Bucket,
    hours_ahead: i64,
}

fn is_upload(request: &Request) -> bool {
    request.operation == Operation::Put && request.name.starts_with("objects/")
}

impl Fixture {
    fn new() -> Self {
        let cluster = Cluster::formed_with(1, &format!("{PROMPT_ALERTS}[backup]\nobject_mib = 1\n")).unwrap();
        let cli = cluster.cli(1);
        fs::create_dir(cluster.path("tree")).unwrap();
        let bucket = Bucket::add(&cli, "--upload-concurrency 1");
        bucket.objects().shorten_latency();
        cli.all_ok(&["fs mkdir /tree /outside", "policy create p --site cloud /tree --keep-last 1"]);
        Self { cluster, cli, bucket, hours_ahead: 0 }
    }

    /// Writes objects with a file `live-N` of 600 KiB, and a file `dead-N` of 300 KiB that no backup has any more.
    fn with_garbage(objects: usize) -> Self {
        let fixture = Self::new();
        for number in 0..objects {
            fixture.put(&format!("live-{number}"), 600 * KIB);
            fixture.put(&format!("dead-{number}"), 300 * KIB);
            fixture.cli.ok("backup run p");
            fixture.move_out(&format!("dead-{number}"));
        }
        fixture.cli.ok("backup run p");
        fixture
    }

    fn put(&self, name: &str, length: usize) {
        write_random(&self.cluster.path("tree").join(name), length);
        self.cli.ok(&format!("fs put DIR/tree/{name} /tree/{name}"));
    }

    fn move_out(&self, name: &str) {
        fs::rename(self.cluster.path("tree").join(name), self.cluster.path(name)).unwrap();
        self.cli.ok(&format!("fs mv /tree/{name} /outside/{name}"));
    }

    fn move_back(&self, name: &str) {
        fs::rename(self.cluster.path(name), self.cluster.path("tree").join(name)).unwrap();
        self.cli.ok(&format!("fs mv /outside/{name} /tree/{name}"));
    }

    fn names(&self, prefix: &str) -> BTreeSet<String> {
        self.bucket.objects().contents().into_keys().filter(|name| name.starts_with(prefix)).collect()
    }

    /// Uploads an object again, later than anything so far: as noise of the same size, or as it is.
    fn overwrite(&self, name: &str, is_noise: bool) {
        sleep(Duration::from_secs(2));
        let bytes = self.bucket.objects().contents()[name].clone();
        self.bucket.replace(name, if is_noise { bytes.iter().map(|byte| !byte).collect() } else { bytes });
        sleep(Duration::from_secs(2));
    }

    /// Returns the bytes of data objects that were sent since the requests were last taken.
    fn take_uploaded(&self) -> usize {
        self.bucket.take_requests().into_iter().filter(is_upload).map(|request| request.length as usize).sum()
    }

    /// Returns the number of reads under a prefix since the requests were last taken.
    fn take_reads(&self, prefix: &str) -> usize {
        let is_read = |request: &Request| matches!(request.operation, Operation::Get | Operation::GetRange);
        self.bucket.take_requests().into_iter().filter(is_read).filter(|request| request.name.contains(prefix)).count()
    }

    /// Starts a job, lets it upload so many objects, and refuses only its next one until the rule is replaced.
    fn stall(&self, command: &str, mut accepted: usize) {
        let stalled = Arc::new(OnceLock::new());
        let name = Arc::clone(&stalled);
        self.bucket.refuse(move |request| {
            let is_stalled =
                is_upload(request) && accepted == 0 && *name.get_or_init(|| request.name.clone()) == request.name;
            accepted = accepted.saturating_sub(is_upload(request).into());
            is_stalled.then_some(Refusal::Unavailable)
        });
        self.cli.ok(&format!("{command} --detach"));
        eventually("the upload to stall", || stalled.get().is_some());
    }

    /// Cancels a backup after its first object, and returns the name of that.
    fn interrupt_backup(&self, job: &str) -> String {
        let before = self.names("objects/");
        (0..4).for_each(|number| self.put(&format!("new-{number}"), 600 * KIB));
        self.stall("backup run p", 1);
        patient::eventually("an object to be recorded", || self.job(job)["objects"] == 1);
        self.cli.ok(&format!("job cancel {job}"));
        sleep(Duration::from_secs(1));
        self.bucket.accept_all();
        (&self.names("objects/") - &before).pop_first().unwrap()
    }

    fn job(&self, name: &str) -> Value {
        self.cli.run_json(&format!("job show {name}")).rows().pop().unwrap_or_default()
    }

    /// Waits for a job to start and to succeed, and returns its report.
    #[track_caller]
    fn finish(&self, job: &str) -> Value {
        self.bucket.accept_all();
        let deadline = world().now() + Duration::from_mins(2);
        loop {
            let output = self.cli.run_json(&format!("job wait {job}"));
            if output.code != Some(3) || world().now() > deadline {
                return output.assert_code(0).last_row();
            }
            sleep(Duration::from_secs(1));
        }
    }

    fn restart(&mut self) {
        self.cluster.node(1).kill().unwrap();
        self.bucket.accept_all();
        self.bucket.take_requests();
        self.cluster.node(1).start().unwrap();
        self.cluster.wait_until_ready().unwrap();
    }

    fn skip_hours(&mut self, hours: i64) {
        self.hours_ahead += hours;
        self.cluster.node(1).machine().jump_clock(hours * 3_600_000_000_000);
        let time = Timestamp::now() + SignedDuration::from_hours(self.hours_ahead);
        self.cli.ok(&format!("cluster accept-time {time:.0}"));
    }

    #[track_caller]
    fn assert_restores(&self) {
        let contents = |dir: &Path| Vec::from_iter(files_under(dir).into_iter().map(|path| fs::read(path).unwrap()));
        assert!(contents(&self.cli.download("restore --kit DIR/kit")) == contents(&self.cluster.path("tree")));
        self.cli.ok("repo check --kit DIR/kit --deep");
    }
}

#[test]
fn backup_during_a_prune_does_not_wait_and_keeps_the_blocks_that_it_revives() {
    simulate(|| {
        let fixture = Fixture::with_garbage(2);
        fixture.stall(PRUNE, 0);
        fixture.move_back("dead-0");
        fixture.cli.all_ok(&["backup hold 3", "backup run p"]);
        let report = fixture.finish("prune-1");
        assert_eq!(report["objects_repacked"], 1, "the object of the revived block stays: {report}");
        fixture.assert_restores();
    });
}

#[test]
fn blocks_that_are_tiered_during_a_prune_stay_readable() {
    simulate(|| {
        let mut fixture = Fixture::with_garbage(1);
        let before = fixture.names("objects/");
        fixture.put("cold", 300 * KIB);
        fixture.cli.ok("backup run p");
        let only_copy = &fixture.names("objects/") - &before;
        fixture.stall(PRUNE, 0);
        // The nodes get no key for the new object of `live-0`, and no backup keeps `cold`.
        assert_eq!(fixture.cli.json("fs tier /tree --kit DIR/kit")["tiered_bytes"], 900 * KIB);
        fixture.move_out("cold");
        fixture.cli.ok("backup run p");
        assert_eq!(fixture.finish("prune-1")["objects_repacked"], 0);
        assert_eq!(fixture.cli.run_json(PRUNE).last_row()["objects_repacked"], 1);
        assert!(fixture.names("objects/").is_superset(&only_copy));
        fixture.restart();
        for (path, original) in [("/outside/cold", "cold"), ("/tree/live-0", "tree/live-0")] {
            assert!(fixture.cli.bytes(&format!("fs cat {path}")) == fs::read(fixture.cluster.path(original)).unwrap());
        }
    });
}

#[test]
fn prune_waits_for_an_open_job_without_holding_up_later_ones() {
    simulate(|| {
        let fixture = Fixture::with_garbage(1);
        fixture.move_back("dead-0");
        fixture.stall("backup run p", 0);
        fixture.cli.ok(&format!("{PRUNE} --detach"));
        patient::eventually("the prune to wait", || fixture.job("prune-1")["phase"] == "waiting for backups");
        fixture.cli.all_ok(&[
            "policy create q --site cloud /outside",
            "backup run q",
            "policy delete q",
            "backup delete 4",
        ]);
        fixture.finish("backup-3");
        fixture.finish("prune-1");
        fixture.assert_restores();
    });
}

#[test]
fn interrupted_job_keeps_its_objects_and_a_prune_that_it_keeps_out_raises_an_alert() {
    simulate(|| {
        let mut fixture = Fixture::with_garbage(1);
        let webhook = Webhook::subscribe(&fixture.cli, "ops");
        let uploaded = fixture.interrupt_backup("backup-3");
        fixture.cli.all_ok(&[PRUNE, "repo sweep --kit DIR/kit --grace 0s"]);
        assert!(fixture.names("objects/").contains(&uploaded));
        fixture.skip_hours(25);
        sleep(Duration::from_secs(3));
        assert!(!fixture.cli.run("status").text().contains("prune_overdue"));
        fixture.skip_hours(7 * 24);
        webhook.wait_for("firing", "prune_overdue cloud");
        fixture.cli.ok("backup run p");
        webhook.wait_for("resolved", "prune_overdue cloud");
        fixture.finish("prune-2");
        fixture.assert_restores();
    });
}

#[test]
fn replaced_objects_stay_for_the_grace_period_even_at_a_full_site() {
    simulate(|| {
        let fixture = Fixture::with_garbage(1);
        let before = fixture.names("objects/");
        // Beside an interrupted job, the commit is not of the kind that releases objects.
        fixture.interrupt_backup("backup-3");
        assert_eq!(fixture.cli.run_json("repo prune cloud").last_row()["objects_repacked"], 1);
        fixture.bucket.refuse(|request| (request.operation == Operation::Put).then_some(Refusal::OverQuota));
        fixture.cli.exits(8, "repo prune cloud");
        fixture.bucket.accept_all();
        fixture.cli.ok("repo prune cloud");
        assert!(fixture.names("objects/").is_superset(&before));
        fixture.cli.download("restore --kit DIR/kit --at-commit 2");
        fixture.cli.ok(PRUNE);
        assert!(fixture.names("objects/").is_disjoint(&before));
    });
}

#[test]
fn prune_keeps_to_the_limit_and_continues_after_a_crash_without_what_was_lost() {
    simulate(|| {
        let mut fixture = Fixture::with_garbage(3);
        let before = fixture.names("objects/");
        fixture.cli.ok("site update cloud --bandwidth-limit 200KiB/s");
        let started = world().now();
        fixture.stall(PRUNE, 2);
        assert!(world().now() - started > Duration::from_secs(7));
        fixture.bucket.lose((&fixture.names("objects/") - &before).first().unwrap());
        fixture.restart();
        assert_eq!(fixture.finish("prune-1")["objects_repacked"], 2);
        assert_eq!(fixture.take_uploaded() / (600 * KIB), 1);
        fixture.assert_restores();
    });
}

#[test]
fn archived_objects_are_not_repacked_and_allow_no_single_parity() {
    simulate(|| {
        let fixture = Fixture::with_garbage(1);
        fixture.cli.ok("repo verify cloud --every never --accept-presence");
        fixture.cli.run("status").assert_stdout("is accepted for 2+1 coding");
        fixture.bucket.objects().archive("objects/");
        fixture.take_uploaded();
        for option in [" --dry-run", ""] {
            let report = fixture.cli.run_json(&format!("{PRUNE}{option}")).assert_code(0).last_row();
            assert!(report["objects_repacked"] == 0 && report["bytes_freed"].as_u64() < Some(10_000), "{report}");
        }
        assert_eq!(fixture.take_uploaded(), 0);
        fixture.cli.all_ok(&["repo verify cloud", "site update cloud --checksum none"]);
        fixture.cli.run("status").assert_stdout("Archived objects at cloud: 1.");
        fixture.cli.fails("repo verify cloud --every never --accept-presence", "checks each upload");
    });
}

#[test]
fn automatic_prune_merges_small_objects_and_marks_only_after_a_purge() {
    simulate(|| {
        let mut fixture = Fixture::new();
        fixture.cli.all_ok(&["policy update p --keep-last 100", "repo verify cloud --every never"]);
        for number in 0..8 {
            fixture.put(&format!("small-{number}"), 20 * KIB);
            fixture.cli.ok("backup run p");
        }
        fixture.skip_hours(25);
        assert_eq!(fixture.finish("prune-1")["objects_repacked"], 8);
        fixture.cli.ok("repo sweep --kit DIR/kit --grace 0s");
        assert_eq!(fixture.names("objects/").len(), 1);
        fixture.assert_restores();
        for (command, job, marks) in [("backup run p", "prune-2", false), ("backup delete 1", "prune-3", true)] {
            fixture.cli.ok(command);
            fixture.bucket.take_requests();
            fixture.skip_hours(25);
            fixture.finish(job);
            assert_eq!(fixture.take_reads("tables/extents/") > 0, marks, "{job}");
        }
    });
}

#[test]
fn status_says_when_deleting_frees_nothing() {
    simulate(|| {
        let fixture = Fixture::with_garbage(1);
        fixture.bucket.refuse(|request| (request.operation == Operation::Delete).then_some(Refusal::Denied));
        fixture.cli.ok(PRUNE);
        fixture.cli.run("status").assert_stdout("space_not_freed").assert_stdout("could not delete");
        fixture.bucket.accept_all();
        fixture.cli.ok(PRUNE);
        assert!(!fixture.cli.run("status").text().contains("space_not_freed"));
        fixture.bucket.enable_object_lock();
        fixture.cli.exits(0, PRUNE).assert_stdout("this frees nothing until");
        fixture.cli.run("status").assert_stdout("the bucket is versioned");
    });
}

#[test]
fn prune_tries_only_once_with_credentials_that_cannot_delete_and_tells_the_admin() {
    simulate(|| {
        let mut fixture = Fixture::with_garbage(2);
        let webhook = Webhook::subscribe(&fixture.cli, "ops");
        fixture.bucket.refuse(|request| (request.operation == Operation::Delete).then_some(Refusal::Denied));
        fixture.bucket.take_requests();
        let report = fixture.cli.run_json(PRUNE).assert_code(0).last_row();
        assert!(report["objects_deferred"].as_u64() > Some(10), "{report}");
        let deletions =
            fixture.bucket.take_requests().into_iter().filter(|request| request.operation == Operation::Delete);
        assert_eq!(deletions.count(), 2, "one of an object, and one that shows that the credentials are the cause");
        // Without a policy, no automatic prune interferes.
        fixture.cli.ok("policy delete p");
        fixture.skip_hours(16 * 24);
        fixture.cli.ok(PRUNE);
        let alert = webhook.wait_for("firing", "deletion_refused cloud").to_string();
        assert!(alert.contains("MiB") && alert.contains("repo sweep"), "{alert}");

        // A store may also protect single objects, in ways that it does not show.
        let mut protected = None;
        fixture.bucket.refuse(move |request| {
            let is_deletion = request.operation == Operation::Delete;
            (is_deletion && *protected.get_or_insert_with(|| request.name.clone()) == request.name)
                .then_some(Refusal::Denied)
        });
        assert_eq!(fixture.cli.run_json(PRUNE).assert_code(0).last_row()["objects_deferred"], 1);
        webhook.wait_for("resolved", "deletion_refused cloud");
    });
}

#[test]
fn verification_reads_what_has_been_overwritten_whatever_its_budget() {
    simulate(|| {
        let fixture = Fixture::new();
        let verify = || {
            let report = fixture.cli.run_json("repo verify cloud --read-data 0%").last_row();
            ["objects_read", "errors", "unhealed"].map(|count| report[count].as_u64().unwrap())
        };
        for name in ["first", "second"] {
            fixture.put(name, 600 * KIB);
            fixture.cli.ok("backup run p");
        }
        let objects = Vec::from_iter(fixture.names("objects/"));
        // A later commit does not hide it.
        fixture.overwrite(&objects[1], true);
        fixture.cli.ok("backup run p");
        assert_eq!(verify(), [1, 1, 0], "before the first verification");
        assert_eq!(verify(), [0, 0, 0]);
        fixture.overwrite(&objects[0], false);
        assert_eq!([verify(), verify()], [[1, 0, 0], [0, 0, 0]], "an intact copy is read once");
        fixture.overwrite(&objects[0], true);
        fixture.cli.ok(PRUNE);
        assert_eq!(verify(), [1, 1, 0], "after its commit has been swept");
        fixture.overwrite(fixture.names("state/").last().unwrap(), true);
        assert_eq!(verify(), [0, 1, 0], "metadata");
        fixture.assert_restores();

        fixture.cli.all_ok(&["policy update p --continuous 1s", "backup run p"]);
        let before = fixture.names("objects/");
        fixture.put("journaled", KIB);
        eventually("an interval", || !fixture.names("mirror/journal/").is_empty());
        fixture.overwrite((&fixture.names("objects/") - &before).first().unwrap(), true);
        fixture.cli.exits(10, "repo verify cloud").assert_stdout("the journal after backup");
    });
}

#[test]
fn objects_are_listed_daily_under_any_schedule_and_read_only_when_that_is_due() {
    simulate(|| {
        let mut fixture = Fixture::new();
        fixture.put("file", 100 * KIB);
        fixture.cli.all_ok(&["backup run p", "policy delete p", "repo verify cloud --every 2d"]);
        sleep(Duration::from_secs(3));
        for (job, read) in [("verify-1", 0), ("verify-2", 1), ("verify-3", 0)] {
            fixture.skip_hours(25);
            assert_eq!(fixture.finish(job)["objects_read"], read, "{job}");
        }
        fixture.cli.ok("repo verify cloud --every never");
        fixture.bucket.lose(fixture.names("objects/").first().unwrap());
        fixture.skip_hours(25);
        assert_eq!(fixture.finish("verify-4")["errors"], 1);
        fixture.assert_restores();
    });
}

#[test]
fn verification_without_a_budget_reads_a_journal_only_if_the_listing_shows_damage() {
    const VERIFY: &str = "repo verify cloud --read-data 0%";
    simulate(|| {
        let fixture = Fixture::new();
        fixture.cli.all_ok(&["policy update p --continuous 1s", "backup run p"]);
        for number in 0..3 {
            fixture.put(&format!("file-{number}"), KIB);
            eventually("an interval", || fixture.names("mirror/journal/").len() > number);
            if number == 1 {
                fixture.cli.ok("backup run p");
            }
        }
        sleep(Duration::from_secs(1));
        fixture.bucket.take_requests();
        fixture.cli.ok(VERIFY);
        assert_eq!(fixture.take_reads("journal/"), 0);
        fixture.bucket.lose(fixture.names("journal/").first().unwrap());
        fixture.cli.exits(0, VERIFY).assert_stdout("1 error, all healed");

        let first_object =
            |anchor: u64| fixture.names(&format!("objects/{:016x}-{anchor:016x}-{:016x}-", 1, 0)).pop_first().unwrap();
        let [truncated, deleted] = [1, 2].map(first_object);
        fixture.bucket.objects().replace(&truncated, Some("short".into()));
        fixture.bucket.lose(&deleted);
        fixture.cli.exits(10, VERIFY).assert_stdout(&truncated).assert_stdout(&deleted);
        eventually("a new journal", || fixture.names("mirror/journal/").len() > 3);
        fixture.cli.download("restore --kit DIR/kit --path /tree/file-2");
    });
}

#[test]
fn verification_leaves_a_limited_link_to_a_backup() {
    simulate(|| {
        let fixture = Fixture::with_garbage(1);
        fixture.put("new", KIB);
        fixture.stall("backup run p", 0);
        fixture.cli.all_ok(&["site update cloud --bandwidth-limit 10MiB/s", "repo verify cloud --read-data --detach"]);
        sleep(Duration::from_secs(5));
        assert_eq!(fixture.job("verify-1")["phase"], "reading");
        assert_eq!(fixture.finish("verify-1")["objects_read"], 2);
    });
}
