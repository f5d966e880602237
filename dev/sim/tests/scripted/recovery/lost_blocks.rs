//! Restores into a lone node whose data disk has died (docs/protocols/protection-backups.md#unreadable-files).

use std::fs;
use std::time::Duration;

use sim::cluster::patient::{eventually, wait_for};
use sim::cluster::{Cli, Cluster, simulate, sleep};
use site::Operation;

use super::DEADLINE;
use crate::backup::bucket::{Bucket, Refusal, Request};
use crate::support::{assert_same, write_random};

const KIT: &str = "--kit DIR/kit --credentials-file DIR/credentials";

/// Forms a lone node with a backup and a snapshot `saved` of `/data`, which has two files with blocks and one without.
fn backed_up(large_bytes: usize) -> (Cluster, Cli, Bucket) {
    let cluster = Cluster::formed(1).unwrap();
    let cli = cluster.cli(1);
    let bucket = Bucket::add(&cli, "");
    cli.ok("fs mkdir /data");
    for (name, bytes) in [("small", 20_000), ("large", large_bytes), ("inline", 100)] {
        write_random(&cluster.path(name), bytes);
        cli.ok(&format!("fs put DIR/{name} /data/{name}"));
    }
    cli.all_ok(&["policy create p /data --site cloud", "backup run p", "snapshot create saved"]);
    (cluster, cli, bucket)
}

pub fn destroy_disk(cluster: &Cluster) {
    fs::remove_dir_all(cluster.path("n1/volume")).unwrap();
    eventually("the disk to fail", || cluster.cli(1).rows("disk list")[0]["state"] == "failed");
}

pub fn replace_disk(cluster: &Cluster) {
    let cli = cluster.cli(1);
    fs::create_dir(cluster.path("n1/new")).unwrap();
    cli.ok("disk replace n1 DIR/n1/volume DIR/n1/new --accept-loss --detach");
    eventually("the alert", || cli.run("status").text().contains("blocks_lost"));
}

fn accept_loss(cli: &Cli) {
    wait_for("the loss to be accepted", DEADLINE, || cli.try_ok("fs damaged --accept-loss")).unwrap();
}

fn overwrite(options: &str) -> String {
    format!("restore {KIT} --path /data --to-cluster --overwrite /data {options}").trim_end().to_owned()
}

#[track_caller]
fn assert_readable(cli: &Cli, directory: &str) {
    for name in ["small", "large", "inline"] {
        assert!(cli.bytes(&format!("fs cat {directory}/{name}")) == fs::read(cli.dir().join(name)).unwrap(), "{name}");
    }
}

#[track_caller]
fn assert_next_backup_is_sound(cli: &Cli) {
    cli.all_ok(&["backup run p", &format!("repo check {KIT} --deep"), "fsck"]);
    assert_same(&cli.download("fs get -r /data"), &cli.download(&format!("restore {KIT} --path /data")));
}

#[test]
fn overwrite_replaces_files_that_were_given_up_and_no_snapshot_brings_them_back() {
    simulate(|| {
        let (cluster, cli, _bucket) = backed_up(1 << 20);
        destroy_disk(&cluster);
        replace_disk(&cluster);
        accept_loss(&cli);
        assert_eq!(cli.run_json("snapshot rollback saved /data").last_row()["failed"], 2);
        cli.fails(
            "snapshot restore saved /data --to /clone",
            "/data/large: some of its data in the snapshot cannot be read",
        );

        assert_eq!(cli.json(&overwrite(""))["modified"], 2);
        assert_readable(&cli, "/data");
        assert_next_backup_is_sound(&cli);
        assert_eq!(cli.json(&overwrite(""))["modified"], 0);

        assert_eq!(cli.run_json("snapshot rollback saved /data").last_row()["failed"], 2);
        assert_readable(&cli, "/data");
    });
}

