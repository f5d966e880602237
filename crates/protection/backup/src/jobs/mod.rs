//! The kinds of job that work on a repository, and how backups appear among them.

use control::job::JobKind as _;
use namespace::{StoreError, View};
use policy::Timetable;
use types::{ErrorKind, Job, JobPhase, Policy, Timestamp};
use wire::v1::JobState;
use wire::v1::job_progress::Unit;
use wire::{ErrorCode, Failure, JobDetails as _, JobName, v1};

pub use crate::prune::Prune;
pub use crate::rebuild::{Rebuild, RebuildKeys, Rebuilder};
use crate::sites::Move;
use crate::sites::bandwidth::timetable;
pub use crate::verify::Verify;

/// Returns backup jobs as the API presents all jobs. `now` is the wall clock time.
pub fn describe_backups(view: &View, jobs: Vec<Job>, now: Timestamp) -> Result<Vec<v1::Job>, StoreError> {
    let policies = view.policies()?;
    Ok(jobs.into_iter().map(|job| describe(job, &policies, now)).collect())
}

/// Makes the progress of a job show that its site's bandwidth timetable has paused it.
pub fn describe_pause(view: &View, job: &mut v1::Job, now: Timestamp) {
    let site = match job.progress.as_ref().map(|_| job.kind.as_str()) {
        Some(JobName::BACKUP) => job.unpack::<v1::BackupJob>().and_then(|job| view.site(types::SiteId(job.site)).ok()),
        Some(Prune::NAME | Verify::NAME | Rebuild::NAME | Move::NAME) => view.site_by_name(&job.subject).ok(),
        _ => None,
    };
    let paused = site.map(|site| timetable(&site.settings)).filter(|limits| limits.limit_at(now) == Timetable::PAUSE);
    if let Some((limits, progress)) = paused.zip(job.progress.as_mut()) {
        progress.phase.push_str(" (paused by the bandwidth limit)");
        let pause = limits.seconds_for(1, now);
        progress.time_left.take_if(|left| pause.is_none_or(|pause| left.seconds.unsigned_abs() + 1 < pause));
    }
}

fn describe(job: Job, policies: &[Policy], now: Timestamp) -> v1::Job {
    let policy = policies.iter().find(|policy| policy.id == job.policy);
    let mut described = v1::Job {
        name: JobName::backup(job.id).to_string(),
        kind: JobName::BACKUP.to_owned(),
        subject: policy.map_or_else(|| format!("(deleted, {})", job.policy), |policy| policy.spec.name.clone()),
        node: Some(job.coordinator.0),
        start_time: Some(job.started.into()),
        end_time: job.finished.map(Into::into),
        ..v1::Job::default()
    };
    let phase = job.phase_name();
    let state = match &job.phase {
        JobPhase::Packing => {
            let totals = &job.totals;
            let mut progress =
                v1::JobProgress::counted(phase, totals.units_done, totals.units, Unit::WorkUnits, job.started, now);
            if let Some(end) = totals.expected_end.filter(|end| *end > now) {
                progress.time_left = Some(wire::seconds_message(end.seconds_after(now)));
            }
            described.progress = Some(progress);
            JobState::Running
        }
        JobPhase::Coalescing | JobPhase::Committing(_) => {
            described.progress = Some(v1::JobProgress::in_phase(phase));
            JobState::Running
        }
        JobPhase::Succeeded(_) if job.is_partial() => JobState::Partial,
        JobPhase::Succeeded(_) => JobState::Succeeded,
        JobPhase::Failed(reason) => {
            described.error =
                Some(Failure::from_problem(ErrorKind::Internal, reason.clone().or_code(ErrorCode::Job)).into());
            JobState::Failed
        }
        JobPhase::Cancelled => JobState::Cancelled,
    };
    described.set_state(state);
    v1::Job { details: Some(v1::BackupJob::from(job).pack()), ..described }
}
