//! Clock reports, with which voters confirm a jump of the leader's wall clock.
//!
//! State time advances in bounded steps (docs/protocols/storage-cluster.md#cluster-time), so it lags after a cluster
//! outage. It catches up without an administrator if every voter confirms that the time has really passed.
//!
//! A report states when the node's clock last agreed with state time, when the process started, and its monotonic
//! uptime. The first is stored in a file that is not updated while the clocks disagree, so restarts do not change the
//! report. Clocks that are all set wrong while the machines are off cannot be detected.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use control::Task;
use namespace::{TIME_SLACK, TimeJump};
use runtime::{Clock, FileError, Files, blocking};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use types::Timestamp;
use wire::v1;

use crate::{ClusterError, ReplicatedState, Result};

/// The version of the file format.
const FORMAT: u32 = 1;
/// How often agreement is recorded; well below [`TIME_SLACK`].
const INTERVAL: Duration = Duration::from_secs(60);
/// The interval while the clocks disagree, for example while the node catches up after startup.
const DISAGREEMENT_INTERVAL: Duration = Duration::from_secs(2);
const MODE: u32 = 0o600;

/// Tracks when this node's wall clock last agreed with state time.
#[derive(Debug)]
pub struct ClockTracker {
    files: Files,
    path: PathBuf,
    clock: Clock,
    agreed: AtomicI64,
    started: i64,
    started_monotonic: Instant,
    suspended_before: Duration,
}

/// The contents of the file.
#[derive(Debug, Serialize, Deserialize)]
struct Record {
    format: u32,
    agreed_seconds: i64,
}

impl ClockTracker {
    /// Loads the file at `path`. If it is missing or invalid, the clock is assumed to agree as of now. Blocks.
    pub fn open(files: Files, path: PathBuf, clock: Clock) -> Self {
        let started = clock.wall().seconds;
        let recorded = files.read(&path).ok().and_then(|bytes| parse(&bytes));
        let agreed = AtomicI64::new(recorded.unwrap_or(started));
        let started_monotonic = clock.now();
        let suspended_before = clock.suspended();
        Self { files, path, clock, agreed, started, started_monotonic, suspended_before }
    }

    /// Returns the current clock report.
    pub fn report(&self) -> v1::ClockReport {
        let suspended = self.clock.suspended().saturating_sub(self.suspended_before);
        let up = self.clock.now().saturating_duration_since(self.started_monotonic) + suspended;
        let at = |seconds| Some(Timestamp { seconds, nanoseconds: 0 }.into());
        v1::ClockReport {
            agreed: at(self.agreed.load(Ordering::Relaxed)),
            started: at(self.started),
            now: at(self.clock.wall().seconds),
            uptime: Duration::from_secs(up.as_secs()).try_into().ok(),
        }
    }

    /// Returns whether the clock agrees with state time, and records it if so.
    fn compare(&self, state: Timestamp, jump: Option<TimeJump>) -> Result<bool, FileError> {
        let now = self.clock.wall().seconds;
        if jump.is_some() || !is_near(now, state.seconds) {
            return Ok(false);
        }
        self.files.write_atomic(&self.path, record(now).as_bytes(), MODE)?;
        self.agreed.store(now, Ordering::Relaxed);
        Ok(true)
    }
}

/// The task that keeps a [`ClockTracker`] up to date.
pub struct ClockMonitor {
    /// The source of state time.
    pub state: ReplicatedState,
    /// The tracker to update.
    pub tracker: Arc<ClockTracker>,
}

impl Task for ClockMonitor {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration> {
        let (time, jump) =
            self.state.read_local(|view| Ok::<_, ClusterError>((view.state_time(), view.time_jump()))).await?;
        let tracker = Arc::clone(&self.tracker);
        let agrees = blocking(move || tracker.compare(time, jump)).await?;
        Ok(if agrees { INTERVAL } else { DISAGREEMENT_INTERVAL })
    }

    fn on_error(&self, error: &ClusterError) -> Duration {
        tracing::warn!(%error, "failed to record clock agreement");
        INTERVAL
    }
}

