//! Backups that take days: checkpoints (docs/protocols/protection-repository.md#checkpoints) and fresh snapshots
//! (docs/protocols/protection-backups.md#fresh-snapshots).
//!
//! The link carries a few objects and is then down. The rest of a day passes while the nodes are off, which costs no CPU.

use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sim::cluster::patient::eventually;
use sim::cluster::{Cli, Cluster, simulate, sleep};
use site::Operation;

use super::bucket::{Bucket, Refusal};
use crate::support::{WallClock, files_under, nodes_with_clocks, snapshots, write_random};

const SETTINGS: &str = "object_mib = 1\ncheckpoint_seconds = 1\n";
/// Time for a checkpoint, and for the move to a fresh snapshot that may follow it.
const CHECKPOINT_TIME: Duration = Duration::from_millis(1300);
/// Three files fill an object.
const FILE_LENGTH: u64 = 350 << 10;

/// The uplink to the bucket.
#[derive(Default)]
struct Link {
    /// The data objects that it still carries.
    allowance: u64,
    /// Whether the others are refused in a way that fails a job at once.
    is_fatal: bool,
    /// The bytes of all uploads, including checkpoints and tables.
    sent: u64,
    objects: Vec<String>,
    /// Whether a commit has passed since the allowance was set.
    has_committed: bool,
    /// Whether the bucket archives each data object as it arrives.
    archives_at_once: bool,
}

/// A cluster with a policy for `/tree`, of which `DIR/tree` is a copy.
struct Fixture {
    cluster: Cluster,
    clocks: Vec<WallClock>,
    cli: Cli,
    bucket: Bucket,
    link: Arc<Mutex<Link>>,
}

impl Fixture {
    fn new(nodes: usize) -> Self {
        Self::with_settings(nodes, SETTINGS)
    }

    fn with_settings(nodes: usize, settings: &str) -> Self {
        let (cluster, clocks) = nodes_with_clocks(nodes, &format!("[backup]\n{settings}\n"));
        let cli = cluster.cli(1);
        fs::create_dir(cluster.path("tree")).unwrap();
        let bucket = Bucket::add(&cli, "--upload-concurrency 1");
        cli.all_ok(&["fs mkdir /tree", "policy create p --site cloud /tree --keep-last 3"]);
        let link = Arc::new(Mutex::new(Link::default()));
        let shared = Arc::clone(&link);
        let store = bucket.objects();
        bucket.refuse(move |request| {
            let mut link = shared.lock();
            if link.archives_at_once {
                store.archive("objects/");
            }
            link.has_committed |= request.operation == Operation::Put && request.name.starts_with("commits/");
            if request.operation == Operation::Put && request.name.starts_with("objects/") {
                if link.allowance == 0 {
                    return Some(if link.is_fatal { Refusal::Denied } else { Refusal::Unavailable });
                }
                link.allowance -= 1;
                link.objects.push(request.name.clone());
            }
            link.sent += if request.operation == Operation::Put { request.length } else { 0 };
            None
        });
        Self { cluster, clocks, cli, bucket, link }
    }

    /// Adds a directory of files, all at once.
    fn put(&self, directory: &str, files: u64, length: u64) {
        let path = self.cluster.path("tree").join(directory);
        fs::create_dir(&path).unwrap();
        (0..files).for_each(|number| write_random(&path.join(format!("{directory}{number:03}")), length as usize));
        self.cli.ok(&format!("fs put -r DIR/tree/{directory} /new"));
        self.cli.ok(&format!("fs mv /new /tree/{directory}"));
    }

    fn allow(&self, objects: u64) {
        let mut link = self.link.lock();
        link.allowance = objects;
        link.is_fatal = false;
        link.has_committed = false;
    }

    /// Lets so many objects through, unless the backup ends first, and waits for their checkpoint.
    fn upload(&self, objects: u64) {
        self.allow(objects);
        // It is refused if a job is open.
        self.cli.run("backup run p --detach");
        eventually("the uploads", || {
            let link = self.link.lock();
            link.allowance == 0 || link.has_committed
        });
        sleep(CHECKPOINT_TIME);
    }

    /// Lets the open job, or else a new one, run to its end.
    fn finish(&self) {
        self.cli.run("backup run p --detach");
        self.allow(u64::MAX);
        eventually("the job to end", || !self.is_running());
    }

    fn is_running(&self) -> bool {
        self.cli.rows("job list").iter().any(|job| job["kind"] == "backup" && job["finished"].is_null())
    }

    fn fail_job(&self) {
        self.link.lock().is_fatal = true;
        eventually("the job to fail", || !self.is_running());
    }

