//! The wire forms of a job.

use namespace::{StoreError, View};
use types::{ClusterRole, ErrorKind, Timestamp};
use wire::v1::job_progress::Unit;
use wire::v1::{self, JobState, RestorePhase, restore_job};
use wire::{AlertCode, ErrorCode, Failure, JobDetails as _, JobName};

use super::{Counts, Job, Mode, Report, Scope, Source, Stage};
use crate::standby::Standby;

/// The failed paths that the problems of a job name.
const FAILURES_SHOWN: usize = 5;
/// How long a standby may be behind the repository without an alert.
const LAG_SECONDS_MAX: u64 = 300;

/// Returns a restore job as the API presents all jobs. `now` is the wall clock time.
pub fn get_job(view: &View, id: u64, now: Timestamp) -> Result<Option<v1::Job>, StoreError> {
    view.record::<Job>(&id.to_string())?.map(|stored| describe(view, stored.value, now)).transpose()
}

/// Like [`get_job`], for all restore jobs in no particular order.
pub fn list_jobs(view: &View, now: Timestamp) -> Result<Vec<v1::Job>, StoreError> {
    view.records::<Job>()?.into_iter().map(|stored| describe(view, stored.value, now)).collect()
}

/// Returns the alerts about the role of the cluster.
pub fn alerts(view: &View) -> Result<Vec<v1::Alert>, StoreError> {
    let alert = match view.role()? {
        None => None,
        Some(ClusterRole::Standby { .. }) => {
            view.records::<Job>()?.iter().find_map(|job| lag_alert(&job.value, view.state_time()))
        }
        Some(ClusterRole::Demoting) => Some(AlertCode::ClusterDemoted.alert("", "The cluster is being demoted.")),
        Some(ClusterRole::Demoted) => Some(AlertCode::ClusterDemoted.alert("", "The cluster has been demoted.")),
        Some(ClusterRole::Superseded { site, owner }) => {
            let summary = format!("Cluster {owner} has been promoted, and has taken over site {site}.");
            Some(AlertCode::ClusterSuperseded.alert("", summary))
        }
    };
    Ok(Vec::from_iter(alert))
}

fn lag_alert(job: &Job, now: Timestamp) -> Option<v1::Alert> {
    let caught_up = job.standby.as_ref().filter(|_| job.stage == Stage::Follow)?.caught_up?;
    let summary = format!("The standby was last up to date at {}.", policy::schedule::utc(caught_up));
    let alert = AlertCode::StandbyLagging.alert(&JobName::restore(job.id).to_string(), summary);
    (now.seconds_after(caught_up) > LAG_SECONDS_MAX).then_some(alert)
}

/// Describes the progress of a standby.
fn following(standby: &Standby, now: Timestamp) -> String {
    let Some(served) = standby.served_time() else { return "catching up".to_owned() };
    let verb = if standby.promotion.is_some() { "promoting" } else { "following" };
    let checked = standby.caught_up.map(|time| format!("; up to date {} s ago", now.seconds_after(time)));
    format!("{verb}: the files are as of {} s ago{}", now.seconds_after(served), checked.unwrap_or_default())
}

/// Returns the details of a job, including what an instant recovery has yet to download.
fn details(view: &View, job: Job) -> Result<v1::RestoreJob, StoreError> {
    let mut tiered_bytes = 0;
    if job.scope.is_instant() {
        tiered_bytes = view.tiered_usage()?.get(&job.site.id).map_or(0, |usage| usage.bytes);
    }
    Ok(v1::RestoreJob { tiered_bytes, ..job.into() })
}

fn describe(view: &View, job: Job, now: Timestamp) -> Result<v1::Job, StoreError> {
    let name = JobName::restore(job.id);
    let started = job.started;
    let recall_started = job.recall_started.unwrap_or(started);
    let has_open_failure = job.has_open_failure();
    let error_kind = if job.is_over_quota { ErrorKind::OverQuota } else { ErrorKind::Internal };
    let subject = job.scope.subject();
    let following = job.standby.as_ref().map(|standby| following(standby, now)).unwrap_or_default();
    let details = details(view, job)?;
    let bytes = |counts: Option<v1::RestoreCounts>| counts.unwrap_or_default().bytes;
    let (state, progress) = match details.phase() {
        RestorePhase::Unspecified | RestorePhase::Preparing => {
            (JobState::Running, Some(v1::JobProgress::in_phase("preparing")))
        }
        RestorePhase::Copying => {
            let done = bytes(details.restored);
            let progress = v1::JobProgress::counted("copying", done, bytes(details.total), Unit::Bytes, started, now);
            (JobState::Running, Some(progress))
        }
        RestorePhase::Configuring => (JobState::Running, Some(v1::JobProgress::in_phase("configuring"))),
        RestorePhase::Recalling => {
            let total = bytes(details.restored).max(details.tiered_bytes);
            let done = total - details.tiered_bytes;
            let progress = v1::JobProgress::counted("recalling", done, total, Unit::Bytes, recall_started, now);
            (JobState::Running, Some(progress))
        }
        RestorePhase::Following => (JobState::Running, Some(v1::JobProgress::in_phase(&following))),
        RestorePhase::Finished if details.failed > 0 => (JobState::Partial, None),
        RestorePhase::Finished => (JobState::Succeeded, None),
        RestorePhase::Failed => (JobState::Failed, None),
        RestorePhase::Cancelled => (JobState::Cancelled, None),
    };
    let mut problems = Vec::new();
    if state == JobState::Running || details.incomplete || has_open_failure {
        problems.extend((!details.problem.is_empty()).then(|| details.problem.clone()));
        problems.extend(details.failures.iter().take(FAILURES_SHOWN).cloned());
    }
    if details.incomplete || has_open_failure {
        let what = if details.incomplete { "the recovery is incomplete" } else { "the restore failed" };
        problems.push(format!("{what}: see `holdfast job show {name}`, then run `holdfast job dismiss {name}`"));
    }
    let error = || Failure::new(error_kind, ErrorCode::Job, details.problem.clone()).into();
    Ok(v1::Job {
        name: name.to_string(),
        kind: name.kind,
        subject,
        state: state.into(),
        progress,
        node: None,
        start_time: details.started,
        end_time: details.finished,
        error: (state == JobState::Failed).then(error),
        problems,
        details: Some(details.pack()),
    })
}

