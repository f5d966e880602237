//! Monotonic time for timeouts and wall-clock time for display.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};
use thiserror::Error;
use tokio::time::{Instant, Interval, MissedTickBehavior};

use crate::host;

const NANOSECONDS: i128 = 1_000_000_000;

/// A wall-clock time, in seconds and nanoseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[display("{seconds}.{nanoseconds:09}")]
pub struct WallTime {
    /// Whole seconds; negative before 1970.
    pub seconds: i64,
    /// The fractional part, below 10⁹.
    pub nanoseconds: u32,
}

/// The time source. Timers use tokio's clock, which tests can pause. Clones share one source.
#[derive(Clone, Debug)]
pub struct Clock {
    wall: Wall,
}

#[derive(Clone, Debug)]
enum Wall {
    System,
    Simulated { begin: Instant, start: WallTime, jumped_ns: Arc<AtomicI64>, suspended_ns: Arc<AtomicU64> },
}

/// The error returned when [`Clock::timeout`] expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("timed out after {limit:?}")]
pub struct TimedOut {
    /// The timeout that expired.
    pub limit: Duration,
}

impl WallTime {
    /// Returns nanoseconds since the Unix epoch.
    pub fn as_nanoseconds(self) -> i128 {
        i128::from(self.seconds) * NANOSECONDS + i128::from(self.nanoseconds)
    }

    /// Converts nanoseconds since the Unix epoch, saturating on overflow.
    pub fn from_nanoseconds(total: i128) -> Self {
        let seconds = total.div_euclid(NANOSECONDS);
        let rest = total.rem_euclid(NANOSECONDS);
        let seconds = i64::try_from(seconds).unwrap_or(if seconds < 0 { i64::MIN } else { i64::MAX });
        Self { seconds, nanoseconds: u32::try_from(rest).unwrap_or(0) }
    }
}

impl Clock {
    /// Returns the system clock.
    pub const fn real() -> Self {
        Self { wall: Wall::System }
    }

    /// Creates a clock whose wall time begins at `start` and advances with tokio's clock.
    pub fn simulated(start: WallTime) -> Self {
        let begin = Self::real().now();
        Self { wall: Wall::Simulated { begin, start, jumped_ns: Arc::default(), suspended_ns: Arc::default() } }
    }

    /// Steps a simulated wall clock forward or back, as an operator or NTP might. No effect on the system clock.
    pub fn jump(&self, nanoseconds: i64) {
        if let Wall::Simulated { jumped_ns, .. } = &self.wall {
            jumped_ns.fetch_add(nanoseconds, Ordering::Relaxed);
        }
    }