    /// Kills all nodes, and starts them on a later day.
    fn restart_on(&mut self, day: i32) {
        let nodes = 1..=self.clocks.len();
        let is_recorded = |node| self.cluster.path(&format!("n{node}/data/clock.toml")).exists();
        eventually("the nodes to record their clocks", || nodes.clone().all(is_recorded));
        nodes.clone().for_each(|node| self.cluster.node(node).kill().unwrap());
        self.clocks.iter().for_each(|clock| clock.set_offset(24 * day));
        nodes.for_each(|node| self.cluster.node(node).start().unwrap());
        self.cluster.wait_until_ready().unwrap();
        eventually("cluster time to catch up", || self.cli.json("cluster status")["time_jump"].is_null());
    }

    /// Returns the bytes that a restore brings back. Each of its files must be whole.
    #[track_caller]
    fn restored(&self, options: &str) -> u64 {
        self.link.lock().archives_at_once = false;
        self.bucket.objects().unarchive("objects/");
        let target = self.cli.download(&format!("restore --kit DIR/kit{options}"));
        let compare = |path: std::path::PathBuf| {
            let original = fs::read(self.cli.dir().join(path.strip_prefix(&target).unwrap())).unwrap();
            assert!(fs::read(&path).unwrap() == original, "{} differs", path.display());
            original.len() as u64
        };
        files_under(&target).into_iter().map(compare).sum()
    }

    /// Checks that the newest recovery point has all files, and that no more than `again` bytes were sent twice.
    #[track_caller]
    fn assert_complete(&self, again: u64) {
        let data: u64 = files_under(&self.cluster.path("tree")).iter().map(|path| path.metadata().unwrap().len()).sum();
        assert_eq!(self.restored(""), data);
        let sent = self.link.lock().sent;
        println!("sent {sent} bytes for {data} of data");
        assert!(sent <= data * 105 / 100 + again, "sent {sent} bytes for {data}");
        self.cli.ok("repo check --kit DIR/kit");
    }
}

/// Each day ends with an outage and a restart, every third with a failed job, and a lifecycle rule archives all objects.
fn first_backup(nodes: usize, days: i32, objects_per_day: u64) {
    let mut fixture = Fixture::new(nodes);
    fixture.cli.ok("policy update p --bandwidth-limit 2MiB");
    // The image is larger than a day's upload.
    fixture.put("b", 1, 4 * objects_per_day * FILE_LENGTH);
    (1..days).for_each(|day| fixture.put(&format!("c{day:02}"), 3 * objects_per_day - 1, FILE_LENGTH));
    let mut pinned = BTreeSet::new();
    let mut day = 0;
    while fixture.cli.rows("backup list").is_empty() {
        day += 1;
        assert!(day <= days + 3, "the backup does not end");
        let sent_before = fixture.link.lock().sent;
        fixture.restart_on(day);
        fixture.upload(objects_per_day);
        let live = snapshots(&fixture.cli, "backup-");
        assert_eq!(live.len(), 1, "day {day}: {live:?}");
        assert!(pinned.insert(live) || day >= days - 1, "no fresh snapshot on day {day}");
        if day == days * 2 / 3 {
            fixture.cli.fails("restore --kit DIR/kit DIR/nothing", "restore --partial");
            let restored = fixture.restored(" --partial");
            println!("day {day}: restored {restored} bytes; {sent_before} were sent by the day before");
            assert!(restored >= sent_before, "restored {restored} of {sent_before} bytes");
        }
        if day < days - 2 {
            fixture.put(&format!("a{day:02}"), 1, FILE_LENGTH);
        }
        if day % 3 == 0 {
            fixture.fail_job();
        }
        fixture.bucket.objects().archive("objects/");
    }
    println!("the backup took {day} days");
    fixture.assert_complete(0);
    fixture.cli.fails("restore --kit DIR/kit --partial DIR/nothing", "no unfinished backup");
    fixture.bucket.take_requests();
    fixture.cli.ok("repo prune cloud --grace 0s");
    let mut requests = fixture.bucket.take_requests().into_iter();
    assert!(requests.any(|request| request.operation == Operation::Delete && request.name.starts_with("checkpoints/")));
}

#[test]
fn first_backup_of_five_days_uploads_its_data_once() {
    simulate(|| first_backup(1, 5, 6));
}

#[test]
#[ignore = "takes minutes; scripts/nightly runs it"]
fn first_backup_of_thirty_days_uploads_its_data_once() {
    simulate(|| first_backup(3, 30, 9));
}

