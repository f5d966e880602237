//! Process metrics in the Prometheus text format (OpenMetrics 1.0).
//!
//! Components register their metrics once at startup and keep the handles, so an update is one atomic operation. Names
//! end in their unit (`_bytes`, `_seconds`); the exporter appends `_total` to counters.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::encoding::text::encode;
use prometheus_client::registry::{Metric, Registry};
use rustix::time::{ClockId, clock_gettime};

pub use prometheus_client::encoding::EncodeLabelSet;
pub use prometheus_client::metrics::counter::Counter;
pub use prometheus_client::metrics::family::Family;
pub use prometheus_client::metrics::gauge::Gauge;
pub use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

use crate::host;

/// Label names and values.
pub type Labels = Vec<(&'static str, String)>;

/// The metrics registry. Clones share it.
#[derive(Clone, derive_more::Debug, Default)]
#[debug("Metrics")]
pub struct Metrics {
    registry: Arc<Mutex<Registry>>,
}

impl Metrics {
    /// Creates an empty registry that prefixes all names with `holdfast_`.
    pub fn new() -> Self {
        Self { registry: Arc::new(Mutex::new(Registry::with_prefix("holdfast"))) }
    }

    /// Registers a counter.
    pub fn counter(&self, name: &str, help: &str) -> Counter {
        self.add(name, help, Counter::default())
    }

    /// Registers a gauge.
    pub fn gauge(&self, name: &str, help: &str) -> Gauge {
        self.add(name, help, Gauge::default())
    }

    /// Registers a histogram of durations in seconds, with buckets from 0.1 ms to about 100 s.
    pub fn durations(&self, name: &str, help: &str) -> Histogram {
        self.add(name, help, Histogram::new(exponential_buckets(0.0001, 2.0, 21)))
    }

    /// Registers a counter of CPU time in seconds.
    pub fn cpu_timer(&self, name: &str, help: &str) -> CpuTimer {
        CpuTimer { seconds: self.add(name, help, Counter::default()) }
    }

    /// Registers a family of labelled counters.
    pub fn counters(&self, name: &str, help: &str) -> Family<Labels, Counter> {
        self.add(name, help, Family::default())
    }

    /// Registers a family of labelled gauges.
    pub fn gauges(&self, name: &str, help: &str) -> Family<Labels, Gauge> {
        self.add(name, help, Family::default())
    }

    /// Registers a metric of any type and returns it.
    pub fn add<M: Metric + Clone>(&self, name: &str, help: &str, metric: M) -> M {
        // The exporter appends its own full stop.
        self.registry.lock().register(name, help.trim_end_matches('.'), metric.clone());
        metric
    }

    /// Renders all metrics in the text format.
    pub fn text(&self) -> String {
        let mut text = String::new();
        encode(&mut text, &self.registry.lock()).expect("writing to a String cannot fail");
        text
    }
}

/// Counts the CPU time of a stage that runs on changing threads. Clones share the counter.
#[derive(Clone, Debug, Default)]
pub struct CpuTimer {
    seconds: Counter<f64, AtomicU64>,
}

impl CpuTimer {
    /// Runs `work`, and counts the CPU time that the calling thread spends in it. That takes two system calls.
    ///
    /// A simulation counts nothing, so that its metrics are reproducible.
    pub fn time<T>(&self, work: impl FnOnce() -> T) -> T {
        if host::current().is_some() {
            return work();
        }
        let before = thread_cpu_time();
        let result = work();
        self.seconds.inc_by(thread_cpu_time().saturating_sub(before).as_secs_f64());
        result
    }

    /// Returns the CPU time so far in seconds, for a program that exports no metrics.
    pub fn seconds(&self) -> f64 {
        self.seconds.get()
    }
}

fn thread_cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renders_names_help_labels_and_values() {
        let metrics = Metrics::new();
        metrics.counter("puts", "Blocks put.").inc_by(3);
        metrics.gauges("free_bytes", "Free space").get_or_create(&vec![("volume", "a".to_owned())]).set(7);
        let text = metrics.clone().text();
        assert!(text.contains("# HELP holdfast_puts Blocks put.\n"), "{text}");
        assert!(text.contains("holdfast_puts_total 3\n"), "{text}");
        assert!(text.contains("holdfast_free_bytes{volume=\"a\"} 7\n"), "{text}");
        assert!(text.ends_with("# EOF\n"), "{text}");
    }

    #[test]
    fn cpu_timer_counts_the_time_of_its_work() {
        let metrics = Metrics::new();
        let timer = metrics.cpu_timer("hash_cpu_seconds", "CPU time of hashing");
        timer.time(|| {
            let started = thread_cpu_time();
            while thread_cpu_time() == started {}
        });
        assert!(timer.seconds() > 0.0);
        assert!(metrics.text().contains("holdfast_hash_cpu_seconds_total "));
    }

    #[test]
    fn durations_fall_into_buckets() {
        let metrics = Metrics::new();
        metrics.durations("sync_seconds", "Time of a sync").observe(0.00015);
        let text = metrics.text();
        assert!(text.contains("holdfast_sync_seconds_bucket{le=\"0.0002\"} 1\n"), "{text}");
    }
}
