//! Runs the commands of docs/runbooks.md#damaged-metadata.

use std::fs;
use std::os::unix::fs::chown;
use std::process::Command;

use testkit::cluster::{Cluster, Programs, eventually};

use super::runbooks::{put, set_options, shell};
use crate::support::runbooks::{assert_stored, blocks, start, stop, until_copies};
use crate::support::{PROMPT_ALERTS, Webhook, files_under};

/// Flips a bit at `offset` in each of the first node's files below `dir` that `is_selected` accepts by its content.
fn flip_bits(cluster: &Cluster, dir: &str, offset: usize, is_selected: impl Fn(&[u8]) -> bool) {
    let mut flipped = 0;
    // A checkpoint has hard links to the same tables.
    for path in
        files_under(&cluster.path(dir)).into_iter().filter(|path| !path.to_string_lossy().contains("/checkpoint-"))
    {
        let mut bytes = fs::read(&path).unwrap();
        if path.extension().is_some_and(|kind| kind == "sst" || kind == "log") && is_selected(&bytes) {
            bytes[offset] ^= 1;
            fs::write(path, bytes).unwrap();
            flipped += 1;
        }
    }
    assert!(flipped > 0, "{dir}");
}

#[test]
fn lone_node_with_damaged_metadata_is_repaired_or_recovered() {
    let [repair, check, recover] = blocks("Damaged metadata");
    let guide = include_str!("../../../docs/disaster-recovery.md");
    assert!(recover.iter().all(|line| guide.contains(*line)), "the guide has other steps than {recover:?}");
    let option = |line: &'static str| line.strip_prefix("holdfastd --config node.toml ").unwrap();
    let mut cluster = Cluster::formed_with(1, PROMPT_ALERTS).unwrap();
    let cli = cluster.cli(1);
    let mut command = Command::new(Programs::find().unwrap().holdfastd);
    command.arg("--config").arg(cluster.path("n1/holdfastd.toml")).arg(option(repair[0]));
    let mut repair_exits = |code: i32, text: &str| {
        let output = command.output().unwrap();
        let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(output.status.code() == Some(code) && printed.contains(text), "{}: {printed}", output.status);
    };
    let webhook = Webhook::subscribe(&cli, "hook");
    fs::create_dir(cluster.path("bucket")).unwrap();
    cli.add_site("file://DIR/bucket");
    put(&cli, "file");
    cli.all_ok(&["policy create daily --site cloud /", "backup run daily"]);
    until_copies(&cli, 1);
    repair_exits(75, "another process");
    stop(&mut cluster, &[1]);
    repair_exits(64, "not damaged");
    // Only root can give a file away.
    let vote = cluster.path("n1/data/raft/vote");
    if chown(&vote, Some(54_321), None).is_ok() {
        repair_exits(64, "sudo -u '#54321'");
        chown(&vote, Some(0), None).unwrap();
    }

    // Without the start of the log, the state cannot be rebuilt.
    flip_bits(&cluster, "n1/data/raft/log", 70, |_| true);
    repair_exits(0, "Nothing was lost");
    // A table names its column family.
    let has = |bytes: &[u8], text: &str| bytes.windows(text.len()).any(|window| window == text.as_bytes());
    flip_bits(&cluster, "n1/data/raft/state", 10, |bytes| has(bytes, "dentry") && !has(bytes, "dentry_history"));
    start(&mut cluster, &[1]);
    eventually("the repair", || cluster.node(1).log().contains("from its copy on a volume"));
    cluster.wait_until_ready().unwrap();
    shell(&cli, &check);
    assert_stored(&cli, "file");

    // Nothing but the copy has a file's extents.
    stop(&mut cluster, &[1]);
    fs::remove_dir_all(cluster.path("n1/volume/metadata")).unwrap();
    flip_bits(&cluster, "n1/data/raft/state", 10, |bytes| has(bytes, "extent") && !has(bytes, "extent_history"));
    start(&mut cluster, &[1]);
    webhook.wait_for("firing", "metadata_damaged n1");
    // The node restarts once if a compaction meets the damage, which may be before or after the alert.
    eventually("the status names the recovery", || cli.run("status").text().contains(option(recover[0])));

    stop(&mut cluster, &[1]);
    flip_bits(&cluster, "n1/data/raft/state", 11, |bytes| !bytes.is_empty());
    assert_eq!(cluster.node(1).start_another().unwrap().code(), Some(70));
    assert!(cluster.node(1).log_tail().contains("with --repair"));
    repair_exits(70, option(recover[0]));
    repair_exits(70, "data aside");
    fs::rename(cluster.path("n1/data"), cluster.path("n1/damaged")).unwrap();
    set_options(&mut cluster, 1, option(recover[0]));
    start(&mut cluster, &[1]);
    for line in &recover[1..] {
        cli.ok(&line.replace("holdfast ", ""));
        cluster.wait_until_ready().unwrap();
    }
    assert_stored(&cli, "file");
}
