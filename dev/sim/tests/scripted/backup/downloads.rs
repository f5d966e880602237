//! What a restore takes: archived objects, bandwidth, time and money. Also the age of what it restores.

use std::fs;
use std::time::Duration;

use serde_json::Value;
use sim::cluster::{Cli, Cluster, eventually, patient, simulate, sleep, world};
use site::Operation;

use super::bucket::{Bucket, Refusal};
use crate::cluster::runbooks::corrupt_replica;
use crate::support::{assert_same, nodes_with_clocks, write_random};

const RESTORE: &str = "restore --kit DIR/kit --path /data";
const TO_CLUSTER: &str = "--credentials-file DIR/credentials --to-cluster /copy";
const RECOVER: &str = "cluster recover --kit DIR/kit --credentials-file DIR/credentials --no-adopt";

/// Backs up `/data/a` and `/data/b` into an object each, with a policy that has `options`.
fn back_up(cluster: &Cluster, options: &str) -> (Cli, Bucket) {
    let cli = cluster.cli(1);
    let bucket = Bucket::add(&cli, "");
    bucket.objects().shorten_latency();
    cli.all_ok(&["fs mkdir /data", format!("policy create p /data --site cloud {options}").trim_end()]);
    for name in ["a", "b"] {
        write_random(&cluster.path(name), 256 << 10);
        cli.all_ok(&[&format!("fs put DIR/{name} /data/{name}"), "backup run p"]);
    }
    bucket.take_requests();
    (cli, bucket)
}

fn thaws(bucket: &Bucket) -> Vec<String> {
    let thaws = bucket.take_requests().into_iter().filter(|request| request.operation == Operation::Thaw);
    thaws.map(|request| request.name).collect()
}

fn thaw_at_once(bucket: &Bucket) {
    let objects = bucket.objects();
    bucket.refuse(move |_| {
        objects.finish_thaws();
        None
    });
}

#[test]
fn checks_and_drills_do_not_take_archived_objects_for_damage() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let (cli, bucket) = back_up(&cluster, "");
        let object = bucket.objects().contents().into_keys().find(|name| name.starts_with("objects/")).unwrap();
        bucket.objects().archive(&object);
        let drill = cli.json("repo drill --kit DIR/kit");
        assert!(drill["passed"] == true && drill["archived"] == 1, "{drill}");
        for option in ["", " --quick", " --without-key"] {
            cli.exits(0, &format!("repo check --kit DIR/kit{option}")).assert_stdout("1 archived object");
        }
        bucket.objects().archive("objects/");
        for command in ["repo drill --kit DIR/kit", "repo check --kit DIR/kit --deep"] {
            cli.exits(4, command).assert_stderr("archived");
        }
        assert!(!cli.run("status").text().contains("site_damaged"));
        bucket.objects().replace(&object, Some(vec![0; 4096].into()));
        cli.exits(10, "repo check --kit DIR/kit").assert_stdout("truncated");
    });
}

#[test]
fn restores_renew_their_thawed_copies() {
    simulate(|| {
        let (cluster, clocks) = nodes_with_clocks(1, "");
        let (cli, bucket) = back_up(&cluster, "");
        let expected = cli.download("fs get -r /data");
        let mut requests = 0;
        let mut wait_for_thaws = |total: usize| {
            eventually(&format!("{total} thaws"), || {
                requests += thaws(&bucket).len();
                requests == total
            });
        };
        bucket.objects().archive("objects/");
        thaw_at_once(&bucket);
        let local = cli.start(&format!("{RESTORE} --thaw --bandwidth-limit 32KiB/s DIR/out"));
        wait_for_thaws(2);
        sleep(Duration::from_secs(3));
        clocks[0].set_offset(72);
        wait_for_thaws(4);
        local.kill();

        // A job asks for both objects, and later only for that of the file which it still lacks.
        let object = bucket.objects().contents().into_keys().find(|name| name.starts_with("objects/")).unwrap();
        bucket.objects().archive(&object);
        bucket.accept_all();
        let command = format!("{RESTORE} {TO_CLUSTER} --thaw");
        cli.ok(&format!("{command} --detach"));
        wait_for_thaws(7);
        cli.exits(0, &format!("{command} --bandwidth-limit 8KiB/s --detach")).assert_stdout("restore-1");
        thaw_at_once(&bucket);
        wait_for_thaws(8);
        sleep(Duration::from_secs(1));
        clocks[0].set_offset(144);
        wait_for_thaws(9);
        // An outage lets the copies expire after all.
        bucket.objects().archive("objects/");
        cli.ok(&command);
        assert!(thaws(&bucket).iter().all(|name| *name == object));
        assert_same(&expected, &cli.download("fs get -r /copy"));
    });
}

