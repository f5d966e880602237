//! Benchmark results.

use std::time::Duration;

use serde::Serialize;

/// The result of a run. Latencies are in microseconds.
#[derive(Debug, Serialize)]
pub struct Report {
    pub clients: usize,
    pub operations: usize,
    pub per_second: f64,
    pub median_us: u64,
    pub p95_us: u64,
    pub p99_us: u64,
    pub max_us: u64,
}

impl Report {
    /// Summarizes the operations completed in the window and the sampled latencies.
    pub fn new(clients: usize, operations: usize, measured: Duration, mut latencies: Vec<Duration>) -> Self {
        latencies.sort_unstable();
        let at = |percent| percentile(&latencies, percent);
        Self {
            clients,
            operations,
            per_second: operations as f64 / measured.as_secs_f64(),
            median_us: at(50),
            p95_us: at(95),
            p99_us: at(99),
            max_us: at(100),
        }
    }
}

/// Returns a nearest-rank percentile in microseconds.
fn percentile(sorted: &[Duration], percent: usize) -> u64 {
    let rank = (sorted.len() * percent).div_ceil(100).max(1);
    sorted.get(rank - 1).map_or(0, |time| u64::try_from(time.as_micros()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_use_nearest_rank() {
        let report = Report::new(2, 200, Duration::from_secs(2), (1..=200).rev().map(Duration::from_micros).collect());
        assert_eq!((report.median_us, report.p95_us, report.p99_us, report.max_us), (100, 190, 198, 200));
        assert!((report.per_second - 100.0).abs() < f64::EPSILON);
    }

    #[test]
    fn empty_run_reports_zeros() {
        let report = Report::new(1, 0, Duration::from_secs(1), Vec::new());
        assert_eq!((report.operations, report.median_us, report.max_us), (0, 0, 0));
    }
}
