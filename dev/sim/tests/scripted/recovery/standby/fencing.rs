//! At most one cluster commits to a site.

use std::time::Duration;

use sim::cluster::{Cli, Cluster, eventually, simulate, sleep, world};
use site::Operation;

use super::{DEADLINE, FOLLOW, wait_until_equal};
use crate::backup::bucket::{Bucket, Refusal};
use crate::support::{PROMPT_ALERTS, Webhook};

const ADOPT: &str = "site adopt cloud --kit DIR/kit --credentials-file DIR/credentials";

/// Forms a cluster whose policy `p` has no journal, so that nothing is written to the bucket between backups.
fn start_primary(nodes: usize) -> (Cluster, Cli, Bucket) {
    let cluster = Cluster::formed_with(nodes, PROMPT_ALERTS).unwrap();
    let cli = cluster.cli(1);
    let bucket = Bucket::add(&cli, "");
    cli.all_ok(&["fs mkdir /data", "policy create p / --site cloud --keep-last 1", "backup run p"]);
    (cluster, cli, bucket)
}

fn start_standby(primary: &Cli) -> (Cluster, Cli) {
    let cluster = Cluster::formed_with(1, PROMPT_ALERTS).unwrap();
    let cli = cluster.cli(1).in_dir(primary.dir());
    cli.ok(&format!("{FOLLOW} --policy p"));
    (cluster, cli)
}

fn add_directory(cli: &Cli, name: &str) {
    std::fs::create_dir(cli.dir().join(name)).unwrap();
    cli.ok(&format!("site add {name} file://DIR/{name} --passphrase-file DIR/passphrase"));
    cli.ok(&format!("repo kit {name} --passphrase-file DIR/passphrase --output DIR/{name}.kit"));
}

fn restart(cluster: &mut Cluster, node: usize) {
    cluster.node(node).kill().unwrap();
    cluster.node(node).start().unwrap();
}

fn has_alert(cli: &Cli, code: &str) -> bool {
    cli.run_json("status").text().contains(code)
}

/// Lets a minute pass, which costs no CPU time on a paused node.
fn skip_minute(cluster: &mut Cluster) {
    cluster.node(1).pause();
    sleep(Duration::from_mins(1));
    cluster.node(1).resume();
}

#[test]
fn old_primary_is_fenced_at_every_site_that_has_a_kit() {
    simulate(|| {
        let (mut first_site, first, bucket) = start_primary(1);
        ["second", "third"].iter().for_each(|name| add_directory(&first, name));
        first.all_ok(&["policy create q / --site third", "backup run q"]);
        first.all_ok(&["policy update p --site cloud --site second --copies 2", "backup run p"]);
        let (_second_site, second) = start_standby(&first);
        first_site.node(1).kill().unwrap();
        second.exits(0, "cluster promote --kit DIR/second.kit").assert_stderr("not fenced at site third");
        Webhook::subscribe(&second, "hook").wait_for("firing", "site_not_owned third");
        second.all_ok(&["fs mkdir /data/new", "backup run p"]);

        bucket.refuse(|_| Some(Refusal::Unavailable));
        first_site.node(1).start().unwrap();
        first.fails("fs mkdir /stale", "not the primary");
        first.fails("backup run q", "not the primary");
        second.fails("backup run q", "holdfast site adopt third");
        second.fails("repo prune third", "holdfast site adopt third");
        second.ok("repo kit third --passphrase-file DIR/passphrase --output DIR/new.kit");
        second.ok("site adopt third --kit DIR/new.kit");
        assert_eq!(second.rows("backup list --policy q --site third").len(), 1);
    });
}

#[test]
fn adoption_by_the_old_primary_needs_a_forced_promotion() {
    simulate(|| {
        let (mut first_site, first, _bucket) = start_primary(1);
        let (mut second_site, second) = start_standby(&first);
        second.ok("cluster promote");
        first.fails(ADOPT, "would fence");
        second.all_ok(&["fs mkdir /data/new", "backup run p"]);

        // Without the bucket, no refusal would get far enough to name this way out.
        restart(&mut first_site, 1);
        eventually("the advice", || first.run("status").text().contains("`holdfast cluster promote --force`"));
        first.ok("cluster promote --force");
        restart(&mut first_site, 1);
        first.all_ok(&["fs mkdir /forced", ADOPT, "backup run p"]);
        assert_eq!(first.rows("backup list --policy p").len(), 2, "the other cluster's backup is held");
        restart(&mut second_site, 1);
        second.fails("fs mkdir /stale", "not the primary");
    });
}

