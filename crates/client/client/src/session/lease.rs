//! Tracks when a session's lease needs renewing.
//!
//! Every change renews the lease. After a third of it without one, the session sends its block mark as a keepalive.
//! Elapsed time is the larger of the monotonic and the wall-clock reading, because the monotonic clock stops during
//! suspend. A wall-clock jump at worst causes an extra keepalive.

use std::time::Duration;

use parking_lot::Mutex;
use runtime::{Clock, WallTime};
use tokio::time::Instant;

/// Keepalives per lease period; two in a row may be lost.
const KEEPALIVES_PER_LEASE: u32 = 3;
/// Clock checks per keepalive interval, so that a machine renews soon after resuming from suspend.
const CHECKS_PER_KEEPALIVE: u32 = 10;

/// A lease and the time of its last renewal.
pub struct Lease {
    clock: Clock,
    length: Duration,
    last: Mutex<ClockReading>,
}

/// A reading of both clocks.
#[derive(Clone, Copy)]
pub struct ClockReading {
    monotonic: Instant,
    wall: WallTime,
}

impl Lease {
    /// Starts a lease now.
    pub fn new(clock: Clock, length: Duration) -> Self {
        let last = Mutex::new(ClockReading { monotonic: clock.now(), wall: clock.wall() });
        Self { clock, length, last }
    }

    /// Returns the length, or `None` if the lease does not expire.
    pub fn length(&self) -> Option<Duration> {
        Some(self.length).filter(|length| !length.is_zero())
    }

    /// Reads the clocks. Call it before sending a request, since the cluster may renew the lease from that moment.
    pub fn now(&self) -> ClockReading {
        ClockReading { monotonic: self.clock.now(), wall: self.clock.wall() }
    }

    /// Records that a request sent at `sent` has renewed the lease.
    pub fn renew(&self, sent: ClockReading) {
        *self.last.lock() = sent;
    }

    /// Returns whether a keepalive is due.
    pub fn is_due(&self) -> bool {
        let ClockReading { monotonic, wall } = *self.last.lock();
        let elapsed_ns = self.clock.wall().as_nanoseconds().saturating_sub(wall.as_nanoseconds()).unsigned_abs();
        let by_wall = Duration::from_nanos(u64::try_from(elapsed_ns).unwrap_or(u64::MAX));
        by_wall.max(self.clock.now().duration_since(monotonic)) >= self.length / KEEPALIVES_PER_LEASE
    }

    /// Sleeps until the next clock check, or forever if the lease does not expire.
    pub async fn pause(&self) {
        if self.length.is_zero() {
            return std::future::pending().await;
        }
        self.clock.sleep(self.length / KEEPALIVES_PER_LEASE / CHECKS_PER_KEEPALIVE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);
    const MINUTE: Duration = Duration::from_secs(60);

    #[tokio::test(start_paused = true)]
    async fn keepalive_is_due_after_a_third_of_the_lease() {
        let clock = Clock::simulated(WallTime { seconds: 1_000_000, nanoseconds: 0 });
        let lease = Lease::new(clock.clone(), HOUR);
        clock.sleep(19 * MINUTE).await;
        assert!(!lease.is_due());
        clock.sleep(MINUTE).await;
        assert!(lease.is_due());
        lease.renew(lease.now());
        clock.sleep(19 * MINUTE).await;
        assert!(!lease.is_due());
    }

    #[tokio::test(start_paused = true)]
    async fn keepalive_is_due_after_suspend() {
        let clock = Clock::simulated(WallTime { seconds: 1_000_000, nanoseconds: 0 });
        let lease = Lease::new(clock.clone(), HOUR);
        // Only the wall clock advances during suspend.
        clock.jump(i64::try_from((30 * MINUTE).as_nanos()).unwrap());
        assert!(lease.is_due());
        lease.renew(lease.now());
        assert!(!lease.is_due());
        // If the wall clock is set back, the monotonic clock still triggers the keepalive.
        clock.jump(-60_000_000_000);
        assert!(!lease.is_due());
        clock.sleep(20 * MINUTE).await;
        assert!(lease.is_due());
    }

    #[tokio::test(start_paused = true)]
    async fn renewal_counts_from_send_time() {
        let clock = Clock::simulated(WallTime { seconds: 1_000_000, nanoseconds: 0 });
        let lease = Lease::new(clock.clone(), HOUR);
        let sent = lease.now();
        clock.sleep(20 * MINUTE).await;
        lease.renew(sent);
        assert!(lease.is_due());
    }
}
