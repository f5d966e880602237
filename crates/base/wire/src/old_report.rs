//! Reads the reports of jobs that release 0.4.0 stored.
//!
//! Their notes are plain sentences, in fields whose numbers are now reserved. Each message here has only those fields.

use prost::Message;
use prost_types::Any;
use types::problem::Problem;

use crate::{JobDetails, v1};

#[derive(Message)]
struct OldRollback {
    #[prost(string, repeated, tag = "4")]
    failures: Vec<String>,
    #[prost(string, repeated, tag = "10")]
    permission_notes: Vec<String>,
}

#[derive(Message)]
struct OldRestore {
    #[prost(string, optional, tag = "6")]
    problem: Option<String>,
    #[prost(string, repeated, tag = "12")]
    failures: Vec<String>,
    #[prost(string, repeated, tag = "13")]
    warnings: Vec<String>,
}

#[derive(Message)]
struct OldRebuild {
    #[prost(string, repeated, tag = "4")]
    warnings: Vec<String>,
}

#[derive(Message)]
struct OldSiteMove {
    #[prost(string, optional, tag = "4")]
    warning: Option<String>,
}

#[derive(Message)]
struct OldVerify {
    #[prost(message, optional, tag = "8")]
    status: Option<OldVerification>,
}

#[derive(Message)]
struct OldVerification {
    #[prost(string, repeated, tag = "7")]
    problems: Vec<String>,
}

/// Returns the stored report of a job, with any notes of release 0.4.0 in the present fields, as opaque problems.
pub fn upgrade_report(report: Any) -> Any {
    let report = upgrade(report, |new: &mut v1::RollbackJob, old: OldRollback| {
        new.failures.extend(old.failures.into_iter().map(note));
        new.permission_notes.extend(old.permission_notes.into_iter().map(note));
    });
    let report = upgrade(report, |new: &mut v1::RestoreJob, old: OldRestore| {
        new.problem = new.problem.take().or(old.problem.map(note));
        new.failures.extend(old.failures.into_iter().map(note));
        new.warnings.extend(old.warnings.into_iter().map(note));
    });
    let report = upgrade(report, |new: &mut v1::RebuildReport, old: OldRebuild| {
        new.warnings.extend(old.warnings.into_iter().map(note));
    });
    let report = upgrade(report, |new: &mut v1::SiteMoveReport, old: OldSiteMove| {
        new.warning = new.warning.take().or(old.warning.map(note));
    });
    upgrade(report, |new: &mut v1::VerifyReport, old: OldVerify| {
        if let Some((new, old)) = new.status.as_mut().zip(old.status) {
            new.problems.extend(old.problems.into_iter().map(note));
        }
    })
}

/// Returns a report unchanged unless it is a `New`.
fn upgrade<New: JobDetails, Old: Message + Default>(report: Any, add: impl FnOnce(&mut New, Old)) -> Any {
    if report.type_url != New::TYPE_URL {
        return report;
    }
    let decoded = (New::decode(report.value.as_slice()), Old::decode(report.value.as_slice()));
    let (Ok(mut new), Ok(old)) = decoded else { return report };
    add(&mut new, old);
    new.pack()
}

fn note(sentence: String) -> v1::Problem {
    Problem::opaque(sentence).into()
}
