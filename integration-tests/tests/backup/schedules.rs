//! Scheduled backups and snapshots, and how their failures are reported.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::time::Duration;

use serde_json::Value;
use testkit::cluster::{Cli, Cluster, eventually, wait_for};

use crate::support::snapshots;

const DEADLINE: Duration = Duration::from_secs(120);

/// Returns a single-node cluster with the directory `/data` and the site `cloud`, whose kit is not exported yet.
fn cluster_with_site(configuration: &str) -> (Cluster, Cli) {
    let cluster = Cluster::formed_with(1, configuration).unwrap();
    let cli = cluster.cli(1);
    let bucket = cluster.path("bucket");
    let passphrase = cluster.path("passphrase");
    fs::create_dir(&bucket).unwrap();
    fs::write(&passphrase, "correct horse battery staple").unwrap();
    let url = format!("file://{}", bucket.display());
    cli.ok(&["site", "add", "cloud", &url, "--passphrase-file", passphrase.to_str().unwrap()]);
    cli.ok("fs mkdir /data");
    (cluster, cli)
}

fn export_kit(cluster: &Cluster) {
    let [passphrase, kit] = ["passphrase", "kit"].map(|name| cluster.path(name).display().to_string());
    cluster.cli(1).ok(&["repo", "kit", "cloud", "--passphrase-file", &passphrase, "--output", &kit]);
}

/// Answers the next webhook request with an HTTP status, and returns its body.
fn receive(listener: &TcpListener, status: u16) -> Value {
    listener.set_nonblocking(true).unwrap();
    let (stream, _) = wait_for("a notification", DEADLINE, || listener.accept()).unwrap();
    let mut reader = BufReader::new(stream);
    let head: Vec<_> = reader.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
    assert_eq!(head[0], "POST /secret-token HTTP/1.1");
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
    let body = serde_json::from_reader(reader.by_ref().take(length.parse().unwrap())).unwrap();
    write!(reader.get_mut(), "HTTP/1.1 {status} Test\r\ncontent-length: 0\r\n\r\n").unwrap();
    body
}

#[track_caller]
fn assert_status(cli: &Cli, code: i32, expected: &str) {
    let output = cli.run("status");
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(output.code == Some(code) && text.contains(expected), "{:?}: {text}", output.code);
}

#[test]
fn failure_reaches_status_metrics_and_webhook_and_is_retried() {
    let (mut cluster, cli) = cluster_with_site("");
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let webhook = format!("http://{}/secret-token", listener.local_addr().unwrap());
    cli.ok("policy create p --site cloud /data --schedule @yearly");
    assert_status(&cli, 1, "holdfast repo kit cloud");
    export_kit(&cluster);
    let updated = cli.json(&["policy", "update", "p", "--webhook", &webhook]);
    assert_eq!(updated["schedule"], "@yearly");
    assert_status(&cli, 0, "never");

    cli.ok("backup run p");
    cli.ok("fs mv /data /moved");
    cli.try_ok("backup run p --full").unwrap_err();
    assert_status(&cli, 1, "failed at");
    assert_eq!(receive(&listener, 503)["event"], "failed");
    let redelivered = receive(&listener, 200);
    assert!(redelivered["event"] == "failed" && redelivered["name"] == "p", "{redelivered}");
    let mut healthy = || cluster.node(1).metric("holdfast_backup_healthy{policy=\"p\"}");
    eventually("an unhealthy gauge", || healthy() == Some(0));

    cli.ok("fs mv /moved /data");
    assert_eq!(receive(&listener, 200)["event"], "recovered");
    assert_status(&cli, 0, " ok ");
    assert_eq!(cli.rows("job list")[0]["base"], Value::Null, "the retry of a full backup is full");
    eventually("a healthy gauge", || healthy() == Some(1));
    cli.ok("policy delete p");
    eventually("no gauge", || healthy().is_none());
    assert!(!(cluster.node(1).log() + &updated.to_string()).contains("secret-token"));
}

#[test]
fn policies_take_turns_under_the_job_limit_and_stop_when_paused() {
    let (cluster, cli) = cluster_with_site("[backup]\nmax_concurrent_jobs = 1\n");
    export_kit(&cluster);
    for name in ["a", "b", "c"] {
        cli.ok(&["policy", "create", name, "--site", "cloud", "/data", "--schedule", "@every 1s"]);
    }
    let runs = |name| cli.rows(&["job", "list", "--subject", name]).len();
    eventually("three runs of each", || ["a", "b", "c"].into_iter().all(|name| runs(name) >= 3));
    assert_eq!(cli.json("policy pause a")["next_run"], Value::Null);
    let a = runs("a");
    let b = runs("b");
    eventually("more runs of b", || runs("b") >= b + 3);
    assert_eq!(runs("a"), a);
    cli.ok("policy resume a");
    eventually("another run of a", || runs("a") > a);

    for pair in cli.rows("job list").windows(2) {
        let newer = &pair[0];
        let older = &pair[1];
        assert_eq!(older["phase"], "succeeded");
        // Without the zone, times in UTC sort as text even if their fractions differ in length.
        let time = |time: &Value| time.as_str().unwrap().trim_end_matches('Z').to_owned();
        assert!(time(&older["finished"]) <= time(&newer["started"]), "{older} overlaps {newer}");
    }
}

#[test]
fn retention_expires_only_the_schedules_own_snapshots() {
    let cluster = Cluster::formed(1).unwrap();
    let cli = cluster.cli(1);
    cli.ok("snapshot create s-20200101T000000Z");
    cli.ok(&["snapshot", "schedule", "create", "s", "--schedule", "@every 1s", "--keep-last", "2"]);
    let mut seen = std::collections::BTreeSet::new();
    eventually("four scheduled snapshots", || {
        let names = snapshots(&cli, "s-");
        assert!(names.len() <= 3 && names[0] == "s-20200101T000000Z", "{names:?}");
        seen.extend(names);
        seen.len() > 4
    });
    cli.ok("snapshot schedule delete s");
    assert_eq!(snapshots(&cli, "s-").len(), 3);
}
