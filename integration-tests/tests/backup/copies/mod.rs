//! Copies in several object stores: the loss and rebuild of a bucket, and two names for one.

mod fixture;

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Value, json};
use testkit::cloud::{Action, FaultProxy, ObjectStore, Response};
use testkit::cluster::{Cli, Cluster};

use self::fixture::Fixture;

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
    assert!(
        f.cli.rows("status")[0]["policies"][0]["warnings"][0]["message"]
            .as_str()
            .unwrap()
            .starts_with("site a did not take")
    );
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
