//! Alerts about sites.

use std::fs;
use std::time::Duration;

use sim::cluster::patient::eventually;
use sim::cluster::{sleep, world};
use sim::services::Sites;
use site::Operation;
use types::problem::Action;
use wire::AlertCode;

use super::admin::{Admin, MIB, ONE_BLOCK, form, jump_clocks, restart};
use crate::backup::bucket::{Bucket, Hidden, Refusal, Request};
use crate::cluster::runbooks::corrupt_replica;
use crate::support::files_under;

fn is_data(request: &Request, operation: Operation) -> bool {
    request.operation == operation && request.name.starts_with("objects/")
}

fn stored_bytes(bucket: &Bucket) -> usize {
    bucket.objects().contents().values().map(|object| object.len()).sum()
}

/// Leaves a mebibyte at the site that only an expired backup needs.
fn leave_garbage(admin: &Admin) {
    admin.put("garbage", MIB);
    admin.all_ok(&["backup run p", "fs rm /payroll/payroll-garbage", "policy update p --keep-last 1", "backup run p"]);
}

pub fn unreachable_site_returns() {
    let (mut cluster, admin) = form(1, "");
    admin.ok("user create bob --no-password");
    let bucket = admin.protect_in_bucket();
    admin.put("second", ONE_BLOCK);
    bucket.refuse(|_| Some(Refusal::Denied));
    admin.ok("user block bob");
    admin.try_ok("backup run p").unwrap_err();
    restart(&mut cluster, 1);
    let [unreachable, owner, withdrawal] =
        [AlertCode::SiteUnreachable, AlertCode::SiteOwnerUnknown, AlertCode::WithdrawalNotSaved]
            .map(|code| admin.sees(code));
    unreachable.look_up(Action::TestSite, "403");
    bucket.accept_all();
    bucket.take_requests();
    unreachable.run(Action::TestSite);

    let mut requests = Vec::new();
    let mut has_sent = |operation, prefix| {
        requests.extend(bucket.take_requests());
        requests.iter().any(|request| request.operation == operation && request.name.starts_with(prefix))
    };
    owner.assert_cured(|| has_sent(Operation::List, "owner/"));
    withdrawal.assert_cured(|| has_sent(Operation::Put, "state/"));
    unreachable.run(Action::RunBackup);
    unreachable.assert_cured(|| admin.can_restore("second"));
}

pub fn journal_gets_its_site_back() {
    let (_cluster, admin) = form(1, "");
    let bucket = admin.protect_in_bucket();
    admin.all_ok(&["policy update p --continuous 1s", "backup run p"]);
    bucket.refuse(|_| Some(Refusal::Denied));
    admin.put("second", ONE_BLOCK);
    let alert = admin.sees(AlertCode::ProtectionLagging);
    alert.look_up(Action::TestSite, "403");
    bucket.accept_all();
    alert.assert_cured(|| admin.can_restore("second"));
}

pub fn tiering_gets_its_site_back() {
    let (cluster, admin) = form(1, "");
    admin.protect_on_disk("");
    admin.ok("policy update p --tier-after 90d");
    fs::rename(cluster.path("vault"), cluster.path("unmounted")).unwrap();
    admin.ok("policy update p --tier-after 1s");
    let alert = admin.sees(AlertCode::TieringFailing);
    fs::rename(cluster.path("unmounted"), cluster.path("vault")).unwrap();
    alert.run(Action::TestSite);
    alert.assert_cured(|| admin.row("fs stat /payroll/payroll-first")["tiered_bytes"] == ONE_BLOCK);
}

pub fn full_site_is_enlarged_or_pruned() {
    let (_cluster, admin) = form(1, "");
    let bucket = admin.protect_in_bucket();
    leave_garbage(&admin);
    let fail_to_back_up = |name| {
        // The bucket stays over its quota until some data is deleted.
        let mut has_room = false;
        bucket.refuse(move |request| {
            has_room |= is_data(request, Operation::Delete);
            (request.operation == Operation::Put && !has_room).then_some(Refusal::OverQuota)
        });
        admin.put(name, ONE_BLOCK);
        admin.try_ok("backup run p").unwrap_err();
        admin.sees(AlertCode::SiteFull)
    };
    let alert = fail_to_back_up("second");
    alert.run(Action::PruneSiteNow);
    alert.run(Action::RunBackup);
    alert.assert_cured(|| admin.can_restore("second"));

    let alert = fail_to_back_up("third");
    alert.by_hand(Action::EnlargeSite, || bucket.accept_all());
    alert.run(Action::RunBackup);
    alert.assert_cured(|| admin.can_restore("third"));
}

