//! Buckets that stop accepting uploads: resumed backups (docs/protocols/protection-repository.md#resumed-backups) and
//! quotas (docs/protocols/protection-repository.md#full-sites).

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use testkit::cloud::{Action, FaultProxy, ObjectStore, Request, Response};
use testkit::cluster::{Cli, Cluster, eventually};

use crate::support::{PROMPT_ALERTS, Webhook, files_under, write_random};

const MIB: u64 = 1 << 20;

/// A cluster with a policy for `/tree`, whose site is behind a proxy.
struct Fixture {
    cluster: Cluster,
    cli: Cli,
    proxy: FaultProxy,
}

impl Fixture {
    fn new(nodes: usize, store: &ObjectStore) -> Self {
        let cluster = Cluster::formed_with(nodes, PROMPT_ALERTS).unwrap();
        let cli = cluster.cli(1).with_variables(&store.variables);
        let proxy = FaultProxy::start(&store.endpoint);
        fs::create_dir(cluster.path("tree")).unwrap();
        // Objects are recorded in order, so one that overtook a refused one would be sent again.
        let options = format!("--endpoint {} --allow-http --upload-concurrency 1", proxy.endpoint());
        cli.add_site(&format!("{} {options}", store.url("nas")));
        cli.all_ok(&["fs mkdir /tree", "policy create daily --site cloud /tree"]);
        Self { cluster, cli, proxy }
    }

    fn put(&self, name: &str, mebibytes: usize) {
        write_random(&self.cluster.path("tree").join(name), mebibytes << 20);
        self.cli.ok(&format!("fs put DIR/tree/{name} /tree/{name}"));
    }

    fn remove(&self, name: &str) {
        fs::remove_file(self.cluster.path("tree").join(name)).unwrap();
        self.cli.ok(&format!("fs rm /tree/{name}"));
    }

    /// Accepts so many data objects, and answers later ones with `status`. Returns the count of accepted bytes.
    fn accept(&self, mut objects: u32, status: u16) -> Arc<AtomicU64> {
        let accepted = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&accepted);
        self.proxy.set(move |request| match (is_data(request, "PUT"), objects.checked_sub(1)) {
            (false, _) => Action::Forward,
            (true, None) => Action::Reply(Response::error(status, "Outage")),
            (true, Some(left)) => {
                objects = left;
                counter.fetch_add(request.length(), Ordering::Relaxed);
                Action::Forward
            }
        });
        accepted
    }

    /// Starts a backup, and cancels it after its first object. Returns the size of that.
    fn cancel_after_an_object(&self, job: &str) -> u64 {
        let accepted = self.accept(1, 503);
        self.cli.ok("backup run daily --detach");
        eventually("an object to be recorded", || {
            self.cli.run_json(&format!("job show {job}")).last_row()["objects"] == 1
        });
        self.cli.ok(&format!("job cancel {job}"));
        accepted.load(Ordering::Relaxed)
    }

    /// Runs a backup, and returns the size of the data objects that it sends.
    fn back_up(&self) -> u64 {
        let accepted = self.accept(u32::MAX, 503);
        self.cli.ok("backup run daily");
        accepted.load(Ordering::Relaxed)
    }

    /// Refuses every upload until so many data objects have been deleted.
    fn exceed_quota_by(&self, mut objects: u32) {
        self.proxy.set(move |request| {
            objects = objects.saturating_sub(is_data(request, "DELETE").into());
            match request.method == "PUT" && objects > 0 {
                true => Action::Reply(Response::error(403, "QuotaExceeded")),
                false => Action::Forward,
            }
        });
    }

    #[track_caller]
    fn assert_restores(&self, options: &str) {
        let contents = |dir: &Path| Vec::from_iter(files_under(dir).into_iter().map(|path| fs::read(path).unwrap()));
        let restored = self.cli.download(&format!("restore --kit DIR/kit{options}"));
        assert!(contents(&restored) == contents(&self.cluster.path("tree")));
    }
}

fn is_data(request: &Request, method: &str) -> bool {
    request.method == method && request.target.contains("/nas/objects/")
}

