//! A recovery continues where it was interrupted.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use serde_json::json;
use testkit::cloud::{Action, FaultProxy, ObjectStore, Request, Response};
use testkit::cluster::{Cli, Cluster, wait_for};

use super::DEADLINE;
use crate::support::{assert_same, write_random};

/// A work unit has at most 1,024 files.
const SMALL_FILES: u64 = 1100;

/// Returns the length of a request for file data, or 0.
fn data_length(request: &Request) -> u64 {
    let range = request.header("range").trim_start_matches("bytes=").split_once('-');
    let range = range.filter(|_| request.target.contains("/recovery/objects/"));
    range.map_or(0, |(first, last)| last.parse::<u64>().unwrap() + 1 - first.parse::<u64>().unwrap())
}

/// Backs up a large sparse file and enough small ones for several work units, and returns the length of their data.
fn back_up_large_file(old: &Cli, site: &str) -> u64 {
    // Parts have 16 MiB and two are fetched at a time, so the first is complete within three quarters of this.
    const LARGE: usize = 52 << 20;
    write_random(&old.dir().join("random"), LARGE);
    fs::create_dir(old.dir().join("tree")).unwrap();
    let large = fs::File::create(old.dir().join("tree/large")).unwrap();
    large.write_all_at(&fs::read(old.dir().join("random")).unwrap(), 1 << 20).unwrap();
    large.set_len(1 << 30).unwrap();
    (0..SMALL_FILES)
        .for_each(|number| fs::write(old.dir().join(format!("tree/{number}")), format!("file {number}")).unwrap());
    old.add_site(site);
    old.all_ok(&["fs put -r DIR/tree /tree", "policy create daily --site cloud /tree", "backup run daily"]);
    LARGE as u64
}

#[test]
fn recovery_resumes_after_losing_the_cli_and_every_node() {
    let Some(store) = ObjectStore::s3() else { return };
    let proxy = FaultProxy::start(&store.endpoint);
    let mut lost = Cluster::formed(1).unwrap();
    let admin = |cluster: &Cluster, node, dir: &Path| cluster.cli(node).with_variables(&store.variables).in_dir(dir);
    let site = format!("{} --endpoint {} --allow-http", store.url("recovery"), proxy.endpoint());
    let length = back_up_large_file(&admin(&lost, 1, lost.dir()), &site);
    lost.destroy().unwrap();

    // The site fails in the middle of the large file.
    let mut served = 0;
    proxy.set(move |request| {
        let is_large = data_length(request) > 200_000;
        served += if is_large { data_length(request) } else { 0 };
        if is_large && served > length * 3 / 4 {
            Action::Reply(Response::error(403, "AccessDenied"))
        } else {
            Action::Forward
        }
    });
    let mut cluster = Cluster::formed(3).unwrap();
    let first = admin(&cluster, 1, lost.dir());
    let second = admin(&cluster, 2, lost.dir());
    let mut cli = first.command("cluster recover --kit DIR/kit").stderr(Stdio::null()).spawn().unwrap();
    let stalled = wait_for("the job to stall", DEADLINE, || {
        let job = second.try_json("job list").unwrap_or_default();
        if job["problem"].to_string().contains("AccessDenied") && job["files"] == SMALL_FILES {
            Ok(job)
        } else {
            Err(job)
        }
    });
    assert!(stalled.unwrap()["bytes"].as_u64().unwrap() >= 16 << 20);
    cli.kill().unwrap();
    cli.wait().unwrap();
    second.fails("fs cat /tree/large", "large");
    assert_eq!(second.ok("fs cat /tree/7"), "file 7");
    second.fails("fs rm /tree/7", "read-only until");
    assert_eq!(second.ok("--json policy list"), "");
    second.finds("status", "job restore-1");
    assert_eq!(second.json("cluster recover --kit DIR/kit --detach")["job"], "restore-1");

    let grant = |node: usize| PathBuf::from(format!("n{node}/data/keystore/grant-1"));
    (1..=3).for_each(|node| cluster.node(node).kill().unwrap());
    fs::remove_file(cluster.dir().join(grant(3))).unwrap();
    proxy.set(|_| Action::Forward);
    proxy.take_requests();
    (2..=3).for_each(|node| cluster.node(node).start().unwrap());
    let job = second.json("job wait restore-1");
    assert_eq!(
        (&job["job"], &job["files"], &job["phase"]),
        (&json!("restore-1"), &json!(SMALL_FILES + 1), &json!("succeeded")),
        "{job}"
    );
    let downloaded: u64 = proxy.take_requests().iter().map(data_length).sum();
    assert!(downloaded < length - (8 << 20), "{downloaded} bytes were downloaded after the restart");

    cluster.node(1).start().unwrap();
    let granted = || (1..=3).find(|node| cluster.dir().join(grant(*node)).exists()).map_or(Ok(()), Err);
    wait_for("the grants to be deleted", DEADLINE, granted).unwrap();
    assert_same(&lost.path("tree"), &second.download("fs get -r /tree"));
    assert_eq!(second.json("backup run daily")["bytes_uploaded"], 0);
    second.ok("fsck");
}
