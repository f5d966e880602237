//! Alerts about policies, their backups, jobs and snapshot schedules.

use std::fs;

use sim::cluster::patient::eventually;
use types::problem::Action;
use wire::AlertCode;

use super::admin::{Admin, MIB, ONE_BLOCK, form};
use crate::cluster::runbooks::corrupt_replica;
use crate::support::runbooks::start;
use crate::support::snapshots;

pub fn unprotected_files_get_a_policy() {
    let (_cluster, admin) = form(1, "");
    admin.put("first", ONE_BLOCK);
    let alert = admin.sees(AlertCode::NoPolicy);
    let url = format!("file://{}", admin.new_dir("vault"));
    alert.run_with(Action::ProtectFiles, &[("URL", &url), ("FILE", "kit")]);
    alert.assert_cured(|| admin.can_restore("first"));

    admin.all_ok(&["fs mkdir /other", "policy update daily /other"]);
    admin.put("second", ONE_BLOCK);
    let alert = admin.sees(AlertCode::NoPolicy);
    alert.by_hand(Action::ExtendPolicy, || admin.all_ok(&["policy update daily /", "backup run daily"]));
    alert.assert_cured(|| admin.can_restore("second"));
}

pub fn waiting_policy_is_run_scheduled_and_resumed() {
    let (_cluster, admin) = form(1, "");
    admin.put("first", ONE_BLOCK);
    admin.new_dir("vault");
    admin.add_site("file://DIR/vault");
    admin.ok("policy create p / --site cloud");
    let alert = admin.sees(AlertCode::BackupWaiting);
    alert.run(Action::RunBackup);
    alert.assert_cured(|| admin.can_restore("first"));

    let has_next_run = || admin.row("policy show p")["next_run"].is_string();
    admin.put("second", ONE_BLOCK);
    let alert = admin.sees(AlertCode::BackupWaiting);
    alert.run(Action::SchedulePolicy);
    alert.assert_cured(has_next_run);

    admin.ok("policy pause p");
    let alert = admin.sees(AlertCode::BackupWaiting);
    alert.run(Action::ResumePolicy);
    alert.assert_cured(has_next_run);
}

pub fn failing_policy_gets_its_kit_and_its_directory() {
    let (_cluster, admin) = form(1, "");
    admin.put("first", ONE_BLOCK);
    admin.new_dir("vault");
    admin.all_ok(&["site add cloud file://DIR/vault", "policy create p /payroll --site cloud"]);
    let alert = admin.sees(AlertCode::BackupFailing);
    alert.run_with(Action::SaveKit, &[("FILE", "kit")]);
    alert.assert_cured(|| admin.succeeds("backup run p") && admin.can_restore("first"));

    admin.put("second", ONE_BLOCK);
    admin.ok("fs mv /payroll /payroll-moved");
    admin.try_ok("backup run p").unwrap_err();
    let alert = admin.sees(AlertCode::BackupFailing);
    admin.ok("fs mv /payroll-moved /payroll");
    alert.run(Action::RetryBackup);
    alert.assert_cured(|| admin.can_restore("second"));
}

pub fn overdue_backup_gets_more_bandwidth() {
    let (_cluster, admin) = form(1, "");
    admin.protect_on_disk("");
    admin.put("large", MIB);
    // The run takes hours, and is overdue after half a minute.
    admin.ok(&["policy", "update", "p", "--bandwidth-limit", "100", "--schedule", "@every 1s"]);
    let alert = admin.sees(AlertCode::BackupOverdue);
    alert.look_up(Action::ListJobs, "backup-2");
    admin.ok("policy update p --bandwidth-limit 1GiB");
    alert.assert_cured(|| admin.can_restore("large"));
}