/// Restores `/data` in place, checks that the dry run was right, and returns the bytes of data that were downloaded.
fn restore_in_place(cli: &Cli, options: &str) -> u64 {
    let command = format!("{RESTORE} --credentials-file DIR/credentials --to-cluster /data {options}");
    let plan = cli.json(&format!("{command} --dry-run"));
    let report = cli.json(&command);
    assert_eq!(plan["total_bytes_fetched"], report["bytes_fetched"], "{plan} {report}");
    report["bytes_fetched"].as_u64().unwrap()
}

#[test]
fn restore_downloads_only_the_blocks_that_the_cluster_lacks() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let (cli, _) = back_up(&cluster, "");
        write_random(&cluster.path("image"), 17 << 20);
        write_random(&cluster.path("inline"), 100);
        cli.all_ok(&["fs put DIR/image /data/image", "fs put DIR/inline /data/inline", "backup run p"]);
        let expected = cli.download("fs get -r /data");
        cli.ok("fs rm -r /data");
        assert_eq!(restore_in_place(&cli, "--backup 3"), 0, "the policy's snapshot has everything");
        assert_same(&expected, &cli.download("fs get -r /data"));

        // The next backup deletes that snapshot, so only the file that is overwritten has some blocks.
        let mut image = fs::read(cluster.path("image")).unwrap();
        image[0] ^= 1;
        fs::write(cluster.path("image"), image).unwrap();
        cli.all_ok(&["fs put DIR/image /data/image", "backup run p"]);
        let downloaded = restore_in_place(&cli, "--backup 3 --overwrite");
        assert!((1..5 << 20).contains(&downloaded), "{downloaded}");
        assert_same(&expected, &cli.download("fs get -r /data"));
    });
}

#[test]
fn restore_thaws_only_the_object_of_a_block_that_is_corrupt_in_the_snapshot() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let (cli, bucket) = back_up(&cluster, "");
        corrupt_replica(&cluster, 1, "a");
        cli.ok("fs rm -r /data");
        bucket.objects().archive("objects/");
        thaw_at_once(&bucket);
        cli.ok(&format!("{RESTORE} --credentials-file DIR/credentials --to-cluster /data --thaw"));
        assert_eq!(thaws(&bucket).len(), 1);
        for name in ["a", "b"] {
            assert!(cli.bytes(&format!("fs cat /data/{name}")) == fs::read(cluster.path(name)).unwrap());
        }
    });
}

#[test]
fn restore_downloads_tiered_blocks_itself() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let (cli, _) = back_up(&cluster, "");
        cli.all_ok(&["fs tier /data/a --kit DIR/kit", "fs rm -r /data"]);
        let downloaded = restore_in_place(&cli, "--backup 2");
        assert!((256 << 10..300 << 10).contains(&downloaded), "{downloaded}");
    });
}

