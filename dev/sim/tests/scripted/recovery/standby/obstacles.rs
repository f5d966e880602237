//! Promotions and returns that something is in the way of.

use serde_json::json;
use sim::cluster::patient::wait_for;
use sim::cluster::{Cli, Cluster, simulate};
use site::Operation;

use super::random::Writer;
use super::{
    DEADLINE, FOLLOW, assert_continues_backups, listing, start_primary, wait_until_equal, wait_until_protected,
};
use crate::backup::bucket::{Bucket, Refusal, Request};
use crate::recovery::lost_blocks::{destroy_disk, replace_disk};
use crate::support::{assert_same, write_random};

/// Footers are shorter than that. Data is fetched after the names have changed.
fn is_large_download(request: &Request) -> bool {
    request.operation == Operation::GetRange && request.length > 1500 << 10
}

#[track_caller]
fn wait_for_problem(standby: &Cli, text: &str) {
    let poll = || {
        let problem = standby.json("job show restore-1")["problem"].to_string();
        if testkit::says(&problem, text) { Ok(()) } else { Err(problem) }
    };
    wait_for("the problem", DEADLINE, poll).unwrap();
}

/// Leaves a standby in a step to a backup that it cannot finish, after random changes. Returns it with what it serves.
fn stuck_standby(primary_site: &Cluster, bucket: &Bucket) -> (Cluster, Cli, String) {
    let primary = primary_site.cli(1);
    let mut writer = Writer::new(primary_site, testkit::seed());
    let mut standby_site = Cluster::formed(1).unwrap();
    let standby = standby_site.cli(1).in_dir(primary.dir());
    standby.ok(FOLLOW);
    writer.make_changes(60);
    wait_until_equal(&standby, &primary);
    let served = listing(&standby);
    primary.ok("fs get -r /data DIR/served");

    standby_site.node(1).kill().unwrap();
    writer.make_changes(60);
    write_random(&primary.dir().join("large"), 6 << 20);
    primary.all_ok(&["fs put DIR/large /data/large", "export delete data"]);
    wait_until_protected(&primary);
    primary.ok("backup run p --accept-shrunk");
    bucket.refuse(|request| is_large_download(request).then_some(Refusal::NotFound));
    standby_site.node(1).start().unwrap();
    standby_site.wait_until_ready().unwrap();
    wait_for_problem(&standby, "cannot read the data");
    (standby_site, standby, served)
}

/// Fetches `/data/large` with the first restore command in `advice`.
fn fetch_as_advised(cli: &Cli, advice: &str) {
    let command = advice.split('`').find_map(|part| part.strip_prefix("holdfast restore --kit KIT")).expect(advice);
    let options = command.replace("PATH", "/data/large").replace('\'', "");
    cli.ok(&format!("restore --kit DIR/kit --credentials-file DIR/credentials{options}"));
    assert!(cli.bytes("fs cat /data/large") == std::fs::read(cli.dir().join("large")).unwrap());
}

#[test]
fn forced_promotion_says_how_to_fetch_the_rest_of_the_journal() {
    simulate(|| {
        let (_primary_site, primary, bucket) = start_primary();
        let standby_site = Cluster::formed(1).unwrap();
        let standby = standby_site.cli(1).in_dir(primary.dir());
        standby.ok(FOLLOW);
        bucket.refuse(|request| is_large_download(request).then_some(Refusal::NotFound));
        write_random(&primary.dir().join("large"), 2 << 20);
        primary.ok("fs put DIR/large /data/large");
        wait_until_protected(&primary);
        wait_for_problem(&standby, "next backup");
        let promoted = standby.exits(1, "cluster promote --force");
        bucket.accept_all();
        standby.ok("backup run p");
        fetch_as_advised(&standby, &promoted.stderr);
    });
}

#[test]
fn forced_promotion_gives_up_a_step_and_keeps_what_clients_read() {
    simulate(|| {
        let (mut primary_site, primary, bucket) = start_primary();
        let (_standby_site, standby, served) = stuck_standby(&primary_site, &bucket);
        primary_site.node(1).kill().unwrap();
        bucket.take_requests();
        standby.fails("cluster promote", "cannot read the data");
        assert!(bucket.take_requests().iter().all(|request| request.operation != Operation::Put));

        let promoted = standby.run("cluster promote --force");
        assert_eq!(listing(&standby), served);
        assert_same(&primary.dir().join("served"), &standby.download("fs get -r /data"));
        assert!(standby.rows("export list").is_empty(), "the last backup has no export");
        standby.all_ok(&["fsck", "policy update p --keep-last 1 --keep-journal 1s", "backup run p --accept-shrunk"]);
        bucket.accept_all();
        assert_continues_backups(&standby);
        standby.ok("backup run p");
        assert_eq!(standby.rows("backup list --policy p").len(), 5, "the backup with the later changes has expired");
        fetch_as_advised(&standby, &promoted.assert_code(1).stderr);
    });
}