#[test]
fn prunes_keep_the_uploads_of_a_backup_that_is_interrupted_for_weeks() {
    simulate(|| {
        let mut fixture = Fixture::new(1);
        fixture.finish();
        fixture.put("a", 13, FILE_LENGTH);
        for day in [0, 5, 10, 15] {
            if day > 0 {
                fixture.restart_on(day);
            }
            fixture.upload(1);
            fixture.fail_job();
        }
        // Time for the automatic prune.
        sleep(Duration::from_secs(5));
        fixture.cli.exits(0, "repo prune cloud --grace 0s").assert_stderr("unfinished backup");
        fixture.cli.ok("repo sweep --kit DIR/kit --grace 0s");
        fixture.cli.exits(0, "restore --kit DIR/kit --dry-run DIR/none").assert_stderr("restore --partial");
        assert_eq!(fixture.restored(""), 0, "a checkpoint is not the newest backup");
        assert_eq!(fixture.restored(" --partial"), 12 * FILE_LENGTH);
        fixture.finish();
        fixture.assert_complete(0);
    });
}

#[test]
fn partial_restore_has_each_file_that_any_attempt_has_completed() {
    simulate(|| {
        let fixture = Fixture::new(1);
        let cli = &fixture.cli;
        fixture.put("b", 4, FILE_LENGTH);
        fixture.upload(1);
        cli.ok("job cancel backup-1");
        // The second attempt sends more than the first, but does not get back to its files.
        fixture.put("a", 7, FILE_LENGTH);
        fixture.upload(2);
        assert_eq!(fixture.restored(" --partial"), 9 * FILE_LENGTH);
        assert_eq!(fixture.restored(" --partial --backup 1"), 3 * FILE_LENGTH);
        assert_eq!(cli.rows("repo ls --kit DIR/kit --partial /tree/b").len(), 3);
        cli.exits(0, "repo list --kit DIR/kit").assert_stderr("restore --partial");
        cli.run("status").assert_stdout("job wait backup-2");
        let recovery = format!("cluster recover --kit {}", fixture.cluster.path("kit").display());
        Cluster::formed_with(1, "").unwrap().cli(1).fails(&recovery, "restore --kit FILE --partial");
        fixture.finish();

        // A file whose replacement is half uploaded stays as it was. Those that have lost their directory are counted.
        write_random(&fixture.cluster.path("image"), 5 << 20);
        cli.all_ok(&["fs rm -r /tree/a /tree/b/b000", "fs mkdir /tree/a", "fs put DIR/image /tree/b/b000"]);
        fixture.upload(1);
        cli.fails("restore --kit DIR/kit --partial DIR/counted", "7 files");
        assert_eq!(files_under(&fixture.cluster.path("counted")).len(), 4);
        let content = |path| fs::read(fixture.cluster.path(path)).unwrap();
        assert!(content("counted/tree/b/b000") == content("tree/b/b000"));
    });
}

#[test]
fn partial_restore_has_the_deduplicated_blocks_that_later_prunes_have_moved_or_dropped() {
    simulate(|| {
        let fixture = Fixture::new(1);
        let cli = &fixture.cli;
        fixture.put("a", 2, FILE_LENGTH);
        fixture.finish();
        cli.ok("fs rm /tree/a/a001");
        fixture.finish();
        fs::copy(fixture.cluster.path("tree/a/a000"), fixture.cluster.path("tree/a/copy")).unwrap();
        cli.all_ok(&["fs put DIR/tree/a/a001 /tree/a/a001", "fs put DIR/tree/a/copy /tree/a/copy"]);
        fixture.put("b", 7, FILE_LENGTH);
        fixture.upload(1);
        cli.all_ok(&["job cancel backup-3", "policy update p --keep-last 1"]);
        let restored = fixture.restored(" --partial");
        assert!(restored > 3 * FILE_LENGTH, "{restored}");
        fixture.allow(u64::MAX);
        for repacked in [1, 0] {
            assert_eq!(cli.run_json("repo prune cloud --grace 0s").last_row()["objects_repacked"], repacked);
            assert_eq!(fixture.restored(" --partial"), restored);
        }
    });
}

#[test]
fn backup_ends_however_soon_its_objects_are_archived() {
    simulate(|| {
        let mut fixture = Fixture::with_settings(1, "object_mib = 1");
        fixture.link.lock().archives_at_once = true;
        fixture.put("a", 4, FILE_LENGTH);
        fixture.finish();
        assert_eq!(fixture.cli.rows("backup list").len(), 1);
        fixture.assert_complete(0);

        // Only an object of a job's first seconds can be archived before its footer has a copy.
        fixture.put("b", 6, FILE_LENGTH);
        fixture.upload(1);
        fixture.bucket.objects().archive("objects/");
        fixture.restart_on(1);
        fixture.finish();
        fixture.assert_complete(3 * FILE_LENGTH);
    });
}

