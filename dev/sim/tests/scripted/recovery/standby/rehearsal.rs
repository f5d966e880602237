//! A standby is tested, and then follows again or takes over.

use std::fs;
use std::time::Duration;

use client::{Client, Options};
use nfs3_types::nfs3::{nfsstat3, stable_how};
use runtime::{Clock, Tasks};
use sim::cluster::{Cli, Cluster, Runtime, simulate, sleep, world};
use site::Operation;
use types::{LeaseMode, Lin, Name};
use vfs::{FrontEnd, Node, OpenMode, Vfs, WriteMode};

use super::{FOLLOW, assert_continues_backups, listing, start_primary, wait_until_equal, wait_until_protected};
use crate::backup::bucket::Refusal;
use crate::nfs;
use crate::support::credentials::as_user;
use crate::support::{PROMPT_ALERTS, Webhook, snapshots, write_random};

const DENIED: i32 = 5;

/// Returns the names and main fields of the settings that a test may change.
fn settings(cli: &Cli) -> Vec<String> {
    let lists = ["user list", "group list", "export list", "quota list", "snapshot schedule list", "placement list"];
    let rows = lists.into_iter().flat_map(|list| cli.rows(list));
    let fields = ["name", "path", "limits", "read_only", "members", "blocked", "has_password", "schedule"];
    rows.map(|row| fields.map(|field| row[field].to_string()).join(" ")).collect()
}

#[test]
fn test_leaves_nothing_behind_and_fetches_only_the_changes_of_the_primary() {
    simulate(|| {
        let (mut primary_site, primary, bucket) = start_primary();
        write_random(&primary.dir().join("large"), 3 << 20);
        primary.all_ok(&[
            "fs mkdir /data/limited",
            "fs put DIR/large /data/limited/large",
            "quota set /data/limited --inodes 50",
            "user create ann --password-file DIR/passphrase",
            "backup run p",
        ]);
        let mut site = Cluster::formed_with(1, PROMPT_ALERTS).unwrap();
        let standby = site.cli(1).in_dir(primary.dir());
        standby.fails("cluster follow", "no test to end");
        let webhook = Webhook::subscribe(&standby, "hook");
        standby.all_ok(&[FOLLOW, "placement set /data/limited --rank A --best-effort"]);
        site.cli(1).ok("user create stolen --role admin --output DIR/stolen");
        let history = snapshots(&standby, "standby-").remove(0);
        let before = settings(&standby);
        let keystore = site.path("n1/data/keystore");
        let secrets = Vec::from_iter(fs::read_dir(keystore).unwrap().map(|entry| entry.unwrap().path()));

        primary_site.node(1).pause();
        standby.ok("cluster promote --test");
        bucket.take_requests();
        site.cli(1).ok("user create tester --role admin --output DIR/tester");
        site.cli_without_cluster().ok(&as_user("tester", "user revoke stolen"));
        standby.all_ok(&[
            "fs rm /data/first",
            &format!("snapshot rollback {history} /data"),
            "fs rm -r --yes /data/limited",
            "fs put DIR/note /data/made",
            "fs mv /data/made /data/first",
            "export update data --read-only",
            "export create trial /trial",
            "quota set /data --inodes 70",
            "placement set /data --rank A --best-effort",
            "user passwd ann --password-file DIR/passphrase",
            "user block ann",
            "group create testers",
            "user create tom --group testers --no-password",
            "snapshot create made",
            "snapshot schedule create yearly --schedule @yearly",
        ]);
        standby.fails(&format!("snapshot delete {history}"), "could not undo");
        standby.fails("snapshot lock made --for 30d", "could not undo");
        standby.fails("site add other file://DIR/other --passphrase-file DIR/passphrase", "could not undo");
        webhook.wait_for("firing", "standby_testing");
        site.node(1).kill().unwrap();
        site.node(1).start().unwrap();
        site.wait_until_ready().unwrap();
        standby.ok("fs mkdir /data/after-restart");
        let requests = bucket.take_requests();
        assert!(requests.iter().all(|request| request.operation != Operation::Put), "{requests:?}");

        primary_site.node(1).resume();
        write_random(&primary.dir().join("new"), 200_000);
        primary.ok("fs put DIR/new /data/limited/new");
        wait_until_protected(&primary);
        primary_site.node(1).pause();
        bucket.take_requests();
        standby.exits(0, "cluster follow").assert_stderr("is no longer blocked here");
        let requests = bucket.take_requests();
        let bytes: u64 = requests.iter().map(|request| request.length).sum();
        println!("the end of the test: {} requests, {bytes} bytes in ranges", requests.len());
        assert!(requests.len() <= 40 && (200_000..450_000).contains(&bytes), "{requests:#?}");
        assert!(requests.iter().all(|request| request.operation != Operation::Put), "{requests:?}");
        primary_site.node(1).resume();
        assert_eq!(listing(&standby), listing(&primary));
        assert_eq!(settings(&standby), before);
        assert!(secrets.iter().all(|secret| secret.exists()), "the earlier password is still there: {secrets:?}");
        let left = snapshots(&standby, "");
        assert!(left.contains(&history) && left.iter().all(|name| name.contains("standby-")), "{left:?}");
        standby.fails("fs mkdir /refused", "not the primary");
        sleep(Duration::from_secs(1));
        for user in ["tester", "stolen"] {
            site.cli_without_cluster().exits(DENIED, &as_user(user, "user list"));
        }

        // A withdrawal arrives with the end of a test, and the comparison with a backup finds the reverted files equal.
        let fetched = standby.json("cluster promote --test")["bytes_fetched"].clone();
        standby.ok("fs rm -r --yes /data");
        primary.all_ok(&["user block ann", "backup run p"]);
        assert_eq!(standby.json("cluster follow")["bytes_fetched"], fetched);
        assert_eq!(standby.json("user show ann")["blocked"], true);
        wait_until_equal(&standby, &primary);
        standby.ok("fsck");
    });
}

