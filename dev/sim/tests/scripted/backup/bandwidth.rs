//! The bandwidth limit of a site, and the counts of its requests.

use std::fs;
use std::time::Duration;

use serde_json::Value;
use sim::cluster::{Cli, Cluster, eventually, simulate, sleep, world};
use site::Operation;

use super::bucket::{Bucket, Request};
use crate::support::write_random;

const MIB: usize = 1 << 20;

fn put(cli: &Cli, path: &str, length: usize) {
    let name = path.replace('/', "_");
    write_random(&cli.dir().join(&name), length);
    cli.ok(&format!("fs put DIR/{name} {path}"));
}

/// Returns the virtual seconds that commands take.
fn seconds(cli: &Cli, commands: &[&str]) -> u64 {
    let start = world().now();
    cli.all_ok(commands);
    (world().now() - start).as_secs()
}

fn is_upload(request: &Request) -> bool {
    request.operation == Operation::Put && request.name.starts_with("objects/")
}

fn job(cli: &Cli, name: &str) -> Value {
    cli.run_json(&format!("job show {name}")).last_row()
}

#[test]
fn nodes_and_kinds_of_work_share_the_limit_but_restores_do_not() {
    simulate(|| {
        let cluster = Cluster::start(2).unwrap();
        let cli = cluster.cli(1);
        cli.ok("cluster init --bootstrap-expect 1");
        cluster.join(2, 1).unwrap();
        cluster.wait_until_ready().unwrap();
        Bucket::add(&cli, "--bandwidth-limit 256KiB/s");
        cli.all_ok(&["fs mkdir /a", "fs mkdir /b", "policy create a --site cloud /a"]);
        cli.ok("policy create b --site cloud /b --bandwidth-limit 1GiB");
        put(&cli, "/a/file", MIB);
        put(&cli, "/b/file", MIB);
        let both = seconds(&cli, &["backup run a --detach", "backup run b", "job wait backup-1"]);
        assert!((7..14).contains(&both), "2 MiB took {both} s");

        put(&cli, "/a/more", MIB);
        cluster.cli(2).ok("repo verify cloud --read-data 100% --detach");
        let both = seconds(&cli, &["backup run a", "job wait verify-1"]);
        assert!((10..20).contains(&both), "3 MiB took {both} s");

        put(&cli, "/b/more", MIB / 4);
        let lower = seconds(&cli, &["policy update b --bandwidth-limit 32KiB", "backup run b"]);
        assert!((7..14).contains(&lower), "the policy's limit gave {lower} s");

        cli.ok("site update cloud --bandwidth-limit pause");
        cli.all_ok(&["backup hold 1", "fs tier /a --kit DIR/kit", "fs get /a/file DIR/read"]);
        cli.ok("restore --kit DIR/kit --credentials-file DIR/credentials --policy b --path /b --to-cluster /restored");
    });
}

#[test]
fn pause_holds_backups_and_journals_without_failing_them() {
    simulate(|| {
        let mut cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        let bucket = Bucket::add(&cli, "");
        cli.all_ok(&["policy create p --site cloud / --continuous 1s", "backup run p"]);
        let now: jiff::Timestamp = cli.rows("backup list")[0]["time"].as_str().unwrap().parse().unwrap();
        let in_tokyo = |hours: i64| {
            let minute = (now.as_second() / 60 + (9 + hours) * 60) % (24 * 60);
            format!("{:02}:{:02}", minute / 60, minute % 60)
        };
        let timetable = format!("{},pause {},1KiB/s", in_tokyo(-1), in_tokyo(2));
        bucket.refuse(|_| Some(super::bucket::Refusal::Unavailable));
        cli.ok(&["site", "update", "cloud", "--bandwidth-limit", &timetable, "--bandwidth-timezone", "Asia/Tokyo"]);
        bucket.accept_all();
        bucket.take_requests();
        put(&cli, "/file", MIB);
        cli.ok("backup run p --detach");
        // Longer than the deadline of a request. The timers of a stopped process expire too, and cost nothing until then.
        sleep(Duration::from_secs(5));
        cluster.node(1).pause();
        sleep(Duration::from_secs(300));
        cluster.node(1).resume();
        sleep(Duration::from_secs(5));
        let paused = job(&cli, "backup-2");
        let left = paused["progress"]["seconds_left"].as_u64().unwrap_or_default();
        assert!(left.abs_diff(2 * 3600 + 1024 - 310) < 90, "{paused}");
        cli.run("job show backup-2").assert_stdout("paused by the bandwidth limit");
        assert!(!bucket.take_requests().iter().any(is_upload));
        let status = cli.run_json("status").text();
        assert!(!status.contains("protection_lagging"), "{status}");

        cli.ok("site update cloud --bandwidth-limit 100B/s");
        eventually("a new estimate", || job(&cli, "backup-2")["progress"]["seconds_left"].as_u64() > Some(10_000));
        assert!(seconds(&cli, &["site update cloud --bandwidth-limit off", "job wait backup-2"]) < 8);
    });
}

