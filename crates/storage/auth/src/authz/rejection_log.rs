//! Rate-limited logging of rejected requests.
//!
//! The audit log has all rejections, but needs a quorum. The node's own log has a sample, which a client cannot use to fill
//! it. Each listener has its own limit, so unauthenticated peers cannot suppress entries about authenticated ones.

use std::time::Duration;

use parking_lot::Mutex;
use runtime::Clock;
use tokio::time::Instant;

/// Log lines per period; a few MiB a day at most.
const LINES_MAX: u32 = 20;
const PERIOD: Duration = Duration::from_secs(60);
/// Messages are truncated, because the client chooses the method name in them.
const REASON_LENGTH_MAX: usize = 200;

#[derive(Debug)]
pub struct RejectionLog {
    clock: Clock,
    period: Mutex<Period>,
}

#[derive(Debug)]
struct Period {
    started: Instant,
    logged: u32,
    suppressed: u64,
}

impl RejectionLog {
    pub fn new(clock: Clock) -> Self {
        let period = Mutex::new(Period { started: clock.now(), logged: 0, suppressed: 0 });
        Self { clock, period }
    }

    /// Logs a rejection unless the rate limit is reached, along with the number of earlier ones that were suppressed.
    pub fn log(&self, reason: &str) {
        let counted = self.period.lock().count(self.clock.now());
        let Some(suppressed) = counted else { return };
        let reason = reason.get(..reason.floor_char_boundary(REASON_LENGTH_MAX)).unwrap_or_default();
        if suppressed > 0 {
            tracing::info!(requests = suppressed, "suppressed log entries for rejected requests");
        }
        tracing::info!(reason, "rejected request");
    }
}

impl Period {
    /// Counts a rejection. If it should be logged, returns the number suppressed since the last logged one.
    fn count(&mut self, now: Instant) -> Option<u64> {
        if now.saturating_duration_since(self.started) >= PERIOD {
            (self.started, self.logged) = (now, 0);
        }
        if self.logged == LINES_MAX {
            self.suppressed += 1;
            return None;
        }
        self.logged += 1;
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_limits_and_counts_suppressed_entries() {
        let started = Clock::real().now();
        let mut period = Period { started, logged: 0, suppressed: 0 };
        let logged = (0..1000).filter(|_| period.count(started).is_some()).count();
        assert_eq!(logged, 20);
        assert_eq!(period.count(started + PERIOD), Some(980));
        assert_eq!(period.count(started + PERIOD), Some(0));
    }
}