#[track_caller]
fn until_green(cli: &Cli) {
    wait_for("a healthy cluster", DEADLINE, || cli.try_ok("cluster status --check").map_err(|_| cli.run("status")))
        .unwrap();
}

#[test]
fn one_step_refills_a_dead_disk_and_names_what_the_backup_lacks() {
    simulate(|| {
        let (cluster, cli, _bucket) = backed_up(9 << 20);
        write_random(&cluster.path("unsaved"), 50_000);
        cli.ok("fs put DIR/unsaved /data/unsaved");
        destroy_disk(&cluster);
        fs::create_dir(cluster.path("n1/new")).unwrap();
        cli.fails("disk replace 1 DIR/n1/volume DIR/n1/new --kit DIR/passphrase", "kit");
        assert_eq!(cli.rows("disk list").len(), 1);

        // The nodes have the bucket's key, so the command needs none.
        let report = cli.exits(10, "disk replace 1 DIR/n1/volume DIR/n1/new --kit DIR/kit");
        let report = report.assert_stdout("/data/unsaved: the backups lack").assert_stdout("1 damaged file left");
        assert!(!report.text().contains("/data/large"), "{report}");
        assert_readable(&cli, "/data");
        assert!(cli.bytes("fs cat /data/large --at saved") == fs::read(cluster.path("large")).unwrap());
        cli.run("status").assert_stdout("blocks_lost");

        cli.ok("fs rm /data/unsaved");
        until_green(&cli);
        assert_next_backup_is_sound(&cli);
    });
}

/// Adds a file that only the journal has, and an interval after it.
fn journal_a_file(cluster: &Cluster) {
    let cli = cluster.cli(1);
    write_random(&cluster.path("recent"), 50_000);
    cli.ok("policy update p --continuous 1s");
    for (command, path) in [("fs put DIR/recent", "/data/recent"), ("fs mkdir", "/data/later")] {
        cli.ok(&format!("{command} {path}"));
        eventually("the journal", || cli.try_ok(&format!("repo ls {KIT} {path}")).is_ok());
    }
}

#[test]
fn one_step_also_brings_back_what_only_the_journal_has() {
    simulate(|| {
        let (cluster, cli, _bucket) = backed_up(1 << 20);
        journal_a_file(&cluster);
        destroy_disk(&cluster);
        fs::create_dir(cluster.path("n1/new")).unwrap();
        cli.exits(0, "disk replace 1 DIR/n1/volume DIR/n1/new --kit DIR/kit").assert_stdout("0 damaged files left");
        assert!(cli.bytes("fs cat /data/recent") == fs::read(cluster.path("recent")).unwrap());
        until_green(&cli);
    });
}

#[test]
fn accepted_loss_is_not_green_while_a_journal_has_the_file_before_its_gap() {
    simulate(|| {
        let (cluster, cli, bucket) = backed_up(1 << 20);
        journal_a_file(&cluster);
        cli.ok("policy update p --clear continuous");
        let is_entry = |request: &Request| request.operation == Operation::Put && request.name.starts_with("journal/");
        let last = bucket.take_requests().into_iter().rfind(is_entry).unwrap().name;
        bucket.refuse(move |request| request.name.ends_with(&last).then_some(Refusal::NotFound));
        destroy_disk(&cluster);
        replace_disk(&cluster);
        cli.all_ok(&["fs rm /data/small", "fs rm /data/large", "snapshot delete saved"]);
        assert!(cli.run("fs damaged").text().contains("a journal at site cloud has the data"));
        accept_loss(&cli);
        eventually("the search", || cli.run("cluster status").text().contains("site cloud have data"));

        cli.ok(&format!("repo heal {KIT}"));
        assert!(cli.bytes("fs cat /data/recent") == fs::read(cluster.path("recent")).unwrap());
    });
}

