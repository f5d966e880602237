//! Buckets that stop accepting uploads: resumed backups (docs/protocols/protection-repository.md#resumed-backups) and
//! quotas (docs/protocols/protection-repository.md#full-sites).

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use sim::cluster::patient::eventually;
use sim::cluster::{Cli, Cluster, simulate, sleep};
use site::Operation;

use super::bucket::{Bucket, Refusal, Request};
use crate::support::{PROMPT_ALERTS, Webhook, files_under, write_random};

/// Half of an object.
const FILE_LENGTH: u64 = 512 << 10;

/// A cluster with a policy for `/tree`.
struct Fixture {
    cluster: Cluster,
    cli: Cli,
    bucket: Bucket,
}

impl Fixture {
    fn new(nodes: usize) -> Self {
        let cluster = Cluster::formed_with(nodes, &format!("{PROMPT_ALERTS}[backup]\nobject_mib = 1\n")).unwrap();
        let cli = cluster.cli(1);
        fs::create_dir(cluster.path("tree")).unwrap();
        // Objects are recorded in order, so one that overtook a refused one would be sent again.
        let bucket = Bucket::add(&cli, "--upload-concurrency 1");
        cli.all_ok(&["fs mkdir /tree", "policy create daily --site cloud /tree"]);
        Self { cluster, cli, bucket }
    }

    fn put(&self, name: &str) {
        write_random(&self.cluster.path("tree").join(name), FILE_LENGTH as usize);
        self.cli.ok(&format!("fs put DIR/tree/{name} /tree/{name}"));
    }

    fn remove(&self, name: &str) {
        fs::remove_file(self.cluster.path("tree").join(name)).unwrap();
        self.cli.ok(&format!("fs rm /tree/{name}"));
    }

    /// Accepts data objects until so many have held file contents, and refuses later ones. Returns the count of accepted bytes.
    fn accept(&self, mut objects: u32, refusal: Refusal) -> Arc<AtomicU64> {
        let accepted = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&accepted);
        self.bucket.refuse(move |request| match (is_data(request, Operation::Put), objects) {
            (false, _) => None,
            (true, 0) => Some(refusal),
            (true, _) => {
                objects -= u32::from(uploads_contents(request));
                counter.fetch_add(request.length, Ordering::Relaxed);
                None
            }
        });
        accepted
    }

    /// Starts a backup, and cancels it after its first object with file contents. Returns the count of accepted bytes.
    fn cancel_after_an_object(&self, job: &str) -> u64 {
        let accepted = self.accept(1, Refusal::Unavailable);
        self.cli.ok("backup run daily --detach");
        eventually("an object", || accepted.load(Ordering::Relaxed) >= FILE_LENGTH);
        // Time to report it.
        sleep(Duration::from_millis(300));
        self.cli.ok(&format!("job cancel {job}"));
        accepted.load(Ordering::Relaxed)
    }

    /// Runs a backup, and returns the size of the data objects that it sends.
    fn back_up(&self) -> u64 {
        let accepted = self.accept(u32::MAX, Refusal::Unavailable);
        self.cli.ok("backup run daily");
        accepted.load(Ordering::Relaxed)
    }

    /// Refuses every upload until so many data objects have been deleted.
    fn exceed_quota_by(&self, mut objects: u32) {
        self.bucket.refuse(move |request| {
            objects = objects.saturating_sub(is_data(request, Operation::Delete).into());
            (request.operation == Operation::Put && objects > 0).then_some(Refusal::OverQuota)
        });
    }

    #[track_caller]
    fn assert_restores(&self, options: &str) {
        let contents = |dir: &Path| Vec::from_iter(files_under(dir).into_iter().map(|path| fs::read(path).unwrap()));
        let restored = self.cli.download(&format!("restore --kit DIR/kit{options}"));
        assert!(contents(&restored) == contents(&self.cluster.path("tree")));
    }
}

fn is_data(request: &Request, operation: Operation) -> bool {
    request.operation == operation && request.name.starts_with("objects/")
}

/// A worker whose blocks have all been resumed uploads an object that has only rows.
fn uploads_contents(request: &Request) -> bool {
    is_data(request, Operation::Put) && request.length >= FILE_LENGTH
}

