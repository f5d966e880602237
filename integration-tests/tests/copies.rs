//! Copies on several sites: their choice, the loss and rebuild of a site, restores from several kits, and drills.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::{Value, json};
use testkit::cloud::{Action, FaultProxy, ObjectStore, Response};
use testkit::cluster::{Cli, Cluster, Output, wait_for};
use testkit::compare::{CompareOptions, compare};
use testkit::tree::{TreeOptions, make};

const DEADLINE: Duration = Duration::from_mins(2);

/// A cluster with a tree at `/data`. Commands are split at spaces, and `~` is the cluster's directory.
struct Fixture {
    cluster: Cluster,
    cli: Cli,
}

impl Fixture {
    fn new(nodes: usize, stores: &[&ObjectStore]) -> Self {
        let cluster = Cluster::formed(nodes).unwrap();
        let mut variables: Vec<_> = stores.iter().flat_map(|store| store.variables.clone()).collect();
        variables.push(("HOLDFAST_PASSPHRASE", "correct horse battery staple".to_owned()));
        let fixture = Self { cli: cluster.cli(1).with_variables(&variables), cluster };
        make(&fixture.path("tree"), TreeOptions { entries: 40, bytes_max: 1 << 20 }, &testkit::seed()).unwrap();
        fixture.ok("fs put -r ~/tree /data");
        fixture
    }

    fn path(&self, name: &str) -> PathBuf {
        self.cluster.path(name)
    }

    fn run(&self, line: &str) -> Output {
        let dir = self.cluster.dir().to_str().unwrap();
        self.cli.run(&line.split_whitespace().map(|word| word.replace('~', dir)).collect::<Vec<_>>()).unwrap()
    }

    /// Checks the exit code and the messages of a command, and returns the objects that it printed.
    #[track_caller]
    fn expect(&self, code: i32, messages: &[&str], line: &str) -> Vec<Value> {
        let output = self.run(&format!("--json {line}"));
        let stdout = String::from_utf8(output.stdout).unwrap();
        let is_expected = output.code == Some(code) && messages.iter().all(|text| output.stderr.contains(text));
        assert!(is_expected, "{line}: exit {:?}\n{stdout}{}", output.code, output.stderr);
        stdout.lines().map(|object| serde_json::from_str(object).unwrap()).collect()
    }

    #[track_caller]
    fn ok(&self, line: &str) -> Vec<Value> {
        self.expect(0, &[], line)
    }

    /// Adds a site, and exports its kit as `NAME.kit`.
    fn add_site(&self, name: &str, options: &str) {
        self.ok(&format!("site add {name} {options}"));
        self.ok(&format!("repo kit {name} --output ~/{name}.kit"));
    }

    fn add_directory(&self, name: &str, options: &str) {
        fs::create_dir_all(self.path(name)).unwrap();
        self.add_site(name, &format!("file://~/{name} {options}"));
    }

    /// Writes 300 KiB of random data, and keeps it as the local file `local`.
    fn put(&self, local: &str, path: &str) {
        let mut bytes = vec![0; 300 << 10];
        testkit::seed().child(local).fill(&mut bytes);
        fs::write(self.path(local), bytes).unwrap();
        self.ok(&format!("fs put ~/{local} {path}"));
    }

    /// Runs the policy `p`, and returns the sites that made a copy.
    #[track_caller]
    fn back_up(&self, code: i32, messages: &[&str]) -> String {
        let jobs = self.expect(code, messages, "backup run p");
        assert!(jobs.iter().all(|job| job["snapshot"] == jobs[0]["snapshot"]), "{jobs:?}");
        let succeeded = jobs.iter().filter(|job| job["phase"] == "succeeded");
        let mut sites: Vec<_> = succeeded.map(|job| job["site"].as_str().unwrap()).collect();
        sites.sort_unstable();
        sites.join(" ")
    }

    /// Returns the origin of each backup at a site, newest first.
    fn origins(&self, site: &str) -> Vec<Value> {
        self.ok(&format!("repo list --kit ~/{site}.kit")).iter().map(|backup| backup["origin"].clone()).collect()
    }

    /// Restores into a new directory. Returns the restored `/data`, and the summary.
    #[track_caller]
    fn restore(&self, options: &str) -> (PathBuf, Value) {
        let target = tempfile::tempdir_in(self.cluster.dir()).unwrap().keep();
        let summary = self.ok(&format!("restore {options} {}", target.display())).pop().unwrap();
        (target.join("data"), summary)
    }