#[test]
fn promotion_during_a_test_keeps_its_files_apart_and_ends_its_sessions() {
    simulate(|| {
        let (mut primary_site, primary, bucket) = start_primary();
        primary.all_ok(&["user create ann --no-password", "fs put DIR/note /data/shared", "backup run p"]);
        let mut fixture = nfs::Fixture::new(1);
        let standby = fixture.cluster.cli(1).in_dir(primary.dir());
        standby.all_ok(&[FOLLOW, "cluster promote --test", "fs put DIR/note /data/work", "user block ann"]);
        primary.ok("fs put DIR/note /data/last");
        wait_until_protected(&primary);
        let last = listing(&primary);
        primary_site.node(1).kill().unwrap();

        bucket.refuse(|request| (request.operation == Operation::Put).then_some(Refusal::Denied));
        standby.fails("cluster promote --dry-run", "attention needed: credentials");
        standby.fails("cluster promote", "credentials that may write");
        bucket.accept_all();
        let checks = standby.json("cluster promote --dry-run")["checks"].as_array().unwrap().clone();
        let passed = Vec::from_iter(
            checks.iter().filter(|check| check["result"] != "failed").map(|check| check["name"].clone()),
        );
        assert_eq!(passed, ["recovery point", "credentials", "other sites", "addresses", "space"], "{checks:?}");

        let client = fixture.client(1, 0);
        let root = client.mount("/data").unwrap();
        let file = client.lookup(&root, "shared").unwrap();
        client.write(&file, 0, b"unstable", stable_how::UNSTABLE).unwrap();
        let runtime = Runtime::on(fixture.cluster.node(1).machine());
        let endpoints = vec![wire::Endpoint::Unix(fixture.cluster.node(1).socket())];
        let (mount, open) = runtime.block_on(async {
            let client = Client::connect(Options::new(endpoints, Tasks::new("test"))).await.unwrap();
            let front_end = FrontEnd::Mount(LeaseMode::Shared);
            let mount = Box::pin(Vfs::new(client, "test".to_owned(), front_end, Clock::real(), Tasks::new("test")))
                .await
                .unwrap();
            let data = mount.lookup(Node::head(Lin::ROOT), &Name::new("data").unwrap()).await.unwrap().node;
            let first = mount.lookup(data, &Name::new("first").unwrap()).await.unwrap().node;
            let (_, open) = mount.open(first, OpenMode::Write).await.unwrap();
            mount.write(&open, WriteMode::At(0), b"committed").await.unwrap();
            mount.sync(&open).await.unwrap();
            (mount, open)
        });

        let promoted = standby.json("cluster promote");
        let kept = promoted["standby"]["test_snapshot"].as_str().unwrap();
        assert!(standby.bytes(&format!("fs cat --at {kept} /data/first")).starts_with(b"committed"));
        let inode = standby.json(&format!("fs stat --at {kept} /data/work"));
        assert!((1 << 32..1 << 34).contains(&inode["lin"].as_u64().unwrap()), "{inode}");
        let _ = client.commit(&file);
        let resent = client.write(&file, 0, b"unstable", stable_how::FILE_SYNC);
        assert_eq!(resent.err(), Some(nfsstat3::NFS3ERR_STALE));
        client.read(&client.lookup(&root, "shared").unwrap()).unwrap();
        runtime.block_on(async move {
            let written = mount.write(&open, WriteMode::At(0), b"late").await;
            assert!(written.is_err() || mount.sync(&open).await.is_err(), "the descriptor has outlived the test");
        });
        assert_eq!(listing(&standby), last);
        assert_eq!(standby.json("user show ann")["blocked"], true);
        assert_continues_backups(&standby);
    });
}

