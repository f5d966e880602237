//! Process metrics in the Prometheus text format (OpenMetrics 1.0).
//!
//! Components register their metrics once at startup and keep the handles, so an update is one atomic operation. Names
//! end in their unit (`_bytes`, `_seconds`); the exporter appends `_total` to counters.

use std::sync::Arc;

use parking_lot::Mutex;
use prometheus_client::encoding::text::encode;
use prometheus_client::registry::{Metric, Registry};

pub use prometheus_client::encoding::EncodeLabelSet;
pub use prometheus_client::metrics::counter::Counter;
pub use prometheus_client::metrics::family::Family;
pub use prometheus_client::metrics::gauge::Gauge;
pub use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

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
    fn durations_fall_into_buckets() {
        let metrics = Metrics::new();
        metrics.durations("sync_seconds", "Time of a sync").observe(0.00015);
        let text = metrics.text();
        assert!(text.contains("holdfast_sync_seconds_bucket{le=\"0.0002\"} 1\n"), "{text}");
    }
}