#[test]
fn primary_that_reaches_no_site_stays_writable_and_looks_every_minute() {
    simulate(|| {
        let (mut first_site, first, bucket) = start_primary(1);
        let webhook = Webhook::subscribe(&first, "hook");
        bucket.refuse(|_| Some(Refusal::Unavailable));
        restart(&mut first_site, 1);
        first.ok("fs mkdir /writable");
        webhook.wait_for("firing", "site_owner_unknown");
        bucket.accept_all();
        skip_minute(&mut first_site);
        eventually("the alert to end", || !has_alert(&first, "site_owner_unknown"));
        bucket.take_requests();
        skip_minute(&mut first_site);
        sleep(Duration::from_secs(2));
        let requests = bucket.take_requests();
        assert_eq!(requests.iter().filter(|request| request.name.contains("owner")).count(), 2, "{requests:?}");

        let (mut second_site, second) = start_standby(&first);
        second.ok("cluster promote");
        second_site.node(1).kill().unwrap();
        skip_minute(&mut first_site);
        sleep(Duration::from_secs(2));
        first.fails("fs mkdir /stale", "not the primary");
    });
}

#[test]
fn old_primary_does_not_follow_while_its_files_are_at_a_site_that_the_new_one_prunes() {
    simulate(|| {
        let (_first_site, first, _bucket) = start_primary(1);
        add_directory(&first, "second");
        crate::support::write_random(&first.dir().join("cold"), 300_000);
        first.all_ok(&["fs put DIR/cold /data/cold", "policy create q / --site second", "backup run q"]);
        first.all_ok(&["fs tier /data --kit DIR/second.kit", "cluster demote"]);
        let (_second_site, second) = start_standby(&first);
        second.ok("cluster promote --kit DIR/second.kit");
        first.fails(FOLLOW, "tiered to site second");
        first.ok("fs recall /");
        eventually("the return", || first.try_ok(FOLLOW).is_ok());
    });
}

#[test]
fn rolling_restart_does_not_wait_for_a_site() {
    simulate(|| {
        let (mut cluster, _, bucket) = start_primary(3);
        bucket.refuse(|_| Some(Refusal::Unavailable));
        for node in 1..=3 {
            restart(&mut cluster, node);
            let started = world().now();
            cluster.cli(node).ok(&format!("fs mkdir /{node}"));
            assert!(world().now() - started < Duration::from_secs(10), "node {node}: {:?}", world().now() - started);
        }
    });
}

#[test]
fn promotion_without_the_bucket_is_completed_by_an_adoption() {
    simulate(|| {
        let (mut first_site, first, bucket) = start_primary(1);
        first.all_ok(&[
            "user create guest --role viewer --output DIR/guest",
            "snapshot schedule create yearly --path /data --schedule @yearly",
            "backup run p",
        ]);
        let (_second_site, second) = start_standby(&first);
        let (mut third_site, third) = start_standby(&first);
        bucket.refuse(|_| Some(Refusal::Unavailable));
        third.all_ok(&["cluster promote --no-adopt", "fs mkdir /data/new"]);
        second.all_ok(&["cluster promote --no-adopt", "fs mkdir /data/new", "user show guest"]);
        assert_eq!(second.json("snapshot schedule list")["path"], "/data");
        assert!(!has_alert(&second, "repo kit"), "only an adoption helps");
        let lins = [&second, &third].map(|cli| cli.json("fs stat /data/new")["lin"].as_u64().unwrap());
        assert!(lins[0] > 1 << 38 && lins[0].abs_diff(lins[1]) > 1 << 20, "{lins:?}");
        third_site.node(1).kill().unwrap();

        bucket.accept_all();
        first.all_ok(&["policy update p --keep-last 9", "fs mkdir /data/unseen", "backup run p"]);
        second.all_ok(&[ADOPT, "backup run p", "backup run p"]);
        let backups = second.rows("backup list --policy p");
        assert_eq!(backups.len(), 3, "the old primary's rules keep both of its backups: {backups:?}");
        restart(&mut first_site, 1);
        first.fails("fs mkdir /stale", "not the primary");
        first.all_ok(&[FOLLOW, "fs stat /data/new"]);
    });
}

#[test]
fn switch_back_takes_the_newer_settings_and_keeps_the_backups_of_excluded_files() {
    simulate(|| {
        let (_first_site, first, _bucket) = start_primary(1);
        add_directory(&first, "second");
        first.all_ok(&["fs put DIR/passphrase /data/disk.iso", "policy update p --exclude *.iso"]);
        first.ok("policy create all / --site second --keep-last 8");
        for name in ["changed", "deleted"] {
            first.ok(&format!("snapshot schedule create {name} --schedule @yearly --keep-last 1"));
        }
        let demoted = first.exits(0, "cluster demote");
        let (_second_site, second) = start_standby(&first);
        second.all_ok(&[
            "cluster promote",
            "snapshot schedule update changed --keep-last 7",
            "snapshot schedule delete deleted",
            "policy update all --keep-last 1",
            "cluster demote",
        ]);
        first.all_ok(&[FOLLOW, "snapshot schedule create own --schedule @yearly"]);
        first.exits(0, "cluster promote").assert_stderr("\"own\" keeps this cluster's settings");
        let schedules = first.rows("snapshot schedule list");
        assert_eq!(Vec::from_iter(schedules.iter().map(|row| row["name"].clone())), ["changed", "own"]);
        assert_eq!(schedules[0]["keep_last"], 7);
        assert_eq!(first.json("policy show all")["keep_last"], 1);
        first.all_ok(&["site adopt second --kit DIR/second.kit", "cluster demote"]);
        first.ok("repo cat --kit DIR/second.kit /data/disk.iso");
        demoted.assert_stderr("/data/disk.iso");
    });
}

