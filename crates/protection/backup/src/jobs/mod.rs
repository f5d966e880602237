//! The kinds of job that work on a repository, and how backups appear among them.

use namespace::{StoreError, View};
use types::{ErrorKind, Job, JobPhase, Policy, Timestamp};
use wire::v1::JobState;
use wire::v1::job_progress::Unit;
use wire::{ErrorCode, Failure, JobDetails as _, JobName, v1};

pub use crate::prune::Prune;
pub use crate::rebuild::{Rebuild, RebuildKeys, Rebuilder};
pub use crate::verify::Verify;

/// Returns backup jobs as the API presents all jobs. `now` is the wall clock time.
pub fn describe_backups(view: &View, jobs: Vec<Job>, now: Timestamp) -> Result<Vec<v1::Job>, StoreError> {
    let policies = view.policies()?;
    Ok(jobs.into_iter().map(|job| describe(job, &policies, now)).collect())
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
            described.progress = Some(v1::JobProgress::counted(
                phase,
                totals.units_done,
                totals.units,
                Unit::WorkUnits,
                job.started,
                now,
            ));
            JobState::Running
        }
        JobPhase::Coalescing | JobPhase::Committing(_) => {
            described.progress = Some(v1::JobProgress::in_phase(phase));
            JobState::Running
        }
        JobPhase::Succeeded(_) if job.is_partial() => JobState::Partial,
        JobPhase::Succeeded(_) => JobState::Succeeded,
        JobPhase::Failed(reason) => {
            described.error = Some(Failure::new(ErrorKind::Internal, ErrorCode::Job, reason.clone()).into());
            JobState::Failed
        }
        JobPhase::Cancelled => JobState::Cancelled,
    };
    described.set_state(state);
    v1::Job { details: Some(v1::BackupJob::from(job).pack()), ..described }
}