    /// Checks that a restore gives what the cluster had when `fs get` made the directory `expected`.
    #[track_caller]
    fn restores(&self, expected: &str, options: &str) -> Value {
        let (restored, summary) = self.restore(options);
        assert_eq!(compare(&self.path(expected), &restored, CompareOptions::default()).unwrap().differences, []);
        summary
    }

    /// Returns the data objects of a directory site, oldest first.
    fn objects(&self, site: &str) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.path(site).join("objects")).unwrap();
        let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
        paths.sort();
        paths
    }
}

fn at(store: &ObjectStore, prefix: &str, endpoint: &str) -> String {
    format!("{} --endpoint {endpoint} --allow-http", store.url(prefix))
}

#[test]
fn a_deleted_bucket_is_replaced_and_then_rebuilt_with_its_history() {
    let (Some(s3), Some(azure)) = (ObjectStore::minio(), ObjectStore::azure()) else { return };
    let f = Fixture::new(3, &[&s3, &azure]);
    f.add_site("a", &format!("{} --organization acme --location eu-west", at(&s3, "nas", &s3.endpoint)));
    f.add_site("b", &format!("{} --organization blue --location us-east", at(&azure, "nas", &azure.endpoint)));
    f.add_directory("c", "--organization cellar --location asia");
    f.ok("policy create p /data --site a --site b --site c --copies 2 --distinct organization,location");
    f.put("old", "/data/changing");
    f.ok("fs get -r /data ~/first");
    assert_eq!(f.back_up(0, &[]), "a b");
    f.put("new", "/data/changing");
    f.ok("fs mv /data/changing /data/moved");
    assert_eq!(f.back_up(0, &[]), "a b");
    let history = f.origins("a");
    assert_eq!((history.len(), &history[0]["mark"], &history), (2, &json!("backup"), &f.origins("b")));
    assert_ne!(history[0]["uuid"], history[1]["uuid"]);
    assert_eq!(f.origins("c"), [] as [Value; 0], "two copies were asked for");

    s3.mc("rb --force store/backups");
    f.ok("fs rm /data/moved");
    f.ok("fs get -r /data ~/third");
    assert_eq!(f.back_up(0, &["site a", "bucket"]), "b c");
    assert!(f.ok("status")[0]["policies"][0]["warnings"][0].as_str().unwrap().starts_with("site a did not take"));
    f.restores("third", "--kit ~/a.kit --kit ~/b.kit");
    f.expect(10, &["bucket"], "repo drill --kit ~/a.kit");

    s3.mc("mb store/backups");
    f.expect(2, &["its own --kit"], "site rebuild a --kit ~/b.kit");
    assert_eq!(f.ok("site rebuild a --kit ~/a.kit --kit ~/b.kit --kit ~/c.kit")[0]["backups_copied"], 3);
    assert_eq!(f.ok("site rebuild a --kit ~/b.kit")[0]["backups_copied"], 0);
    assert_eq!(f.origins("a"), f.origins("b"));
    f.ok("repo check --deep --kit ~/a.kit");
    assert_eq!(f.ok("repo drill --kit ~/a.kit")[0]["paths_not_compared"], 0);
    let backups = f.ok("repo list --kit ~/a.kit");
    assert!(backups[0]["bytes_uploaded"].as_u64().unwrap() < 10_000, "only the change is copied: {backups:?}");
    f.restores("first", &format!("--kit ~/a.kit --backup {}", backups[2]["backup"]));
    let (second, _) = f.restore(&format!("--kit ~/a.kit --backup {}", backups[1]["backup"]));
    assert!(fs::read(second.join("moved")).unwrap() == fs::read(f.path("new")).unwrap());
    assert!(!second.join("changing").exists());
    f.restores("third", &format!("--url {}", at(&s3, "nas", &s3.endpoint)));

    assert_eq!(f.back_up(0, &[]), "a b");
    f.ok("policy update p --keep-last 2");
    f.ok("repo prune a --grace 0");
    f.ok("repo check --deep --kit ~/a.kit");
    f.restores("third", "--kit ~/a.kit");
    f.ok("status");
    f.ok("fsck");
}

