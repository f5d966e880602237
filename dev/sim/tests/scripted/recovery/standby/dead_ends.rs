//! A cluster that loses its repository in the middle of a change of role can still be made writable.

use sim::cluster::patient::wait_for;
use sim::cluster::{Cli, Cluster, simulate};
use site::Operation;

use super::{DEADLINE, FOLLOW, assert_continues_backups, listing, start_primary};
use crate::backup::bucket::{Bucket, Refusal};

/// Runs a command until the standby's job reports that the bucket has denied a request for `object`.
#[track_caller]
fn run_until_denied(cli: &Cli, command: &str, object: &str) {
    let command = cli.start(command);
    let poll = || {
        let job = cli.run("--json job show restore-1").text();
        if job.contains("HTTP 403") && job.contains(object) { Ok(()) } else { Err(job) }
    };
    wait_for("the job to be stuck", DEADLINE, poll).unwrap();
    command.kill();
}

fn deny_puts(bucket: &Bucket, prefix: &'static str) {
    bucket.refuse(move |request| {
        (request.operation == Operation::Put && request.name.contains(prefix)).then_some(Refusal::Denied)
    });
}

/// Follows the advice with which `promote` fails.
#[track_caller]
fn escape(cli: &Cli) {
    let files = listing(cli);
    cli.fails("cluster promote", "`holdfast cluster promote --no-adopt`");
    cli.ok("cluster promote --no-adopt");
    assert_eq!(listing(cli), files);
    cli.all_ok(&["fs put DIR/block /data/writable", "fsck"]);
}

#[test]
fn promotion_and_return_that_lose_the_bucket_end_without_it() {
    simulate(|| {
        let (_first_site, first, bucket) = start_primary();
        let second_site = Cluster::formed(1).unwrap();
        let second = second_site.cli(1).in_dir(first.dir());
        second.ok(FOLLOW);
        deny_puts(&bucket, "manifests/");
        run_until_denied(&second, "cluster promote", "manifests/");
        second.fails(FOLLOW, "`holdfast cluster promote --no-adopt`");

        // The promotion now gets as far as reading the configuration, and the return as far as comparing the files.
        let mut has_committed = false;
        bucket.refuse(move |request| {
            has_committed |= request.operation == Operation::Put && request.name.contains("commits/");
            (has_committed && request.name.contains("state/")).then_some(Refusal::Denied)
        });
        run_until_denied(&second, "job wait restore-1", "state/");
        bucket.refuse(|_| Some(Refusal::Unavailable));
        escape(&second);
        bucket.refuse(|request| request.name.contains("tables/").then_some(Refusal::Denied));
        run_until_denied(&first, FOLLOW, "tables/");
        first.fails("cluster promote --new-authority", "`holdfast cluster promote --no-adopt --new-authority`");
        bucket.refuse(|_| Some(Refusal::NotFound));
        escape(&first);
        bucket.accept_all();
        first.all_ok(&["site adopt cloud --kit DIR/kit --credentials-file DIR/credentials", "backup run p"]);
    });
}

#[test]
fn stuck_promotion_takes_other_options_and_a_demotion_is_undone_without_the_bucket() {
    simulate(|| {
        let (_first_site, first, bucket) = start_primary();
        first.all_ok(&["user create ann --password-file DIR/passphrase", "backup run p"]);
        let second_site = Cluster::formed(1).unwrap();
        let second = second_site.cli(1).in_dir(first.dir());
        second.ok(FOLLOW);
        deny_puts(&bucket, "commits/");
        run_until_denied(&second, "cluster promote", "commits/");

        let credentials = "[default]\naws_access_key_id = other\naws_secret_access_key = other\n";
        std::fs::write(first.dir().join("other"), credentials).unwrap();
        let repeated = second.start("cluster promote --new-authority --credentials-file DIR/other");
        sim::cluster::sleep(std::time::Duration::from_secs(1));
        bucket.accept_all();
        repeated.wait(DEADLINE).unwrap().assert_code(0);
        assert_eq!(second.json("user show ann")["has_password"], false);
        assert_continues_backups(&second);

        second.ok("cluster demote");
        bucket.refuse(|_| Some(Refusal::Denied));
        escape(&second);
    });
}

#[test]
fn old_primary_fences_an_unfinished_promotion_only_by_force() {
    simulate(|| {
        let (_first_site, first, bucket) = start_primary();
        let mut second_site = Cluster::formed(1).unwrap();
        let second = second_site.cli(1).in_dir(first.dir());
        second.ok(FOLLOW);
        first.fails("cluster promote --force", "the primary already");
        deny_puts(&bucket, "commits/");
        run_until_denied(&second, "cluster promote", "commits/");
        second_site.node(1).kill().unwrap();
        bucket.accept_all();
        first.fails("site adopt cloud --kit DIR/kit", "`holdfast cluster promote --force`");
        first.all_ok(&["cluster promote --force", "site adopt cloud --kit DIR/kit", "backup run p"]);
    });
}

#[test]
fn promotion_without_a_backup_takes_two_steps() {
    simulate(|| {
        let (_first_site, first, _bucket) = start_primary();
        let second_site = Cluster::formed(1).unwrap();
        let second = second_site.cli(1).in_dir(first.dir());
        second.ok(FOLLOW);
        first.all_ok(&["policy delete p", "backup delete 1"]);
        second.fails("cluster promote", "`holdfast cluster promote --no-adopt`");
        second.fails("cluster promote --new-authority", "`holdfast cluster promote --no-adopt --new-authority`");
        second.fails("cluster promote --force", "`holdfast cluster promote --no-adopt`");
        second.all_ok(&["cluster promote --no-adopt", "fs stat /data/first", "fs mkdir /writable"]);
        second.all_ok(&["site adopt cloud --kit DIR/kit --credentials-file DIR/credentials", "backup run p"]);
    });
}
