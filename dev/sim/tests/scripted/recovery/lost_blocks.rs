//! Restores into a lone node whose data disk has died (docs/protocols/protection-backups.md#unreadable-files).

use std::fs;

use sim::cluster::patient::{eventually, wait_for};
use sim::cluster::{Cli, Cluster, simulate};
use site::Operation;

use super::DEADLINE;
use crate::backup::bucket::{Bucket, Refusal};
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