#[test]
fn prune_keeps_to_the_limit_of_a_policy_at_a_site_without_one() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        fs::create_dir(cluster.path("site")).unwrap();
        cli.add_site("file://DIR/site");
        put(&cli, "/live", MIB / 2);
        put(&cli, "/dead", MIB / 4);
        cli.all_ok(&["policy create p / --site cloud --keep-last 1", "backup run p", "fs rm /dead", "backup run p"]);
        let took = seconds(&cli, &["policy update p --bandwidth-limit 128KiB", "repo prune cloud"]);
        assert!((4..8).contains(&took), "512 KiB took {took} s");
    });
}

#[test]
fn demotion_backs_up_during_a_pause() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        fs::create_dir(cluster.path("site")).unwrap();
        cli.add_site("file://DIR/site");
        cli.all_ok(&[
            "policy create all / --site cloud",
            "backup run all",
            "site update cloud --bandwidth-limit pause",
        ]);
        cli.with_input(b"last").ok("fs put - /last");
        cli.ok("cluster demote");
        assert_eq!(cli.ok("repo cat --kit DIR/kit /last"), "last");
    });
}

#[test]
fn usage_counts_what_the_bucket_saw_by_kind_of_work() {
    simulate(|| {
        let mut cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        let bucket = Bucket::add(&cli, "");
        put(&cli, "/file", MIB);
        cli.ok("policy create p --site cloud /");
        let requests =
            |usage: &Value| ["writes", "reads", "deletes"].map(|class| usage["total"][class].as_u64().unwrap());
        let before: u64 = requests(&cli.json("site usage cloud")).iter().sum();
        bucket.take_requests();
        cli.all_ok(&["backup run p", "repo verify cloud --read-data 100%", "repo prune cloud"]);
        let usage = cli.json("site usage cloud");
        assert_eq!(requests(&usage).iter().sum::<u64>() - before, bucket.take_requests().len() as u64, "{usage}");
        assert_eq!(usage["stored_bytes"], bucket.objects().contents().values().map(|bytes| bytes.len()).sum::<usize>());
        for (work, count, least) in [("backup", "bytes_up", MIB), ("verify", "bytes_down", MIB), ("prune", "reads", 1)]
        {
            assert!(usage["work"][work][count].as_u64() >= Some(least as u64), "{work}: {usage}");
        }

        cli.ok("repo verify cloud --read-data 100%");
        cluster.node(1).terminate(Duration::from_secs(30)).unwrap();
        cluster.node(1).start().unwrap();
        cluster.wait_until_ready().unwrap();
        fs::write(cluster.path("prices"), "currency = 'EUR'\nreads_per_1000 = 1000").unwrap();
        let priced = cli.json("site usage cloud --prices DIR/prices");
        assert_eq!(priced["work"]["backup"], usage["work"]["backup"]);
        assert!(priced["work"]["verify"]["bytes_down"].as_u64() > Some(2 * MIB as u64), "{priced}");
        assert_eq!(priced["traffic_cost"].as_f64(), priced["total"]["reads"].as_f64());
        cli.run("site usage cloud --prices DIR/prices").assert_stdout("0.00 EUR a month");
        fs::write(cluster.path("prices"), "egress = 1").unwrap();
        cli.fails("site usage cloud --prices DIR/prices", "download_per_gb");
    });
}

#[test]
fn protect_and_apply_set_the_limit() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        fs::create_dir(cluster.path("disk")).unwrap();
        cli.add_site("file://DIR/disk");
        cli.ok("protect / file://DIR/disk --kit DIR/kit --bandwidth-limit 1M");
        let limit = || cli.json("site show cloud")["settings"]["bandwidth_limit"].clone();
        assert_eq!(limit(), "1M");
        let file = format!(
            "[site.cloud]\nurl = 'file://{}'\nbandwidth_limit = '08:00,2M 19:00,off'",
            cluster.path("disk").display()
        );
        fs::write(cluster.path("sites.toml"), file).unwrap();
        cli.ok("apply -f DIR/sites.toml");
        assert_eq!(limit(), "08:00,2M 19:00,off");
        cli.fails("site update cloud --bandwidth-limit 08:00,512", "with a unit");
    });
}