#[test]
fn kit_gives_up_no_disk_while_its_site_cannot_be_read() {
    simulate(|| {
        let (cluster, cli, bucket) = backed_up(1 << 20);
        destroy_disk(&cluster);
        fs::create_dir(cluster.path("n1/new")).unwrap();
        for refusal in [Refusal::Denied, Refusal::Stalled] {
            bucket.refuse(move |_| Some(refusal));
            assert!(cli.try_ok("disk replace 1 DIR/n1/volume DIR/n1/new --kit DIR/kit").is_err());
            assert_eq!(cli.rows("disk list").len(), 1, "{refusal:?}");
        }
    });
}

#[test]
fn healing_fails_if_the_replacement_is_cancelled() {
    simulate(|| {
        let (cluster, cli, _bucket) = backed_up(1 << 20);
        destroy_disk(&cluster);
        fs::create_dir(cluster.path("n1/new")).unwrap();
        cli.all_ok(&["disk replace n1 DIR/n1/volume DIR/n1/new --kit DIR/kit --detach", "job cancel disk-replace-1"]);
        cli.fails("job wait heal-1", "has been given up");
    });
}

#[test]
fn healing_that_a_restart_has_interrupted_says_how_to_go_on() {
    simulate(|| {
        let (mut cluster, cli, bucket) = backed_up(1 << 20);
        destroy_disk(&cluster);
        fs::create_dir(cluster.path("n1/new")).unwrap();
        bucket.refuse(|request| request.name.starts_with("objects/").then_some(Refusal::Stalled));
        cli.ok("disk replace n1 DIR/n1/volume DIR/n1/new --kit DIR/kit --detach");
        cluster.node(1).kill().unwrap();
        bucket.accept_all();
        cluster.node(1).start().unwrap();
        cluster.wait_until_ready().unwrap();
        cli.fails("job wait heal-1", "holdfast repo heal --site cloud");
        cli.all_ok(&["job wait disk-replace-1", &format!("repo heal {KIT}")]);
        assert_readable(&cli, "/data");
        until_green(&cli);
    });
}

#[test]
fn accepted_loss_is_not_green_while_a_backup_may_have_a_current_file() {
    simulate(|| {
        let (cluster, cli, bucket) = backed_up(1 << 20);
        let status = || cli.run("cluster status").text();
        destroy_disk(&cluster);
        replace_disk(&cluster);
        bucket.refuse(|_| Some(Refusal::Stalled));
        accept_loss(&cli);
        assert!(status().contains("site cloud may have data"), "{}", status());
        bucket.accept_all();
        eventually("the search", || status().contains("site cloud have data"));

        cli.ok("fs rm /data/small");
        sleep(Duration::from_secs(20));
        assert!(status().contains("files_restorable"), "the other file is still unreadable: {}", status());
        cli.ok("fs rm /data/large");
        until_green(&cli);
    });
}

#[test]
fn disk_that_returns_after_its_loss_was_accepted_brings_back_the_files_that_are_left() {
    simulate(|| {
        let (cluster, cli, _bucket) = backed_up(1 << 20);
        write_random(&cluster.path("unsaved"), 50_000);
        cli.all_ok(&[
            "fs put DIR/unsaved /data/unsaved",
            "fs put DIR/unsaved /data/deleted",
            "fs put DIR/small /data/replaced",
        ]);
        fs::rename(cluster.path("n1/volume"), cluster.path("pulled")).unwrap();
        eventually("the disk to fail", || cli.rows("disk list")[0]["state"] == "failed");
        replace_disk(&cluster);
        accept_loss(&cli);
        cli.all_ok(&["job wait disk-replace-1", "fs rm /data/deleted", "fs put DIR/large /data/replaced"]);

        cli.ok("disk add DIR/pulled");
        eventually("the files", || cli.run("fs damaged").text().contains("no file is known"));
        until_green(&cli);
        assert!(cli.bytes("fs cat /data/unsaved") == fs::read(cluster.path("unsaved")).unwrap());
        assert_readable(&cli, "/data");
        assert!(cli.bytes("fs cat /data/replaced") == fs::read(cluster.path("large")).unwrap());
        cli.fails("fs stat /data/deleted", "deleted");
        cli.all_ok(&["fs damaged", "fsck"]);
    });
}

