//! A closed-loop load generator: each client has one operation in flight.

use std::time::Duration;

use anyhow::{Result, bail};
use futures::future::try_join_all;
use runtime::Clock;

use crate::report::Report;

/// A client that performs durable operations in sequence.
pub trait Writer {
    /// Performs operation `number` and returns once it is durable.
    async fn write(&mut self, number: u64) -> Result<()>;
}

/// The duration and limits of a run.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// Unmeasured time for connections, caches and leadership to settle.
    pub warm_up: Duration,
    /// Length of the measurement window.
    pub measured: Duration,
    /// Maximum operations per writer.
    pub operations_max: u64,
}

impl Load {
    /// Runs all writers concurrently.
    ///
    /// Throughput counts operations that finished in the window. Latency covers those that started in it, however long
    /// they took, since dropping unfinished ones would hide the slowest.
    ///
    /// # Errors
    /// An operation failed, or a writer reached its limit early, which would understate throughput.
    pub async fn run<W: Writer>(self, clock: &Clock, writers: Vec<W>) -> Result<Report> {
        let begin = clock.now() + self.warm_up;
        let end = begin + self.measured;
        let runs = writers.into_iter().map(|mut writer| async move {
            let mut done = Samples::default();
            for number in 0..self.operations_max {
                let started = clock.now();
                if started >= end {
                    return Ok(done);
                }
                writer.write(number).await?;
                let finished = clock.now();
                if started >= begin {
                    done.took.push(finished - started);
                }
                done.completed += usize::from((begin..end).contains(&finished));
            }
            match clock.now() >= end {
                true => Ok(done),
                false => bail!("a client reached its limit of {} operations before the run ended", self.operations_max),
            }
        });
        let done: Vec<Samples> = try_join_all(runs).await?;
        let operations = done.iter().map(|done| done.completed).sum();
        let took = done.iter().flat_map(|done| done.took.iter().copied()).collect();
        Ok(Report::new(done.len(), operations, self.measured, took))
    }
}

/// One writer's measurements.
#[derive(Default)]
struct Samples {
    /// Operations that finished in the window.
    completed: usize,
    /// Latencies of operations that started in the window.
    took: Vec<Duration>,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes a fixed time per operation, and fails on the fifth.
    struct FixedLatency(Clock, Duration);

    impl Writer for FixedLatency {
        async fn write(&mut self, number: u64) -> Result<()> {
            self.0.sleep(self.1).await;
            anyhow::ensure!(number < 4, "one too many");
            Ok(())
        }
    }

    async fn run(measured_ms: u64, operations_max: u64) -> Result<Report> {
        let clock = Clock::real();
        let [warm_up, took, measured] = [100, 400, measured_ms].map(Duration::from_millis);
        let writers = vec![FixedLatency(clock.clone(), took), FixedLatency(clock.clone(), took)];
        Load { warm_up, measured, operations_max }.run(&clock, writers).await
    }

    #[tokio::test(start_paused = true)]
    async fn throughput_counts_finishes_and_latency_counts_starts() {
        let report = run(1000, 100).await.unwrap();
        assert_eq!((report.clients, report.operations), (2, 4), "at 400 and 800 ms; that at 1200 ms is too late");
        assert_eq!((report.median_us, report.max_us), (400_000, 400_000));
        let report = run(250, 100).await.unwrap();
        assert_eq!((report.operations, report.max_us), (0, 0), "the operation spans the entire window");
    }

    #[tokio::test(start_paused = true)]
    async fn latency_includes_operations_finishing_late() {
        let report = run(350, 100).await.unwrap();
        assert_eq!((report.operations, report.max_us), (2, 400_000));
    }

    #[tokio::test(start_paused = true)]
    async fn reaching_limit_early_is_an_error() {
        let error = run(1100, 2).await.unwrap_err();
        assert_eq!(error.to_string(), "a client reached its limit of 2 operations before the run ended");
        assert_eq!(run(1100, 3).await.unwrap().operations, 4);
    }

    #[tokio::test(start_paused = true)]
    async fn failed_operation_stops_run() {
        assert_eq!(run(60_000, 100).await.unwrap_err().to_string(), "one too many");
    }
}