pub fn partial_backup_gets_its_file() {
    let (cluster, admin) = form(1, "");
    admin.protect_on_disk("");
    admin.put("rotten", ONE_BLOCK);
    corrupt_replica(&cluster, 1, "rotten");
    admin.exits(13, "backup run p");
    let alert = admin.sees(AlertCode::BackupPartial);
    alert.look_up(Action::ShowJob, "payroll-rotten");
    admin.put("rotten", ONE_BLOCK);
    alert.run(Action::RunBackup);
    alert.assert_cured(|| admin.can_restore("rotten"));
}

pub fn backup_with_a_warning_is_repeated() {
    let (cluster, admin) = form(1, "");
    admin.protect_on_disk("");
    let copy = cluster.path("vault/mirror/holdfast.json");
    fs::remove_file(&copy).unwrap();
    admin.ok("backup run p");
    let alert = admin.sees(AlertCode::BackupWarning);
    alert.run(Action::RunBackup);
    alert.assert_cured(|| copy.exists());
}

pub fn released_base_is_replaced() {
    let (_cluster, admin) = form(1, "");
    admin.protect_on_disk("");
    let file_system = admin.fill_file_system("n1/data", 0);
    admin.ok("fs rm /payroll/payroll-first");
    let alert = admin.sees(AlertCode::BaseReleased);
    file_system.free_up();
    eventually("space", || admin.can_write());
    alert.run(Action::RunBackup);
    alert.assert_cured(|| admin.row("status /payroll/payroll-probe")["state"] == "current");
}

pub fn deleted_backups_and_their_protection_come_back() {
    let (_cluster, admin) = form(1, "");
    admin.protect_on_disk("--soft-delete 7d");
    admin.ok("site update cloud --soft-delete 0s");
    let alert = admin.sees(AlertCode::ProtectionLowered);
    alert.look_up(Action::ReadAuditLog, "site.update");
    alert.by_hand(Action::RestoreSetting, || admin.all_ok(&["site update cloud --soft-delete 7d"]));

    admin.all_ok(&["policy delete p", "backup delete 1"]);
    alert.assert_cured(|| admin.row("backup list --deleted")["purge_time"].is_string());
    let alert = admin.sees(AlertCode::BackupsDeleted);
    alert.run_with(Action::UndeleteBackups, &[("BACKUP", "1")]);
    alert.assert_cured(|| admin.can_restore("first"));
}

/// Renames the directories of a site without which no job can read it.
fn rename_metadata(admin: &Admin, from: &str, to: &str) {
    for dir in ["commits", "tables", "mirror/commits", "mirror/tables"] {
        fs::rename(admin.path(&format!("vault/{dir}{from}")), admin.path(&format!("vault/{dir}{to}"))).unwrap();
    }
}

pub fn failed_job_is_repeated() {
    let (_cluster, admin) = form(1, "");
    admin.protect_on_disk("");
    rename_metadata(&admin, "", ".away");
    admin.try_ok("repo prune cloud").unwrap_err();
    let alert = admin.sees(AlertCode::JobFailed);
    alert.look_up(Action::ShowJob, "commit");
    rename_metadata(&admin, ".away", "");
    admin.ok("repo prune cloud");
    alert.assert_cured(|| admin.succeeds("status"));
}

pub fn snapshot_schedule_gets_its_quorum() {
    let (mut cluster, admin) = form(3, "");
    admin.ok(&["snapshot", "schedule", "create", "often", "--schedule", "@every 2s", "--keep-last", "1"]);
    eventually("a snapshot", || !snapshots(&admin, "often-").is_empty());
    [2, 3].into_iter().for_each(|node| cluster.node(node).kill().unwrap());
    let alert = admin.sees(AlertCode::SnapshotsFailing);
    let during_outage = format!("often-{}", jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ"));
    alert.by_hand(Action::StartNode, || start(&mut cluster, &[2, 3]));
    admin.ok("cluster status --wait");
    alert.run(Action::ShowSchedule);
    alert.assert_cured(|| snapshots(&admin, "often-").iter().any(|name| *name >= during_outage));
}