/// Returns whether a report confirms a jump: the clock last agreed before the jump, has not been set since the process
/// started, and matches the leader's.
pub fn confirms(report: &v1::ClockReport, jump: TimeJump) -> bool {
    let (Some(agreed), Some(started)) = (report.agreed, report.started) else { return false };
    let (Some(now), Some(uptime)) = (report.now, report.uptime) else { return false };
    let agreed_before = agreed.seconds <= jump.from.plus(TIME_SLACK).seconds;
    agreed_before
        && is_near(now.seconds, jump.leader_clock.seconds)
        && is_near(now.seconds.saturating_sub(started.seconds), uptime.seconds)
}

fn is_near(one: i64, other: i64) -> bool {
    one.abs_diff(other) <= TIME_SLACK.as_secs()
}

/// Encodes the file.
pub fn record(agreed_seconds: i64) -> String {
    format!("format = {FORMAT}\nagreed_seconds = {agreed_seconds}\n")
}

/// Decodes the file, or returns `None` if it is invalid.
pub fn parse(bytes: &[u8]) -> Option<i64> {
    let record: Record = toml::from_str(std::str::from_utf8(bytes).ok()?).ok()?;
    (record.format == FORMAT).then_some(record.agreed_seconds)
}

#[cfg(test)]
mod tests {
    use runtime::WallTime;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);
    const START: WallTime = WallTime { seconds: 1_000_000, nanoseconds: 0 };

    fn at(seconds: i64) -> Timestamp {
        Timestamp { seconds, nanoseconds: 0 }
    }

    fn jump(from: i64, shown: i64) -> TimeJump {
        TimeJump { from: at(from), leader_clock: at(shown) }
    }

    #[tokio::test(start_paused = true)]
    async fn outage_is_confirmed_across_restarts() {
        let dir = tempfile::tempdir().unwrap();
        let open = |clock: &Clock| ClockTracker::open(Files::real(), dir.path().join("clock.toml"), clock.clone());
        let clock = Clock::simulated(START);
        let tracker = open(&clock);
        assert!(tracker.compare(at(START.seconds), None).unwrap());
        drop(tracker);
        // The machine is off for three hours.
        let outage = jump(START.seconds, START.seconds + 3 * 3600);
        clock.sleep(3 * HOUR).await;
        for _ in 0..3 {
            let tracker = open(&clock);
            clock.sleep(Duration::from_secs(60)).await;
            assert!(!tracker.compare(at(START.seconds + 600), None).unwrap());
            assert!(!tracker.compare(at(clock.wall().seconds), Some(outage)).unwrap());
            assert!(confirms(&tracker.report(), outage), "{:?}", tracker.report());
        }
        // Once state time has caught up, the old jump is no longer confirmed.
        let tracker = open(&clock);
        assert!(tracker.compare(at(clock.wall().seconds), None).unwrap());
        assert!(!confirms(&tracker.report(), outage), "{:?}", tracker.report());
    }

    #[tokio::test(start_paused = true)]
    async fn only_unadjusted_clock_confirms_jump() {
        let dir = tempfile::tempdir().unwrap();
        let clock = Clock::simulated(START);
        let tracker = ClockTracker::open(Files::real(), dir.path().join("clock.toml"), clock.clone());
        assert!(tracker.compare(at(START.seconds), None).unwrap());
        clock.sleep(HOUR).await;
        let without_leader = jump(START.seconds, START.seconds + 3600);
        assert!(confirms(&tracker.report(), without_leader), "{:?}", tracker.report());
        assert!(
            !confirms(&tracker.report(), jump(START.seconds, START.seconds + 7200)),
            "the clock is behind the leader's"
        );
        clock.jump(3600 * 1_000_000_000);
        assert!(!confirms(&tracker.report(), jump(START.seconds, START.seconds + 7200)), "the clock was set forward");
    }

    #[tokio::test(start_paused = true)]
    async fn suspension_counts_as_uptime() {
        let dir = tempfile::tempdir().unwrap();
        let clock = Clock::simulated(START);
        let tracker = ClockTracker::open(Files::real(), dir.path().join("clock.toml"), clock.clone());
        clock.suspend(HOUR);
        assert!(confirms(&tracker.report(), jump(START.seconds, START.seconds + 3600)), "{:?}", tracker.report());
    }

    #[test]
    fn invalid_file_is_ignored() {
        assert_eq!(parse(b"format = 1\nagreed_seconds = 7\n"), Some(7));
        for text in [b"".as_slice(), b"format = 2\nagreed_seconds = 7\n", b"format = 1\n", b"\xff"] {
            assert_eq!(parse(text), None);
        }
    }
}
