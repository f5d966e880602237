//! A standby follows the primary through the bucket, takes over, and hands back.

mod credentials;
mod dead_ends;
mod fencing;
mod following;
mod obstacles;
mod policies;
mod random;
mod rehearsal;
mod withdrawals;

use std::fs;
use std::time::Duration;

use nfs3_types::nfs3::nfsstat3;
use serde_json::Value;
use sim::cluster::patient::wait_for;
use sim::cluster::{Cli, Cluster, simulate, sleep};
use site::Operation;
use testkit::tree::{TreeOptions, make};
use types::{Change, Lin};

use super::DEADLINE;
use crate::backup::bucket::{Bucket, Refusal, Request};
use crate::nfs;
use crate::support::{Holder, PROMPT_ALERTS, Webhook, assert_same, create, snapshots, write_random};

const FOLLOW: &str = "cluster follow --kit DIR/kit --credentials-file DIR/credentials";

/// Forms a cluster whose policy `p` protects `/` continuously, and has one backup.
fn start_primary() -> (Cluster, Cli, Bucket) {
    let cluster = Cluster::formed_with(1, PROMPT_ALERTS).unwrap();
    let cli = cluster.cli(1);
    let bucket = Bucket::add(&cli, "");
    write_random(&cluster.path("block"), 300_000);
    write_random(&cluster.path("note"), 3000);
    cli.all_ok(&[
        "fs mkdir /data",
        "fs put DIR/block /data/first",
        "export create data /data --nfs --insecure --clients 127.0.0.0/8 --no-root-squash",
        "policy create p / --site cloud --continuous 1s",
        "backup run p",
    ]);
    (cluster, cli, bucket)
}

/// Returns all paths with all attributes, including inode numbers and change times.
fn listing(cli: &Cli) -> String {
    cli.ok("--json fs ls -lR /")
}

#[track_caller]
fn wait_until_equal(standby: &Cli, primary: &Cli) {
    let wanted = listing(primary);
    let compare = || match standby.try_ok("--json fs ls -lR /") {
        Ok(found) if found.text() == wanted => Ok(()),
        found => Err(format!("{:?}\nwanted\n{wanted}\n{}", found.map(|found| found.text()), standby.run("status"))),
    };
    wait_for("the standby to catch up", DEADLINE, compare).unwrap();
    assert_same(&primary.download("fs get -r /data"), &standby.download("fs get -r /data"));
}

fn wait_until_protected(primary: &Cli) {
    let poll = || {
        let exposure = primary.run_json("status").last_row()["exposure"][0].clone();
        if exposure["changed"] == false { Ok(()) } else { Err(exposure) }
    };
    wait_for("the journal", DEADLINE, poll).unwrap();
}

/// Checks that the next backup builds on the last one, and restores to the same files.
#[track_caller]
fn assert_continues_backups(cli: &Cli) {
    let backup = cli.json("backup run p");
    assert!(backup["base"].is_u64(), "{backup}");
    let restored = cli.download("restore --kit DIR/kit --credentials-file DIR/credentials --path /data");
    assert_same(&cli.download("fs get -r /data"), &restored);
    cli.all_ok(&["repo check --kit DIR/kit --credentials-file DIR/credentials --deep", "fsck"]);
}