    /// Simulates a machine suspend: wall time advances but monotonic time does not. No effect on the system clock.
    pub fn suspend(&self, duration: Duration) {
        if let Wall::Simulated { suspended_ns, .. } = &self.wall {
            suspended_ns.fetch_add(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
        }
    }

    /// Returns the total time the machine has been suspended (`CLOCK_BOOTTIME` minus `CLOCK_MONOTONIC`).
    ///
    /// The two clocks are read in sequence, so the result may be slightly low.
    pub fn suspended(&self) -> Duration {
        match &self.wall {
            Wall::System => host::current().map_or_else(system_suspended, |host| host.suspended()),
            Wall::Simulated { suspended_ns, .. } => Duration::from_nanos(suspended_ns.load(Ordering::Relaxed)),
        }
    }

    /// Returns the monotonic time, which is not comparable across machines.
    #[expect(clippy::disallowed_methods, reason = "this is the approved wrapper")]
    pub fn now(&self) -> Instant {
        Instant::now()
    }

    /// Returns the wall-clock time. It may be wrong or jump, so never use it to order events.
    #[expect(clippy::disallowed_methods, reason = "this is the approved wrapper")]
    pub fn wall(&self) -> WallTime {
        match &self.wall {
            Wall::System => WallTime::from_nanoseconds(since_epoch(SystemTime::now())),
            Wall::Simulated { begin, start, jumped_ns, suspended_ns } => {
                let passed = i128::try_from((self.now() - *begin).as_nanos()).unwrap_or(i128::MAX);
                let jumped =
                    i128::from(jumped_ns.load(Ordering::Relaxed)) + i128::from(suspended_ns.load(Ordering::Relaxed));
                WallTime::from_nanoseconds(start.as_nanoseconds().saturating_add(passed).saturating_add(jumped))
            }
        }
    }

    /// Sleeps for `duration`.
    #[expect(clippy::disallowed_methods, reason = "this is the approved wrapper")]
    pub async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    /// Sleeps until `deadline`.
    pub async fn sleep_until(&self, deadline: Instant) {
        tokio::time::sleep_until(deadline).await;
    }

    /// Runs `future` for at most `limit`, then drops it.
    ///
    /// # Errors
    /// [`TimedOut`] if the future did not complete in time.
    pub async fn timeout<F: Future>(&self, limit: Duration, future: F) -> Result<F::Output, TimedOut> {
        tokio::time::timeout(limit, future).await.map_err(|_| TimedOut { limit })
    }

    /// Creates an interval whose first tick is immediate and that does not catch up on missed ticks. A zero period is
    /// treated as 1 ns.
    pub fn interval(&self, period: Duration) -> Interval {
        let mut interval = tokio::time::interval(period.max(Duration::from_nanos(1)));
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        interval
    }
}

fn system_suspended() -> Duration {
    let since_boot = clock_gettime(ClockId::Boottime);
    let monotonic = clock_gettime(ClockId::Monotonic);
    Duration::try_from(since_boot - monotonic).unwrap_or_default()
}

fn since_epoch(time: SystemTime) -> i128 {
    match time.duration_since(UNIX_EPOCH) {
        Ok(after) => i128::try_from(after.as_nanos()).unwrap_or(i128::MAX),
        Err(before) => i128::try_from(before.duration().as_nanos()).map_or(i128::MIN, |nanoseconds| -nanoseconds),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: WallTime = WallTime { seconds: 1_000, nanoseconds: 5 };

    #[tokio::test(start_paused = true)]
    async fn simulated_wall_clock_follows_paused_time() {
        let clock = Clock::simulated(START);
        assert_eq!(clock.wall(), START);
        clock.sleep(Duration::from_secs(3600)).await;
        assert_eq!(clock.wall(), WallTime { seconds: 4_600, nanoseconds: 5 });
    }

    #[tokio::test(start_paused = true)]
    async fn jump_moves_only_wall_clock() {
        let clock = Clock::simulated(START);
        let before = clock.now();
        clock.clone().jump(-6);
        assert_eq!(clock.wall(), WallTime { seconds: 999, nanoseconds: 999_999_999 });
        assert_eq!(clock.now(), before);
    }

    #[tokio::test(start_paused = true)]
    async fn suspend_moves_wall_clock_and_is_reported() {
        let clock = Clock::simulated(START);
        let before = clock.now();
        let hour = Duration::from_secs(3600);
        assert_eq!(clock.suspended(), Duration::ZERO);
        clock.clone().suspend(hour);
        assert_eq!((clock.suspended(), clock.now()), (hour, before));
        assert_eq!(clock.wall(), WallTime { seconds: 4_600, nanoseconds: 5 });
    }

    #[test]
    fn running_machine_reports_no_suspend() {
        let clock = Clock::real();
        let sample = || (0..1000).map(|_| clock.suspended()).max().unwrap();
        let before = sample();
        let after = sample();
        assert!(before.abs_diff(after) < Duration::from_millis(50), "{before:?} and {after:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn timeout_expires() {
        let limit = Duration::from_millis(5);
        let ended = Clock::real().timeout(limit, std::future::pending::<()>()).await;
        assert_eq!(ended, Err(TimedOut { limit }));
    }

    #[test]
    fn real_wall_clock_is_past_2020() {
        assert!(Clock::real().wall().seconds > 1_577_836_800);
    }

    #[test]
    fn nanoseconds_round_trip_around_epoch() {
        for total in [0, 1, -1, 999_999_999, -1_000_000_001, 5_000_000_000] {
            assert_eq!(WallTime::from_nanoseconds(total).as_nanoseconds(), total);
        }
    }
}
