//! Backup metrics.

use runtime::Metrics;
use runtime::metrics::{Counter, Family, Gauge, Labels};
use types::JobPhase;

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
}

impl BackupMetrics {
    /// Registers the metrics. Call once per process.
    #[must_use]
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
