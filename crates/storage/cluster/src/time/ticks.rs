//! Advances the tick counter that measures session leases and quarantines, and closes expired sessions.
//!
//! A tick operation names the count that it follows, and a node proposes it only after observing that count for a full
//! period on its monotonic clock. Ticks are therefore at least one period apart, even with several nodes acting as
//! leader, and a leader change can only lengthen a lease.
//!
//! The leader proposes ticks while sessions exist, and any node does while it has replicas in quarantine. No ticks
//! pass, and no lease expires, while the cluster is down.

use std::time::Duration;

use control::Task;
use runtime::Clock;
use runtime::metrics::Gauge;
use tokio::time::Instant;
use types::{Operation, SessionId};

use crate::{ClusterError, ReplicatedState, Result};

/// How long an unneeded replica is kept before deletion: ten minutes with the default lease. This lets readers finish,
/// and lets an administrator notice an unusual number of orphans.
pub(crate) const QUARANTINE_TICKS: u64 = 10;

/// A tick is late by at most one poll.
const POLLS_PER_TICK: u32 = 10;
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(10);
const PAGE: usize = 1000;

/// Returns the length of a tick for the given session lease.
pub fn tick_period(lease_seconds: u32) -> Duration {
    Duration::from_secs(lease_seconds.into()) / u32::try_from(namespace::LEASE_TICKS).unwrap_or(u32::MAX)
}

/// The task that proposes ticks.
pub struct Ticker {
    state: ReplicatedState,
    quarantined_orphans: Gauge,
    period: Duration,
    stopwatch: Stopwatch<u64>,
}

impl Ticker {
    /// Creates the task. Ticks continue while `quarantined_orphans` is positive.
    pub fn new(state: ReplicatedState, period: Duration, quarantined_orphans: Gauge) -> Self {
        Self { state, quarantined_orphans, period, stopwatch: Stopwatch::default() }
    }

    fn poll_interval(&self) -> Duration {
        (self.period / POLLS_PER_TICK).max(POLL_INTERVAL_MIN)
    }
}

impl Task for Ticker {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration> {
        let state = &self.state;
        let is_leader = state.consensus.is_leader();
        let node = state.node;
        let has_freed = !state.read_local(move |view| view.freed(node, None, 1)).await?.is_empty();
        let has_quarantined = has_freed || self.quarantined_orphans.get() > 0;
        if !is_leader && !has_quarantined {
            self.stopwatch = Stopwatch::default();
            return Ok(self.poll_interval());
        }
        let (ticks, has_sessions) =
            state.read_local(|view| Ok::<_, ClusterError>((view.ticks(), !view.sessions(None, 1)?.is_empty()))).await?;
        if (has_sessions || has_quarantined) && self.stopwatch.elapsed(ticks, self.period, clock.now()).is_some() {
            state.propose(Operation::Tick { after: ticks }).await?;
            if is_leader {
                close_expired_sessions(state).await?;
            }
        }
        Ok(self.poll_interval())
    }

    fn on_error(&self, error: &ClusterError) -> Duration {
        tracing::info!(%error, "failed to advance the tick counter");
        self.poll_interval()
    }
}

/// Measures how long this node has observed the current value of a replicated counter.
#[derive(Default)]
pub(crate) struct Stopwatch<T>(Option<(T, Instant)>);

impl<T: Copy + PartialEq> Stopwatch<T> {
    /// Returns how long the counter has been observed at `value`, once that is at least `period`.
    pub fn elapsed(&mut self, value: T, period: Duration, now: Instant) -> Option<Duration> {
        let Some((_, since)) = self.0.filter(|(seen, _)| *seen == value) else {
            self.0 = Some((value, now));
            return None;
        };
        Some(now.duration_since(since)).filter(|elapsed| *elapsed >= period)
    }
}

/// Uses one operation per session, which bounds the work of each.
async fn close_expired_sessions(state: &ReplicatedState) -> Result<()> {
    let mut after: Option<SessionId> = None;
    loop {
        let page = state.read_local(move |view| view.sessions(after, PAGE)).await?;
        let Some(last) = page.last() else { return Ok(()) };
        after = Some(last.id);
        for session in page.into_iter().filter(|session| session.has_expired) {
            state.propose(Operation::CloseSession { session: session.id }).await?;
            tracing::info!(session = %session.id, label = %session.label, "closed expired session");
        }
    }
}

#[cfg(test)]
mod tests {
    use runtime::Clock;

    use super::*;

    const PERIOD: Duration = Duration::from_secs(10);
    const MOMENT: Duration = Duration::from_millis(1);

    #[test]
    fn tick_is_due_after_full_period() {
        let start = Clock::real().now();
        let mut stopwatch = Stopwatch::<u64>::default();
        assert!(stopwatch.elapsed(7, PERIOD, start).is_none());
        assert!(stopwatch.elapsed(7, PERIOD, start + PERIOD - MOMENT).is_none());
        assert!(stopwatch.elapsed(7, PERIOD, start + PERIOD).is_some());
        assert!(stopwatch.elapsed(8, PERIOD, start + PERIOD).is_none(), "the period restarts");
        assert!(stopwatch.elapsed(8, PERIOD, start + 2 * PERIOD).is_some());
    }

    #[test]
    fn leader_change_never_shortens_lease() {
        let start = Clock::real().now();
        let mut old = Stopwatch::<u64>::default();
        let mut new = Stopwatch::<u64>::default();
        assert!(old.elapsed(1, PERIOD, start).is_none());
        assert!(new.elapsed(1, PERIOD, start + PERIOD - MOMENT).is_none(), "takes over just before the next tick");
        assert!(new.elapsed(1, PERIOD, start + PERIOD + MOMENT).is_none());
        // The deposed leader's tick still commits, and the new leader restarts its wait.
        assert!(old.elapsed(1, PERIOD, start + PERIOD + MOMENT).is_some());
        assert!(new.elapsed(2, PERIOD, start + PERIOD + 2 * MOMENT).is_none());
        assert!(new.elapsed(2, PERIOD, start + 2 * PERIOD).is_none());
        assert!(new.elapsed(2, PERIOD, start + 2 * PERIOD + 2 * MOMENT).is_some());
    }

    #[test]
    fn default_lease_gives_one_minute_ticks() {
        assert_eq!(tick_period(3600), Duration::from_secs(60));
    }
}