#[test]
fn node_that_is_paused_at_the_end_of_a_test_reverts_nothing_later() {
    simulate(|| {
        const CREATE: &str = "snapshot schedule create yearly --schedule @yearly";
        let (mut primary_site, primary, _bucket) = start_primary();
        primary_site.node(1).kill().unwrap();
        let mut site = Cluster::formed(3).unwrap();
        let standby = site.cli(1).in_dir(primary.dir());
        standby.all_ok(&[FOLLOW, "cluster promote --test", CREATE]);
        world().enable_fault_point("slow-rewind", 1);
        standby.ok("cluster follow --detach");
        sleep(Duration::from_secs(4));
        world().enable_fault_point("slow-rewind", 0);
        let slow = (1..=3).find(|node| site.node(*node).log().contains("discarding the changes")).unwrap();
        site.node(slow).pause();
        let other = site.cli(slow % 3 + 1);
        other.all_ok(&["cluster promote --no-adopt", CREATE]);
        site.node(slow).resume();
        sleep(Duration::from_secs(5));
        assert_eq!(other.rows("snapshot schedule list").len(), 1);
    });
}

#[test]
fn standby_rewrites_nothing_even_during_a_test() {
    simulate(|| {
        let (_primary_site, primary, _bucket) = start_primary();
        primary.ok("backup run p");
        let site = Cluster::formed_with(1, "[blocks]\ndefragment_after_seconds = 1\n").unwrap();
        let standby = site.cli(1).in_dir(primary.dir());
        standby.all_ok(&[FOLLOW, "cluster promote --test"]);
        standby.with_input(&[b'x'; 8000]).ok("fs append /data/first");
        sleep(Duration::from_secs(10));
        let metrics = || site.nodes()[0].metrics().unwrap();
        assert!(metrics().contains("holdfast_defragment_bytes_total 0\n"));
        standby.fails("fs defragment /data", "test");
        assert!(metrics().contains("holdfast_defragment_rewrites_total 0\n"));
    });
}