#[test]
fn standby_becomes_writable_without_its_bucket_but_not_by_a_cancellation() {
    simulate(|| {
        let (primary_site, primary, bucket) = start_primary();
        let (_standby_site, standby, served) = stuck_standby(&primary_site, &bucket);
        bucket.refuse(|_| Some(Refusal::Unavailable));
        standby.fails("job cancel restore-1", "--no-adopt");
        standby.ok("cluster promote --no-adopt --dry-run");
        standby.fails("fs mkdir /refused", "not the primary");
        assert!(standby.ok("cluster promote --no-adopt").contains("site adopt"));
        assert_eq!(listing(&standby), served);
        assert_same(&primary.dir().join("served"), &standby.download("fs get -r /data"));
        standby.all_ok(&["fsck", "fs mkdir /writable"]);
        bucket.refuse(|request| request.name.ends_with("holdfast.json").then_some(Refusal::NotFound));
        standby.fails("site adopt cloud --kit DIR/kit --credentials-file DIR/credentials", "holds no repository");
        bucket.accept_all();
        primary.ok("backup run p");
    });
}

#[test]
fn journal_that_is_lost_after_it_was_served_does_not_take_clients_back() {
    simulate(|| {
        let (mut primary_site, primary, bucket) = start_primary();
        let mut standby_site = Cluster::formed(1).unwrap();
        let standby = standby_site.cli(1).in_dir(primary.dir());
        standby.ok(FOLLOW);
        bucket.take_requests();
        primary.ok("fs put DIR/block /data/served");
        wait_until_equal(&standby, &primary);
        let served = listing(&standby);

        // Data that cannot be read sends the standby back to the backup.
        standby_site.node(1).kill().unwrap();
        let is_entry = |request: &Request| request.operation == Operation::Put && request.name.starts_with("journal/");
        let entry = bucket.take_requests().into_iter().find(is_entry).unwrap().name;
        write_random(&primary.dir().join("large"), 6 << 20);
        primary.ok("fs put DIR/large /data/large");
        wait_until_protected(&primary);
        primary_site.node(1).kill().unwrap();
        [format!("mirror/{entry}"), entry].iter().for_each(|name| bucket.lose(name));
        bucket.refuse(|request| is_large_download(request).then_some(Refusal::NotFound));
        standby_site.node(1).start().unwrap();
        standby_site.wait_until_ready().unwrap();
        wait_for_problem(&standby, "next backup");
        standby.fails("cluster promote --force", "later changes were left out");
        assert_eq!(listing(&standby), served);
        assert!(standby.bytes("fs cat /data/served") == std::fs::read(primary.dir().join("block")).unwrap());
    });
}

#[test]
fn user_that_was_created_again_loses_its_old_certificate_on_the_former_primary() {
    simulate(|| {
        let (first_site, first, _bucket) = start_primary();
        first.all_ok(&["user create guest --role viewer --output DIR/stolen", "backup run p"]);
        let second_site = Cluster::formed(1).unwrap();
        let second = second_site.cli(1).in_dir(first.dir());
        second.all_ok(&[FOLLOW, "cluster promote", "user revoke guest"]);
        second.all_ok(&["user create guest --role operator --output DIR/guest", "backup run p"]);
        first.ok(FOLLOW);
        assert_eq!(first.json("user show guest")["revoked"], true);
        first.ok("cluster promote");
        first_site.cli_without_cluster().exits(5, "--config DIR/stolen/config.toml cluster status");
        let guest = first.json("user show guest");
        assert_eq!((&guest["revoked"], &guest["role"]), (&json!(false), &json!("operator")));
    });
}

#[test]
fn promotion_after_a_compromise_drops_passwords_and_pauses_other_policies() {
    simulate(|| {
        let (_primary_site, primary, _bucket) = start_primary();
        primary.ok("user create ann --password-file DIR/passphrase");
        primary.ok("export create open /open --nfs --insecure --clients 0.0.0.0/0");
        primary.all_ok(&["policy create other /data --site cloud", "backup run other", "backup run p"]);
        let standby_site = Cluster::formed(1).unwrap();
        let standby = standby_site.cli(1).in_dir(primary.dir());
        standby.ok(&format!("{FOLLOW} --policy p"));
        assert_eq!(standby.json("user show ann")["has_password"], true);
        standby.run("cluster promote --dry-run").assert_stderr("lacks the files of policy \"other\"");
        let promoted = standby.exits(0, "cluster promote --new-authority").assert_stderr("policy other is paused");
        assert_eq!(standby.json("user show ann")["has_password"], false);
        assert_eq!(standby.json("export show open")["nfs"], false);
        promoted.assert_stderr("may have opened: data, open").assert_stderr("revoke the old cluster's credentials");
        standby.ok("export update open --nfs --clients 192.0.2.0/24");

        // The intruder still has the kit and the credentials. A refused adoption makes a cluster notice its rival at once.
        let adopt = "site adopt cloud --kit DIR/kit --credentials-file DIR/credentials";
        for cluster in [&primary, &standby] {
            cluster.fails(adopt, "cluster promote --force");
            cluster.all_ok(&["cluster promote --force", "site update cloud --credentials-file DIR/credentials", adopt]);
        }
        standby.all_ok(&["fs put DIR/note /data/regained", "backup run p"]);
    });
}

