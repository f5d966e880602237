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

use crate::{ClusterError, ReplicatedState};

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
    pace: Pace,
}

impl Ticker {
    /// Creates the task. Ticks continue while `quarantined_orphans` is positive.
    pub const fn new(state: ReplicatedState, period: Duration, quarantined_orphans: Gauge) -> Self {
        Self { state, quarantined_orphans, pace: Pace::new(period) }
    }

    fn poll_interval(&self) -> Duration {
        (self.pace.period / POLLS_PER_TICK).max(POLL_INTERVAL_MIN)
    }
}

impl Task for Ticker {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration, ClusterError> {
        let state = &self.state;
        let is_leader = state.consensus.is_leader();
        let node = state.node;
        let has_freed = !state.read_local(move |view| view.freed(node, None, 1)).await?.is_empty();
        let has_quarantined = has_freed || self.quarantined_orphans.get() > 0;
        if !is_leader && !has_quarantined {
            self.pace.seen = None;
            return Ok(self.poll_interval());
        }
        let (ticks, has_sessions) =
            state.read_local(|view| Ok::<_, ClusterError>((view.ticks(), !view.sessions(None, 1)?.is_empty()))).await?;
        if (has_sessions || has_quarantined) && self.pace.is_due(ticks, clock.now()) {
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

/// Limits a replicated counter to one increment per period.
pub(crate) struct Pace {
    period: Duration,
    seen: Option<(u64, Instant)>,
}

impl Pace {
    pub const fn new(period: Duration) -> Self {
        Self { period, seen: None }
    }

    /// Returns whether the counter has been observed at `ticks` for a full period.
    pub fn is_due(&mut self, ticks: u64, now: Instant) -> bool {
        match self.seen {
            Some((seen, since)) if seen == ticks => now.duration_since(since) >= self.period,
            _ => {
                self.seen = Some((ticks, now));
                false
            }
        }
    }
}

/// Uses one operation per session, which bounds the work of each.
async fn close_expired_sessions(state: &ReplicatedState) -> Result<(), ClusterError> {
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
        let mut pace = Pace::new(PERIOD);
        assert!(!pace.is_due(7, start));
        assert!(!pace.is_due(7, start + PERIOD - MOMENT));
        assert!(pace.is_due(7, start + PERIOD));
        assert!(!pace.is_due(8, start + PERIOD), "the period restarts");
        assert!(pace.is_due(8, start + 2 * PERIOD));
    }

    #[test]
    fn leader_change_never_shortens_lease() {
        let start = Clock::real().now();
        let mut old = Pace::new(PERIOD);
        let mut new = Pace::new(PERIOD);
        assert!(!old.is_due(1, start));
        assert!(!new.is_due(1, start + PERIOD - MOMENT), "takes over just before the next tick");
        assert!(!new.is_due(1, start + PERIOD + MOMENT));
        // The deposed leader's tick still commits, and the new leader restarts its wait.
        assert!(old.is_due(1, start + PERIOD + MOMENT));
        assert!(!new.is_due(2, start + PERIOD + 2 * MOMENT));
        assert!(!new.is_due(2, start + 2 * PERIOD));
        assert!(new.is_due(2, start + 2 * PERIOD + 2 * MOMENT));
    }

    #[test]
    fn default_lease_gives_one_minute_ticks() {
        assert_eq!(tick_period(3600), Duration::from_secs(60));
    }
}
