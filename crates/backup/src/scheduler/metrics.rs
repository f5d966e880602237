//! Prometheus gauges of policies and snapshot schedules. Every node exports them.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use runtime::Metrics;
use runtime::metrics::{Family, Gauge, Labels};
use types::Health;

use super::ScheduleStatus;

/// Computes a gauge; `None` removes the series.
type Value = fn(&ScheduleStatus) -> Option<i64>;

/// Exported as `backup_NAME{policy}` and `snapshot_NAME{schedule}`.
const COMMON: [(&str, &str, Value); 6] = [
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
const BACKUP: [(&str, &str, Value); 3] = [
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
    policies: Group,
    snapshots: Group,
}

impl ScheduleMetrics {
    /// Registers the gauges.
    pub fn new(metrics: &Metrics) -> Self {
        let group = |prefix: &str, label, gauges: &[(&str, &str, Value)]| Group {
            label,
            gauges: gauges
                .iter()
                .map(|(name, help, value)| (metrics.gauges(&format!("{prefix}_{name}"), help), *value))
                .collect(),
            names: Mutex::default(),
        };
        Self {
            policies: group("backup", "policy", &[&COMMON[..], &BACKUP].concat()),
            snapshots: group("snapshot", "schedule", &COMMON),
        }
    }

    /// Updates all series.
    pub fn set(&self, all: &[ScheduleStatus]) {
        let (policies, snapshots): (Vec<_>, Vec<_>) = all.iter().partition(|status| status.is_policy());
        self.policies.set(&policies);
        self.snapshots.set(&snapshots);
    }
}

struct Group {
    label: &'static str,
    gauges: Vec<(Family<Labels, Gauge>, Value)>,
    /// The schedules at the last update, so that the series of a deleted one do not keep an alert firing.
    names: Mutex<BTreeSet<String>>,
}

impl Group {
    fn set(&self, current: &[&ScheduleStatus]) {
        let mut names = self.names.lock();
        names.extend(current.iter().map(|status| status.schedule.name.clone()));
        names.retain(|name| {
            let status = current.iter().copied().find(|status| status.schedule.name == *name);
            let labels = vec![(self.label, name.clone())];
            for (family, value) in &self.gauges {
                match status.and_then(value) {
                    Some(value) => _ = family.get_or_create(&labels).set(value),
                    None => _ = family.remove(&labels),
                }
            }
            status.is_some()
        });
    }
}
