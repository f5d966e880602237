//! The one assessment of a schedule that `holdfast status`, metrics and webhooks all report.

use namespace::View;
use schedule::{Timing, utc};
use types::{Health, Job, PolicyId, Schedule, ScheduledTask, Timestamp};
use wire::v1;

use crate::ClusterError;

/// The status of a policy or snapshot schedule.
pub struct ScheduleStatus {
    /// Its settings and state.
    pub schedule: Schedule,
    /// Its deadlines.
    pub timing: Timing,
    /// Whether it needs attention.
    pub health: Health,
    /// The reason, if it does.
    pub problem: Option<String>,
    /// The job that committed the policy's newest backup.
    pub last_backup: Option<Job>,
}

impl ScheduleStatus {
    /// Assesses all schedules at the wall clock time `now`.
    ///
    /// # Errors
    /// The state store failed.
    pub fn all(view: &View, now: Timestamp) -> Result<Vec<Self>, ClusterError> {
        view.schedules()?.into_iter().map(|schedule| Self::of(view, schedule, now)).collect()
    }

    fn of(view: &View, schedule: Schedule, now: Timestamp) -> Result<Self, ClusterError> {
        let (timing, mut blocked) = match Timing::of(&schedule.spec, &schedule.state, now) {
            Ok(timing) => (timing, None),
            Err(error) => (Timing::default(), Some(error.to_string())),
        };
        let mut last_backup = None;
        if let ScheduledTask::Backup { policy, .. } = schedule.task {
            blocked = blocked.or(blocker(view, policy)?);
            let base = view.policy(policy)?.base_snapshot;
            last_backup = view.last_job(policy, |job| Some(job.snapshot) == base)?;
        }
        let failure = schedule.state.failure.as_ref();
        let partial = last_backup.as_ref().filter(|job| job.is_partial());
        let by_severity = [
            (Health::Blocked, blocked),
            (Health::Failed, failure.map(|failure| format!("failed at {}: {}", utc(failure.at), failure.reason))),
            (
                Health::Overdue,
                timing.overdue_since.map(|slot| format!("the run due at {} has not completed", utc(slot))),
            ),
            (
                Health::Partial,
                partial.map(|job| {
                    format!("backup {} lacks unreadable files: see `holdfast backup status {}`", job.epoch, job.id)
                }),
            ),
        ];
        let (health, problem) = by_severity.into_iter().find(|(_, why)| why.is_some()).unwrap_or((Health::Ok, None));
        Ok(Self { schedule, timing, health, problem, last_backup })
    }

    /// Returns the number of failures since the last success.
    pub fn consecutive_failures(&self) -> u32 {
        self.schedule.state.failure.as_ref().map_or(0, |failure| failure.count)
    }

    /// Returns whether this is a backup policy rather than a snapshot schedule.
    pub const fn is_policy(&self) -> bool {
        matches!(self.schedule.task, ScheduledTask::Backup { .. })
    }

    /// Returns the policy's running job.
    pub const fn running_job(&self) -> Option<types::JobId> {
        match self.schedule.task {
            ScheduledTask::Backup { running, .. } => running,
            ScheduledTask::Snapshot(_) => None,
        }
    }

    /// Returns whether a webhook has yet to accept the current health.
    pub fn is_unreported(&self) -> bool {
        let reported = self.schedule.state.alert.map_or(Health::Ok, |(health, _)| health);
        self.schedule.spec.webhook.is_some() && reported != self.health
    }
}

/// Returns what an administrator must do before a policy can run.
pub fn blocker(view: &View, policy: PolicyId) -> Result<Option<String>, ClusterError> {
    let types::Site { name, state, .. } = view.site(view.policy(policy)?.spec.site)?;
    let advice =
        || format!("backups wait for the recovery kit to be exported: run `holdfast repo kit {name} --output FILE`");
    Ok((!state.kit_exported).then(advice))
}

impl From<ScheduleStatus> for v1::ScheduleStatus {
    fn from(status: ScheduleStatus) -> Self {
        let mut warnings = status.last_backup.as_ref().map(|job| job.totals.warnings.clone()).unwrap_or_default();
        if status.is_unreported() {
            warnings.push("the webhook has not been notified yet; delivery errors are in the leader's log".to_owned());
        }
        Self {
            health: status.health.name().to_owned(),
            warnings,
            last_success: status.schedule.state.last_success.map(Into::into),
            next_run: status.timing.next_run.map(Into::into),
            consecutive_failures: status.consecutive_failures(),
            running_job: status.running_job().map(|job| job.0),
            problem: status.problem,
            name: status.schedule.name,
            schedule: Some(status.schedule.spec.into()),
        }
    }
}