pub fn nearly_full_site_is_enlarged() {
    let (_cluster, admin) = form(1, "");
    admin.protect_on_disk("");
    let file_system = admin.fill_file_system("vault", 5);
    let alert = admin.sees(AlertCode::SiteNearlyFull);
    alert.run(Action::PruneSite);
    alert.by_hand(Action::EnlargeSite, || file_system.free_up());
    alert.assert_cured(|| admin.succeeds("backup run p"));
}

pub fn damaged_site_is_repaired() {
    let (cluster, admin) = form(1, "");
    admin.protect_on_disk("");
    files_under(&cluster.path("vault/objects")).iter().for_each(|object| fs::remove_file(object).unwrap());
    admin.try_ok("repo drill --kit DIR/kit").unwrap_err();
    let alert = admin.sees(AlertCode::SiteDamaged);
    alert.run(Action::VerifySite);
    alert.run_with(Action::RepeatDrill, &[("FILE", "kit")]);
    alert.assert_cured(|| admin.can_restore("first"));
}

pub fn partial_rebuild_gets_its_source() {
    let (cluster, admin) = form(1, "");
    admin.put("first", ONE_BLOCK);
    admin.add_site(&format!("file://{}", admin.new_dir("vault")));
    admin.new_dir("far");
    admin.all_ok(&["site add far file://DIR/far", "repo kit far --output DIR/far.kit"]);
    admin.all_ok(&["policy create p / --site cloud --site far", "backup run p"]);
    // An intact replica would heal the site.
    corrupt_replica(&cluster, 1, "first");
    files_under(&cluster.path("vault/objects")).iter().for_each(|object| fs::remove_file(object).unwrap());
    fs::rename(cluster.path("far/objects"), cluster.path("far/away")).unwrap();
    let rebuild = "site rebuild cloud --kit DIR/far.kit";
    admin.try_ok(rebuild).unwrap_err();
    let alert = admin.sees(AlertCode::JobPartial);
    alert.look_up(Action::ShowJob, "rebuild-1");
    fs::rename(cluster.path("far/away"), cluster.path("far/objects")).unwrap();
    admin.ok(rebuild);
    alert.assert_cured(|| admin.can_restore("first"));
}

/// A world begins on the first day of 2026.
pub fn expiring_signature_is_replaced() {
    let (cluster, admin) = form(1, "");
    for (file, end) in [("first", "2026-01-30"), ("next", "2026-02-02")] {
        fs::write(cluster.path(file), format!("AZURE_STORAGE_SAS_TOKEN=sp=rwlc&se={end}&sig=a\n")).unwrap();
    }
    admin.add_site("az://container/nas --account office --credentials-file DIR/first");
    let alert = admin.sees(AlertCode::SiteCredentialsExpiring);
    alert.run_with(Action::UpdateSiteCredentials, &[("FILE", "next")]);
    alert.assert_cured(|| admin.succeeds("site test cloud"));
}

/// Copies the site from its directory to a bucket, and moves it there.
fn move_site(admin: &Admin) {
    let bucket = Sites::install(&world()).objects("s3://new/nas");
    admin.protect_on_disk("");
    let vault = admin.dir().join("vault");
    for path in files_under(&vault) {
        bucket.replace(path.strip_prefix(&vault).unwrap().to_str().unwrap(), Some(fs::read(&path).unwrap().into()));
    }
    admin.ok("site move cloud s3://new/nas --kit DIR/kit");
}

pub fn moved_site() -> AlertCode {
    let (_cluster, admin) = form(1, "");
    move_site(&admin);
    let alert = admin.sees(AlertCode::SiteMoved);
    alert.look_up(Action::ReadAuditLog, "site.");
    alert.code()
}

pub fn moved_site_gets_a_new_kit() {
    let (cluster, admin) = form(1, "");
    move_site(&admin);
    let alert = admin.sees(AlertCode::KitOutdated);
    alert.run_with(Action::ExportKit, &[("FILE", "new-kit")]);
    fs::rename(cluster.path("new-kit"), cluster.path("kit")).unwrap();
    fs::remove_dir_all(cluster.path("vault")).unwrap();
    admin.put("second", ONE_BLOCK);
    admin.ok("backup run p");
    alert.assert_cured(|| admin.can_restore("second"));
}

