//! Brings about the conditions behind alerts on real nodes, and receives the alerts.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;
use testkit::cluster::{Cli, Cluster, wait_for};
use testkit::power::DeviceState;

use crate::support::{LossyDisk, PROMPT_ALERTS, Webhook, assert_complete, plant_dangling_xattr, write_random};

const DEADLINE: Duration = Duration::from_mins(2);

/// Waits until `status` lists an alert that is not sent, with `text` in its summary.
#[track_caller]
fn wait_for_info(cli: &Cli, code: &str, text: &str) {
    let find = || {
        let alerts = cli.run_json("status").rows().pop().unwrap_or_default()["alerts"].clone();
        let is_wanted = |alert: &&Value| alert["code"] == code && alert["summary"].as_str().unwrap().contains(text);
        alerts.as_array().into_iter().flatten().find(is_wanted).cloned().ok_or(alerts)
    };
    assert_complete(&wait_for(code, DEADLINE, find).unwrap());
}

/// Stores random bytes as `/NAME/file`, and keeps them as the local file `NAME`.
fn put(cli: &Cli, name: &str, length: usize) {
    write_random(&cli.dir().join(name), length);
    cli.all_ok(&[&format!("fs mkdir /{name}"), &format!("fs put DIR/{name} /{name}/file")]);
}

#[test]
fn snapshot_schedule_whose_time_zone_has_gone_is_sent() {
    let zones = tempfile::tempdir().unwrap();
    // A TZif file without transitions: the header, one type of local time, and its abbreviation.
    let zone = [b"TZif".as_slice(), &[0; 32], &[0, 0, 0, 1, 0, 0, 0, 4], &[0; 6], b"UTC\0"].concat();
    fs::write(zones.path().join("Atlantis"), zone).unwrap();
    let prepared = Cluster::start_prepared(1, |node| {
        node.configure(PROMPT_ALERTS).unwrap();
        node.set_variable("TZDIR", zones.path());
    });
    let mut cluster = prepared.unwrap();
    cluster.form().unwrap();
    let cli = cluster.cli(1).with_variables(&[("TZDIR", zones.path().display().to_string())]);
    let webhook = Webhook::subscribe(&cli, "hook");
    cli.ok("snapshot schedule create nightly --schedule @daily --timezone Atlantis");

    cluster.node(1).kill().unwrap();
    fs::remove_file(zones.path().join("Atlantis")).unwrap();
    cluster.node(1).start().unwrap();
    webhook.wait_for("firing", "snapshots_failing nightly");
    cli.ok("snapshot schedule delete nightly");
    webhook.wait_for("resolved", "snapshots_failing nightly");
}

#[test]
fn problems_of_nodes_are_sent() {
    let mut cluster = Cluster::start_prepared(3, |node| node.configure(PROMPT_ALERTS).unwrap()).unwrap();
    let cli = cluster.cli(1);
    cli.ok("cluster init --bootstrap-expect 3");
    let webhook = Webhook::subscribe(&cli, "hook");
    webhook.wait_for("firing", "cluster_forming");
    [2, 3].into_iter().for_each(|node| cluster.join(node, 1).unwrap());
    webhook.wait_for("resolved", "cluster_forming");

    wait_for("maintenance", DEADLINE, || cli.try_ok("node maintenance n3")).unwrap();
    wait_for_info(&cli, "node_not_in_service", "n3 is in maintenance");
    cli.ok("node resume n3");
    cluster.node(3).terminate(DEADLINE).unwrap();
    put(&cli, "missed", 100_000);
    wait_for_info(&cli, "node_catching_up", "n3 is missing");
    webhook.wait_for("firing", "node_down n3");
    webhook.wait_for("firing", "under_replicated");

    // The node returns with damaged metadata, and as another release: a copy of the program with another version.
    plant_dangling_xattr(cluster.node(3).dir());
    let version = env!("CARGO_PKG_VERSION");
    let other = format!("9{}", &version[1..]);
    let script = cluster.path("upgrade");
    let edit = format!("LC_ALL=C sed 's/{}/{other}/g'", version.replace('.', r"\."));
    fs::write(&script, format!("{edit} $1 > $0.out; chmod +x $0.out; shift; exec $0.out \"$@\"\n")).unwrap();
    cluster.node(3).run_through(&format!("sh {}", script.display()));
    cluster.node(3).start().unwrap();
    wait_for_info(&cli, "mixed_releases", &other);
    webhook.wait_for("resolved", "node_down n3");
    webhook.wait_for("resolved", "under_replicated");
    webhook.wait_for("firing", "node_diverged n3");
}

#[test]
fn problems_of_disks_are_sent() {
    let disk = match LossyDisk::new() {
        Err(error) if error.is_unavailable() => return testkit::skip(&error.to_string()),
        disk => disk.unwrap(),
    };
    let prepared = Cluster::start_prepared(1, |node| {
        node.configure(PROMPT_ALERTS).unwrap();
        symlink(disk.dir(), node.dir().join("volume")).unwrap();
    });
    let cluster = prepared.unwrap();
    cluster.form().unwrap();
    let cli = cluster.cli(1);
    let webhook = Webhook::subscribe(&cli, "hook");
    put(&cli, "data", 100_000);

    let stall = disk.stall();
    webhook.wait_for("firing", "disk_stalled n1:");
    webhook.wait_for("firing", "data_unreadable");
    webhook.wait_for("firing", "pool_unwritable default");
    drop(stall);
    for key in ["disk_stalled n1:", "data_unreadable", "pool_unwritable default"] {
        webhook.wait_for("resolved", key);
    }

    disk.set_state(DeviceState::Failed);
    let mut writer = cli.command("fs put DIR/data /again").stderr(Stdio::null()).spawn().unwrap();
    webhook.wait_for("firing", "disk_failed n1:");
    writer.kill().unwrap();
    writer.wait().unwrap();
}
