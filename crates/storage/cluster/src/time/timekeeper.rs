//! Records elapsed monotonic time, which bounds how fast state time may follow the leader's wall clock
//! (docs/protocols/storage-cluster.md#cluster-time).
//!
//! Each minute the leader proposes how long it has observed the current total on its monotonic clock. The operation
//! names that total, so concurrent leaders can undercount but never overcount.
//!
//! Nothing is counted while the cluster is down or the leader is suspended, so the wall clock then appears to jump. The
//! leader accepts the jump if the [clock reports](super::ClockTracker) of all voters confirm it and it is short
//! enough; otherwise an administrator must.

use std::time::Duration;

use control::{Task, wall_time};
use namespace::{TimeJump, View};
use runtime::Clock;
use tokio::time::Instant;
use types::{Operation, Timestamp};
use wire::v1;

use super::{Stopwatch, clock_report};
use crate::net::Survey;
use crate::{ClusterError, ReplicatedState, Result};

/// Well below the slack that state time allows, yet cheap for an idle cluster.
const COUNT_INTERVAL: Duration = Duration::from_secs(60);
/// How often the voters are asked to confirm a jump.
const SURVEY_INTERVAL: Duration = Duration::from_secs(10);
/// Bounds the time that a new leader misses.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The delay between a count and the start of the next.
const RESTART_DELAY: Duration = Duration::from_millis(1);

/// The task that records elapsed time while this node is the leader.
pub struct Timekeeper {
    state: ReplicatedState,
    survey: Survey,
    stopwatch: Stopwatch<Timestamp>,
    /// When the voters were last asked about a jump.
    surveyed: Option<Instant>,
}

impl Timekeeper {
    /// Creates the task.
    pub fn new(state: ReplicatedState, survey: Survey) -> Self {
        Self { state, survey, stopwatch: Stopwatch::default(), surveyed: None }
    }

    /// Returns whether every voter responds and confirms the jump. Returns false if they have been asked too recently.
    async fn is_confirmed(&mut self, jump: TimeJump, now: Instant) -> Result<bool> {
        if self.surveyed.is_some_and(|surveyed| now.duration_since(surveyed) < SURVEY_INTERVAL) {
            return Ok(false);
        }
        self.surveyed = Some(now);
        let nodes = self.survey.nodes().await?;
        let mut voters = nodes.iter().filter(|node| node.role() == v1::NodeRole::Voter).peekable();
        let confirms = |voter: &v1::NodeStatus| voter.clock.is_some_and(|report| clock_report::confirms(&report, jump));
        Ok(voters.peek().is_some() && voters.all(confirms))
    }
}

impl Task for Timekeeper {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration> {
        if !self.state.consensus.is_leader() {
            self.stopwatch = Stopwatch::default();
            self.surveyed = None;
            return Ok(POLL_INTERVAL);
        }
        let read = |view: View| Ok::<_, ClusterError>((view.next_lock_end()?, view));
        let (next_lock_end, view) = self.state.read_local(read).await?;
        // A snapshot lock ends only with a count.
        let interval = next_lock_end.map_or(COUNT_INTERVAL, |end| end.min(COUNT_INTERVAL));
        let after = view.confirmed_time();
        let jump = view.time_jump();
        let may_be_outage = view.may_be_outage(jump.map_or_else(|| wall_time(clock), |jump| jump.leader_clock));
        drop(view);
        if may_be_outage && jump.is_none() {
            // Any operation records the jump. Scheduled runs are waiting for its confirmation.
            self.state.propose(Operation::CountTime { after, length_ms: 0 }).await?;
        } else if let Some(jump) = jump
            && may_be_outage
            && self.is_confirmed(jump, clock.now()).await?
        {
            let shown = jump.leader_clock;
            tracing::info!(from = jump.from.seconds, to = shown.seconds, "all voters confirmed the clock jump");
            self.state.propose(Operation::AcceptTime { shown }).await?;
        } else if let Some(length) = self.stopwatch.elapsed(after, interval, clock.now()) {
            let length_ms = u32::try_from(length.as_millis()).unwrap_or(u32::MAX);
            self.state.propose(Operation::CountTime { after, length_ms }).await?;
            // The time until the new total is observed is never counted.
            return Ok(RESTART_DELAY);
        }
        Ok(POLL_INTERVAL)
    }

    fn on_error(&self, error: &ClusterError) -> Duration {
        tracing::info!(%error, "failed to record elapsed time");
        POLL_INTERVAL
    }
}

#[cfg(test)]
mod tests {
    use runtime::Clock;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn at(seconds: i64) -> Timestamp {
        Timestamp { seconds, nanoseconds: 0 }
    }

    #[test]
    fn elapsed_time_is_measured_from_first_observation() {
        let start = Clock::real().now();
        let mut stopwatch = Stopwatch::default();
        assert_eq!(stopwatch.elapsed(at(5), COUNT_INTERVAL, start), None);
        assert_eq!(stopwatch.elapsed(at(5), COUNT_INTERVAL, start + COUNT_INTERVAL - SECOND), None);
        assert_eq!(
            stopwatch.elapsed(at(5), COUNT_INTERVAL, start + COUNT_INTERVAL + SECOND),
            Some(COUNT_INTERVAL + SECOND)
        );
        assert_eq!(
            stopwatch.elapsed(at(66), COUNT_INTERVAL, start + COUNT_INTERVAL + 3 * SECOND),
            None,
            "the total has advanced"
        );
        assert_eq!(
            stopwatch.elapsed(at(66), COUNT_INTERVAL, start + 2 * COUNT_INTERVAL + 3 * SECOND),
            Some(COUNT_INTERVAL)
        );
    }
}