#[test]
fn restart_keeps_the_uploads_of_an_unfinished_unit() {
    simulate(|| {
        let mut fixture = Fixture::with_settings(1, "checkpoint_seconds = 1");
        // The limit spreads the only unit over several objects.
        fixture.cli.ok("policy update p --bandwidth-limit 512KiB");
        fixture.put("a", 4, FILE_LENGTH);
        fixture.upload(1);
        assert!(fixture.is_running());
        fixture.bucket.objects().archive("objects/");
        fixture.restart_on(0);
        fixture.finish();
        fixture.assert_complete(0);
    });
}

#[test]
fn healing_interrupts_a_job_and_keeps_its_uploads() {
    simulate(|| {
        let fixture = Fixture::new(1);
        fixture.put("a", 1, FILE_LENGTH);
        fixture.finish();
        fixture.put("b", 24, FILE_LENGTH);
        fixture.cli.all_ok(&["policy update p --bandwidth-limit 256KiB", "backup run p --detach"]);
        eventually("two more objects", || fixture.link.lock().objects.len() >= 3);
        let lost = fixture.link.lock().objects[0].clone();
        fixture.bucket.lose(&lost);
        fixture.cli.run("repo verify cloud");
        assert!(fixture.is_running(), "healing has waited for the job");
        fixture.cli.all_ok(&["repo sweep --kit DIR/kit --grace 0s", "policy update p --bandwidth-limit 1GiB"]);
        eventually("the job to end", || !fixture.is_running());
        fixture.assert_complete(FILE_LENGTH);
    });
}

#[test]
fn job_does_not_commit_an_object_that_was_lost_after_its_checkpoint() {
    simulate(|| {
        let fixture = Fixture::new(1);
        fixture.put("a", 9, FILE_LENGTH);
        fixture.upload(2);
        let lost = fixture.link.lock().objects[0].clone();
        fixture.bucket.lose(&lost);
        fixture.finish();
        assert_eq!(fixture.cli.rows("backup list").len(), 0);
        fixture.finish();
        fixture.assert_complete(3 * FILE_LENGTH);
    });
}

#[test]
fn job_keeps_its_snapshot_if_the_files_change_as_fast_as_they_are_uploaded() {
    simulate(|| {
        let fixture = Fixture::with_settings(1, &format!("{SETTINGS}fresh_snapshot_seconds = 1"));
        fixture.put("b", 12, FILE_LENGTH);
        for day in 1..=6 {
            fixture.put(&format!("a{day}"), 6, FILE_LENGTH);
            sleep(CHECKPOINT_TIME);
            fixture.upload(2);
            if !fixture.cli.rows("backup list").is_empty() {
                fixture.cli.run("status").assert_stdout("quiesce");
                return;
            }
            fixture.cli.ok(&format!("fs rm -r /tree/a{day}"));
        }
        panic!("the backup does not end");
    });
}

#[test]
fn job_keeps_its_snapshot_while_sending_its_rows_again_would_be_costly() {
    simulate(|| {
        let mut fixture = Fixture::new(1);
        fixture.put("a", 300, 1);
        fixture.put("b", 12, FILE_LENGTH);
        fixture.upload(1);
        // Time to record the progress.
        sleep(Duration::from_secs(1));
        let before = snapshots(&fixture.cli, "backup-");
        fixture.restart_on(1);
        sleep(2 * CHECKPOINT_TIME);
        assert_eq!(snapshots(&fixture.cli, "backup-"), before);
    });
}

#[test]
fn interval_of_a_journal_continues_after_outages_and_restarts() {
    simulate(|| {
        let mut fixture = Fixture::new(1);
        fixture.cli.ok("policy update p --continuous 1s");
        fixture.finish();
        fixture.allow(0);
        fixture.put("a", 12, FILE_LENGTH);
        for round in 0..3 {
            fixture.allow(1);
            eventually("an object", || fixture.link.lock().allowance == 0);
            sleep(Duration::from_secs(4));
            if round == 1 {
                fixture.put("b", 1, FILE_LENGTH);
                fixture.restart_on(0);
            }
        }
        fixture.allow(u64::MAX);
        eventually("the journal", || fixture.cli.run_json("status").last_row()["exposure"][0]["changed"] == false);
        fixture.assert_complete(0);
    });
}