#[test]
fn standby_takes_over_after_a_disaster_and_hands_back() {
    simulate(|| {
        let (mut first_site, first, bucket) = start_primary();
        let second_site = Cluster::formed(3).unwrap();
        let second = second_site.cli(2).in_dir(first.dir());
        make(&first.dir().join("tree"), TreeOptions { entries: 30, bytes_max: 256 << 10 }, &testkit::seed()).unwrap();
        second.ok(FOLLOW);
        first.all_ok(&["fs put -r DIR/tree /data/tree", "quota set /data --bytes 1TiB", "fs put DIR/note /data/kept"]);
        first.all_ok(&["user create guest --role viewer --output DIR/guest", "backup run p"]);
        first.ok("fs mv /data/first /data/tree/moved");
        wait_until_equal(&second, &first);
        assert_eq!(second.json("export list"), first.json("export list"));
        assert_eq!(second.json("quota show /data")["limits"], first.json("quota show /data")["limits"]);
        second.run("policy list").assert_stderr("take effect with its promotion: p");
        let status = second.ok("status");
        assert!(
            status.contains("standby, following: the files are as of") && !status.contains("no policy"),
            "{status}"
        );
        let alerts = second.json("status")["alerts"].clone();
        assert!(alerts.as_array().unwrap().iter().any(|alert| alert["code"] == "cluster_standby"), "{alerts}");
        second.run("quota set /data --bytes 2TiB").assert_code(0).assert_stderr("next backup overwrites");
        second.fails(
            "restore --kit DIR/kit --credentials-file DIR/credentials --path /data --to-cluster /new",
            "promote it first",
        );
        second.fails("fs mkdir /refused", "not the primary");
        assert_eq!(snapshots(&second, "standby-").len(), 1);

        let followed = listing(&first);
        bucket.refuse(|request| (request.operation == Operation::Put).then_some(Refusal::Unavailable));
        first.all_ok(&["fs put DIR/block /data/unsent", "fs rm /data/kept"]);
        first.all_ok(&["policy update p --keep-last 77", "quota set /data/tree --inodes 500", "export delete data"]);
        first_site.node(1).kill().unwrap();
        bucket.accept_all();
        assert!(second.json("cluster promote --dry-run")["recovery_point"].is_string());
        second.fails("fs mkdir /refused", "not the primary");
        let promoted = second.json("cluster promote");
        assert_eq!((&promoted["generation"], &promoted["warnings"]), (&2.into(), &Value::Array(Vec::new())));
        assert_eq!(listing(&second), followed);
        let mut secrets =
            fs::read_dir(second_site.path("n2/data/keystore")).unwrap().map(|entry| entry.unwrap().path());
        let saved = secrets.find(|path| path.to_string_lossy().contains("credentials-")).unwrap();
        assert!(
            String::from_utf8_lossy(&fs::read(saved).unwrap()).contains("simulated"),
            "the site has the credentials of `follow`"
        );
        second.fails("cluster promote", "the primary already");
        second.all_ok(&["fs put DIR/note /data/later", "quota set /data --bytes 3TiB", "user revoke guest"]);
        assert_continues_backups(&second);

        first_site.node(1).start().unwrap();
        let webhook = Webhook::subscribe(&first, "hook");
        webhook.wait_for("firing", "cluster_superseded");
        first.fails("fs mkdir /refused", "not the primary");
        first.fails("cluster promote", "has taken over");
        first.fails("site adopt cloud --kit DIR/kit --credentials-file DIR/credentials", "would fence");
        let following = first.json(FOLLOW);
        wait_until_equal(&first, &second);
        assert!(following["bytes_fetched"].as_u64().unwrap() < 20_000, "only two notes differ: {following}");
        let unsent = following["standby"]["unsent_snapshot"].as_str().unwrap();
        assert!(
            first.bytes(&format!("fs cat --at {unsent} /data/unsent")) == fs::read(first.dir().join("block")).unwrap()
        );
        first.ok("snapshot create followed");
        let differences = first.ok(&format!("snapshot diff {unsent} followed"));
        assert!(
            differences.lines().any(|line| line.starts_with('-') && line.ends_with("/data/unsent")),
            "{differences}"
        );
        let warnings = following["warnings"].as_array().unwrap();
        let changes = ["export \"data\" was deleted", "\"last\":77", "quota of /data/tree was created (inodes = 500)"];
        assert_eq!(warnings.len(), changes.len(), "the new primary's own changes are not among them: {warnings:?}");
        for (warning, change) in warnings.iter().zip(changes) {
            assert!(warning["message"].as_str().unwrap().contains(change), "{warning}");
        }
        assert_eq!(first.json("user show guest")["revoked"], true);

        second.all_ok(&["fs put DIR/block /data/last", "cluster demote"]);
        second.fails("fs mkdir /refused", "not the primary");
        first.ok("cluster promote");
        assert_eq!(listing(&first), listing(&second));
        assert_eq!(second.json(FOLLOW)["warnings"], Value::Array(Vec::new()));
        first.ok("fs rm -r /data/tree");
        assert_continues_backups(&first);
        wait_until_equal(&second, &first);
        second.ok("fsck");
    });
}

