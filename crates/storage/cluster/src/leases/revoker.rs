//! Revokes the leases of a holder that does not answer a recall. Runs on the leader. A flush request is not a recall.
//!
//! A holder uses its leases for [`LEASE_VALIDITY`] after sending a poll that found no recall. That poll was answered before
//! the recall was committed, and so before this task saw it. The timeout is measured on the monotonic clock from then, so no
//! clocks need to agree. A new leader starts again, and so does one that lost its quorum, without which nobody could answer.

use std::collections::BTreeMap;
use std::time::Duration;

use control::Task;
use namespace::{OutstandingRecall, StoreError, View};
use runtime::Clock;
use tokio::time::Instant;
use types::{LEASE_VALIDITY, LeaseOperation, Operation, Revision, SessionId};

use crate::{ClusterError, ReplicatedState, Result};

/// How long a holder has to answer a recall. Progress does not extend it: a mount bounds its log by the time to drain
/// it, and replays what a revocation has left.
const TIMEOUT: Duration = LEASE_VALIDITY.saturating_mul(2);
pub(super) const INTERVAL: Duration = Duration::from_millis(200);
/// A longer time between two linearizable reads counts as a loss of the quorum.
const GAP_MAX: Duration = Duration::from_secs(3);

/// The task that revokes leases.
pub struct Revoker {
    state: ReplicatedState,
    timers: Option<Timers>,
}

pub(super) type Recalls = BTreeMap<SessionId, Vec<OutstandingRecall>>;

/// What one leader has seen without interruption.
struct Timers {
    term: u64,
    observed: Instant,
    /// When each outstanding recall was first seen, by the revision that issued it.
    recalls: BTreeMap<Revision, Instant>,
}

impl Timers {
    /// Continues the `previous` timers, if they are still valid, for the recalls that are outstanding now.
    fn observe(previous: Option<Self>, term: u64, now: Instant, outstanding: &Recalls) -> Self {
        let previous = previous.filter(|timers| timers.term == term && now - timers.observed <= GAP_MAX);
        let mut recalls = BTreeMap::new();
        for recall in outstanding.values().flatten() {
            let seen = previous.as_ref().and_then(|timers| timers.recalls.get(&recall.issued));
            recalls.insert(recall.issued, seen.copied().unwrap_or(now));
        }
        Self { term, observed: now, recalls }
    }

    fn is_overdue(&self, recall: &OutstandingRecall) -> bool {
        self.recalls.get(&recall.issued).is_some_and(|seen| self.observed - *seen >= TIMEOUT)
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

    async fn step(&mut self, clock: &Clock) -> Result<Duration> {
        // Taken first, so that a failed step resets them.
        let previous = self.timers.take();
        if !self.state.consensus.is_leader() || self.state.lease_counts.borrow().outstanding == 0 {
            return Ok(INTERVAL);
        }
        // The flush request of a dead holder stays outstanding for long, and must not cost a linearizable read in each step.
        if self.state.read_local(|view| directory_recalls(&view)).await?.is_empty() {
            return Ok(INTERVAL);
        }
        let holders = self.state.read(|view| directory_recalls(&view)).await?;
        let timers = Timers::observe(previous, self.state.consensus.status().term, clock.now(), &holders);
        let revocation = |(session, recalls): (&SessionId, &Vec<OutstandingRecall>)| {
            let overdue = recalls.iter().find(|recall| timers.is_overdue(recall))?;
            tracing::warn!(%session, "revoking the leases of a client that did not answer a recall");
            let directory = overdue.recall.directory;
            let revoke = LeaseOperation::Revoke { session: *session, directory, issued: overdue.issued };
            Some(self.state.propose(Operation::Lease(revoke)))
        };
        let revocations: Vec<_> = holders.iter().filter_map(revocation).collect();
        futures::future::try_join_all(revocations).await?;
        self.timers = Some(timers);
        Ok(INTERVAL)
    }
}

/// Returns the outstanding recalls of each session, without flush requests.
pub(super) fn directory_recalls(view: &View) -> Result<Recalls, StoreError> {
    let mut recalls = Recalls::new();
    for recall in view.recalls(None) {
        let recall = recall?;
        if recall.recall.directory.is_some() {
            recalls.entry(recall.session).or_default().push(recall);
        }
    }
    Ok(recalls)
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

    /// Returns the first of the `seconds` at which the recall is overdue, given the term at each.
    fn revoked_at(seconds: impl IntoIterator<Item = u64>, term: fn(u64) -> u64) -> Option<u64> {
        let start = Clock::real().now();
        let recalls = Recalls::from([(RECALL.session, vec![RECALL])]);
        let mut timers = None;
        seconds.into_iter().find(|&second| {
            let observed = Timers::observe(timers.take(), term(second), start + Duration::from_secs(second), &recalls);
            timers.insert(observed).is_overdue(&RECALL)
        })
    }

    #[test]
    fn timeout_starts_again_only_in_a_new_term_or_after_a_lost_quorum() {
        assert_eq!(revoked_at(0..99, |_| 1), Some(10));
        assert_eq!(revoked_at(0..99, |second| u64::from(second >= 7)), Some(17));
        assert_eq!(revoked_at((0..5).chain(12..99), |_| 1), Some(22));
    }
}
