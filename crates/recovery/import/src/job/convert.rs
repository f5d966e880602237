//! The wire forms of a job.

use control::job::shared::{self, SharedJob as _};
use namespace::{StoreError, View};
use restore::Estimate;
use types::problem::{Problem, Remedy, Span, Text};
use types::{ClusterRole, Timestamp, text};
use wire::v1::job_progress::Unit;
use wire::v1::{self, JobState, RestorePhase, restore_job};
use wire::{AlertCode, ErrorCode, JobDetails as _, JobName};

use super::{Counts, End, Job, PathRestore, PathStage, Recovery, Report, Scope, Source, Work};
use crate::standby::Standby;

/// The failed paths that the problems of a job name.
const FAILURES_SHOWN: usize = 5;
/// How long a standby may be behind the repository without an alert.
const LAG_SECONDS_MAX: u64 = 300;

/// Returns the alerts about the role of the cluster. `now` is the wall clock time.
pub fn alerts(view: &View, now: Timestamp) -> Result<Vec<v1::Alert>, StoreError> {
    let alert = match view.role()? {
        None => return Ok(Vec::new()),
        Some(ClusterRole::Standby { .. }) => {
            let jobs = control::job::open_values::<Job>(view, JobName::RESTORE)?;
            let summary = |job: &Job| Some(text!("This cluster is a standby, {}.", following(job.standby()?, now)));
            let standby = jobs.iter().find_map(summary).map(|summary| AlertCode::ClusterStandby.alert("", summary));
            let lagging = jobs.iter().filter_map(|job| lag_alert(job, view.state_time()));
            return Ok(lagging.chain(standby).collect());
        }
        Some(ClusterRole::Testing { .. }) => {
            AlertCode::StandbyTesting.alert("", "This standby is under test, and has stopped following.")
        }
        Some(ClusterRole::Demoting) => AlertCode::ClusterDemoted.alert("", "The cluster is being demoted."),
        Some(ClusterRole::Demoted) => AlertCode::ClusterDemoted.alert("", "The cluster has been demoted."),
        Some(ClusterRole::Superseded { site, owner }) => {
            let summary = text!(
                "Another cluster has been promoted, and has taken over site {}. Its ID is {}.",
                Span::site(site),
                Span::value(owner),
            );
            AlertCode::ClusterSuperseded.alert("", summary)
        }
    };
    Ok(vec![alert])
}

fn lag_alert(job: &Job, now: Timestamp) -> Option<v1::Alert> {
    let standby = job.standby().filter(|_| job.work() == Work::Follow)?;
    // After a test or a move, the standby may never get to read the repository.
    let is_stuck = job.problem.is_some() || standby.damage.is_some();
    let caught_up = standby.caught_up.or(standby.served.time().filter(|_| is_stuck));
    let overdue = caught_up.filter(|time| now.seconds_after(*time) > LAG_SECONDS_MAX);
    let summary = match (&standby.obstacle, overdue.map(Span::time)) {
        (Some(obstacle), None) => text!("The standby is behind: {}.", Span::detail(obstacle)),
        (Some(obstacle), Some(time)) => {
            text!("The standby was last up to date at {}: {}.", time, Span::detail(obstacle))
        }
        (None, time) => text!("The standby was last up to date at {}.", time?),
    };
    Some(AlertCode::StandbyLagging.alert(&JobName::restore(job.id).to_string(), summary))
}

/// Describes the progress of a standby.
fn following(standby: &Standby, now: Timestamp) -> Text {
    let Some(served) = standby.served.time() else { return "catching up".into() };
    let verb = if standby.role().promotion().is_some() { "promoting" } else { "following" };
    let checked = standby.caught_up.map(|time| text!("; up to date {} s ago", now.seconds_after(time)));
    text!("{}: the files are as of {} s ago{}", verb, now.seconds_after(served), checked.unwrap_or_default())
}