#[test]
fn demotion_takes_buffered_changes_and_can_be_undone() {
    simulate(|| {
        let (mut cluster, cli, _bucket) = start_primary();
        let webhook = Webhook::subscribe(&cli, "hook");
        let mut holder = Holder::new(&mut cluster);
        holder.lease(Lin::ROOT);
        holder.while_buffering(Change::Create(create(Lin::ROOT, "late")), || cli.ok("cluster demote"));
        assert_eq!(cli.ok("repo cat --kit DIR/kit --credentials-file DIR/credentials /late"), "late");
        webhook.wait_for("firing", "cluster_demoted");
        cli.fails(FOLLOW, "is the primary of site");
        cli.fails(
            "restore --kit DIR/kit --credentials-file DIR/credentials --path /late --to-cluster /again",
            "not the primary",
        );
        cli.all_ok(&["cluster demote", "cluster promote", "fs mkdir /writable"]);
    });
}

#[test]
fn clients_read_the_last_recovery_point_while_a_step_is_incomplete() {
    simulate(|| {
        let (mut primary_site, primary, bucket) = start_primary();
        let mut fixture = nfs::Fixture::new(1);
        let standby = fixture.cluster.cli(1).in_dir(primary.dir());
        let webhook = Webhook::subscribe(&standby, "hook");
        standby.ok(FOLLOW);
        let before = listing(&standby);
        let client = fixture.client(1, 0);
        let root = client.mount("/data").unwrap();
        assert_eq!(client.mkdir(&root, "refused").unwrap_err(), nfsstat3::NFS3ERR_ROFS);

        // Footers are shorter than the data, which is fetched after the names have changed.
        fixture.cluster.node(1).pause();
        write_random(&primary.dir().join("large"), 3 << 20);
        primary.all_ok(&["fs put DIR/large /data/new", "fs mv /data/new /data/first"]);
        wait_until_protected(&primary);
        let is_data = |request: &Request| request.operation == Operation::GetRange && request.length > 600 << 10;
        bucket.refuse(move |request| is_data(request).then_some(Refusal::Unavailable));
        fixture.cluster.node(1).resume();
        wait_for("the download", DEADLINE, || bucket.take_requests().iter().any(is_data).then_some(()).ok_or("none"))
            .unwrap();
        assert_eq!(listing(&standby), before);
        let old = client.read(&client.lookup(&root, "first").unwrap()).unwrap();
        assert!(old == fs::read(primary.dir().join("block")).unwrap());
        standby.fails("snapshot create between", "applying changes");
        // The alert takes five minutes, which cost no CPU time on paused nodes.
        sleep(Duration::from_secs(30));
        primary_site.node(1).pause();
        fixture.cluster.node(1).pause();
        sleep(Duration::from_secs(270));
        primary_site.node(1).resume();
        fixture.cluster.node(1).resume();
        webhook.wait_for("firing", "standby_lagging restore-1");

        fixture.cluster.node(1).kill().unwrap();
        bucket.accept_all();
        fixture.cluster.node(1).start().unwrap();
        wait_until_equal(&standby, &primary);
        standby.all_ok(&["snapshot create settled", "fsck"]);
        standby.fails("snapshot rollback settled /", "not the primary");
    });
}

