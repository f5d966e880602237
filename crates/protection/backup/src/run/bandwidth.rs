//! Enforces a policy's bandwidth limit.
//!
//! Before each upload, a worker reserves the object's size with the coordinator and waits for the returned delay. The
//! limit therefore holds across all nodes, however unevenly the work is spread, and even for a backup of a single
//! object. Requests themselves run at full speed, so no timeout depends on the limit.

use std::num::NonZeroU64;
use std::time::Duration;

use tokio::time::Instant;

/// Maximum idle time credited to later uploads, so that time spent uploading does not lower the rate.
const CREDIT_MAX: Duration = Duration::from_secs(1);
/// Target object size, in seconds of transfer at the limit.
const OBJECT_SECONDS: u64 = 2;
/// Below this length the cost per request would dominate.
const OBJECT_LENGTH_MIN: usize = 1 << 20;

/// Returns the length in bytes at which objects are closed, given a limit in bytes per second.
pub(crate) fn object_length(limit: Option<NonZeroU64>) -> usize {
    let length = limit.and_then(|limit| usize::try_from(limit.get().saturating_mul(OBJECT_SECONDS)).ok());
    length.unwrap_or(usize::MAX).max(OBJECT_LENGTH_MIN)
}

/// Schedules the uploads of one job, first come first served.
#[derive(Default)]
pub(crate) struct Pacer {
    /// The limit and due time of the last reservation.
    last: Option<(NonZeroU64, Instant)>,
}

impl Pacer {
    /// Returns how long to wait before sending `bytes`. A new limit voids earlier reservations; workers renew them.
    pub(crate) fn reserve(&mut self, bytes: u64, limit: NonZeroU64, now: Instant) -> Duration {
        let start = match self.last {
            Some((previous, due)) if previous == limit => due.max(now.checked_sub(CREDIT_MAX).unwrap_or(now)),
            _ => now,
        };
        let due = start + Duration::from_micros(bytes.saturating_mul(1_000_000) / limit);
        self.last = Some((limit, due));
        due.saturating_duration_since(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reservations_queue_up_with_bounded_credit_until_the_limit_changes() {
        let mut pacer = Pacer::default();
        let start = runtime::Clock::real().now();
        for (second, limit, wait) in [(0, 100, 3), (0, 100, 6), (5, 100, 4), (60, 100, 2), (60, 1, 300), (61, 300, 1)] {
            let found = pacer.reserve(300, NonZeroU64::new(limit).unwrap(), start + Duration::from_secs(second));
            assert_eq!(found, Duration::from_secs(wait), "at {second} s with {limit} B/s");
        }
    }
}
