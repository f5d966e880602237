//! The list of alert codes, and the delivery of alerts over HTTP.

use std::fs;

use serde_json::Value;
use testkit::cluster::{Cli, Cluster, eventually};
use wire::AlertCode;

use crate::support::{PROMPT_ALERTS, Webhook};

fn subscribe(cli: &Cli, name: &str) -> Webhook {
    Webhook::subscribe(cli, name)
}

fn alert(cli: &Cli, code: &str) -> Option<Value> {
    let status = cli.run_json("status").rows().remove(0);
    status["alerts"].as_array().unwrap().iter().find(|alert| alert["code"] == code).cloned()
}

#[test]
fn every_code_is_documented() {
    let guide = include_str!("../../../docs/alerts.md");
    for code in AlertCode::ALL {
        let row = format!("| `{}` | {} |", code.name(), code.alert("", "").severity().name());
        assert!(guide.contains(&row), "{row}");
    }
    let rows = guide.split_once("## Codes").unwrap().1.lines().filter(|line| line.starts_with("| `"));
    assert_eq!(rows.count(), AlertCode::ALL.len(), "a documented code does not exist");
}

#[test]
fn failed_job_is_delivered_after_the_receiver_recovers() {
    let mut cluster = Cluster::formed_with(1, PROMPT_ALERTS).unwrap();
    let cli = cluster.cli(1);
    let webhook = subscribe(&cli, "hook");
    let other = subscribe(&cli, "other");
    let heartbeat = Webhook::start();
    cli.ok(&["notify", "create", "alive", "--heartbeat", &heartbeat.url]);
    let [vault, passphrase, kit] = ["vault", "passphrase", "kit"].map(|name| cluster.path(name).display().to_string());
    fs::create_dir(&vault).unwrap();
    fs::write(&passphrase, "correct horse battery staple").unwrap();
    cli.all_ok(&[
        &format!("site add vault file://{vault} --passphrase-file {passphrase}"),
        &format!("repo kit vault --passphrase-file {passphrase} --output {kit}"),
        "fs mkdir /home /scratch",
        &format!("fs put {passphrase} /home/file"),
        "policy create p --site vault /home",
        "backup run p",
    ]);
    assert_eq!(alert(&cli, "no_policy"), None);
    cli.ok(&format!("fs put {passphrase} /scratch/file"));
    cli.exits(0, "status").assert_stdout("Files in no policy: 1, with 28 B, such as /scratch/file.");

    webhook.answer_with(503);
    for dir in ["tables", "mirror/tables", "commits", "mirror/commits"] {
        fs::remove_dir_all(format!("{vault}/{dir}")).unwrap();
    }
    cli.exits(4, "repo prune vault");
    other.wait_for("firing", "notification_failing hook");
    webhook.answer_with(200);
    webhook.wait_for("firing", "job_failed prune-1");
    cli.ok("job dismiss prune-1");
    webhook.wait_for("resolved", "job_failed prune-1");
    assert_eq!(webhook.reports("firing", "job_failed").len(), 1);
    other.wait_for("resolved", "notification_failing hook");

    eventually("a heartbeat after the test message", || heartbeat.accepted().len() > 1);
    assert!(heartbeat.accepted().iter().all(Value::is_null));
    assert!(!(cluster.node(1).log() + &cli.ok("--json notify list")).contains("secret-token"));
}
