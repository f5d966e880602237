//! Retries failed volumes. One task runs per volume.
//!
//! A volume becomes read-only after a failed write or sync. Because the cause may be transient, such as a cable or
//! controller fault, this task reopens it in place, which recovers it as after a crash. It also retries volumes that
//! failed to open at startup, waits for those still opening, and probes hung disks.
//!
//! Retries back off exponentially and stop after ten attempts, leaving the decision to an administrator. An hour
//! without a failure resets the count.

use std::sync::Arc;
use std::time::Duration;

use blockstore::volumes::Volumes;
use control::Task;
use runtime::Clock;
use tokio::time::Instant;
use types::VolumeId;

use crate::{ClusterError, Result};

const INTERVAL: Duration = Duration::from_secs(2);
/// The delay before the first retry.
const FIRST_DELAY: Duration = Duration::from_secs(5);
/// The last attempt comes 43 minutes after the one before.
const ATTEMPTS_MAX: u32 = 10;
const RESET_AFTER: Duration = Duration::from_secs(3600);

/// The task that retries one volume.
pub struct Reopener {
    volumes: Arc<Volumes>,
    volume: VolumeId,
    retries: Retries,
}

impl Reopener {
    /// Creates the task for `volume`.
    pub fn new(volumes: Arc<Volumes>, volume: VolumeId) -> Self {
        Self { volumes, volume, retries: Retries::default() }
    }
}

impl Task for Reopener {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration> {
        let volume = self.volume;
        self.volumes.probe(volume).await;
        let has_failed = !self.volumes.is_writable(volume);
        if self.volumes.is_opening(volume) || (has_failed && self.retries.is_due(clock.now())) {
            self.volumes.reopen(volume).await?;
            tracing::info!(%volume, "reopened volume");
        }
        Ok(INTERVAL)
    }

    fn on_error(&self, error: &ClusterError) -> Duration {
        tracing::warn!(volume = %self.volume, %error, attempts = self.retries.attempts, "failed to reopen volume");
        INTERVAL
    }
}

#[derive(Debug, Default)]
struct Retries {
    attempts: u32,
    /// When the failure was first seen after the last attempt.
    failed_at: Option<Instant>,
    last: Option<Instant>,
}

impl Retries {
    /// Returns whether to retry now. Called only while the volume has failed.
    fn is_due(&mut self, now: Instant) -> bool {
        if self.failed_at.is_none() && self.last.is_some_and(|last| now.duration_since(last) >= RESET_AFTER) {
            self.attempts = 0;
        }
        let failed_at = *self.failed_at.get_or_insert(now);
        let delay = FIRST_DELAY.saturating_mul(2_u32.saturating_pow(self.attempts));
        if self.attempts >= ATTEMPTS_MAX || now.duration_since(failed_at) < delay {
            return false;
        }
        *self = Self { attempts: self.attempts + 1, failed_at: None, last: Some(now) };
        true
    }
}

#[cfg(test)]
mod tests {
    use runtime::Clock;

    use super::*;

    /// Returns the seconds at which a permanently failed volume is retried.
    fn retry_times(retries: &mut Retries, begin: Instant, seconds: std::ops::Range<u64>) -> Vec<u64> {
        seconds.filter(|second| retries.is_due(begin + Duration::from_secs(*second))).collect()
    }

    #[test]
    fn retries_back_off_and_stop() {
        let mut retries = Retries::default();
        let begin = Clock::real().now();
        let seconds = retry_times(&mut retries, begin, 0..100_000);
        assert_eq!(seconds[..4], [5, 16, 37, 78]);
        assert_eq!(seconds.len(), ATTEMPTS_MAX as usize);
    }

    #[test]
    fn hour_without_failure_resets_retries() {
        let mut retries = Retries::default();
        let begin = Clock::real().now();
        assert_eq!(retry_times(&mut retries, begin, 0..17), [5, 16]);
        assert_eq!(retry_times(&mut retries, begin, 4000..4006), [4005]);
    }
}