#[test]
fn restores_need_no_acceptance_of_the_loss() {
    simulate(|| {
        let (cluster, cli, _bucket) = backed_up(1 << 20);
        destroy_disk(&cluster);
        assert_eq!(cli.json(&overwrite("--dry-run"))["modified"], 2);
        replace_disk(&cluster);
        assert!(cli.json(&overwrite("--dry-run"))["total_requests"].as_u64() > Some(0), "no block can be reused");

        // The snapshots seem to have the blocks of a deleted file.
        cli.all_ok(&["fs rm /data/small", &format!("restore {KIT} --path /data/small --to-cluster /data/small")]);
        assert_eq!(cli.json(&overwrite(""))["files"], 1);
        assert_readable(&cli, "/data");
        assert_next_backup_is_sound(&cli);
    });
}

#[test]
fn overwrite_that_is_planned_again_after_a_file_was_healed_restores_the_others() {
    simulate(|| {
        // The large file exceeds a work unit, and so gets one of its own.
        let (mut cluster, cli, bucket) = backed_up(17 << 20);
        destroy_disk(&cluster);
        replace_disk(&cluster);
        accept_loss(&cli);
        bucket.refuse(|request| {
            (request.operation == Operation::GetRange && request.length > 200_000).then_some(Refusal::Stalled)
        });
        cli.ok(&overwrite("--detach"));
        wait_for("the small file", DEADLINE, || cli.try_ok("fs get /data/small DIR/restored")).unwrap();
        cli.ok(&format!("repo heal {KIT} --snapshot saved /data/small"));

        cluster.node(1).kill().unwrap();
        bucket.accept_all();
        cluster.node(1).start().unwrap();
        cluster.wait_until_ready().unwrap();
        cli.ok("job wait restore-1");
        assert_readable(&cli, "/data");
    });
}

/// Runs `fs` commands as a new user `bob`, and then loses all blocks.
fn lose_blocks_after_changes(cluster: &Cluster, lines: &[&str]) {
    let setup = ["export create all / --no-root-squash", "user create bob --role client --export all --run-as 0:0"];
    cluster.cli(1).all_ok(&setup);
    for line in lines {
        cluster.cli_without_cluster().with_input(b"more").ok(&format!("--context bob fs {line}"));
    }
    destroy_disk(cluster);
    replace_disk(cluster);
}

#[test]
fn undo_of_a_user_fails_for_the_files_whose_earlier_data_is_lost() {
    simulate(|| {
        let (cluster, cli, _bucket) = backed_up(1 << 20);
        lose_blocks_after_changes(&cluster, &["append /data/small", "rm /data/large"]);
        let report = cli.run_json("snapshot rollback saved /data --changed-by bob").last_row();
        assert!(report["failed"] == 2 && report["added"] == 1 && report["modified"] == 0, "{report}");
    });
}

#[test]
fn undo_of_a_user_keeps_the_files_saved_in_place_of_lost_ones() {
    simulate(|| {
        let (cluster, cli, _bucket) = backed_up(1 << 20);
        let by_rename = ["put DIR/inline /data/new", "mv /data/new /data/small"];
        let with_backup_copy = ["mv /data/large /data/large.bak", "put DIR/inline /data/large"];
        lose_blocks_after_changes(&cluster, &[by_rename, with_backup_copy].concat());
        cli.fails("snapshot rollback saved /data --changed-by bob", "/data/small: some of its data in the snapshot");
        for name in ["small", "large"] {
            assert_eq!(cli.bytes(&format!("fs cat /data/{name}")), fs::read(cluster.path("inline")).unwrap());
        }
    });
}