#[test]
fn a_second_name_is_refused_and_a_slow_site_delays_no_other() {
    let store = ObjectStore::gcs();
    let f = Fixture::new(1, &[&store]);
    let proxy = FaultProxy::start(&store.endpoint);
    f.add_site("a", &at(&store, "one", &proxy.endpoint()));
    f.add_site("alias", &at(&store, "two", &store.endpoint));
    f.add_directory("b", "");
    fs::create_dir(f.path("b/inner")).unwrap();
    std::os::unix::fs::symlink(f.path("b"), f.path("link")).unwrap();
    f.expect(4, &["already holds a repository"], "site add again file://~/link");
    f.add_site("inner", "file://~/link/inner");
    f.ok("policy create p /data --site a --site alias --site b --site inner --copies 2");
    assert_eq!(f.back_up(0, &["site alias", "already holds a copy"]), "a b");
    f.ok("policy update p --copies 3");
    assert_eq!(f.back_up(1, &["site alias", "site inner", "only 2 of 3 copies"]), "a b");
    assert_eq!(f.expect(1, &[], "status")[0]["policies"][0]["health"], "failed");
    assert!(f.origins("alias").is_empty() && f.origins("inner").is_empty());

    // Reordering and dropping sites keeps the bases of the others.
    f.ok("policy update p --site b --site a --copies 2");
    let is_stalled = Arc::new(AtomicBool::new(true));
    let stalled = Arc::clone(&is_stalled);
    proxy.set(move |_| {
        if stalled.load(Ordering::Relaxed) { Action::Reply(Response::error(503, "SlowDown")) } else { Action::Forward }
    });
    let started = f.ok("backup run p --no-wait");
    assert!(started.len() == 2 && started.iter().all(|job| job["base"].is_u64()), "{started:?}");
    f.ok(&format!("job wait {}", started[0]["job"].as_str().unwrap()));
    assert_eq!(f.back_up(1, &["only 1 of 2 copies", "busy"]), "b");
    is_stalled.store(false, Ordering::Relaxed);
    f.ok(&format!("job wait {}", started[1]["job"].as_str().unwrap()));
    assert_eq!(f.back_up(0, &[]), "a b");
    f.ok("policy delete p");
    assert!(f.ok("snapshot list").iter().all(|snapshot| snapshot["state"] != "live"));
    f.ok("fsck");
}

#[test]
fn too_few_eligible_sites_are_reported() {
    let f = Fixture::new(1, &[]);
    f.ok("node set n1 --organization home --location tokyo");
    f.add_directory("a", "--organization acme --location tokyo");
    f.add_directory("b", "--organization acme");
    f.expect(2, &["too few sites"], "policy create p /data --site a --site b --copies 3");
    let file = "[policy.p]\nsite = ['a', 'b']\npaths = ['/data']\ncopies = 2\ndistinct = ['organization', 'location']";
    fs::write(f.path("policy.toml"), file).unwrap();
    f.ok("apply -f ~/policy.toml");
    assert!(f.ok("apply -f ~/policy.toml").iter().all(|diff| diff["action"] != "update"));
    let shown = &f.ok("policy show p")[0];
    assert_eq!(
        (&shown["site"], &shown["copies"], &shown["health"]),
        (&json!(["a", "b"]), &json!(2), &json!("blocked"))
    );
    f.expect(4, &["site a has the same location as the cluster", "site b has no location"], "backup run p");

    f.ok("site update a --location osaka");
    f.ok("site update b --location paris");
    assert_eq!(f.back_up(1, &["only 1 of 2 copies", "site b has the same organization as site a"]), "a");
    assert_eq!(f.expect(1, &[], "status")[0]["policies"][0]["health"], "degraded");
    f.ok("site update b --organization blue");
    assert_eq!(f.back_up(0, &[]), "a b");
    f.ok("status");

    // The backup that `b` has missed is older than the one that it has.
    assert_eq!(f.ok("site rebuild b --kit ~/a.kit")[0]["backups_copied"], 1);
    assert_eq!(f.origins("b"), f.origins("a"));
    f.ok("repo check --deep --kit ~/b.kit");
    // Only the backup that needs a lost object is replaced.
    f.put("extra", "/data/extra");
    f.back_up(0, &[]);
    fs::remove_file(f.objects("b").pop().unwrap()).unwrap();
    assert_eq!(f.ok("site rebuild b --kit ~/a.kit")[0]["backups_copied"], 1);
    assert_eq!(f.origins("b"), f.origins("a"));
    f.cli.ok(&["policy", "update", "p", "--schedule", "@every 1s"]).unwrap();
    let scheduled = || if f.origins("a").len() > 4 && f.origins("b").len() > 4 { Ok(()) } else { Err("too few") };
    wait_for("scheduled copies", DEADLINE, scheduled).unwrap();
}