/// Adds the progress and the details of a restore to a job from [`control::job`], and leaves other kinds as they are. `now` is
/// the wall clock time.
pub fn describe(view: &View, listed: &mut v1::Job, now: Timestamp) -> Result<(), StoreError> {
    let name = listed.name.parse().ok().filter(|name: &JobName| name.kind == JobName::RESTORE);
    let Some(name) = name else { return Ok(()) };
    let Some(job) = shared::value::<Job>(view, name.number)? else { return Ok(()) };
    let mut details = v1::RestoreJob { started: listed.start_time, finished: listed.end_time, ..job.clone().into() };
    if job.recalls() {
        details.tiered_bytes = view.tiered_usage()?.get(&job.site.id).map_or(0, |usage| usage.bytes);
    }
    listed.node = None;
    let failures = details.failures.iter().take(FAILURES_SHOWN).cloned();
    if listed.state() == JobState::Running {
        let started = listed.start_time.and_then(|time| time.try_into().ok()).unwrap_or(now);
        listed.progress = Some(progress(&job, &details, started, now));
        listed.problems = details.problem.clone().into_iter().chain(failures).collect();
    } else if !listed.problems.is_empty() {
        details.incomplete =
            job.scope.is_recovery() && (job.must_finish() || job.is_repetition() || details.failed > 0);
        listed.problems.splice(1..1, failures);
        if let Some(advice) = listed.problems.last_mut() {
            let kept = Text::from("the backups that it needs are kept until it succeeds or is dismissed")
                .remedy(Remedy::dismiss_job(&name));
            *advice = coded(Problem::join([remedy(&job, &details), kept], "; "));
        }
    }
    if listed.state() == JobState::Cancelled {
        details.set_phase(RestorePhase::Cancelled);
        details.problem = None;
        details.archived_objects.clear();
    }
    listed.details = Some(details.pack());
    Ok(())
}

/// Says how to complete a job that has failed in whole or in part.
fn remedy(job: &Job, details: &v1::RestoreJob) -> Problem {
    let incomplete =
        |what: Text| text!("the recovery is incomplete: {}", what).remedy(Remedy::show_job(JobName::restore(job.id)));
    match job.scope {
        Scope::Path(PathRestore { stage: PathStage::Create, .. }) if job.lin_offset.is_some() => {
            Text::from("run it again from the same backup, after checking with a dry run what that replaces")
                .remedy(Remedy::restore_over_path())
        }
        Scope::Path(_) => "run it again from the same backup".into(),
        _ if !details.incomplete => "run it again".into(),
        _ if job.is_finished() && details.failed == job.omissions.len() as u64 => {
            incomplete(Text::from("fetch the missing files as the job says, and then dismiss it"))
        }
        _ if job.is_repeatable() => {
            incomplete(Text::from("fetch what has become readable")).remedy(Remedy::repeat_recovery())
        }
        _ => incomplete(Text::from("fetch what has become readable"))
            .with_remedies([Remedy::restore_path(), Remedy::restore_path_as_of()]),
    }
}

fn progress(job: &Job, details: &v1::RestoreJob, started: Timestamp, now: Timestamp) -> v1::JobProgress {
    let restored = details.restored.unwrap_or_default().bytes;
    match (details.phase(), &job.scope) {
        (RestorePhase::Preparing, _) => v1::JobProgress::in_phase("preparing"),
        (RestorePhase::Copying, _) => {
            let total = details.total.unwrap_or_default().bytes;
            v1::JobProgress::counted("copying", restored, total, Unit::Bytes, started, now)
        }
        (RestorePhase::Testing, _) => v1::JobProgress::in_phase("testing"),
        (RestorePhase::Configuring, _) => v1::JobProgress::in_phase("configuring"),
        (RestorePhase::Recalling, Scope::Cluster(recovery)) => {
            let total = restored.max(details.tiered_bytes);
            let since = recovery.recall_started.unwrap_or(started);
            v1::JobProgress::counted("recalling", total - details.tiered_bytes, total, Unit::Bytes, since, now)
        }
        (RestorePhase::Following, Scope::Standby(standby)) => {
            v1::JobProgress::in_phase(&following(standby, now).to_string())
        }
        _ => v1::JobProgress::in_phase("finishing"),
    }
}

/// The result lacks what only [`describe`] knows.
/// Converts a note, which gets the code of restores unless it has its own.
fn coded(note: Problem) -> v1::Problem {
    note.or_code(ErrorCode::Restore).into()
}