#[test]
fn dry_run_predicts_a_restore_into_the_cluster_which_follows_its_limit() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let (cli, _) = back_up(&cluster, "");
        fs::write(cluster.path("prices"), "reads_per_1000 = 1000").unwrap();
        let command = format!("{RESTORE} {TO_CLUSTER}");
        let plan = cli.json(&format!("{command} --bandwidth-limit 128KiB/s --dry-run --prices DIR/prices"));
        let started = world().now();
        let report = cli.json(&format!("{command} --bandwidth-limit 128KiB/s"));
        let seconds = (world().now() - started).as_secs_f64();
        assert!(plan["total_bytes_fetched"] == report["bytes_fetched"] && plan["price"] == 2.0, "{plan} {report}");
        let estimate = plan["estimated_seconds"].as_f64().unwrap();
        assert!((3.9..6.0).contains(&seconds) && (estimate - seconds).abs() < 2.0, "{seconds} {plan}");

        cli.fails(&format!("{command} --dry-run"), "already exists");
        cli.ok("fs rm /copy/a");
        assert_eq!(cli.json(&format!("{command} --overwrite --dry-run"))["total_requests"], 1);
        cli.ok(&format!("{command} --overwrite --bandwidth-limit 16KiB/s --detach"));
        sleep(Duration::from_secs(3));
        let started = world().now();
        assert_eq!(cli.json(&format!("{command} --overwrite"))["files"], 1);
        assert!(world().now() - started < Duration::from_secs(4), "the running job drops its limit");
    });
}

#[test]
fn thaw_asks_only_for_what_is_needed_and_can_be_repeated() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let (cli, bucket) = back_up(&cluster, "");
        bucket.objects().archive("objects/");
        cli.exits(4, &format!("{RESTORE} DIR/out")).assert_stderr("--thaw");
        let plan = cli.json(&format!("{RESTORE}/a --thaw --dry-run DIR/out"));
        assert!(thaws(&bucket).is_empty() && plan["estimated_seconds"].is_null(), "{plan}");

        // The command ends while it waits.
        let mut has_asked = false;
        bucket.refuse(move |request| {
            let refusal = (has_asked && request.operation == Operation::GetRange).then_some(Refusal::Denied);
            has_asked |= request.operation == Operation::Thaw;
            refusal
        });
        let command = format!("{RESTORE}/a --thaw=bulk DIR/out");
        cli.fails(&command, "waiting for 1 object");
        assert_eq!(plan["archived_objects"], Value::from(thaws(&bucket)));
        bucket.accept_all();
        bucket.objects().finish_thaws();
        cli.ok(&command);
        assert!(thaws(&bucket).is_empty());

        bucket.objects().archive("objects/");
        thaw_at_once(&bucket);
        cli.ok(&format!("{RESTORE} --overwrite --thaw DIR/out"));
        assert_eq!(thaws(&bucket).len(), 1);
        assert_same(&cli.download("fs get -r /data"), &cluster.path("out"));
    });
}

#[test]
fn archived_journal_is_skipped_by_a_listing_and_thawed_by_each_restore() {
    simulate(|| {
        let mut cluster = Cluster::formed(1).unwrap();
        let (cli, bucket) = back_up(&cluster, "--continuous 1s");
        cli.ok("fs put DIR/a /data/later");
        let is_journaled =
            || Some(cli.json("status")).filter(|status| status["exposure"][0]["changed"] == false).ok_or("no");
        patient::wait_for("the journal", Duration::from_mins(1), is_journaled).unwrap();
        let expected = cli.download("fs get -r /data");
        bucket.objects().archive("objects/");
        thaw_at_once(&bucket);
        let listed = cli.exits(0, "repo ls --kit DIR/kit /data").assert_stderr("journal is archived");
        assert_eq!(listed.text(), "a\nb\n");
        cli.exits(4, &format!("{RESTORE} DIR/out")).assert_stderr("--backup 2");
        let plan = cli.json(&format!("{RESTORE} --dry-run DIR/out"));
        assert!(plan["total_bytes_fetched"].as_u64() > Some(3 * (256 << 10)), "the journal counts: {plan}");
        assert_same(&expected, &cli.download(&format!("{RESTORE} --thaw")));
        assert_eq!(plan["archived_objects"].as_array().unwrap().len(), thaws(&bucket).len(), "{plan}");

        bucket.objects().archive("objects/");
        cli.ok(&format!("{RESTORE} {TO_CLUSTER} --thaw --detach"));
        // The copies expire before the job has read the journal.
        bucket.objects().archive("objects/");
        cli.ok("job wait restore-1");
        assert_same(&expected, &cli.download("fs get -r /copy"));

        bucket.objects().archive("objects/");
        cluster.node(1).kill().unwrap();
        let new_cluster = Cluster::formed(1).unwrap();
        let new = new_cluster.cli(1).in_dir(cli.dir());
        new.ok(&format!("{RECOVER} --thaw"));
        assert_same(&expected, &new.download("fs get -r /data"));
    });
}