#[test]
fn demotion_leaves_a_policy_that_the_promotion_has_paused_alone() {
    simulate(|| {
        let (_primary_site, primary, _bucket) = start_primary();
        primary.all_ok(&[
            "fs mkdir /outside",
            "fs put DIR/note /outside/note",
            "policy update p --exclude /outside",
            "policy create all / --site cloud --keep-last 1",
            "backup run all",
            "backup run p",
        ]);
        let standby_site = Cluster::formed(1).unwrap();
        let standby = standby_site.cli(1).in_dir(primary.dir());
        standby.all_ok(&[&format!("{FOLLOW} --policy p"), "cluster promote"]);
        let backups = standby.rows("backup list --policy all");
        assert_eq!(backups.len(), 1);
        let demoted = standby.exits(0, "cluster demote");
        assert_eq!(standby.rows("backup list --policy all"), backups);
        demoted.assert_stderr("policy all is paused");

        standby.all_ok(&["cluster promote", "backup run all", "policy pause p"]);
        assert_eq!(standby.rows("backup list --policy all").len(), 2, "the only backup with the files has expired");
        standby.fails("cluster demote", "only paused ones");
    });
}

#[test]
fn standby_reports_that_its_policy_was_deleted() {
    simulate(|| {
        let (_primary_site, primary, _bucket) = start_primary();
        let standby_site = Cluster::formed(1).unwrap();
        let standby = standby_site.cli(1).in_dir(primary.dir());
        standby.ok(FOLLOW);
        primary.all_ok(&["policy delete p", "policy create other / --site cloud", "backup run other"]);
        wait_for_problem(&standby, "has deleted policy");
    });
}

#[test]
fn former_primary_cannot_follow_an_ordinary_recovery() {
    simulate(|| {
        let (_first_site, first, _bucket) = start_primary();
        let second_site = Cluster::formed(1).unwrap();
        second_site.cli(1).in_dir(first.dir()).ok("cluster recover --kit DIR/kit --credentials-file DIR/credentials");
        first.fails(FOLLOW, "was not a standby");
    });
}

#[test]
fn demotion_names_a_site_that_it_has_left_out() {
    simulate(|| {
        let (_primary_site, primary, _bucket) = start_primary();
        std::fs::create_dir(primary.dir().join("spare")).unwrap();
        primary.all_ok(&[
            "site add spare file://DIR/spare --passphrase-file DIR/passphrase",
            "repo kit spare --passphrase-file DIR/passphrase --output DIR/spare-kit",
            "policy update p --site cloud --site spare --copies 1",
        ]);
        primary.run("cluster demote").assert_code(0).assert_stderr("did not get this backup");
    });
}

#[test]
fn later_backup_replaces_a_step_that_keeps_failing() {
    simulate(|| {
        let (_primary_site, primary, bucket) = start_primary();
        let standby_site = Cluster::formed(1).unwrap();
        let standby = standby_site.cli(1).in_dir(primary.dir());
        standby.ok(FOLLOW);
        bucket.refuse(|request| is_large_download(request).then_some(Refusal::Denied));
        write_random(&primary.dir().join("large"), 6 << 20);
        primary.ok("fs put DIR/large /data/large");
        wait_for_problem(&standby, "node n1");
        primary.all_ok(&["fs rm /data/large", "fs mkdir /data/later", "backup run p"]);
        wait_until_equal(&standby, &primary);
    });
}

#[test]
fn standby_downloads_the_blocks_of_a_dead_disk_again_with_the_next_backup() {
    simulate(|| {
        let (_primary_site, primary, _bucket) = start_primary();
        let standby_site = Cluster::formed(1).unwrap();
        let standby = standby_site.cli(1).in_dir(primary.dir());
        standby.ok(FOLLOW);
        wait_until_equal(&standby, &primary);
        destroy_disk(&standby_site);
        replace_disk(&standby_site);
        // The new file has the digest of a lost block, which must not be cloned.
        primary.all_ok(&["backup run p", "fs put DIR/block /data/second"]);
        wait_until_equal(&standby, &primary);
    });
}
