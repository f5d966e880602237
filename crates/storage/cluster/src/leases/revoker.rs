//! Revokes the leases of a holder that does not answer a recall. Runs on the leader. A flush request is not a recall.
//!
//! A holder uses its leases for [`LEASE_VALIDITY`] after sending a poll that found no recall. That poll was answered before
//! the recall was committed, and so before this task saw it. The timeout is measured on the monotonic clock from then, so no
//! clocks need to agree. A new leader starts again, and so does one that lost its quorum, without which nobody could answer.

use std::collections::BTreeMap;
use std::time::Duration;

use control::Task;
use namespace::{OutstandingRecall, View};
use runtime::Clock;
use tokio::time::Instant;
use types::{LEASE_VALIDITY, LeaseOperation, LogPosition, Operation, Revision, SessionId};

use crate::{ClusterError, ReplicatedState};

/// How long a holder has to answer a recall, or to show progress in draining its log.
const TIMEOUT: Duration = LEASE_VALIDITY.saturating_mul(2);
/// How long a holder has if its log keeps advancing. Revoking it loses the changes that it has not sent.
const DRAIN_MAX: Duration = Duration::from_secs(60);
const INTERVAL: Duration = Duration::from_millis(200);
/// A longer time between two linearizable reads counts as a loss of the quorum.
const GAP_MAX: Duration = Duration::from_secs(3);

/// The task that revokes leases.
pub struct Revoker {
    state: ReplicatedState,
    timers: Option<Timers>,
}

/// A session with outstanding recalls.
struct Holder {
    label: String,
    log: LogPosition,
    recalls: Vec<OutstandingRecall>,
}

/// What one leader has seen without interruption.
struct Timers {
    term: u64,
    observed: Instant,
    /// When each outstanding recall was first seen, by the revision that issued it.
    recalls: BTreeMap<Revision, Instant>,
    /// The log position of each recalled holder, and when it was first seen.
    logs: BTreeMap<SessionId, (LogPosition, Instant)>,
}

impl Timers {
    /// Continues the `previous` timers, if they are still valid, for the recalls that are outstanding now.
    fn observe(previous: Option<Self>, term: u64, now: Instant, holders: &BTreeMap<SessionId, Holder>) -> Self {
        let previous = previous.filter(|timers| timers.term == term && now - timers.observed <= GAP_MAX);
        let mut timers = Self { term, observed: now, recalls: BTreeMap::new(), logs: BTreeMap::new() };
        for (session, holder) in holders {
            let log =
                previous.as_ref().and_then(|timers| timers.logs.get(session)).filter(|(log, _)| *log == holder.log);
            timers.logs.insert(*session, log.copied().unwrap_or((holder.log, now)));
            for recall in &holder.recalls {
                let seen = previous.as_ref().and_then(|timers| timers.recalls.get(&recall.issued));
                timers.recalls.insert(recall.issued, seen.copied().unwrap_or(now));
            }
        }
        timers
    }

    fn is_overdue(&self, recall: &OutstandingRecall) -> bool {
        let waited = self.recalls.get(&recall.issued).map_or(Duration::ZERO, |seen| self.observed - *seen);
        let idle = self.logs.get(&recall.session).map_or(Duration::ZERO, |(_, seen)| self.observed - *seen);
        waited.min(idle) >= TIMEOUT || waited >= DRAIN_MAX
    }
}

impl Revoker {
    /// Creates the task.
    pub const fn new(state: ReplicatedState) -> Self {
        Self { state, timers: None }
    }
}

impl Task for Revoker {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration, ClusterError> {
        // Taken first, so that a failed step resets them.
        let previous = self.timers.take();
        if !self.state.consensus.is_leader() || self.state.lease_counts.borrow().outstanding == 0 {
            return Ok(INTERVAL);
        }
        // The flush request of a dead holder stays outstanding for long, and must not cost a linearizable read in each step.
        if self.state.read_local(|view| recalled_holders(&view)).await?.is_empty() {
            return Ok(INTERVAL);
        }
        let holders = self.state.read(|view| recalled_holders(&view)).await?;
        let timers = Timers::observe(previous, self.state.consensus.status().term, clock.now(), &holders);
        let revocation = |(session, holder): (&SessionId, &Holder)| {
            let overdue = holder.recalls.iter().find(|recall| timers.is_overdue(recall))?;
            tracing::warn!(%session, label = %holder.label, "revoking the leases of a client that did not answer a recall");
            let revoke = LeaseOperation::Revoke {
                session: *session,
                directory: overdue.recall.directory,
                issued: overdue.issued,
            };
            Some(self.state.propose(Operation::Lease(revoke)))
        };
        let revocations: Vec<_> = holders.iter().filter_map(revocation).collect();
        futures::future::try_join_all(revocations).await?;
        self.timers = Some(timers);
        Ok(INTERVAL)
    }
}

fn recalled_holders(view: &View) -> Result<BTreeMap<SessionId, Holder>, ClusterError> {
    let mut recalls: BTreeMap<SessionId, Vec<_>> = BTreeMap::new();
    for recall in view.recalls(None) {
        let recall = recall?;
        if recall.recall.directory.is_some() {
            recalls.entry(recall.session).or_default().push(recall);
        }
    }
    let mut holders = BTreeMap::new();
    for (id, recalls) in recalls {
        if let Some(session) = view.session(id)? {
            holders.insert(id, Holder { label: session.label, log: session.log, recalls });
        }
    }
    Ok(holders)
}

#[cfg(test)]
mod tests {
    use types::{Lin, Recall};

    use super::*;

    const RECALL: OutstandingRecall = OutstandingRecall {
        session: SessionId(2),
        recall: Recall { directory: Some(Lin::ROOT), keep_shared: false },
        issued: Revision(3),
    };

    /// Returns the first of the `seconds` at which the recall is overdue, given the term and log index at each.
    fn revoked_at(seconds: impl IntoIterator<Item = u64>, term: fn(u64) -> u64, index: fn(u64) -> u64) -> Option<u64> {
        let start = Clock::real().now();
        let mut timers = None;
        seconds.into_iter().find(|&second| {
            let log = LogPosition { epoch: 0, index: index(second) };
            let holders = [(RECALL.session, Holder { label: String::new(), log, recalls: vec![RECALL] })].into();
            let observed = Timers::observe(timers.take(), term(second), start + Duration::from_secs(second), &holders);
            timers.insert(observed).is_overdue(&RECALL)
        })
    }

    #[test]
    fn holder_has_more_time_while_its_log_advances() {
        assert_eq!(revoked_at(0..99, |_| 1, |_| 0), Some(10));
        assert_eq!(revoked_at(0..99, |_| 1, |second| second.min(15)), Some(25));
        assert_eq!(revoked_at(0..99, |_| 1, |second| second), Some(60));
    }

    #[test]
    fn timeout_starts_again_in_a_new_term_or_after_a_lost_quorum() {
        assert_eq!(revoked_at(0..99, |second| u64::from(second >= 7), |_| 0), Some(17));
        assert_eq!(revoked_at((0..5).chain(12..99), |_| 1, |_| 0), Some(22));
    }
}