#[test]
fn damaged_sites_complete_each_other_and_fail_their_drills() {
    let mut f = Fixture::new(1, &[]);
    f.add_directory("a", "");
    f.add_directory("b", "");
    f.ok("policy create p /data --site a --site b");
    f.put("one", "/data/one");
    f.back_up(0, &[]);
    f.put("two", "/data/two");
    f.ok("fs get -r /data ~/expected");
    f.back_up(0, &[]);
    f.ok("fs rm /data/two");
    let drill = &f.ok("repo drill --kit ~/a.kit")[0];
    assert!(drill["bytes"].as_u64().unwrap() >= 600 << 10 && drill["paths_not_compared"] == 0, "{drill}");
    assert_eq!(f.ok("repo drill --kit ~/a.kit --sample 3")[0]["paths"], 3);
    assert_eq!(f.ok("status")[0]["sites"][0]["last_drill"]["passed"], true);

    // Each site loses what the other still has: `a` one block of the second backup, `b` all of the first.
    let object = f.objects("a").pop().unwrap();
    let lost = f.objects("b");
    let mut bytes = fs::read(&object).unwrap();
    bytes[1000] ^= 1;
    fs::write(&object, bytes).unwrap();
    lost[..lost.len() - 1].iter().for_each(|object| fs::remove_file(object).unwrap());
    for site in ["a", "b"] {
        assert_ne!(f.run(&format!("restore --kit ~/{site}.kit ~/only-{site}")).code, Some(0));
    }
    assert!(f.restores("expected", "--kit ~/a.kit --kit ~/b.kit")["extents_from_other_sites"].as_u64() > Some(0));
    assert!(f.restores("expected", "--kit ~/b.kit --kit ~/a.kit")["extents_from_other_sites"].as_u64() > Some(0));
    f.expect(10, &["/data/two"], "repo drill --kit ~/a.kit");
    let status = &f.expect(1, &["site a"], "status")[0]["sites"][0];
    assert_eq!((&status["last_drill"]["passed"], &status["drills_passed"]), (&json!(false), &json!(2)));
    let node = f.cluster.node(1);
    let metric =
        || node.metric("holdfast_repository_drill_passed{site=\"a\"}").filter(|passed| *passed == 0).ok_or("no");
    wait_for("the metric", DEADLINE, metric).unwrap();

    assert_eq!(f.ok("site rebuild b --kit ~/a.kit")[0]["backups_copied"], 2);
    f.restores("expected", "--kit ~/b.kit");
    f.ok("repo check --deep --kit ~/b.kit");
    for tables in ["a/tables", "a/mirror/tables"] {
        fs::remove_dir_all(f.path(tables)).unwrap();
    }
    f.restores("expected", "--kit ~/a.kit --kit ~/b.kit");
    assert_ne!(f.run("restore --kit ~/a.kit --kit ~/b.kit ~/tree").code, Some(0), "the target is not empty");
    assert_ne!(f.run("site rebuild a --kit ~/b.kit").code, Some(0), "lost tables need an empty site");
}

#[test]
fn a_rebuild_fails_if_tiered_blocks_stay_lost() {
    let f = Fixture::new(1, &[]);
    f.add_directory("a", "");
    f.add_directory("b", "");
    f.put("cold", "/data/cold");
    f.ok("policy create p /data --site a");
    f.ok("backup run p");
    f.ok("fs tier /data/cold");
    fs::remove_dir_all(f.path("a")).unwrap();
    fs::create_dir(f.path("a")).unwrap();
    f.expect(7, &["lacks tiered blocks"], "site rebuild a --kit ~/a.kit --kit ~/b.kit");
    f.expect(1, &["site a (failed)", "policy p at site a"], "status");
}

#[test]
fn recovery_brings_back_all_sites_of_a_policy() {
    let old = Fixture::new(1, &[]);
    let new = Cluster::formed(1).unwrap();
    for name in ["a", "b", "c"] {
        old.add_directory(name, &format!("--location {name}"));
    }
    old.ok("policy create p /data --site a --site b --site c --distinct location");
    assert_eq!(old.back_up(0, &[]), "a b c");
    let old_cli = old.cli.clone();
    let f = Fixture { cli: new.cli(1), ..old };
    f.ok("cluster recover --kit ~/b.kit --kit ~/a.kit");
    assert_eq!(f.ok("policy show p")[0]["site"], json!(["a", "b", "c"]));
    assert_eq!(f.back_up(1, &["only 2 of 3 copies", "site adopt c"]), "a b");
    f.expect(2, &["not the kit"], "site adopt c --kit ~/a.kit");
    f.ok("site adopt c --kit ~/c.kit");
    assert_eq!(f.back_up(0, &[]), "a b c");
    f.ok("status");
    f.ok("fsck");
    for site in ["a", "b", "c"] {
        f.ok(&format!("repo check --deep --kit ~/{site}.kit"));
        f.restores("tree", &format!("--kit ~/{site}.kit"));
    }
    let fenced = Fixture { cli: old_cli, ..f };
    assert_eq!(fenced.back_up(1, &["only 0 of 3 copies"]), "");
}
