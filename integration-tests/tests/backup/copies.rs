//! Copies on several sites: their choice, the loss and rebuild of a site, restores from several kits, and drills.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::{Value, json};
use testkit::cloud::{Action, FaultProxy, ObjectStore, Response};
use testkit::cluster::{Cli, Cluster, Output, PASSPHRASE, wait_for};
use testkit::compare::{CompareOptions, compare};
use testkit::tree::{TreeOptions, make};

const DEADLINE: Duration = Duration::from_mins(2);

/// A cluster with a tree at `/data`.
struct Fixture {
    cluster: Cluster,
    cli: Cli,
}

impl Fixture {
    fn new(nodes: usize, stores: &[&ObjectStore]) -> Self {
        let cluster = Cluster::formed(nodes).unwrap();
        let mut variables: Vec<_> = stores.iter().flat_map(|store| store.variables.clone()).collect();
        variables.push(("HOLDFAST_PASSPHRASE", PASSPHRASE.to_owned()));
        let fixture = Self { cli: cluster.cli(1).with_variables(&variables), cluster };
        make(&fixture.path("tree"), TreeOptions { entries: 40, bytes_max: 1 << 20 }, &testkit::seed()).unwrap();
        fixture.cli.rows("fs put -r DIR/tree /data");
        fixture
    }

    fn path(&self, name: &str) -> PathBuf {
        self.cluster.path(name)
    }

    /// Adds a site, and exports its kit as `NAME.kit`.
    fn add_site(&self, name: &str, options: &str) {
        self.cli.rows(&format!("site add {name} {options} --soft-delete 0s"));
        self.cli.rows(&format!("repo kit {name} --output DIR/{name}.kit"));
    }

    fn add_directory(&self, name: &str, options: &str) {
        fs::create_dir_all(self.path(name)).unwrap();
        self.add_site(name, &format!("file://DIR/{name} {options}"));
    }

    /// Writes 300 KiB of random data, and keeps it as the local file `local`.
    fn put(&self, local: &str, path: &str) {
        let mut bytes = vec![0; 300 << 10];
        testkit::seed().child(local).fill(&mut bytes);
        fs::write(self.path(local), bytes).unwrap();
        self.cli.rows(&format!("fs put DIR/{local} {path}"));
    }

    /// Runs the policy `p`, and returns the sites that made a copy.
    #[track_caller]
    fn back_up(&self, code: i32, messages: &[&str]) -> String {
        let output = self.cli.run_json("backup run p").assert_code(code);
        let jobs = messages.iter().copied().fold(output, Output::assert_stderr).rows();
        assert!(jobs.iter().all(|job| job["snapshot"] == jobs[0]["snapshot"]), "{jobs:?}");
        let succeeded = jobs.iter().filter(|job| job["phase"] == "succeeded");
        let mut sites: Vec<_> = succeeded.map(|job| job["site"].as_str().unwrap()).collect();
        sites.sort_unstable();
        sites.join(" ")
    }

    /// Returns the origin of each backup at a site, newest first.
    fn origins(&self, site: &str) -> Vec<Value> {
        self.cli
            .rows(&format!("repo list --kit DIR/{site}.kit"))
            .iter()
            .map(|backup| backup["origin"].clone())
            .collect()
    }

