//! Backup metrics.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use runtime::Metrics;
use runtime::metrics::{Counter, CpuTimer, Family, Gauge, Labels};
use types::JobPhase;
use wire::v1::Exposure;

/// Exported as `backup_NAME{policy,site}`.
const EXPOSURE_GAUGES: [Definition<Exposure>; 3] = [
    ("unprotected_seconds", "Upper bound on the age of the oldest change that has not reached the site", |of| {
        of.age.map_or(0, wire::whole_seconds).try_into().ok()
    }),
    ("unprotected_files", "Files whose changes have not reached the site", |of| of.files.try_into().ok()),
    ("unprotected_bytes", "Uncompressed bytes of new data that have not reached the site", |of| {
        Some(of.bytes.try_into().unwrap_or(i64::MAX))
    }),
];

/// Computes a gauge from a `T`; `None` removes the series.
type Value<T> = fn(&T) -> Option<i64>;

/// The name, help text and value of a gauge.
pub(crate) type Definition<T> = (&'static str, &'static str, Value<T>);

/// Gauges that have a series for each of a changing set of `T`s.
#[derive(Debug)]
pub(crate) struct Gauges<T> {
    gauges: Vec<(Family<Labels, Gauge>, Value<T>)>,
    /// The series of the last update, so that those of a deleted `T` do not keep an alert firing.
    exported: Mutex<Vec<Labels>>,
}

impl<T> Gauges<T> {
    /// Registers the gauges as `PREFIX_NAME`.
    pub fn new(metrics: &Metrics, prefix: &str, definitions: &[Definition<T>]) -> Self {
        let register =
            |(name, help, value): &Definition<T>| (metrics.gauges(&format!("{prefix}_{name}"), help), *value);
        Self { gauges: definitions.iter().map(register).collect(), exported: Mutex::default() }
    }

    /// Replaces all series.
    pub fn set(&self, current: &BTreeMap<Labels, &T>) {
        let before = std::mem::replace(&mut *self.exported.lock(), current.keys().cloned().collect());
        for labels in before.iter().filter(|labels| !current.contains_key(*labels)).chain(current.keys()) {
            for (family, value) in &self.gauges {
                match current.get(labels).and_then(|of| value(of)) {
                    Some(value) => _ = family.get_or_create(labels).set(value),
                    None => _ = family.remove(labels),
                }
            }
        }
    }
}

/// The backup metrics of one process. Counters are per node; sum them for cluster totals.
#[derive(Clone, Debug)]
pub struct BackupMetrics {
    jobs: Family<Labels, Counter>,
    queue: Family<Labels, Gauge>,
    pub(crate) units: Counter,
    pub(crate) entries: Counter,
    pub(crate) compared_extents: Counter,
    pub(crate) read_bytes: Counter,
    pub(crate) deduplicated_bytes: Counter,
    pub(crate) uploaded_bytes: Counter,
    pub(crate) objects: Counter,
    pub(crate) packing: CpuTimer,
    pub(crate) journal_intervals: Counter,
    pub(crate) journal_bytes: Counter,
    pub(crate) exposure: Arc<Gauges<Exposure>>,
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
            compared_extents: metrics.counter("backup_compared_extents", "Extents read by this node to find changes"),
            read_bytes: metrics.counter("backup_read_bytes", "Stored block bytes read for backups"),
            deduplicated_bytes: metrics
                .counter("backup_deduplicated_bytes", "Uncompressed bytes that the repository already had"),
            uploaded_bytes: metrics.counter("backup_uploaded_bytes", "Object bytes uploaded by this node"),
            objects: metrics.counter("backup_objects", "Objects uploaded by this node"),
            packing: metrics.cpu_timer("backup_packing_cpu_seconds", "CPU time of filling objects, a serial stage"),
            journal_intervals: metrics.counter("backup_journal_intervals", "Journal intervals written by this node"),
            journal_bytes: metrics.counter("backup_journal_bytes", "Object bytes uploaded by this node for journals"),
            exposure: Arc::new(Gauges::new(metrics, "backup", &EXPOSURE_GAUGES)),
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
