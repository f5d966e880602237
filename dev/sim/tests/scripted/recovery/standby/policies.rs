//! Which policies a promoted or recovered cluster has, and which of them go on.

use std::time::Duration;

use sim::cluster::patient::wait_for;
use sim::cluster::{Cli, Cluster, simulate, sleep};
use site::Operation;

use super::{DEADLINE, FOLLOW, start_primary, wait_until_protected};
use crate::backup::bucket::{Refusal, Request};
use crate::support::write_random;

const KIT: &str = "--kit DIR/kit --credentials-file DIR/credentials";

/// Creates the policy `q`, which makes the last backup of the site, and `r`, which has a site of its own and never runs.
fn add_policies(primary: &Cli) {
    std::fs::create_dir(primary.dir().join("spare")).unwrap();
    primary.all_ok(&[
        "policy create q /data --site cloud",
        "backup run q",
        "site add spare file://DIR/spare --passphrase-file DIR/passphrase",
        "repo kit spare --passphrase-file DIR/passphrase --output DIR/spare-kit",
        "policy create r /data --site spare",
    ]);
}

/// Checks that a new file reaches the site without any command.
#[track_caller]
fn assert_protects(cli: &Cli) {
    cli.with_input(b"later").ok("fs put - /data/later");
    let read = || cli.try_ok(&format!("repo cat {KIT} --policy p /data/later")).map(drop);
    wait_for("the file to reach the site", DEADLINE, read).unwrap();
    wait_until_protected(cli);
}

fn promote_after_new_policies(command: &str) {
    let (mut primary_site, primary, _bucket) = start_primary();
    let standby_site = Cluster::formed(1).unwrap();
    let standby = standby_site.cli(1).in_dir(primary.dir());
    standby.ok(FOLLOW);
    add_policies(&primary);
    let are_named =
        || Some(standby.run("policy list").stderr).filter(|text| !text.contains("p, q, r")).map_or(Ok(()), Err);
    wait_for("the standby to name the policies", DEADLINE, are_named).unwrap();
    primary_site.node(1).kill().unwrap();

    standby.exits(0, command).assert_stderr("policy q is paused").assert_stderr("policy r is paused");
    for (policy, is_paused) in [("p", false), ("q", true), ("r", true)] {
        assert_eq!(standby.json(&format!("policy show {policy}"))["paused"], is_paused, "{policy}");
    }
    standby.ok(&format!("site adopt cloud {KIT}"));
    assert_protects(&standby);
    assert_eq!(standby.rows("backup list --policy q").len(), 1);
    standby.all_ok(&["policy resume q", "backup run q", "site adopt spare --kit DIR/spare-kit", "backup run r"]);
    standby.ok(&format!("repo check {KIT} --deep"));
}

#[test]
fn promotion_brings_later_policies_paused_and_continues_the_followed_one() {
    simulate(|| promote_after_new_policies("cluster promote"));
}

#[test]
fn adoption_after_a_promotion_continues_the_followed_policy() {
    simulate(|| promote_after_new_policies("cluster promote --no-adopt"));
}

#[test]
fn recovery_continues_a_continuous_policy_that_needs_a_full_backup() {
    simulate(|| {
        let (mut primary_site, primary, _bucket) = start_primary();
        primary.all_ok(&["policy create q /data --site cloud", "fs put DIR/note /data/note", "backup run q"]);
        primary_site.node(1).kill().unwrap();
        let recovered_site = Cluster::formed(1).unwrap();
        let recovered = recovered_site.cli(1).in_dir(primary.dir());
        recovered.exits(0, &format!("cluster recover {KIT}")).assert_stderr("\"p\" is a full one");
        assert_protects(&recovered);
    });
}

#[test]
fn backup_that_is_started_during_the_automatic_one_waits_for_it() {
    simulate(|| {
        let (mut primary_site, primary, bucket) = start_primary();
        primary.all_ok(&["policy create q /data --site cloud", "fs put DIR/note /data/note", "backup run q"]);
        primary_site.node(1).kill().unwrap();
        let recovered_site = Cluster::formed(1).unwrap();
        let recovered = recovered_site.cli(1).in_dir(primary.dir());
        bucket.refuse(|request| {
            (request.operation == Operation::Put && request.name.starts_with("tables/")).then_some(Refusal::Delayed)
        });
        recovered.ok(&format!("cluster recover {KIT}"));
        wait_for("the automatic backup", DEADLINE, || recovered.try_ok("job show backup-1").map(drop)).unwrap();
        bucket.accept_all();
        recovered.exits(0, "backup run p").assert_stderr("waiting for job backup-1").assert_stdout("job backup-2");
    });
}

#[test]
fn site_that_fails_after_a_recovery_causes_no_further_backups_at_the_other() {
    fn is_upload(request: &Request) -> bool {
        request.operation == Operation::Put && request.name.starts_with("objects/")
    }

    simulate(|| {
        let (mut primary_site, primary, bucket) = start_primary();
        std::fs::create_dir(primary.dir().join("spare")).unwrap();
        primary.all_ok(&[
            "site add spare file://DIR/spare --passphrase-file DIR/passphrase",
            "repo kit spare --passphrase-file DIR/passphrase --output DIR/spare-kit",
            "policy update p --site cloud --site spare --copies 2",
            "backup run p",
        ]);
        write_random(&primary_site.path("new"), 700_000);
        primary_site.node(1).kill().unwrap();
        let recovered_site = Cluster::formed(1).unwrap();
        let recovered = recovered_site.cli(1).in_dir(primary.dir());
        recovered.all_ok(&["cluster recover --kit DIR/spare-kit", "fs put DIR/new /data/new"]);

        bucket.take_requests();
        bucket.refuse(|request| is_upload(request).then_some(Refusal::Denied));
        recovered.ok(&format!("site adopt cloud {KIT}"));
        let is_tried = || bucket.take_requests().iter().any(is_upload).then_some(()).ok_or("no upload");
        wait_for("the full backup", Duration::from_mins(12), is_tried).unwrap();
        sleep(Duration::from_mins(1));
        let backups = || recovered.rows("backup list --site spare").len();
        let before = backups();
        sleep(Duration::from_mins(11));
        assert_eq!(backups(), before);
    });
}