pub fn bucket_gets_locks_that_are_extended() {
    let (_cluster, admin) = form(1, "");
    let bucket = admin.protect_in_bucket();
    let unlocked = admin.sees(AlertCode::NoObjectLock);
    bucket.refuse(|request| (request.operation == Operation::SetLock).then_some(Refusal::Denied));
    unlocked.by_hand(Action::UseObjectLock, || bucket.enable_object_lock());
    admin.ok("backup run p");

    let unextended = admin.sees(AlertCode::LocksNotExtended);
    unextended.by_hand(Action::AllowRetention, || bucket.accept_all());
    unextended.run(Action::RunBackup);
    [unlocked, unextended].into_iter().for_each(|alert| alert.assert_cured(|| bucket.is_locked("holdfast.json")));
}

pub fn prune_gets_its_turn() {
    let (cluster, admin) = form(1, "[backup]\nobject_mib = 1\n");
    let bucket = admin.protect_in_bucket();
    leave_garbage(&admin);
    // Objects are recorded in packing order, so the one upload that is accepted below must not have overtaken another.
    admin.ok("site update cloud --upload-concurrency 1");
    // A backup that is cancelled after its first object keeps prunes out.
    (0..4).for_each(|number| admin.put(&number.to_string(), 600 << 10));
    let mut uploads = 0;
    bucket.refuse(move |request| {
        uploads += u32::from(is_data(request, Operation::Put));
        (is_data(request, Operation::Put) && uploads > 1).then_some(Refusal::Unavailable)
    });
    admin.ok("backup run p --detach");
    eventually("an object to be recorded", || admin.row("job show backup-4")["objects"] == 1);
    admin.ok("job cancel backup-4");
    bucket.accept_all();
    for (hours, hours_ahead) in [(25, 25), (7 * 24, 25 + 7 * 24)] {
        jump_clocks(&cluster, hours);
        admin.accept_time(hours_ahead);
        sleep(Duration::from_secs(3));
    }
    let alert = admin.sees(AlertCode::PruneOverdue);
    alert.run(Action::RunBackup);
    let has_pruned = |job: &serde_json::Value| job["kind"] == "prune" && job["state"] == "succeeded";
    alert.assert_cured(|| admin.rows("job list").iter().any(has_pruned));
}

pub fn space_is_freed_with_other_credentials() {
    let (cluster, admin) = form(1, "");
    let bucket = admin.protect_in_bucket();
    leave_garbage(&admin);
    bucket.refuse(|request| (request.operation == Operation::Delete).then_some(Refusal::Denied));
    // Without a policy, no automatic prune interferes.
    admin.all_ok(&["repo prune cloud --grace 0s", "policy delete p"]);
    let notice = admin.sees(AlertCode::SpaceNotFreed);
    jump_clocks(&cluster, 16 * 24);
    admin.accept_time(16 * 24);
    admin.ok("repo prune cloud --grace 0s");
    let warning = admin.sees(AlertCode::DeletionRefused);
    bucket.accept_all();
    for alert in [&warning, &notice] {
        alert.run(Action::SweepSite);
        assert!(stored_bytes(&bucket) < MIB);
        alert.run(Action::PruneSite);
    }
    [warning, notice].into_iter().for_each(|alert| alert.assert_cured(|| stored_bytes(&bucket) < MIB));
}

pub fn weakened_protection_is_restored_or_accepted() {
    let (_cluster, admin) = form(1, "");
    let bucket = admin.protect_in_bucket();
    let is_claimed = || admin.row("status")["sites"][0]["locked_until"].is_string();
    bucket.set_default_lock(30);
    admin.ok("backup run p");
    eventually("the locks", is_claimed);
    bucket.hide(Hidden::All);
    admin.ok("backup run p");
    let alert = admin.sees(AlertCode::ProtectionWeakened);
    alert.by_hand(Action::RestoreObjectLock, || bucket.hide(Hidden::Nothing));
    alert.run(Action::RunBackup);
    alert.assert_cured(is_claimed);

    bucket.set_default_lock(7);
    admin.ok("backup run p");
    let alert = admin.sees(AlertCode::ProtectionWeakened);
    alert.run(Action::AcceptProtection);
    alert.assert_cured(is_claimed);
}