#[test]
fn dry_run_predicts_the_real_run() {
    simulate(|| {
        let mut cluster = Cluster::formed(1).unwrap();
        let (cli, _) = back_up(&cluster, "");
        cluster.node(1).kill().unwrap();
        fs::write(cluster.path("prices"), "download_per_gb = 1024\nreads_per_1000 = 1000\nwrites_per_1000 = 1000")
            .unwrap();
        let command = format!("{RESTORE} --bandwidth-limit 32KiB/s DIR/out");
        let plan = cli.json(&format!("{command} --dry-run --prices DIR/prices"));
        let started = world().trace().now();
        let report = cli.json(&command);
        let seconds = (world().trace().now() - started).as_secs_f64();
        for field in ["time", "bytes", "total_requests", "total_bytes_fetched"] {
            assert_eq!(plan[field], report[field], "{field}");
        }
        let number = |field: &str| plan[field].as_f64().unwrap();
        assert!(
            (15.0..18.0).contains(&seconds) && (number("estimated_seconds") - seconds).abs() < 2.0,
            "{seconds} {plan}"
        );
        let price = number("total_requests") + number("total_bytes_fetched") / f64::from(1 << 20);
        assert!((number("price") - price).abs() < 0.001, "{plan}");
    });
}

#[test]
fn each_restore_gives_its_date_and_warns_if_a_backup_is_overdue() {
    const WARNING: &str = "older than its schedule allows";
    simulate(|| {
        let mut cluster = Cluster::formed(1).unwrap();
        let (cli, _) = back_up(&cluster, "--schedule @daily");
        let fresh = cli.run_json(&format!("{RESTORE} DIR/fresh")).assert_code(0);
        assert_eq!(fresh.stderr, "");
        let date = fresh.last_row()["time"].as_str().unwrap()[.."2027-01-01T00:00:00".len()].to_owned();
        cluster.node(1).kill().unwrap();

        let (new_cluster, clocks) = nodes_with_clocks(1, "");
        let new = new_cluster.cli(1).in_dir(cli.dir());
        clocks[0].set_offset(72);
        let into_cluster = format!("{RESTORE} {TO_CLUSTER}");
        for command in [RECOVER, &into_cluster, &format!("{RESTORE} --dry-run DIR/old"), &format!("{RESTORE} DIR/old")]
        {
            let output = new.exits(0, command).assert_stderr(WARNING);
            assert!(output.text().contains(&date), "{command}: {output}");
        }
        assert_eq!(new.exits(0, &format!("{RESTORE} --backup 1 DIR/chosen")).stderr, "");
    });
}

#[test]
fn similar_small_files_are_compressed_together() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        Bucket::add(&cli, "").objects().shorten_latency();
        let template = format!("{:?}", testkit::seed().bytes::<3000>());
        fs::create_dir(cluster.path("pages")).unwrap();
        (0..20)
            .for_each(|page| fs::write(cluster.path(&format!("pages/{page}")), format!("{page}{template}")).unwrap());
        cli.all_ok(&["fs put -r DIR/pages /data", "policy create p /data --site cloud", "backup run p"]);
        let report = cli.json(&format!("{RESTORE} DIR/out"));
        assert!(report["bytes_fetched"].as_u64().unwrap() < 15_000, "{report}");
        assert_same(&cli.download("fs get -r /data"), &cluster.path("out"));
    });
}