#[test]
fn refused_requests_change_nothing() {
    simulate(|| {
        let (mut primary_site, primary, bucket) = start_primary();
        let mut standby_site = Cluster::formed(1).unwrap();
        let standby = standby_site.cli(1).in_dir(primary.dir());
        standby.fails("cluster promote", "not a standby");
        standby.fails("cluster demote", "no backup policy");
        standby.fails(&format!("{FOLLOW} --policy other"), "choose among p");
        standby.ok("fs mkdir /used");
        standby.fails(FOLLOW, "not empty");
        standby.all_ok(&["fs rm -r /used", FOLLOW]);
        standby.fails("cluster demote", "not the primary");

        primary.ok("fs mkdir /data/intact");
        wait_until_equal(&standby, &primary);
        let intact = listing(&primary);
        standby_site.node(1).kill().unwrap();
        bucket.take_requests();
        for name in ["lost", "after-the-gap"] {
            primary.ok(&format!("fs mkdir /data/{name}"));
            wait_until_protected(&primary);
        }
        primary_site.node(1).kill().unwrap();
        let is_entry = |request: &Request| request.operation == Operation::Put && request.name.starts_with("journal/");
        let entry = bucket.take_requests().into_iter().find(is_entry).unwrap().name;
        [format!("mirror/{entry}"), entry].iter().for_each(|name| bucket.lose(name));
        standby_site.node(1).start().unwrap();
        standby_site.wait_until_ready().unwrap();
        standby.fails("cluster promote", "cannot reach the newest recovery point");
        assert!(bucket.take_requests().iter().all(|request| request.operation != Operation::Put));

        bucket.refuse(|request| (request.operation == Operation::Put).then_some(Refusal::Denied));
        standby.fails("cluster promote --force", "credentials that may write");
        standby.fails("fs mkdir /refused", "not the primary");
        bucket.accept_all();
        standby.fails("cluster promote --force", "later changes were left out");
        assert_eq!(listing(&standby), intact);
    });
}

#[test]
fn lost_data_takes_the_standby_back_to_its_last_recovery_point() {
    simulate(|| {
        let (_primary_site, primary, bucket) = start_primary();
        let mut standby_site = Cluster::formed(1).unwrap();
        let standby = standby_site.cli(1).in_dir(primary.dir());
        standby.ok(FOLLOW);
        primary.ok("fs put DIR/note /data/intact");
        wait_until_equal(&standby, &primary);
        let intact = listing(&standby);

        standby_site.node(1).pause();
        write_random(&primary.dir().join("large"), 3 << 20);
        primary.all_ok(&["fs put DIR/large /data/new", "fs mv /data/new /data/intact"]);
        wait_until_protected(&primary);
        let is_data = |request: &Request| request.operation == Operation::GetRange && request.length > 600 << 10;
        bucket.refuse(move |request| is_data(request).then_some(Refusal::NotFound));
        standby_site.node(1).resume();
        let has_settled = || {
            let is_reported =
                standby.json("job show restore-1")["problem"].to_string().contains("cannot read the data");
            (is_reported && standby.try_ok("snapshot create settled").is_ok()).then_some(()).ok_or("not yet")
        };
        wait_for("the head to be consistent again", DEADLINE, has_settled).unwrap();
        assert_eq!(listing(&standby), intact);
        assert!(standby.bytes("fs cat --at settled /data/intact") == fs::read(primary.dir().join("note")).unwrap());

        bucket.accept_all();
        standby.ok(FOLLOW);
        wait_until_equal(&standby, &primary);
        standby.all_ok(&["fsck", "cluster promote --no-adopt", "fs mkdir /writable"]);
        let working = || {
            let list = standby.ok("snapshot list");
            let is_left = list.lines().any(|line| line.contains("backup-journal:") && !line.contains("deleting"));
            if is_left { Err(list) } else { Ok(()) }
        };
        wait_for("the working snapshots to be deleted", DEADLINE, working).unwrap();
    });
}

