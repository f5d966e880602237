//! Keeps the names of files from viewers, who may see jobs, alerts and the status but no listings.
//!
//! It fails closed. A job's details are left out unless their type is listed here, and each message is taken apart field by field,
//! so a new field does not compile until someone has decided whether it can name a file. Errors and warnings are redacted for all
//! methods at once, through [`types::problem::HidesFileNames`].

use tonic::Request;
use types::problem::Text;
use wire::{ErrorCode, JobDetails as _, v1};

/// What is removed from the responses to one caller.
#[derive(Clone, Copy)]
pub struct Redaction {
    hides_names: bool,
}

impl Redaction {
    pub fn of<T>(request: &Request<T>) -> Self {
        Self { hides_names: !request.extensions().get().is_some_and(|caller| auth::Access::Operator.admits(caller)) }
    }

    fn apply<T>(self, message: T, redact: fn(T) -> T) -> T {
        if self.hides_names { redact(message) } else { message }
    }

    /// Returns whether the caller is a viewer.
    pub const fn hides_names(self) -> bool {
        self.hides_names
    }

    pub fn snapshot(self, message: v1::Snapshot) -> v1::Snapshot {
        self.apply(message, snapshot)
    }

    pub fn job(self, message: v1::Job) -> v1::Job {
        self.apply(message, job)
    }

    pub fn backup(self, message: v1::BackupJob) -> v1::BackupJob {
        self.apply(message, backup)
    }

    pub fn schedules(self, message: v1::ScheduleStatusResponse) -> v1::ScheduleStatusResponse {
        self.apply(message, schedules)
    }

    pub fn verification(self, message: v1::SiteVerification) -> v1::SiteVerification {
        self.apply(message, verification)
    }

    pub fn tiering(self, message: v1::TieringStatus) -> v1::TieringStatus {
        self.apply(message, |v1::TieringStatus { sites, problems }| {
            let problems = problems.into_iter().map(|(subject, problem)| (subject, note(problem))).collect();
            v1::TieringStatus { sites, problems }
        })
    }

    pub fn status(self, message: v1::ClusterStatus) -> v1::ClusterStatus {
        self.apply(message, cluster_status)
    }

    pub fn alert(self, alert: v1::Alert) -> v1::Alert {
        if self.hides_names { alert.for_viewer() } else { alert }
    }
}

/// Rebuilds a message, and names all its fields: those that it keeps, and those that it replaces.
macro_rules! rebuild {
    ($message:expr => $name:ident { $($kept:ident),* $(; $($field:ident: $redact:expr),+)? }) => {{
        let v1::$name { $($kept,)* $($($field,)+)? } = $message;
        v1::$name { $($kept,)* $($($field: $redact($field),)+)? }
    }};
}

/// The nodes report the same errors that the alerts quote, so those are hidden in both places.
fn cluster_status(mut status: v1::ClusterStatus) -> v1::ClusterStatus {
    status.alerts = status.alerts.iter().map(v1::Alert::for_viewer).collect();
    for node in &mut status.nodes {
        let errors = node.tasks.iter_mut().map(|task| &mut task.last_error);
        for error in errors.chain([&mut node.metadata_damage]) {
            *error = detail(std::mem::take(error));
        }
    }
    status
}

/// An empty path would read as the whole cluster.
fn snapshot(snapshot: v1::Snapshot) -> v1::Snapshot {
    let redact_root = |root| rebuild!(root => SnapshotRoot { lin; path: |_| "/…".into() });
    rebuild!(snapshot => Snapshot { id, name, revision, created, state, pins, locked_until; root: each(redact_root) })
}

fn job(mut job: v1::Job) -> v1::Job {
    job.subject = Text::from(job.typed_subject()).for_viewer().to_string();
    let details = job.unpack().map(|report| backup(report).pack());
    let details = details.or_else(|| Some(restore(job.unpack()?).pack()));
    let details = details.or_else(|| Some(rollback(job.unpack()?).pack()));
    let details = details.or_else(|| Some(verify(job.unpack()?).pack()));
    let details = details.or_else(|| Some(prune(job.unpack()?).pack()));
    job.details = details.or_else(|| Some(scrub(job.unpack()?).pack()));
    rebuild!(job => Job {
        name, kind, subject, state, progress, node, start_time, end_time, details; problems: notes, error: each(error_of)
    })
}

fn backup(job: v1::BackupJob) -> v1::BackupJob {
    let redact_totals = |totals| {
        rebuild!(totals => JobTotals {
            lins_nominated, lins_changed, bytes_plain, bytes_uploaded, objects, units_done, units, bytes_by_node, lins_in_set,
            files_unreadable, expired; warnings: notes
        })
    };
    let redact_phase = |v1::JobPhase { phase }| match phase {
        Some(v1::job_phase::Phase::Failed(reason)) => {
            v1::JobPhase { phase: Some(v1::job_phase::Phase::Failed(note(reason))) }
        }
        phase => v1::JobPhase { phase },
    };
    rebuild!(job => BackupJob {
        id, policy, site, set, epoch, fence, coordinator, takeovers, snapshot, base, base_snapshot, started, finished,
        accept_shrunk, first_snapshot; definition: each(blank), phase: each(redact_phase), totals: each(redact_totals)
    })
}