impl From<Job> for v1::RestoreJob {
    fn from(job: Job) -> Self {
        let waiting = job.problem.clone().or_else(|| thaw_advice(&job)).or_else(|| job.standby()?.problem());
        let standby = job.standby().map(|standby| v1::StandbyStatus {
            served_time: standby.served.time().map(Into::into),
            caught_up_time: standby.caught_up.map(Into::into),
            unsent_snapshot: standby.unsent().unwrap_or_default().to_owned(),
            test_snapshot: standby.test_snapshot.clone().unwrap_or_default(),
            repository: job.site.repository.to_string(),
        });
        let changes = job.scope.path().and_then(|restore| {
            let undo_snapshot = restore.undo().map(|undo| undo.name.clone()).unwrap_or_default();
            Some(restore.differences.clone()?.describe(&restore.destination, restore.is_dry_run(), undo_snapshot))
        });
        let work = job.work();
        let mut total = job.report.restored;
        let mut report = job.report;
        total.add(job.queue.plan.unwrap_or_default().counts);
        report.add(&job.queue.report);
        report.restored.bytes = report.restored.bytes.saturating_add(job.queue.partial_bytes());
        let (phase, problem) = match (work, job.end) {
            (_, Some(End::Failed(cause))) => (RestorePhase::Failed, Some(cause.reason)),
            (Work::Nothing, _) => (RestorePhase::Finished, None),
            (Work::Prepare | Work::StepDown | Work::Adopt | Work::Compare, _) => (RestorePhase::Preparing, waiting),
            (Work::Copy(_) | Work::Snapshot(_), _) => (RestorePhase::Copying, waiting),
            (Work::Configure | Work::Detach | Work::Revert | Work::Promote | Work::EndTest, _) => {
                (RestorePhase::Configuring, waiting)
            }
            (Work::Follow, _) => (RestorePhase::Following, waiting),
            (Work::Test, _) => (RestorePhase::Testing, None),
            (Work::RecallFiles | Work::RecallRest, _) => (RestorePhase::Recalling, waiting),
        };
        let source = |Source { policy, epoch, time, taken, .. }| v1::RestoreSource {
            policy,
            backup: epoch.0,
            interval: time.map(Into::into),
            snapshot_time: time.or(taken).map(Into::into),
        };
        let estimate = |Estimate { requests, bytes, archived_objects, archived_bytes, milliseconds }| {
            v1::RestoreEstimate { requests, bytes, archived_objects, archived_bytes, milliseconds }
        };
        Self {
            id: job.id,
            url: job.site.url,
            scope: Some(job.scope.request()),
            phase: phase.into(),
            problem: problem.map(coded),
            sources: job.sources.into_iter().map(source).collect(),
            restored: Some(counts(report.restored)),
            total: Some(counts(total)),
            failed: report.failed,
            damaged: report.damaged,
            bytes_fetched: report.bytes_fetched,
            failures: report.failures.iter().map(|failure| coded(failure.explain())).collect(),
            warnings: job.warnings.into_iter().map(coded).collect(),
            bytes_by_node: job.bytes_by_node,
            generation: job.site.generation.0,
            unreadable: report.unreadable,
            archived_objects: job.archived.into_iter().collect(),
            configuration_time: job.configuration_time.map(Into::into),
            changes,
            estimate: job.scope.path().and_then(|restore| restore.estimate).map(estimate),
            standby,
            ..Self::default()
        }
    }
}

fn thaw_advice(job: &Job) -> Option<Problem> {
    let what = match job.archived.len() {
        0 => return None,
        _ if job.download.thaw.is_some() => return Some("files are waiting for archived objects to thaw".into()),
        Report::ARCHIVED_MAX.. => "everything below objects/",
        _ => "those that the job lists while you wait for it",
    };
    let text = text!("files are waiting for archived objects: have the restore thaw them, or thaw {}", what);
    Some(text.remedy(Remedy::thaw_objects()).remedy(Remedy::wait_for_job(JobName::restore(job.id))))
}

impl Scope {
    /// Returns what the job was asked to do, without its progress.
    pub(super) fn request(&self) -> restore_job::Scope {
        match self {
            // A standby is listed as a recovery.
            Self::Standby(_) => restore_job::Scope::Cluster(v1::RecoverCluster {
                adopt: self.adopts(),
                new_authority: self.has_new_authority(),
                ..v1::RecoverCluster::default()
            }),
            &Self::Cluster(Recovery { adopt, instant, at, new_authority, deleted, .. }) => {
                let at = at.map(Into::into);
                let request = v1::RecoverCluster { adopt, instant, at, has_kit: false, new_authority, deleted };
                restore_job::Scope::Cluster(request)
            }
            Self::Path(restore) => restore_job::Scope::Path(v1::RestorePath {
                backup: restore.backup.0,
                interval: restore.interval.map(Into::into),
                path: restore.path.clone(),
                destination: restore.destination.clone(),
                overwrite: restore.overwrites() && !restore.skips_existing,
                skip_existing: restore.skips_existing,
                dry_run: restore.is_dry_run(),
                restore_permissions: restore.restores_permissions,
            }),
        }
    }
}

const fn counts(counts: Counts) -> v1::RestoreCounts {
    let Counts { directories, files, symlinks, special_files, hard_links, bytes } = counts;
    v1::RestoreCounts { directories, files, symlinks, special_files, hard_links, bytes }
}