    /// Restores into a new directory. Returns the restored `/data`, and the summary.
    #[track_caller]
    fn restore(&self, options: &str) -> (PathBuf, Value) {
        let target = tempfile::tempdir_in(self.cluster.dir()).unwrap().keep();
        let summary = self.cli.rows(&format!("restore {options} {}", target.display())).pop().unwrap();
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
    f.cli.rows("policy create p /data --site a --site b --site c --copies 2 --distinct organization,location");
    f.put("old", "/data/changing");
    f.cli.rows("fs get -r /data DIR/first");
    assert_eq!(f.back_up(0, &[]), "a b");
    f.put("new", "/data/changing");
    f.cli.rows("fs mv /data/changing /data/moved");
    assert_eq!(f.back_up(0, &[]), "a b");
    let history = f.origins("a");
    assert_eq!((history.len(), &history[0]["mark"], &history), (2, &json!("backup"), &f.origins("b")));
    assert_ne!(history[0]["uuid"], history[1]["uuid"]);
    assert_eq!(f.origins("c"), [] as [Value; 0], "two copies were asked for");

    s3.mc("rb --force store/backups");
    f.cli.rows("fs rm /data/moved");
    f.cli.rows("fs get -r /data DIR/third");
    assert_eq!(f.back_up(0, &["site a", "bucket"]), "b c");
    assert!(f.cli.rows("status")[0]["policies"][0]["warnings"][0].as_str().unwrap().starts_with("site a did not take"));
    f.restores("third", "--kit DIR/a.kit --kit DIR/b.kit");
    f.cli.run_json("repo drill --kit DIR/a.kit").assert_code(10).assert_stderr("bucket");

    s3.mc("mb store/backups");
    f.cli.run_json("site rebuild a --kit DIR/b.kit").assert_code(2).assert_stderr("its own --kit");
    assert_eq!(f.cli.rows("site rebuild a --kit DIR/a.kit --kit DIR/b.kit --kit DIR/c.kit")[0]["backups_copied"], 3);
    assert_eq!(f.cli.rows("site rebuild a --kit DIR/b.kit")[0]["backups_copied"], 0);
    assert_eq!(f.origins("a"), f.origins("b"));
    f.cli.rows("repo check --deep --kit DIR/a.kit");
    assert_eq!(f.cli.rows("repo drill --kit DIR/a.kit")[0]["paths_not_compared"], 0);
    let backups = f.cli.rows("repo list --kit DIR/a.kit");
    assert!(backups[0]["bytes_uploaded"].as_u64().unwrap() < 10_000, "only the change is copied: {backups:?}");
    f.restores("first", &format!("--kit DIR/a.kit --backup {}", backups[2]["backup"]));
    let (second, _) = f.restore(&format!("--kit DIR/a.kit --backup {}", backups[1]["backup"]));
    assert!(fs::read(second.join("moved")).unwrap() == fs::read(f.path("new")).unwrap());
    assert!(!second.join("changing").exists());
    f.restores("third", &format!("--url {}", at(&s3, "nas", &s3.endpoint)));

    assert_eq!(f.back_up(0, &[]), "a b");
    f.cli.rows("policy update p --keep-last 2");
    f.cli.rows("repo prune a --grace 0");
    f.cli.rows("repo check --deep --kit DIR/a.kit");
    f.restores("third", "--kit DIR/a.kit");
    f.cli.rows("status");
    f.cli.rows("fsck");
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
    f.cli.run_json("site add again file://DIR/link").assert_code(4).assert_stderr("already holds a repository");
    f.add_site("inner", "file://DIR/link/inner");
    f.cli.rows("policy create p /data --site a --site alias --site b --site inner --copies 2");
    assert_eq!(f.back_up(0, &["site alias", "already holds a copy"]), "a b");
    f.cli.rows("policy update p --copies 3");
    assert_eq!(f.back_up(1, &["site alias", "site inner", "only 2 of 3 copies"]), "a b");
    assert_eq!(f.cli.run_json("status").assert_code(1).rows()[0]["policies"][0]["health"], "failed");
    assert!(f.origins("alias").is_empty() && f.origins("inner").is_empty());

    // Reordering and dropping sites keeps the bases of the others.
    f.cli.rows("policy update p --site b --site a --copies 2");
    let is_stalled = Arc::new(AtomicBool::new(true));
    let stalled = Arc::clone(&is_stalled);
    proxy.set(move |_| {
        if stalled.load(Ordering::Relaxed) { Action::Reply(Response::error(503, "SlowDown")) } else { Action::Forward }
    });
    let started = f.cli.rows("backup run p --detach");
    assert!(started.len() == 2 && started.iter().all(|job| job["base"].is_u64()), "{started:?}");
    f.cli.rows(&format!("job wait {}", started[0]["job"].as_str().unwrap()));
    assert_eq!(f.back_up(1, &["only 1 of 2 copies", "busy"]), "b");
    is_stalled.store(false, Ordering::Relaxed);
    f.cli.rows(&format!("job wait {}", started[1]["job"].as_str().unwrap()));
    assert_eq!(f.back_up(0, &[]), "a b");
    f.cli.rows("policy delete p");
    assert!(f.cli.rows("snapshot list").iter().all(|snapshot| snapshot["state"] != "live"));
    f.cli.rows("fsck");
}

#[test]
fn too_few_eligible_sites_are_reported() {
    let f = Fixture::new(1, &[]);
    f.cli.rows("node update n1 --organization home --location tokyo");
    f.add_directory("a", "--organization acme --location tokyo");
    f.add_directory("b", "--organization acme");
    f.cli.run_json("policy create p /data --site a --site b --copies 3").assert_code(2).assert_stderr("too few sites");
    let file = "[policy.p]\nsite = ['a', 'b']\npaths = ['/data']\ncopies = 2\ndistinct = ['organization', 'location']";
    fs::write(f.path("policy.toml"), file).unwrap();
    f.cli.rows("apply -f DIR/policy.toml");
    assert!(f.cli.rows("apply -f DIR/policy.toml").iter().all(|diff| diff["action"] != "update"));
    let shown = &f.cli.rows("policy show p")[0];
    assert_eq!(
        (&shown["site"], &shown["copies"], &shown["health"]),
        (&json!(["a", "b"]), &json!(2), &json!("blocked"))
    );
    f.cli
        .run_json("backup run p")
        .assert_code(4)
        .assert_stderr("site a has the same location as the cluster")
        .assert_stderr("site b has no location");

    f.cli.rows("site update a --location osaka");
    f.cli.rows("site update b --location paris");
    assert_eq!(f.back_up(1, &["only 1 of 2 copies", "site b has the same organization as site a"]), "a");
    assert_eq!(f.cli.run_json("status").assert_code(1).rows()[0]["policies"][0]["health"], "degraded");
    f.cli.rows("site update b --organization blue");
    assert_eq!(f.back_up(0, &[]), "a b");
    f.cli.rows("status");

    // The backup that `b` has missed is older than the one that it has.
    assert_eq!(f.cli.rows("site rebuild b --kit DIR/a.kit")[0]["backups_copied"], 1);
    assert_eq!(f.origins("b"), f.origins("a"));
    f.cli.rows("repo check --deep --kit DIR/b.kit");
    // Only the backup that needs a lost object is replaced.
    f.put("extra", "/data/extra");
    f.back_up(0, &[]);
    fs::remove_file(f.objects("b").pop().unwrap()).unwrap();
    assert_eq!(f.cli.rows("site rebuild b --kit DIR/a.kit")[0]["backups_copied"], 1);
    assert_eq!(f.origins("b"), f.origins("a"));
    f.cli.ok(&["policy", "update", "p", "--schedule", "@every 1s"]);
    let scheduled = || if f.origins("a").len() > 4 && f.origins("b").len() > 4 { Ok(()) } else { Err("too few") };
    wait_for("scheduled copies", DEADLINE, scheduled).unwrap();
}

#[test]
fn damaged_sites_complete_each_other_and_fail_their_drills() {
    let mut f = Fixture::new(1, &[]);
    f.add_directory("a", "");
    f.add_directory("b", "");
    f.cli.rows("policy create p /data --site a --site b");
    f.put("one", "/data/one");
    f.back_up(0, &[]);
    f.put("two", "/data/two");
    f.cli.rows("fs get -r /data DIR/expected");
    f.back_up(0, &[]);
    f.cli.rows("fs rm /data/two");
    let drill = &f.cli.rows("repo drill --kit DIR/a.kit")[0];
    assert!(drill["bytes"].as_u64().unwrap() >= 600 << 10 && drill["paths_not_compared"] == 0, "{drill}");
    assert_eq!(f.cli.rows("repo drill --kit DIR/a.kit --sample 3")[0]["paths"], 3);
    assert_eq!(f.cli.rows("status")[0]["sites"][0]["last_drill"]["passed"], true);

    // Each site loses what the other still has: `a` one block of the second backup, `b` all of the first.
    let object = f.objects("a").pop().unwrap();
    let lost = f.objects("b");
    let mut bytes = fs::read(&object).unwrap();
    bytes[1000] ^= 1;
    fs::write(&object, bytes).unwrap();
    lost[..lost.len() - 1].iter().for_each(|object| fs::remove_file(object).unwrap());
    for site in ["a", "b"] {
        assert_ne!(f.cli.run(&format!("restore --kit DIR/{site}.kit DIR/only-{site}")).code, Some(0));
    }
    assert!(f.restores("expected", "--kit DIR/a.kit --kit DIR/b.kit")["extents_from_other_sites"].as_u64() > Some(0));
    assert!(f.restores("expected", "--kit DIR/b.kit --kit DIR/a.kit")["extents_from_other_sites"].as_u64() > Some(0));
    f.cli.run_json("repo drill --kit DIR/a.kit").assert_code(10).assert_stderr("/data/two");
    let status = &f.cli.run_json("status").assert_code(1).assert_stderr("site_damaged a").rows()[0]["sites"][0];
    assert_eq!((&status["last_drill"]["passed"], &status["drills_passed"]), (&json!(false), &json!(2)));
    let node = f.cluster.node(1);
    let metric =
        || node.metric("holdfast_repository_drill_passed{site=\"a\"}").filter(|passed| *passed == 0).ok_or("no");
    wait_for("the metric", DEADLINE, metric).unwrap();

    assert_eq!(f.cli.rows("site rebuild b --kit DIR/a.kit")[0]["backups_copied"], 2);
    f.restores("expected", "--kit DIR/b.kit");
    f.cli.rows("repo check --deep --kit DIR/b.kit");
    for tables in ["a/tables", "a/mirror/tables"] {
        fs::remove_dir_all(f.path(tables)).unwrap();
    }
    f.restores("expected", "--kit DIR/a.kit --kit DIR/b.kit");
    assert_ne!(f.cli.run("restore --kit DIR/a.kit --kit DIR/b.kit DIR/tree").code, Some(0), "the target is not empty");
    assert_ne!(f.cli.run("site rebuild a --kit DIR/b.kit").code, Some(0), "lost tables need an empty site");
}

#[test]
fn a_rebuild_fails_if_tiered_blocks_stay_lost() {
    let f = Fixture::new(1, &[]);
    f.add_directory("a", "");
    f.add_directory("b", "");
    f.put("cold", "/data/cold");
    f.cli.rows("policy create p /data --site a");
    f.cli.rows("backup run p");
    f.cli.rows("fs tier /data/cold");
    fs::remove_dir_all(f.path("a")).unwrap();
    fs::create_dir(f.path("a")).unwrap();
    f.cli
        .run_json("site rebuild a --kit DIR/a.kit --kit DIR/b.kit")
        .assert_code(7)
        .assert_stderr("lacks tiered blocks");
    f.cli.run_json("status").assert_code(1).assert_stderr("site_damaged a").assert_stderr("protection_lagging p at a");
}

#[test]
fn recovery_brings_back_all_sites_of_a_policy() {
    let old = Fixture::new(1, &[]);
    let new = Cluster::formed(1).unwrap();
    for name in ["a", "b", "c"] {
        old.add_directory(name, &format!("--location {name}"));
    }
    old.cli.rows("policy create p /data --site a --site b --site c --distinct location");
    assert_eq!(old.back_up(0, &[]), "a b c");
    let old_cli = old.cli.clone();
    let f = Fixture { cli: new.cli(1).in_dir(old.cluster.dir()), ..old };
    f.cli.run("cluster recover --kit DIR/b.kit --kit DIR/a.kit").assert_code(0).assert_stderr("site adopt SITE");
    assert_eq!(f.cli.rows("policy show p")[0]["site"], json!(["a", "b", "c"]));
    assert_eq!(f.back_up(1, &["only 2 of 3 copies", "site adopt c"]), "a b");
    f.cli.run_json("job wait").assert_code(1).assert_stderr("only 2 of 3 copies");
    f.cli.run_json("site adopt c --kit DIR/a.kit").assert_code(2).assert_stderr("not the kit");
    f.cli.rows("site adopt c --kit DIR/c.kit");
    assert_eq!(f.back_up(0, &[]), "a b c");
    f.cli.rows("status");
    f.cli.rows("fsck");
    for site in ["a", "b", "c"] {
        f.cli.rows(&format!("repo check --deep --kit DIR/{site}.kit"));
        f.restores("tree", &format!("--kit DIR/{site}.kit"));
    }
    let fenced = Fixture { cli: old_cli, ..f };
    assert_eq!(fenced.back_up(1, &["only 0 of 3 copies"]), "");
}

#[test]
fn a_cluster_is_recovered_from_two_sites_that_each_lack_different_objects() {
    let old = Fixture::new(1, &[]);
    let new = Cluster::formed(1).unwrap();
    old.add_directory("a", "");
    old.add_directory("b", "");
    old.cli.rows("policy create p /data --site a --site b");
    old.put("one", "/data/one");
    old.back_up(0, &[]);
    let first_at_a = old.objects("a");
    let first_at_b = old.objects("b");
    old.put("two", "/data/two");
    old.cli.rows("fs get -r /data DIR/expected");
    old.back_up(0, &[]);
    let second_at_b = old.objects("b").into_iter().filter(|object| !first_at_b.contains(object));
    first_at_a.into_iter().chain(second_at_b).for_each(|object| fs::remove_file(object).unwrap());

    let f = Fixture { cli: new.cli(1).in_dir(old.cluster.dir()), ..old };
    let has_everything = |path: &str, copy: &str| {
        f.cli.rows(&format!("fs get -r {path} DIR/{copy}"));
        assert_eq!(compare(&f.path("expected"), &f.path(copy), CompareOptions::default()).unwrap().differences, []);
    };
    f.cli.run_json("cluster recover --kit DIR/a.kit --kit DIR/b.kit").assert_code(0).assert_stderr("from other sites");
    has_everything("/data", "recovered");
    f.cli.fails("cluster recover --kit DIR/a.kit --kit DIR/b.kit", "job restore-1 has already recovered it");
    f.cli.run_json("restore --kit DIR/b.kit --path /data --to-cluster /partial").assert_code(7);
    f.cli.rows("restore --kit DIR/b.kit --kit DIR/a.kit --path /data --to-cluster /again");
    has_everything("/again", "again");

    f.cli.run_json("backup run p");
    f.restores("expected", "--kit DIR/a.kit");
}
