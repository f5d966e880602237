//! Alerts about files, those who use them, and notifications.

use std::fs;
use std::path::Path;

use types::problem::Action;
use types::{Change, Create, FileKind, Lin, Name, NewInode};
use wire::{AlertCode, v1};

use super::admin::{Admin, ONE_BLOCK, form, jump_clocks};
use crate::support::{Webhook, write_random};

pub fn quotas_are_raised_or_emptied() {
    let (_cluster, admin) = form(1, "");
    admin.put("first", ONE_BLOCK);
    let file = admin.json("fs stat /payroll/payroll-first");
    let quotas = [
        ("/payroll".to_owned(), Action::RaiseDirectoryQuota),
        (format!("--user {}", file["uid"]), Action::RaiseUserQuota),
        (format!("--group {}", file["gid"]), Action::RaiseGroupQuota),
    ];
    for (quota, raise) in quotas {
        admin.ok(&format!("quota set {quota} --bytes 105000B"));
        let alert = admin.sees(AlertCode::QuotaNearlyFull);
        alert.run(raise);
        alert.assert_cured(|| admin.try_put("small", 10_000));
        admin.all_ok(&["fs rm /payroll/payroll-small", &format!("quota delete {quota}")]);
    }
    admin.ok("quota set /payroll --bytes 105000B");
    let alert = admin.sees(AlertCode::QuotaNearlyFull);
    alert.by_hand(Action::DeleteQuotaFiles, || admin.all_ok(&["fs rm /payroll/payroll-first"]));
    alert.assert_cured(|| admin.try_put("small", 10_000));
}

pub fn export_is_restored_or_deleted() {
    let (_cluster, admin) = form(1, "");
    // The command must quote this name.
    let directory = "/payroll/Ann's payroll";
    admin.ok(&["fs", "mkdir", directory]);
    admin.ok(&["export", "create", "office", directory]);
    admin.ok("snapshot create monday");
    admin.ok(&["fs", "rm", "-r", "--yes", directory]);
    let alert = admin.sees(AlertCode::ExportMissing);
    alert.run(Action::RestoreDirectory);
    alert.assert_cured(|| admin.succeeds("fs --export office ls /"));

    admin.ok(&["fs", "rm", "-r", "--yes", directory]);
    let alert = admin.sees(AlertCode::ExportMissing);
    alert.run(Action::DeleteExport);
    alert.assert_cured(|| admin.rows("export list").is_empty());
}

pub fn encrypted_files_are_rolled_back() {
    let (cluster, admin) = form(1, "");
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../crates/protection/backup/fixtures");
    let invoice = fs::read(fixtures.join("invoice.pdf")).unwrap();
    let files = Vec::from_iter((0..20).map(|number| admin.path(&format!("payroll-{number}.pdf"))));
    let put = format!("fs put {} /payroll", files.join(" "));
    files.iter().for_each(|file| fs::write(file, &invoice).unwrap());
    admin.all_ok(&["export create office /payroll", &put, "snapshot create monday"]);
    files.iter().for_each(|file| write_random(&cluster.path(file), 4096));
    admin.ok(&put);

    let alert = admin.sees(AlertCode::RansomwareSuspected);
    alert.run(Action::RollBack);
    // The dismissal is refused while any file still looks encrypted.
    alert.run(Action::DismissAlert);
    alert.assert_cured(|| admin.bytes("fs cat /payroll/payroll-7.pdf") == invoice);
}

/// Creates enough files to overflow a file audit of 1 MiB, in new directories below `/payroll/NAME`.
fn flood_audit(admin: &Admin, name: &str) {
    // Long paths that share no prefix with their predecessors fill the audit with few events.
    let directories = ["x", "y"].map(|letter| {
        let path = format!("/payroll/{name}{}", format!("/{}", letter.repeat(250)).repeat(4));
        admin.ok(&format!("fs mkdir -p {path}"));
        Lin(admin.json(&format!("fs stat {path}"))["lin"].as_u64().unwrap())
    });
    let create = |number: usize| {
        let name = Name::new(number.to_string()).unwrap();
        Change::Create(Create::new(directories[number % 2], name, NewInode::new(FileKind::File, 0o644)))
    };
    let changes = (0..1400).map(create).collect();
    let results = admin.call(async |client| client.open_session("editor").await?.execute(changes).await);
    assert!(results.unwrap().iter().all(Result::is_ok));
}

pub fn file_audit_is_enlarged() {
    let (_cluster, admin) = form(1, "");
    admin.all_ok(&["export create office /payroll", "audit --files --set-size 1MiB"]);
    flood_audit(&admin, "before");
    let alert = admin.sees(AlertCode::FileAuditShort);
    alert.run(Action::EnlargeFileAudit);
    admin.ok("snapshot create calm");
    flood_audit(&admin, "after");
    alert.assert_cured(|| admin.succeeds("snapshot rollback calm /payroll --changed-by 0 --dry-run"));
}

pub fn certificate_is_renewed_or_revoked() {
    const HOURS: i64 = 360 * 24;
    const WEEK_HOURS: i64 = 7 * 24;
    let (cluster, admin) = form(1, "");
    admin.ok("user create ann --role viewer --output DIR/ann");
    jump_clocks(&cluster, HOURS);
    admin.accept_time(HOURS);
    let expiry = |user| admin.row(&format!("user show {user}"))["expires"].clone();
    let expiring = expiry("ann");
    let alert = admin.sees(AlertCode::CertificateExpiring);
    alert.run_with(Action::RenewUser, &[("DIR", "renewed")]);
    alert.assert_cured(|| expiry("ann") != expiring);

    admin.ok("user create brief --role viewer --valid-for 8d");
    let ending = expiry("brief");
    jump_clocks(&cluster, WEEK_HOURS);
    admin.accept_time(HOURS + WEEK_HOURS);
    let alert = admin.is_advised(AlertCode::CertificateExpiring, Action::ExtendAccount);
    alert.run(Action::ExtendAccount);
    alert.run_with(Action::RenewUser, &[("DIR", "extended")]);
    alert.assert_cured(|| expiry("brief").as_str() > ending.as_str());

    admin.ok("user create guest --role viewer --valid-for 1s");
    let alert = admin.is_advised(AlertCode::CertificateExpiring, Action::ExtendAccount);
    alert.run(Action::RevokeUser);
    alert.assert_cured(|| admin.row("user show guest")["revoked"] == true);
}

pub fn notification_gets_its_server_back() {
    let (_cluster, admin) = form(1, "");
    let webhook = Webhook::subscribe(&admin, "hook");
    webhook.answer_with(503);
    admin.ok("pool set default --replicas 2");
    let alert = admin.sees(AlertCode::NotificationFailing);
    alert.look_up(Action::TestNotification, "503");
    webhook.answer_with(200);
    alert.run(Action::TestNotification);
    alert.assert_cured(|| !webhook.reports("firing", "too_few_nodes").is_empty());
}

pub fn lost_changes() -> AlertCode {
    let (_cluster, admin) = form(1, "");
    let report = v1::ReportLossRequest {
        mount: "laptop:/mnt/payroll".to_owned(),
        conflicts: vec!["/payroll/payroll-first".to_owned()],
        conflict_count: 1,
        ..Default::default()
    };
    admin.call(async |client| client.report_loss(report).await).unwrap();
    let alert = admin.sees(AlertCode::ChangesLost);
    alert.run(Action::DismissAlert);
    admin.ok("status");
    alert.code()
}