#[test]
fn backup_resumes_from_failed_and_cancelled_jobs_unless_their_objects_are_gone() {
    simulate(|| {
        let mut fixture = Fixture::new(3);
        (0..10).for_each(|number| fixture.put(&format!("f{number}")));
        let first = fixture.accept(3, Refusal::Denied);
        fixture.cli.fails("backup run daily", "403");
        let first = first.load(Ordering::Relaxed);

        (1..=3).for_each(|node| fixture.cluster.node(node).kill().unwrap());
        (1..=3).for_each(|node| fixture.cluster.node(node).start().unwrap());
        fixture.cluster.wait_until_ready().unwrap();
        fixture.bucket.take_requests();
        let second = fixture.cancel_after_an_object("backup-2");
        let uploads = fixture.bucket.take_requests().into_iter().filter(|request| is_data(request, Operation::Put));
        let rows_only = uploads.take_while(|request| !uploads_contents(request)).count();

        // The failed job's object describes this file, which must not return.
        fixture.remove("f0");
        fixture.put("new");
        let third = fixture.back_up();
        assert!(first >= 6 * FILE_LENGTH && second >= 2 * FILE_LENGTH, "{first}, {second}");
        assert!(first + second + third < 11 * FILE_LENGTH + FILE_LENGTH / 4, "{first} + {second} + {third}");
        fixture.assert_restores("");
        let report = fixture.cli.ok("--json repo check --kit DIR/kit");
        // The backup has taken every object of the earlier jobs that has blocks.
        let leftovers = format!(r#"{{"objects":{rows_only},"uncommitted":2}}"#);
        assert!(!report.replace(&leftovers, "").contains("uncommitted"), "{report}");
        fixture.bucket.refuse(|request| request.name.contains("tables/").then_some(Refusal::NotFound));
        fixture.assert_restores(" --rebuild-tables");

        // A prune keeps the resumed objects, and those of a cancelled job.
        (16..20).for_each(|number| fixture.put(&format!("f{number}")));
        fixture.cancel_after_an_object("backup-4");
        fixture.accept(u32::MAX, Refusal::Unavailable);
        fixture.cli.ok("repo prune cloud --grace 0s");
        assert!(fixture.back_up() < 3 * FILE_LENGTH);
        fixture.cli.ok("repo sweep --kit DIR/kit --grace 0s");
        fixture.assert_restores("");

        // An object that has disappeared is not referenced.
        (20..24).for_each(|number| fixture.put(&format!("f{number}")));
        fixture.bucket.take_requests();
        fixture.cancel_after_an_object("backup-6");
        let lost = fixture.bucket.take_requests().into_iter().find(uploads_contents).unwrap();
        fixture.bucket.lose(&lost.name);
        assert!(fixture.back_up() > 4 * FILE_LENGTH);
        fixture.assert_restores("");
        fixture.cli.ok("repo check --kit DIR/kit");
    });
}

#[test]
fn bucket_over_its_quota_raises_an_alert_and_can_be_pruned() {
    simulate(|| {
        let fixture = Fixture::new(1);
        let webhook = Webhook::subscribe(&fixture.cli, "ops");
        for name in ["a", "b", "c"] {
            fixture.put(name);
            fixture.back_up();
            fixture.remove(name);
        }
        fixture.put("d");
        fixture.exceed_quota_by(2);
        fixture.bucket.take_requests();
        fixture.cli.fails("backup run daily", "is full");
        assert_eq!(
            fixture.bucket.take_requests().iter().filter(|request| request.operation == Operation::Put).count(),
            1
        );
        webhook.wait_for("firing", "site_full cloud");

        // The grace period holds even so.
        fixture.cli.ok("policy update daily --keep-last 1");
        fixture.cli.exits(8, "repo prune cloud").assert_stderr("--grace 0s");
        assert!(!fixture.bucket.take_requests().iter().any(|request| is_data(request, Operation::Delete)));
        fixture.cli.ok("repo prune cloud --grace 0s");
        assert_eq!(fixture.cli.rows("backup list").len(), 1);
        webhook.wait_for("resolved", "site_full cloud");
        fixture.back_up();
        fixture.assert_restores("");
        fixture.cli.ok("repo check --kit DIR/kit");
    });
}

#[test]
fn full_bucket_keeps_deleted_backups_and_says_until_when() {
    simulate(|| {
        let fixture = Fixture::new(1);
        fixture.cli.all_ok(&["site update cloud --soft-delete 7d", "policy update daily --keep-last 1"]);
        for name in ["a", "b"] {
            fixture.put(name);
            fixture.back_up();
            fixture.remove(name);
        }
        fixture.put("c");
        fixture.exceed_quota_by(2);
        fixture.bucket.take_requests();
        fixture.cli.fails("backup run daily", "backup list --site cloud --deleted");
        fixture.cli.exits(1, "status").assert_stdout("deleted backups keep their space until");
        fixture.cli.exits(8, "repo prune cloud --grace 0s").assert_stderr("deleted backups keep their space until");
        fixture.cli.ok("policy delete daily");
        fixture.cli.exits(8, "backup delete 2").assert_stderr("deleted backups keep their space until");
        assert!(!fixture.bucket.take_requests().iter().any(|request| is_data(request, Operation::Delete)));
    });
}
