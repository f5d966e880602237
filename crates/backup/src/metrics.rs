//! Backup metrics.

use runtime::Metrics;
use runtime::metrics::{Counter, Family, Gauge, Labels};
use types::JobPhase;
use wire::v1::Exposure;

/// Exported as `backup_NAME{policy,site}`.
const EXPOSURE_GAUGES: [(&str, &str); 4] = [
    ("unprotected_seconds", "Upper bound on the age of the oldest change that has not reached the site"),
    ("unprotected_files", "Files whose changes have not reached the site"),
    ("unprotected_bytes", "Uncompressed bytes of new data that have not reached the site"),
    ("journal_failing", "1 if continuous protection is on but does not work"),
];

/// The backup metrics of one process. Counters are per node; sum them for cluster totals.
#[derive(Clone, Debug)]
pub struct BackupMetrics {
    jobs: Family<Labels, Counter>,
    queue: Family<Labels, Gauge>,
    pub(crate) units: Counter,
    pub(crate) entries: Counter,
    pub(crate) read_bytes: Counter,
    pub(crate) deduplicated_bytes: Counter,
    pub(crate) uploaded_bytes: Counter,
    pub(crate) objects: Counter,
    pub(crate) journal_intervals: Counter,
    pub(crate) journal_bytes: Counter,
    exposure: [Family<Labels, Gauge>; 4],
}

impl BackupMetrics {
    /// Registers the metrics. Call once per process.
    pub fn new(metrics: &Metrics) -> Self {
        Self {
            jobs: metrics.counters("backup_jobs", "Finished backup jobs coordinated by this node, by outcome"),
            queue: metrics
                .gauges("backup_queue_units", "Waiting and assigned work units of the jobs coordinated by this node"),
            units: metrics.counter("backup_units", "Work units packed and uploaded by this node"),
            entries: metrics.counter("backup_entries", "Changed files, directories and links uploaded by this node"),
            read_bytes: metrics.counter("backup_read_bytes", "Stored block bytes read for backups"),
            deduplicated_bytes: metrics
                .counter("backup_deduplicated_bytes", "Uncompressed bytes that the repository already had"),
            uploaded_bytes: metrics.counter("backup_uploaded_bytes", "Object bytes uploaded by this node"),
            objects: metrics.counter("backup_objects", "Objects uploaded by this node"),
            journal_intervals: metrics.counter("backup_journal_intervals", "Journal intervals written by this node"),
            journal_bytes: metrics.counter("backup_journal_bytes", "Object bytes uploaded by this node for journals"),
            exposure: EXPOSURE_GAUGES.map(|(name, help)| metrics.gauges(&format!("backup_{name}"), help)),
        }
    }

    /// Counts a finished job. Ignores open jobs.
    pub(crate) fn count_job(&self, phase: &JobPhase) {
        let outcome = match phase {
            JobPhase::Succeeded(_) => "succeeded",
            JobPhase::Failed(_) => "failed",
            JobPhase::Cancelled => "cancelled",
            JobPhase::Packing | JobPhase::Coalescing | JobPhase::Committing(_) => return,
        };
        self.jobs.get_or_create(&vec![("outcome", outcome.to_owned())]).inc();
    }

    /// Replaces the series of the exposures `before` with those of `now`.
    pub(crate) fn set_exposures(&self, before: &[Exposure], now: &[Exposure]) {
        let labels = |of: &Exposure| -> Labels { vec![("policy", of.policy.clone()), ("site", of.site.clone())] };
        for gone in before.iter().filter(|old| now.iter().all(|new| labels(new) != labels(old))) {
            self.exposure.iter().for_each(|family| _ = family.remove(&labels(gone)));
        }
        for exposure in now {
            let is_failing = exposure.continuous && exposure.problem.is_some();
            let values =
                [exposure.age.map_or(0, wire::whole_seconds), exposure.files, exposure.bytes, u64::from(is_failing)];
            for (family, value) in self.exposure.iter().zip(values) {
                family.get_or_create(&labels(exposure)).set(i64::try_from(value).unwrap_or(i64::MAX));
            }
        }
    }

    /// Returns the queue gauges of a policy's job.
    pub(crate) fn queue(&self, policy: &str) -> QueueGauges {
        let of = |state: &str| {
            let labels = vec![("policy", policy.to_owned()), ("state", state.to_owned())];
            self.queue.get_or_create(&labels).clone()
        };
        QueueGauges { waiting: of("waiting"), assigned: of("assigned") }
    }
}

/// The queue lengths of one job. Reset to zero on drop.
#[derive(Debug)]
pub struct QueueGauges {
    waiting: Gauge,
    assigned: Gauge,
}

impl QueueGauges {
    pub(crate) fn set(&self, waiting: usize, assigned: usize) {
        self.waiting.set(i64::try_from(waiting).unwrap_or(i64::MAX));
        self.assigned.set(i64::try_from(assigned).unwrap_or(i64::MAX));
    }
}

impl Drop for QueueGauges {
    fn drop(&mut self) {
        self.set(0, 0);
    }
}
