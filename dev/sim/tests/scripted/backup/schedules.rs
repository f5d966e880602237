//! Scheduled backups and snapshots, and how their failures are reported.

use std::fs;

use serde_json::Value;
use sim::cluster::{Cli, Cluster, eventually, simulate};

use crate::support::{Webhook, snapshots};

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

#[track_caller]
fn assert_status(cli: &Cli, code: i32, expected: &str) {
    let output = cli.run("status");
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(output.code == Some(code) && text.contains(expected), "{:?}: {text}", output.code);
}

#[test]
fn failure_reaches_status_metrics_and_webhook_and_is_retried() {
    simulate(|| {
        let (mut cluster, cli) = cluster_with_site("");
        let webhook = Webhook::start();
        cli.ok("policy create p --site cloud /data --schedule @yearly");
        assert_status(&cli, 1, "holdfast repo kit cloud");
        export_kit(&cluster);
        cli.ok(&["notify", "create", "hook", "--webhook", &webhook.url]);
        assert_status(&cli, 0, "never");

        cli.ok("backup run p");
        cli.ok("fs mv /data /moved");
        cli.try_ok("backup run p --full").unwrap_err();
        assert_status(&cli, 1, "failed at");
        webhook.wait_for("firing", "backup_failing p");
        let mut healthy = || cluster.node(1).metric("holdfast_backup_healthy{policy=\"p\"}");
        eventually("an unhealthy gauge", || healthy() == Some(0));

        cli.ok("fs mv /moved /data");
        webhook.wait_for("resolved", "backup_failing p");
        assert_status(&cli, 0, " ok ");
        assert_eq!(cli.rows("job list")[0]["base"], Value::Null, "the retry of a full backup is full");
        eventually("a healthy gauge", || healthy() == Some(1));
        cli.ok("policy delete p");
        eventually("no gauge", || healthy().is_none());
    });
}

#[test]
fn policies_take_turns_under_the_job_limit_and_stop_when_paused() {
    simulate(|| {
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
    });
}

#[test]
fn retention_expires_only_the_schedules_own_snapshots() {
    simulate(|| {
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
    });
}