#[test]
fn backup_resumes_from_failed_and_cancelled_jobs_unless_their_objects_are_gone() {
    let Some(store) = ObjectStore::s3() else { return };
    let mut fixture = Fixture::new(3, &store);
    (0..16).for_each(|number| fixture.put(&format!("f{number}"), 1));
    // The limit makes objects small.
    fixture.cli.ok("policy update daily --bandwidth-limit 1536KiB");
    let first = fixture.accept(2, 403);
    fixture.cli.fails("backup run daily", "403");
    let first = first.load(Ordering::Relaxed);

    (1..=3).for_each(|node| fixture.cluster.node(node).kill().unwrap());
    (1..=3).for_each(|node| fixture.cluster.node(node).start().unwrap());
    fixture.cluster.wait_until_ready().unwrap();
    let second = fixture.cancel_after_an_object("backup-2");

    // The failed job's object describes this file, which must not return.
    fixture.remove("f0");
    fixture.put("new", 1);
    fixture.cli.ok("policy update daily --bandwidth-limit 1GiB");
    let third = fixture.back_up();
    assert!(first >= 6 * MIB && second >= 3 * MIB, "{first}, {second}");
    assert!(first + second + third < 17 * MIB + MIB / 4, "{first} + {second} + {third}");
    fixture.assert_restores("");
    let report = fixture.cli.ok("--json repo check --kit DIR/kit");
    assert!(!report.contains("uncommitted"), "{report}");
    fixture.proxy.set(|request| match request.target.contains("/tables/") {
        true => Action::Reply(Response::error(404, "NoSuchKey")),
        false => Action::Forward,
    });
    fixture.assert_restores(" --rebuild-tables");

    // A prune keeps the resumed objects. It releases those of a cancelled job, which a sweep may then delete at any time.
    (16..20).for_each(|number| fixture.put(&format!("f{number}"), 1));
    fixture.cli.ok("policy update daily --bandwidth-limit 1MiB");
    fixture.cancel_after_an_object("backup-4");
    fixture.accept(u32::MAX, 503);
    fixture.cli.all_ok(&["repo prune cloud", "policy update daily --bandwidth-limit 1GiB"]);
    assert!(fixture.back_up() > 4 * MIB);
    fixture.cli.ok("repo sweep --kit DIR/kit --grace 0s");
    fixture.assert_restores("");

    // An object that has disappeared is not referenced.
    (20..24).for_each(|number| fixture.put(&format!("f{number}"), 1));
    fixture.cli.ok("policy update daily --bandwidth-limit 1MiB");
    fixture.proxy.take_requests();
    fixture.cancel_after_an_object("backup-6");
    let lost = fixture.proxy.take_requests().into_iter().find(|request| is_data(request, "PUT")).unwrap();
    store.request("DELETE", lost.target.strip_prefix("/backups").unwrap()).unwrap();
    fixture.cli.ok("policy update daily --bandwidth-limit 1GiB");
    assert!(fixture.back_up() > 4 * MIB);
    fixture.assert_restores("");
    fixture.cli.ok("repo check --kit DIR/kit");
}

#[test]
fn bucket_over_its_quota_raises_an_alert_and_can_be_pruned() {
    let Some(store) = ObjectStore::s3() else { return };
    let fixture = Fixture::new(1, &store);
    let webhook = Webhook::subscribe(&fixture.cli, "ops");
    for name in ["a", "b", "c"] {
        fixture.put(name, 1);
        fixture.back_up();
        fixture.remove(name);
    }
    fixture.put("d", 1);
    fixture.exceed_quota_by(2);
    fixture.proxy.take_requests();
    fixture.cli.fails("backup run daily", "is full");
    assert_eq!(fixture.proxy.take_requests().iter().filter(|request| request.method == "PUT").count(), 1);
    webhook.wait_for("firing", "site_full cloud");

    // The grace period holds even so.
    fixture.cli.ok("policy update daily --keep-last 1");
    fixture.cli.exits(8, "repo prune cloud").assert_stderr("--grace 0s");
    assert!(!fixture.proxy.take_requests().iter().any(|request| is_data(request, "DELETE")));
    fixture.cli.ok("repo prune cloud --grace 0s");
    assert_eq!(fixture.cli.rows("backup list").len(), 1);
    webhook.wait_for("resolved", "site_full cloud");
    fixture.back_up();
    fixture.assert_restores("");
    fixture.cli.ok("repo check --kit DIR/kit");
}

#[test]
fn full_bucket_keeps_deleted_backups_and_says_until_when() {
    let Some(store) = ObjectStore::s3() else { return };
    let fixture = Fixture::new(1, &store);
    fixture.cli.all_ok(&["site update cloud --soft-delete 7d", "policy update daily --keep-last 1"]);
    for name in ["a", "b"] {
        fixture.put(name, 1);
        fixture.back_up();
        fixture.remove(name);
    }
    fixture.put("c", 1);
    fixture.exceed_quota_by(2);
    fixture.proxy.take_requests();
    fixture.cli.fails("backup run daily", "backup list --deleted");
    fixture.cli.exits(1, "status").assert_stdout("deleted backups keep their space until");
    fixture.cli.exits(8, "repo prune cloud --grace 0s").assert_stderr("deleted backups keep their space until");
    fixture.cli.ok("policy delete daily");
    fixture.cli.exits(8, "backup delete 2").assert_stderr("deleted backups keep their space until");
    assert!(!fixture.proxy.take_requests().iter().any(|request| is_data(request, "DELETE")));
}
