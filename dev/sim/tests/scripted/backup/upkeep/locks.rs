//! Object Lock (docs/protocols/protection-repository.md#object-lock).

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use sim::cluster::{eventually, patient, simulate, sleep};
use site::Operation;

use super::{Fixture, KIB, is_upload};
use crate::backup::bucket::{Hidden, Refusal, Request};
use crate::support::Webhook;

const ACCEPT: &str = "site accept-protection cloud";

#[test]
fn locks_are_extended_in_the_background_from_a_cursor_and_cover_interrupted_jobs() {
    simulate(|| {
        let mut fixture = Fixture::with_garbage(1);
        let webhook = Webhook::subscribe(&fixture.cli, "ops");
        let released = fixture.names("objects/");
        fixture.cli.all_ok(&["repo prune cloud", "policy create q --site cloud /outside"]);
        let interrupted = fixture.interrupt_backup("backup-3");
        // These put the tables on the second page of a listing.
        (0..1000).for_each(|number| fixture.bucket.objects().replace(&format!("padding/{number}"), Some("".into())));
        fixture.bucket.enable_object_lock();
        fixture.bucket.refuse(|request| {
            (request.operation == Operation::SetLock && request.name.starts_with("tables/")).then_some(Refusal::Denied)
        });
        fixture.cli.ok("backup run q");
        webhook.wait_for("firing", "locks_not_extended cloud");
        assert!(fixture.bucket.is_locked(&interrupted) && !fixture.bucket.is_locked("holdfast.json"));

        fixture.restart();
        eventually("the extension to end", || fixture.bucket.is_locked("holdfast.json"));
        let is_repeated = |request: &Request| request.operation == Operation::SetLock && request.name == interrupted;
        assert!(!fixture.bucket.take_requests().iter().any(is_repeated));
        assert!(!released.iter().any(|name| fixture.bucket.is_locked(name)));
        webhook.wait_for("resolved", "locks_not_extended cloud");
    });
}

/// Backs up a new file, and waits until the status says that everything is locked for about `hours` more.
#[track_caller]
fn back_up_until_locked_for(fixture: &Fixture, name: &str, hours: i64) {
    fixture.put(name, 600 * KIB);
    fixture.cli.ok("backup run p");
    let wanted = Timestamp::now() + SignedDuration::from_hours(fixture.hours_ahead + hours);
    let shown = || {
        let status = fixture.cli.run_json("status").last_row();
        let until = status["sites"][0]["locked_until"].as_str().map(|time| time.parse::<Timestamp>().unwrap());
        until.filter(|until| until.duration_since(wanted).abs() < SignedDuration::from_hours(1)).ok_or(status)
    };
    let until = patient::wait_for("the locks", Duration::from_mins(2), shown).unwrap();
    assert!(fixture.bucket.first_expiry("objects/").seconds >= until.as_second(), "{name}");
}

#[test]
fn locks_are_extended_and_shown_by_a_default_retention_that_has_been_lowered() {
    simulate(|| {
        let mut fixture = Fixture::new();
        fixture.bucket.set_default_lock(90);
        back_up_until_locked_for(&fixture, "first", 90 * 24);
        fixture.bucket.set_default_lock(14);
        back_up_until_locked_for(&fixture, "second", 14 * 24);
        // The bootstrap object stays locked for longer than all that follows.
        fixture.skip_hours(10 * 24);
        back_up_until_locked_for(&fixture, "third", 14 * 24);

        // While no extension succeeds, the one day counts from the last that did.
        fixture.bucket.refuse(|request| (request.operation == Operation::SetLock).then_some(Refusal::Denied));
        fixture.bucket.set_default_lock(1);
        back_up_until_locked_for(&fixture, "fourth", 24);
        fixture.skip_hours(6);
        fixture.bucket.set_default_lock(90);
        back_up_until_locked_for(&fixture, "fifth", 18);
        fixture.bucket.accept_all();
        back_up_until_locked_for(&fixture, "sixth", 90 * 24);
        fixture.cli.run("status").assert_stdout("in compliance mode");
    });
}

/// Waits until the status fails because the protection has weakened.
#[track_caller]
fn assert_weakened(fixture: &Fixture, cause: &str) {
    let check = || {
        let status = fixture.cli.run("status");
        if status.text().contains("protection_weakened") { Ok(status) } else { Err(status.to_string()) }
    };
    patient::wait_for("the alert", Duration::from_secs(30), check).unwrap().assert_code(1).assert_stdout(cause);
}