fn restore(report: v1::RestoreJob) -> v1::RestoreJob {
    let redact_scope = |scope| match scope {
        v1::restore_job::Scope::Path(request) => v1::restore_job::Scope::Path(rebuild!(request => RestorePath {
            backup, interval, overwrite, skip_existing, dry_run, restore_permissions; path: blank, destination: blank
        })),
        cluster @ v1::restore_job::Scope::Cluster(_) => cluster,
    };
    rebuild!(report => RestoreJob {
        id, url, phase, sources, restored, total, failed, damaged, bytes_by_node, generation, started, finished, unreadable,
        archived_objects, tiered_bytes, configuration_time, incomplete, bytes_fetched, standby, estimate;
        scope: each(redact_scope), problem: each(note), failures: blank, warnings: notes, changes: each(in_place)
    })
}

fn rollback(report: v1::RollbackJob) -> v1::RollbackJob {
    rebuild!(report => RollbackJob {
        snapshot, failed, changed_by, left, restore_permissions;
        changes: each(in_place), failures: blank, left_paths: blank, reattached: blank, common_path: blank, permission_notes: blank
    })
}

fn in_place(changes: v1::InPlaceChanges) -> v1::InPlaceChanges {
    rebuild!(changes => InPlaceChanges { dry_run, undo_snapshot, added, removed, modified, was_missing; path: blank, listed: blank })
}

fn verify(report: v1::VerifyReport) -> v1::VerifyReport {
    rebuild!(report => VerifyReport {
        objects, bytes, objects_read, bytes_read, objects_archived, findings_total; findings: blank, status: each(verification)
    })
}

fn verification(status: v1::SiteVerification) -> v1::SiteVerification {
    let redact_drill = |drill| rebuild!(drill => Drill { time, paths, bytes; failure: each(detail) });
    rebuild!(status => SiteVerification {
        site, interval, read_data, verified, data_read, next_run, lost_objects, damaged_files_total, drills_passed, drills_failed,
        pass_duration, accepts_presence, archived_objects, locked_until, lock_mode;
        problems: notes, damaged_files: blank, drill: each(redact_drill)
    })
}

fn prune(report: v1::PruneReport) -> v1::PruneReport {
    rebuild!(report => PruneReport {
        backups, bytes_live, unused, repacked, bytes_uploaded, bytes_downloaded, deleted, waiting, deferred, dry_run, grace,
        soft_deleted, next_purge_time, versioned; deferral: blank
    })
}

fn scrub(report: v1::ScrubReport) -> v1::ScrubReport {
    let of_node = |scrub| rebuild!(scrub => NodeScrub { node, blocks, bytes, metadata_bytes, damaged, missing, repaired, finished; problems: all(detail) });
    rebuild!(report => ScrubReport { lost_blocks, queued_replicas; nodes: all(of_node) })
}

fn schedules(response: v1::ScheduleStatusResponse) -> v1::ScheduleStatusResponse {
    let status = |status| {
        rebuild!(status => ScheduleStatus {
            name, schedule, health, last_success, next_run, consecutive_failures, running_job; problem: each(note), warnings: notes
        })
    };
    let exposure = |exposure| {
        rebuild!(exposure => Exposure {
            policy, site, continuous, recovery_point, changed, age, files, bytes, truncated; problem: each(note)
        })
    };
    rebuild!(response => ScheduleStatusResponse { ; policies: all(status), snapshot_schedules: all(status), exposures: all(exposure) })
}

/// Replaces a text of unknown content by a placeholder, unless it is empty.
fn detail(text: String) -> String {
    Text::from(text).for_viewer().to_string()
}

fn note(problem: v1::Problem) -> v1::Problem {
    ErrorCode::redacted(&problem.into()).into()
}

/// Notes that differ only in their paths become one.
fn notes(problems: Vec<v1::Problem>) -> Vec<v1::Problem> {
    let mut shown = Vec::from_iter(problems.into_iter().map(note));
    shown.dedup();
    shown
}

fn error_of(error: v1::Error) -> v1::Error {
    wire::Failure::try_from(error).map(|failure| failure.for_viewer().into()).unwrap_or_default()
}

fn blank<T: Default>(_: T) -> T {
    T::default()
}

fn each<T>(redact: impl FnOnce(T) -> T) -> impl FnOnce(Option<T>) -> Option<T> {
    |field| field.map(redact)
}

fn all<T>(redact: impl FnMut(T) -> T) -> impl FnOnce(Vec<T>) -> Vec<T> {
    |field| field.into_iter().map(redact).collect()
}

