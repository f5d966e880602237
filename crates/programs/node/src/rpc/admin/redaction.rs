//! Keeps the names of files from viewers, who may see jobs and alerts but no listings. The path that an admin has given to a
//! job stays, as in the audit log.

use control::job::JobKind as _;
use rollback::Rollback;
use tonic::Request;
use wire::{JobDetails as _, JobName, v1};

/// The kinds of job whose reports and errors name files.
const FILE_KINDS: [&str; 4] = [JobName::RESTORE, JobName::SNAPSHOT_RESTORE, JobName::ACL, Rollback::NAME];
const HIDDEN: &str = "only operators and admins can see the details, which may name files";
/// The start of a backup's warning that names a file.
const UNREADABLE: &str = "cannot read ";

/// What is removed from the responses to one caller.
#[derive(Clone, Copy)]
pub struct Redaction {
    hides_names: bool,
}

impl Redaction {
    pub fn of<T>(request: &Request<T>) -> Self {
        Self { hides_names: !request.extensions().get().is_some_and(|caller| auth::Access::Operator.admits(caller)) }
    }

    pub fn job(self, mut job: v1::Job) -> v1::Job {
        if let Some(backup) = job.unpack().filter(|_| self.hides_names) {
            job.details = Some(self.backup(backup).pack());
        }
        if !self.hides_names || !FILE_KINDS.contains(&job.kind.as_str()) {
            return job;
        }
        hide_all(&mut job.problems);
        if let Some(error) = &mut job.error {
            hide(&mut error.message);
            error.fields.clear();
        }
        let restore = job.unpack().map(|report| restore(report).pack());
        job.details = restore.or_else(|| job.unpack().map(|report| rollback(report).pack()));
        job
    }

    pub fn backup(self, mut job: v1::BackupJob) -> v1::BackupJob {
        job.totals.iter_mut().for_each(|totals| self.backup_warnings(&mut totals.warnings));
        job
    }

    pub fn backup_warnings(self, warnings: &mut Vec<String>) {
        for warning in warnings.iter_mut().filter(|warning| self.hides_names && warning.starts_with(UNREADABLE)) {
            *warning = format!("some files could not be read: {HIDDEN}");
        }
        warnings.dedup();
    }

    pub fn alert(self, alert: v1::Alert) -> v1::Alert {
        if self.hides_names { alert.for_viewer() } else { alert }
    }
}

fn restore(mut report: v1::RestoreJob) -> v1::RestoreJob {
    hide(&mut report.problem);
    hide_all(&mut report.warnings);
    report.failures.clear();
    report.changes.iter_mut().for_each(|changes| changes.listed.clear());
    report
}

fn rollback(mut report: v1::RollbackJob) -> v1::RollbackJob {
    report.failures.clear();
    report.left_paths.clear();
    report.permission_notes.clear();
    report.changes.iter_mut().for_each(|changes| changes.listed.clear());
    report
}

fn hide(text: &mut String) {
    if !text.is_empty() {
        HIDDEN.clone_into(text);
    }
}

fn hide_all(texts: &mut Vec<String>) {
    texts.truncate(1);
    texts.iter_mut().for_each(hide);
}