/// Waits until the status succeeds.
#[track_caller]
fn assert_healthy(fixture: &Fixture) {
    patient::wait_for("a healthy status", Duration::from_secs(30), || fixture.cli.try_ok("status")).unwrap();
}

#[test]
fn shorter_retention_is_an_error_until_it_is_accepted() {
    simulate(|| {
        let fixture = Fixture::new();
        fixture.bucket.set_default_lock(90);
        back_up_until_locked_for(&fixture, "first", 90 * 24);
        for days in [14, 1] {
            fixture.bucket.set_default_lock(days);
            back_up_until_locked_for(&fixture, &format!("file-{days}"), days as i64 * 24);
            assert_weakened(&fixture, "default retention");
            fixture.cli.all_ok(&[ACCEPT, "backup run p"]);
            sleep(Duration::from_secs(2));
            assert_healthy(&fixture);
        }
        fixture.cli.run("audit").assert_stdout("site.accept_protection");
    });
}

#[test]
fn credentials_that_cannot_see_or_extend_locks_are_an_error_until_that_is_accepted() {
    simulate(|| {
        let mut fixture = Fixture::new();
        fixture.bucket.set_default_lock(30);
        back_up_until_locked_for(&fixture, "first", 30 * 24);
        for (hidden, cause) in [(Hidden::All, "can see"), (Hidden::ObjectLocks, "not extended")] {
            fixture.bucket.hide(hidden);
            fixture.cli.ok("backup run p");
            assert_weakened(&fixture, cause);
            assert!(fixture.cli.run_json("status").last_row()["sites"][0]["locked_until"].is_null(), "{hidden:?}");
            fixture.bucket.hide(Hidden::Nothing);
            back_up_until_locked_for(&fixture, &format!("after-{hidden:?}"), 30 * 24);
            assert_healthy(&fixture);
        }

        fixture.bucket.refuse(|request| (request.operation == Operation::SetLock).then_some(Refusal::Denied));
        fixture.skip_hours(4 * 24);
        fixture.cli.ok("backup run p");
        assert_weakened(&fixture, "not extended");
        fixture.cli.all_ok(&[ACCEPT, "backup run p"]);
        sleep(Duration::from_secs(2));
        assert_healthy(&fixture);
        fixture.cli.run("status").assert_stdout("locks_not_extended");
    });
}

#[test]
fn objects_that_got_a_short_lock_between_two_checks_are_extended_before_it_ends() {
    simulate(|| {
        let mut fixture = Fixture::new();
        fixture.bucket.set_default_lock(90);
        back_up_until_locked_for(&fixture, "first", 90 * 24);
        fixture.bucket.set_default_lock(1);
        (0..4).for_each(|number| fixture.put(&format!("new-{number}"), 600 * KIB));
        fixture.stall("backup run p", 1);
        patient::eventually("an object to be recorded", || fixture.job("backup-2")["objects"] == 1);
        fixture.bucket.set_default_lock(90);
        fixture.finish("backup-2");
        let days_left = |fixture: &Fixture| {
            (fixture.bucket.first_expiry("objects/").seconds - Timestamp::now().as_second()) / 86_400
        };
        assert_eq!(days_left(&fixture), 0);

        fixture.skip_hours(9);
        fixture.bucket.take_requests();
        fixture.cli.ok("backup run p");
        patient::eventually("the short lock to be extended", || days_left(&fixture) == 89);
        sleep(Duration::from_secs(2));
        let is_extension =
            |request: &Request| request.operation == Operation::SetLock && request.name.starts_with("objects/");
        assert_eq!(fixture.bucket.take_requests().into_iter().filter(is_extension).count(), 1);
    });
}

/// Returns a site with Object Lock, at which the first object under `prefix` has been overwritten without its last byte.
fn with_shortened_object(prefix: &str) -> Fixture {
    let fixture = Fixture::new();
    fixture.bucket.set_default_lock(30);
    back_up_until_locked_for(&fixture, "first", 30 * 24);
    let name = fixture.names(prefix).pop_first().unwrap();
    let bytes = fixture.bucket.objects().contents()[&name].clone();
    sleep(Duration::from_secs(2));
    fixture.bucket.replace(&name, bytes.slice(..bytes.len() - 1));
    sleep(Duration::from_secs(2));
    fixture
}

#[test]
fn object_that_is_overwritten_with_another_size_weakens_the_protection() {
    simulate(|| {
        let fixture = with_shortened_object("objects/");
        fixture.cli.exits(0, "repo verify cloud").assert_stdout("all healed");
        assert_weakened(&fixture, "overwritten");
        fixture.cli.all_ok(&[ACCEPT, "repo verify cloud"]);
        assert_healthy(&fixture);
    });
}