#[cfg(test)]
mod tests {
    use types::problem::{Remedy, Span};
    use types::{ErrorKind, text};

    use super::*;

    const VIEWER: Redaction = Redaction { hides_names: true };
    const PATH: &str = "/hr/salaries";

    /// Returns notes that name the file as a typed path, in a string of unknown content, and in a remedy.
    fn telling_notes() -> Vec<v1::Problem> {
        let typed = text!("{} is lost on {}", Span::path(PATH), Span::node("nas1"));
        vec![typed.remedy(Remedy::protect_parent(PATH)).into(), ErrorCode::Restore.problem(PATH.to_owned()).into()]
    }

    /// Returns whether the job names the file, even within its encoded details.
    fn names_file(job: &v1::Job) -> bool {
        let in_details = job.details.iter().any(|details| String::from_utf8_lossy(&details.value).contains("salaries"));
        in_details || format!("{job:?}").contains("salaries")
    }

    #[test]
    fn viewer_sees_no_file_name_in_a_job_of_any_kind_or_report() {
        let note = || telling_notes().pop();
        let changes = Some(v1::InPlaceChanges { path: PATH.into(), listed: vec![PATH.into()], ..Default::default() });
        let request = v1::RestorePath { path: PATH.into(), destination: PATH.into(), ..Default::default() };
        let damaged_files = vec![v1::DamagedFile { path: PATH.into(), ..Default::default() }];
        let reports = [
            v1::BackupJob {
                definition: Some(v1::SetDefinition { paths: vec![PATH.into()], ..Default::default() }),
                phase: Some(v1::JobPhase { phase: note().map(v1::job_phase::Phase::Failed) }),
                totals: Some(v1::JobTotals { warnings: telling_notes(), ..Default::default() }),
                ..Default::default()
            }
            .pack(),
            v1::RestoreJob {
                scope: Some(v1::restore_job::Scope::Path(request)),
                problem: note(),
                failures: telling_notes(),
                warnings: telling_notes(),
                changes: changes.clone(),
                ..Default::default()
            }
            .pack(),
            v1::RollbackJob { changes, reattached: vec![PATH.into()], common_path: PATH.into(), ..Default::default() }
                .pack(),
            v1::VerifyReport {
                status: Some(v1::SiteVerification { damaged_files, ..Default::default() }),
                ..Default::default()
            }
            .pack(),
            // This type is not listed, like one that is added later.
            v1::MoveReport { damage: PATH.into(), ..Default::default() }.pack(),
        ];
        for report in reports {
            let error = wire::Failure::new(ErrorKind::Internal, ErrorCode::Job, PATH.to_owned()).with("name", PATH);
            let job = v1::Job {
                kind: "added-later".to_owned(),
                subject: PATH.to_owned(),
                error: Some(error.into()),
                problems: telling_notes(),
                details: Some(report),
                ..v1::Job::default()
            };
            assert_eq!(Redaction { hides_names: false }.job(job.clone()), job);
            let seen = VIEWER.job(job);
            assert!(!names_file(&seen) && format!("{seen:?}").contains("nas1"), "{seen:?}");
        }
    }

    #[test]
    fn viewer_sees_no_file_name_in_the_errors_that_a_node_reports() {
        let task = v1::TaskStatus { name: "homes".to_owned(), last_error: PATH.to_owned(), ..Default::default() };
        let failing = v1::NodeStatus { tasks: vec![task], metadata_damage: PATH.to_owned(), ..Default::default() };
        let alerts = vec![wire::AlertCode::TaskFailing.alert("nas1", Span::detail(PATH))];
        let nodes = vec![failing, v1::NodeStatus::default()];
        let seen = VIEWER.status(v1::ClusterStatus { nodes, alerts, ..Default::default() });
        let shown = format!("{seen:?}");
        assert!(!shown.contains("salaries") && shown.contains("homes"), "{shown}");
        assert_eq!(Vec::from_iter(seen.nodes.iter().map(|node| node.metadata_damage.is_empty())), [false, true]);
    }

    #[test]
    fn viewer_sees_the_policy_of_a_backup() {
        let job = v1::Job { kind: "backup".to_owned(), subject: "nightly".to_owned(), ..v1::Job::default() };
        assert_eq!(VIEWER.job(job).subject, "nightly");
    }

    #[test]
    fn viewer_sees_no_file_name_in_the_status_of_a_policy() {
        let status =
            v1::ScheduleStatus { problem: telling_notes().pop(), warnings: telling_notes(), ..Default::default() };
        let exposures = vec![v1::Exposure { problem: telling_notes().pop(), ..Default::default() }];
        let response =
            v1::ScheduleStatusResponse { policies: vec![status.clone()], snapshot_schedules: vec![status], exposures };
        let seen = format!("{:?}", VIEWER.schedules(response));
        assert!(!seen.contains("salaries") && seen.contains("nas1"), "{seen}");
    }
}
