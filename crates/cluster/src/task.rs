//! The loop that runs background tasks.

use std::time::Duration;

use runtime::{Clock, OnError, Tasks};

use crate::ClusterError;

const DEFAULT_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Background work that proceeds in steps until shutdown.
pub trait Task: Send + 'static {
    /// Does some work and returns the delay until the next step. The future is dropped at shutdown.
    fn step(&mut self, clock: &Clock) -> impl Future<Output = Result<Duration, ClusterError>> + Send;

    /// Logs a failed step and returns the delay until the next.
    fn on_error(&self, error: &ClusterError) -> Duration {
        tracing::info!(%error, "background task failed; retrying");
        DEFAULT_RETRY_DELAY
    }
}

/// Starts [`Task`]s.
pub struct TaskRunner {
    /// The group that owns the tasks and stops them.
    pub tasks: Tasks,
    /// The clock for delays, also passed to each step.
    pub clock: Clock,
}

impl TaskRunner {
    /// Runs `task` until shutdown. A panic stops the process.
    pub fn spawn(&self, name: &str, mut task: impl Task) {
        let shutdown = self.tasks.shutdown();
        let clock = self.clock.clone();
        self.tasks.spawn(name, OnError::Exit, async move {
            while let Some(result) = shutdown.unless_cancelled(Box::pin(task.step(&clock))).await {
                let delay = result.unwrap_or_else(|error| task.on_error(&error));
                shutdown.unless_cancelled(clock.sleep(delay)).await;
            }
        });
    }
}

/// Returns how long `bytes` take at the given rate.
pub(crate) fn transfer_time(bytes: u64, bytes_per_second: u64) -> Duration {
    Duration::from_micros(bytes.saturating_mul(1_000_000) / bytes_per_second.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfer_time_matches_rate() {
        assert_eq!(transfer_time(4 << 20, 32 << 20), Duration::from_millis(125));
        assert_eq!(transfer_time(0, 32 << 20), Duration::ZERO);
        assert_eq!(transfer_time(1, 0), Duration::from_secs(1));
    }
}