#[test]
fn metadata_that_is_overwritten_is_healed_despite_its_lock_and_weakens_the_protection() {
    simulate(|| {
        let fixture = Fixture::new();
        fixture.bucket.set_default_lock(30);
        back_up_until_locked_for(&fixture, "first", 30 * 24);
        for prefix in ["tables/", "holdfast.json", "mirror/keys/", "commits/"] {
            let name = fixture.names(prefix).pop_first().unwrap();
            let intact = fixture.bucket.objects().contents()[&name].clone();
            fixture.overwrite(&name, true);
            fixture.cli.exits(0, "repo verify cloud").assert_stdout("1 error, all healed");
            assert!(fixture.bucket.objects().contents()[&name] == intact, "{name}");
            assert_weakened(&fixture, "(1)");
            fixture.cli.all_ok(&[ACCEPT, "repo verify cloud"]);
            assert_healthy(&fixture);
        }
    });
}

#[test]
fn table_that_the_credentials_cannot_replace_is_healed_once_the_admin_has_deleted_it() {
    simulate(|| {
        let fixture = with_shortened_object("tables/");
        fixture.bucket.refuse(|request| (request.operation == Operation::Delete).then_some(Refusal::Denied));
        fixture.cli.exits(10, "repo verify cloud").assert_stdout("delete it yourself");
        assert_weakened(&fixture, "overwritten");
        fixture.cli.ok(ACCEPT);
        fixture.cli.exits(1, "status").assert_stdout("delete it yourself");
        fixture.bucket.lose(fixture.names("tables/").first().unwrap());
        fixture.cli.ok("repo verify cloud");
        assert_healthy(&fixture);
    });
}

#[test]
fn deleted_object_weakens_the_protection_and_ends_the_claim_until_it_is_healed() {
    simulate(|| {
        let fixture = Fixture::new();
        let is_claimed = || fixture.cli.run_json("status").last_row()["sites"][0]["locked_until"].is_string();
        fixture.bucket.set_default_lock(30);
        back_up_until_locked_for(&fixture, "first", 30 * 24);
        fixture.bucket.lose(fixture.names("objects/").first().unwrap());
        fixture.bucket.refuse(|request| is_upload(request).then_some(Refusal::Denied));
        assert_ne!(fixture.cli.run("repo verify cloud").code, Some(0));
        assert_weakened(&fixture, "deleted");
        assert!(!is_claimed());

        // The acceptance covers the same loss in later verifications.
        fixture.bucket.accept_all();
        fixture.cli.all_ok(&[ACCEPT, "repo verify cloud"]);
        assert_healthy(&fixture);
        assert!(is_claimed());
    });
}

#[test]
fn status_of_an_emptied_bucket_leads_to_the_former_versions() {
    simulate(|| {
        let fixture = Fixture::new();
        fixture.bucket.set_default_lock(30);
        back_up_until_locked_for(&fixture, "first", 30 * 24);
        fixture.names("").iter().for_each(|name| fixture.bucket.lose(name));
        fixture.cli.exits(4, "repo verify cloud");
        fixture.cli.exits(1, "status").assert_stdout("sites.md#restore-after-an-attack");
    });
}

#[test]
fn notice_of_a_missing_lock_ends_with_the_check_that_sees_one() {
    simulate(|| {
        let mut fixture = Fixture::new();
        fixture.bucket.set_default_lock(30);
        back_up_until_locked_for(&fixture, "first", 30 * 24);
        fixture.bucket.hide(Hidden::All);
        fixture.cli.ok("backup run p");
        assert_weakened(&fixture, "no_object_lock");
        fixture.bucket.hide(Hidden::Nothing);
        fixture.restart();
        assert_healthy(&fixture);
        assert!(!fixture.cli.ok("status").contains("no_object_lock"));
    });
}

#[test]
fn object_that_is_overwritten_under_object_lock_is_an_error_even_after_its_healing() {
    simulate(|| {
        let fixture = Fixture::new();
        fixture.bucket.set_default_lock(30);
        back_up_until_locked_for(&fixture, "first", 30 * 24);
        fixture.overwrite(fixture.names("objects/").first().unwrap(), true);
        fixture.cli.exits(0, "repo verify cloud").assert_stdout("all healed");
        fixture.assert_restores();
        assert_weakened(&fixture, "overwritten");
        fixture.cli.ok(ACCEPT);
        assert_healthy(&fixture);
    });
}