#[test]
fn promotion_without_the_bucket_keeps_a_site_to_adopt() {
    simulate(|| {
        let (mut first_site, first, bucket) = start_primary(1);
        let mut second_site = Cluster::formed_with(1, PROMPT_ALERTS).unwrap();
        let second = second_site.cli(1).in_dir(first.dir());
        second.ok(FOLLOW);
        bucket.refuse(|_| Some(Refusal::Denied));
        second.ok("cluster promote --no-adopt");
        bucket.accept_all();
        first.all_ok(&["fs mkdir /data/unseen", "backup run p"]);
        second.all_ok(&[ADOPT, "backup run p"]);
        assert_eq!(second.rows("backup list --policy p").len(), 2, "the old primary's last backup is held");
        restart(&mut first_site, 1);
        first.fails("fs mkdir /stale", "not the primary");
        first_site.node(1).kill().unwrap();

        let webhook = Webhook::subscribe(&second, "hook");
        bucket.refuse(|_| Some(Refusal::Unavailable));
        restart(&mut second_site, 1);
        second.ok("fs mkdir /writable");
        webhook.wait_for("firing", "site_owner_unknown");
    });
}

/// Promotes two standbys, the second `delay` after the first. The first upload below each of the `slow` prefixes takes ten seconds.
fn promote_two_standbys(delay: Duration, mut slow: Vec<&'static str>) {
    let (mut primary_site, primary, bucket) = start_primary(1);
    let standbys = [start_standby(&primary), start_standby(&primary)];
    primary_site.node(1).kill().unwrap();
    bucket.refuse(move |request| {
        let is_upload = request.operation == Operation::Put;
        let index = slow.iter().position(|prefix| is_upload && request.name.starts_with(prefix))?;
        slow.remove(index);
        Some(Refusal::Delayed)
    });
    let clis = standbys.each_ref().map(|(_, cli)| cli);
    let first = clis[0].start("cluster promote");
    sleep(delay);
    let promotions = [first, clis[1].start("cluster promote")];
    let mut was_writable = [false; 2];
    eventually("both promotions to end", || {
        for (cli, was_writable) in clis.iter().zip(&mut was_writable) {
            *was_writable |= cli.try_ok("fs mkdir /data/early").is_ok();
        }
        promotions.iter().all(|promotion| !promotion.is_running())
    });
    let outputs = promotions.map(|promotion| promotion.wait(DEADLINE).unwrap());
    let lost = outputs.iter().position(|output| output.code != Some(0)).expect("only one promotion succeeds");
    let (winner, loser) = (clis[1 - lost], clis[lost]);
    outputs[1 - lost].clone().assert_code(0);
    let refusal = outputs[lost].clone().assert_stderr("remains a standby").stderr;
    assert!(!refusal.contains("cluster promote") && !refusal.contains("site adopt"), "{refusal}");
    assert!(!was_writable[lost]);
    loser.fails("fs mkdir /data/refused", "not the primary");

    // It needs no command, and accepts the one that an administrator would try.
    winner.all_ok(&["fs put DIR/passphrase /data/new", "backup run p"]);
    wait_until_equal(loser, winner);
    loser.ok(FOLLOW);
    winner.all_ok(&["fs mkdir /data/later", "cluster demote"]);
    loser.all_ok(&["cluster promote", "fs stat /data/later", "fs mkdir /data/last", "backup run p", "fsck"]);
    loser.ok("repo check --kit DIR/kit --credentials-file DIR/credentials --deep");
}

#[test]
fn standby_that_is_fenced_before_its_commit_goes_on_following() {
    simulate(|| promote_two_standbys(Duration::from_secs(3), vec!["manifests/"]));
}

#[test]
fn standby_that_is_fenced_while_it_uploads_its_commit_goes_on_following() {
    simulate(|| promote_two_standbys(Duration::from_secs(3), vec!["commits/"]));
}

#[test]
fn one_of_two_standbys_that_claim_the_same_generation_wins() {
    simulate(|| promote_two_standbys(Duration::ZERO, vec!["owner/", "owner/"]));
}
