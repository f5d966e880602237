//! Prometheus gauges of policies and snapshot schedules. Every node exports them.

use runtime::Metrics;
use types::Health;

use super::ScheduleStatus;
use crate::metrics::{Definition, Gauges};

/// Exported as `backup_NAME{policy}` and `snapshot_NAME{schedule}`.
const COMMON: [Definition<ScheduleStatus>; 6] = [
    ("healthy", "1 unless failed, partial, overdue, degraded or blocked", |of| Some((of.health == Health::Ok).into())),
    ("overdue", "1 if a scheduled run is overdue", |of| Some(of.timing.overdue_since.is_some().into())),
    ("paused", "1 if the schedule is paused", |of| Some(of.schedule.spec.paused.into())),
    ("consecutive_failures", "Failed runs since the last success", |of| Some(of.consecutive_failures().into())),
    ("next_run_timestamp_seconds", "Unix time of the next slot or retry", |of| Some(of.timing.next_run?.seconds)),
    ("last_success_timestamp_seconds", "Unix time of the last success", |of| {
        Some(of.schedule.state.last_success?.seconds)
    }),
];
/// Exported as `backup_NAME{policy}` only.
const BACKUP: [Definition<ScheduleStatus>; 3] = [
    ("open_jobs", "Running jobs", |of| Some(of.running_job().is_some().into())),
    ("newest_timestamp_seconds", "Unix time of the newest backup's snapshot", |of| {
        Some(of.last_backup.as_ref()?.started.seconds)
    }),
    ("last_duration_seconds", "Duration of the job that made the newest backup", |of| {
        of.last_backup.as_ref().and_then(|job| Some(job.finished?.seconds - job.started.seconds))
    }),
];

/// The gauges of all schedules.
pub struct ScheduleMetrics {
    policies: Gauges<ScheduleStatus>,
    snapshots: Gauges<ScheduleStatus>,
}

impl ScheduleMetrics {
    /// Registers the gauges.
    pub fn new(metrics: &Metrics) -> Self {
        Self {
            policies: Gauges::new(metrics, "backup", &[&COMMON[..], &BACKUP].concat()),
            snapshots: Gauges::new(metrics, "snapshot", &COMMON),
        }
    }

    /// Updates all series.
    pub fn set(&self, all: &[ScheduleStatus]) {
        for (gauges, label, is_policy) in [(&self.policies, "policy", true), (&self.snapshots, "schedule", false)] {
            let statuses = all.iter().filter(|status| status.is_policy() == is_policy);
            gauges.set(&statuses.map(|status| (vec![(label, status.schedule.name.clone())], status)).collect());
        }
    }
}