#[test]
fn tree_that_leaves_the_set_returns_with_its_changes_even_if_it_is_open() {
    simulate(|| {
        let (_primary_site, primary, _bucket) = start_primary();
        primary.all_ok(&[
            "policy update p --exclude /outside",
            "fs mkdir /data/tree",
            "fs put DIR/block /data/tree/file",
        ]);
        let mut standby_site = Cluster::formed(1).unwrap();
        let standby = standby_site.cli(1).in_dir(primary.dir());
        standby.ok(FOLLOW);
        wait_until_equal(&standby, &primary);
        let mut reader = Holder::new(&mut standby_site);
        for path in ["/data/tree", "/data/tree/file"] {
            reader.log(Change::OpenHandle { lin: reader.lin(path) });
        }
        primary.ok("fs mv /data/tree /outside");
        let has_left = || standby.try_ok("fs stat /data/tree").err().ok_or("it is still there");
        wait_for("the tree to leave", DEADLINE, has_left).unwrap();
        primary.with_input(b"more").ok("fs append /outside/file");
        primary.ok("fs mv /outside /data/back");
        wait_until_equal(&standby, &primary);
        standby.ok("cluster promote");
        assert_continues_backups(&standby);
    });
}

#[test]
fn demotion_stops_for_a_mount_that_does_not_answer() {
    simulate(|| {
        let (mut cluster, cli, _bucket) = start_primary();
        let mut holder = Holder::new(&mut cluster);
        holder.lease(holder.lin("/data"));
        cli.fails("cluster demote", "scripted holder");
        cli.fails("cluster demote", "scripted holder");
        cli.ok("fs mkdir /writable");
        cli.run("cluster demote --force").assert_code(0).assert_stderr("may have unsent changes");
    });
}

#[test]
fn quotas_follow_the_primary_and_do_not_hinder_its_moves() {
    simulate(|| {
        let (_primary_site, primary, _bucket) = start_primary();
        primary.all_ok(&[
            "fs mkdir -p /data/a/tree /data/b",
            "fs put DIR/block /data/a/file",
            "fs put DIR/note /data/a/tree/note",
        ]);
        primary.all_ok(&["quota set /data/a --bytes 1GiB", "quota set /data/b --bytes 2GiB", "backup run p"]);
        let standby_site = Cluster::formed(1).unwrap();
        let standby = standby_site.cli(1).in_dir(primary.dir());
        standby.ok(FOLLOW);
        let same_quotas = || {
            let found = standby.ok("quota list");
            if found == primary.ok("quota list") { Ok(()) } else { Err(found) }
        };
        wait_for("the quotas", DEADLINE, same_quotas).unwrap();
        primary.all_ok(&["fs mv /data/a/file /data/b/file", "fs mv /data/a/tree /data/b/tree"]);
        wait_until_equal(&standby, &primary);
        wait_for("the usage", DEADLINE, same_quotas).unwrap();
        primary.all_ok(&["quota delete /data/a", "quota set /data/b --bytes 3GiB", "backup run p"]);
        wait_for("the changed quotas", DEADLINE, same_quotas).unwrap();
        standby.ok("fsck");
    });
}

#[test]
fn idle_standby_polls_less_often_but_is_promoted_with_everything() {
    simulate(|| {
        let (mut first_site, first, bucket) = start_primary();
        let second_site = Cluster::formed(1).unwrap();
        let second = second_site.cli(1).in_dir(first.dir());
        second.ok(FOLLOW);
        sleep(Duration::from_secs(50));
        bucket.take_requests();
        sleep(Duration::from_secs(20));
        let polls = bucket.take_requests().iter().filter(|request| request.name == "journal/").count();
        assert!((1..=4).contains(&polls), "{polls}");
        first.ok("export update data --read-only");
        let has_arrived = || (second.json("export show data")["read_only"] == true).then_some(()).ok_or("writable");
        wait_for("the withdrawal", Duration::from_secs(12), has_arrived).unwrap();
        first.ok("fs put DIR/note /data/last");
        wait_until_protected(&first);
        first_site.node(1).kill().unwrap();
        assert!(second.ok("cluster promote").contains("the configuration is as of"));
        second.ok("fs stat /data/last");
    });
}