impl From<Job> for v1::RestoreJob {
    fn from(job: Job) -> Self {
        let incomplete = job.is_incomplete();
        let waiting = job.problem.clone().or_else(|| thaw_advice(&job)).or_else(|| job.standby.as_ref()?.problem());
        let standby = job.standby.as_ref().map(|standby| v1::StandbyStatus {
            served_time: standby.served_time().map(Into::into),
            caught_up_time: standby.caught_up.map(Into::into),
            unsent_snapshot: standby.unsent.clone().unwrap_or_default(),
        });
        let changes = match (&job.scope, job.differences.clone()) {
            (Scope::Path { destination, mode, .. }, Some(differences)) => {
                let undo_snapshot = job.undo.clone().map(|undo| undo.name).unwrap_or_default();
                Some(differences.describe(destination, *mode == Mode::DryRun, undo_snapshot))
            }
            _ => None,
        };
        let mut total = job.report.restored;
        let mut report = job.report;
        total.add(job.queue.plan.unwrap_or_default().counts);
        report.add(&job.queue.report);
        report.restored.bytes = report.restored.bytes.saturating_add(job.queue.partial_bytes());
        let (phase, problem) = match job.stage {
            Stage::Prepare | Stage::Adopt | Stage::Compare => (RestorePhase::Preparing, waiting),
            Stage::Copy(_) | Stage::Snapshot(_) => (RestorePhase::Copying, waiting),
            Stage::Configure | Stage::Promote => (RestorePhase::Configuring, waiting),
            Stage::Follow => (RestorePhase::Following, waiting),
            Stage::RecallFiles | Stage::RecallRest => (RestorePhase::Recalling, waiting),
            Stage::Finished => (RestorePhase::Finished, None),
            Stage::Failed(reason) => (RestorePhase::Failed, Some(reason)),
            Stage::Cancelled => (RestorePhase::Cancelled, None),
        };
        let source = |Source { policy, epoch, time, .. }| v1::RestoreSource {
            policy,
            backup: epoch.0,
            interval: time.map(Into::into),
        };
        Self {
            id: job.id,
            url: job.site.url,
            scope: Some(job.scope.into()),
            phase: phase.into(),
            problem: problem.unwrap_or_default(),
            sources: job.sources.into_iter().map(source).collect(),
            restored: Some(counts(report.restored)),
            total: Some(counts(total)),
            failed: report.failed,
            damaged: report.damaged,
            bytes_fetched: report.bytes_fetched,
            failures: report.failures.iter().map(ToString::to_string).collect(),
            warnings: job.warnings,
            bytes_by_node: job.bytes_by_node,
            generation: job.site.generation.0,
            started: Some(job.started.into()),
            finished: job.finished.map(Into::into),
            unreadable: report.unreadable,
            archived_objects: job.archived.into_iter().collect(),
            tiered_bytes: 0,
            configuration_time: job.configuration_time.map(Into::into),
            incomplete,
            changes,
            standby,
        }
    }
}

fn thaw_advice(job: &Job) -> Option<String> {
    let what = match job.archived.len() {
        0 => return None,
        Report::ARCHIVED_MAX.. => "everything below objects/".to_owned(),
        _ => format!("those that `holdfast job wait {}` lists", JobName::restore(job.id)),
    };
    Some(format!("files are waiting for archived objects: thaw {what} (S3 restore-object, Azure rehydration)"))
}

impl From<Scope> for restore_job::Scope {
    fn from(scope: Scope) -> Self {
        match scope {
            Scope::Cluster { adopt, instant, at, new_authority, deleted } => Self::Cluster(v1::RecoverCluster {
                adopt,
                instant,
                at: at.map(Into::into),
                has_kit: false,
                new_authority,
                deleted,
            }),
            Scope::Path { backup, interval, path, destination, mode, .. } => Self::Path(v1::RestorePath {
                backup: backup.0,
                interval: interval.map(Into::into),
                path,
                destination,
                overwrite: mode != Mode::Create,
                dry_run: mode == Mode::DryRun,
            }),
        }
    }
}

const fn counts(
    Counts { directories, files, symlinks, special_files, hard_links, bytes }: Counts,
) -> v1::RestoreCounts {
    v1::RestoreCounts { directories, files, symlinks, special_files, hard_links, bytes }
}
