//! Jobs as text and JSON.

use client::printable;
use serde_json::{Value, json};
use types::Site;
use wire::v1;
use wire::v1::job_progress::Unit;

use crate::commands::protection::backup;
use crate::commands::protection::policy::site_name;
use crate::commands::recovery::import;
use crate::ui::{problem, row, text};

/// Headings for [`cells`].
pub const HEADINGS: [&str; 6] = ["JOB", "SUBJECT", "STATE", "STARTED", "DURATION", "DETAILS"];

pub fn cells(job: &v1::Job, sites: &[Site]) -> Vec<String> {
    let error = job.error.as_ref().map(problem::line);
    let details: Vec<_> = job.progress.iter().map(progress).chain(counts(job, sites)).chain(error).collect();
    let started = text::time_of(job.start_time).map(text::time).unwrap_or_default();
    let subject = printable(job.subject.as_bytes());
    row![job.name, subject, job.state_name(), started, text::or_dash(duration(job)), details.join("; ")]
}

/// Describes a job in one line.
pub fn status_line(job: &v1::Job) -> String {
    let state = match (&job.progress, duration(job)) {
        (Some(current), _) => progress(current),
        (None, Some(duration)) => format!("{} after {duration}", job.state_name()),
        (None, None) => job.state_name().to_owned(),
    };
    format!("job {} ({}): {state}", job.name, printable(job.subject.as_bytes()))
}

/// Describes a job in full.
pub fn details(job: &v1::Job, sites: &[Site], cluster: &v1::ClusterStatus) -> String {
    let node = job.node.filter(|_| !job.has_ended()).map(|node| format!(", on node {}", cluster.node_name(node)));
    let started = text::time_of(job.start_time).map(text::time).unwrap_or_default();
    let mut lines = vec![status_line(job), format!("started {started}{}", node.unwrap_or_default())];
    lines.extend(counts(job, sites));
    let mut notes = Vec::from_iter(job.problems.iter().map(problem::worded));
    if notes.is_empty() {
        notes.extend(job.error.iter().map(problem::worded));
    }
    let of_backup = job.unpack::<v1::BackupJob>().and_then(|backup| Some(backup.totals?.warnings));
    let warnings = of_backup.or_else(|| job.unpack::<v1::RestoreJob>().map(|restore| restore.warnings));
    notes.extend(warnings.into_iter().flatten().map(|warning| format!("warning: {}", problem::worded(warning))));
    lines.extend(notes.iter().flat_map(|note| note.lines()).map(str::to_owned));
    lines.join("\n  ")
}

/// Returns the fields that all jobs have, and those of a backup or a restore.
pub fn value(job: &v1::Job, sites: &[Site]) -> Value {
    let progress = job.progress.as_ref().map(|progress| {
        let unit = if progress.unit() == Unit::WorkUnits { "work_units" } else { "bytes" };
        json!({
            "done": progress.done,
            "total": Some(progress.total).filter(|total| *total > 0),
            "unit": unit,
            "seconds_left": progress.time_left.map(|left| left.seconds),
        })
    });
    let common = json!({
        "job": job.name,
        "kind": job.kind,
        "subject": job.subject,
        "state": job.state_name(),
        "phase": job.progress.as_ref().map_or(job.state_name(), |progress| progress.phase.as_str()),
        "progress": progress,
        "node": job.node,
        "started": text::exact_time_of(job.start_time),
        "finished": text::exact_time_of(job.end_time),
        "reason": job.error.as_ref().map(|error| &error.message),
        "error": job.error.as_ref().map(problem::value),
        "problems": problem::values(&job.problems),
    });
    let of_backup = backup::details(job).map(|backup| backup::value(&backup, &job.subject, sites));
    let own = of_backup.or_else(|| job.unpack().as_ref().map(import::value));
    text::merged(own.unwrap_or_else(|| json!({})), common)
}

fn progress(progress: &v1::JobProgress) -> String {
    let v1::JobProgress { phase, done, total, time_left, .. } = progress;
    let amount = match progress.unit() {
        _ if *total == 0 => String::new(),
        Unit::WorkUnits => format!(", {done} of {total} work units"),
        Unit::Bytes | Unit::Unspecified => format!(", {} of {}", text::bytes(*done), text::bytes(*total)),
    };
    let left = time_left.map(|left| format!(", {:#} left", jiff::SignedDuration::from_secs(left.seconds)));
    format!("{phase}{amount}{}", left.unwrap_or_default())
}

/// Describes what a backup or a restore has done so far.
fn counts(job: &v1::Job, sites: &[Site]) -> Option<String> {
    let Some(backup) = backup::details(job) else { return job.unpack().as_ref().map(import::counts) };
    Some(format!("backup {} at site {}: {}", backup.epoch, site_name(backup.site, sites), backup::counts(&backup)))
}

fn duration(job: &v1::Job) -> Option<String> {
    Some(text::between(text::time_of(job.start_time)?, text::time_of(job.end_time)?))
}

#[cfg(test)]
mod tests {
    use types::{ErrorKind, Timestamp};
    use wire::v1::JobState;
    use wire::{ErrorCode, Failure};

    use super::*;

    #[test]
    fn details_show_time_left_and_node_or_else_the_reason() {
        let at = |seconds| Timestamp { seconds, nanoseconds: 0 };
        let node = Some(v1::Node { id: 4, name: "nas".to_owned(), ..Default::default() });
        let cluster =
            v1::ClusterStatus { nodes: vec![v1::NodeStatus { node, ..Default::default() }], ..Default::default() };
        let running = v1::Job {
            name: "prune-3".to_owned(),
            subject: "cloud".to_owned(),
            state: JobState::Running.into(),
            progress: Some(v1::JobProgress::counted("repacking", 100, 400, Unit::Bytes, at(0), at(30))),
            node: Some(4),
            start_time: Some(at(0).into()),
            ..v1::Job::default()
        };
        assert_eq!(
            details(&running, &[], &cluster),
            "job prune-3 (cloud): repacking, 100 B of 400 B, 1m 30s left\n  started 1970-01-01T00:00:00Z, on node nas"
        );
        let failed = v1::Job {
            state: JobState::Failed.into(),
            progress: None,
            end_time: Some(at(5).into()),
            error: Some(Failure::new(ErrorKind::NotFound, ErrorCode::Site, "the mount is gone").into()),
            ..running
        };
        assert_eq!(
            details(&failed, &[], &cluster),
            "job prune-3 (cloud): failed after 5.0 s\n  started 1970-01-01T00:00:00Z\n  the mount is gone"
        );
    }

    #[test]
    fn list_shows_why_a_job_has_failed() {
        let error = Some(Failure::new(ErrorKind::NotFound, ErrorCode::Site, "the mount\nis gone").into());
        let failed =
            v1::Job { name: "prune-3".to_owned(), state: JobState::Failed.into(), error, ..v1::Job::default() };
        assert_eq!(cells(&failed, &[]).last().unwrap(), r"the mount\nis gone");
    }
}
