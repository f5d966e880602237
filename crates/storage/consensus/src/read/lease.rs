//! Lease reads, which skip the quorum round (docs/protocols/storage-cluster.md#linearizable-reads).
//!
//! A voter that has heard from its leader grants no other vote for an election timeout. The leader therefore knows that
//! it is the only one for that long after *sending* a message that a majority acknowledged. openraft tracks these times
//! and withholds votes. This module and the message server close the remaining gaps:
//!
//! - A restarted voter forgets the last heartbeat, so it grants no vote for the minimum election timeout after startup.
//!   openraft does not campaign earlier either.
//! - The monotonic clock stops during a machine suspend, so a suspend invalidates earlier acknowledgements. This is
//!   checked before and after obtaining the read index.
//! - Clocks drift, so the lease lasts only 4/5 of the minimum election timeout.
//! - A leader that is no longer a voter has no lease, because its successor need not wait.
//!
//! A leader stops serving lease reads when it starts a leadership transfer or learns of another leader.
//!
//! Each check asks the Raft core, and proves the lease for a few milliseconds ahead. Within that time, a leader that has
//! applied its [`ReadFloor`] reads without asking again, also while later entries are being committed or applied.
//!
//! # Limits
//!
//! A hypervisor pause that stops all clocks cannot be detected. If another leader is elected during the pause, lease
//! reads can miss its writes for the remainder of the lease. Use them only for data that clients cache anyway.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::LinearizerOption;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};
use parking_lot::Mutex;
use runtime::Clock;
use tokio::time::Instant;

use crate::apply::Raft;
use crate::raft::{Position, Rejection, leads_in, not_leader};

/// Smaller differences are noise from reading two clocks in sequence.
const TOLERANCE: Duration = Duration::from_millis(50);
/// A check proves the lease for this fraction of its length ahead.
const AHEAD_DIVISOR: u32 = 64;

/// The last log index that a read on the leader must include; cheap to clone.
///
/// The leader acknowledges an entry only after applying it. A client can have seen an entry earlier only if a former leader
/// committed it, or if a follower has been told that it is committed.
#[derive(Clone, Default)]
pub(crate) struct ReadFloor(Arc<AtomicU64>);

impl ReadFloor {
    pub fn raise(&self, index: u64) {
        self.0.fetch_max(index, Ordering::SeqCst);
    }

    pub fn index(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }
}

/// The result of a check of the lease.
#[derive(Clone, Copy)]
struct Proof {
    term: u64,
    /// Comparable with [`Lease::moment`].
    until: Instant,
}

/// This node's leader lease.
pub(crate) struct Lease {
    raft: Raft,
    clock: Clock,
    length: Duration,
    detector: SuspendDetector,
    proof: Mutex<Option<Proof>>,
    floor: ReadFloor,
}

impl Lease {
    pub fn new(raft: Raft, clock: Clock, election_min: Duration, floor: ReadFloor) -> Self {
        let detector = SuspendDetector::new(&clock);
        Self { raft, clock, length: election_min * 4 / 5, detector, proof: Mutex::default(), floor }
    }

    /// Returns the read index, or `None` if the lease is not valid and a quorum round is needed.
    pub async fn index(&self) -> Result<Option<u64>, Rejection> {
        let awake = self.detector.awake_for(&self.clock);
        let ahead = self.length / AHEAD_DIVISOR;
        let until = self.moment() + ahead;
        let age_max = self.length.saturating_sub(ahead).min(awake);
        if age_max.is_zero() || !self.is_voter() {
            return Ok(None);
        }
        let option = LinearizerOption::new(Some(age_max), false).with_wait_timeout(Duration::ZERO);
        let read = match self.raft.get_read_linearizer(option).await {
            Ok(linearizer) => Position::from(*linearizer.read_log_id().log_id()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                return Err(not_leader(forward.leader_id));
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => return Ok(None),
            Err(RaftError::Fatal(_)) => return Err(Rejection::NotLeader { leader: None }),
        };
        let still_valid = self.detector.awake_for(&self.clock) >= awake && self.is_voter();
        if still_valid {
            // The read index is an entry of this leader, so it covers those of former ones.
            self.floor.raise(read.index);
            *self.proof.lock() = Some(Proof { term: read.term, until });
        }
        Ok(still_valid.then_some(read.index))
    }

    /// Returns an index for a read on this node, if the latest call of [`Self::index`] still proves the lease. The caller must
    /// rule out a leadership transfer first.
    pub fn proved_index(&self) -> Option<u64> {
        let proof = (*self.proof.lock())?;
        let is_leader = leads_in(proof.term, &self.raft.metrics().borrow_watched());
        (is_leader && self.is_voter() && self.moment() < proof.until).then(|| self.floor.index())
    }

    /// Returns the time on a clock that keeps running while the machine is suspended.
    fn moment(&self) -> Instant {
        self.clock.now() + self.clock.suspended()
    }

    fn is_voter(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().voter_ids().any(|voter| voter == metrics.id)
    }
}

/// Detects machine suspends.
struct SuspendDetector {
    last: Mutex<LastSuspend>,
}

struct LastSuspend {
    suspended: Duration,
    /// When a suspend was last detected, or when tracking began.
    at: Instant,
}

impl SuspendDetector {
    fn new(clock: &Clock) -> Self {
        Self { last: Mutex::new(LastSuspend { suspended: clock.suspended(), at: clock.now() }) }
    }

    /// Returns the monotonic time since the last detected suspend.
    fn awake_for(&self, clock: &Clock) -> Duration {
        let suspended = clock.suspended();
        let now = clock.now();
        let mut last = self.last.lock();
        if suspended > last.suspended + TOLERANCE {
            *last = LastSuspend { suspended, at: now };
        }
        now.saturating_duration_since(last.at)
    }
}

#[cfg(test)]
mod tests {
    use runtime::WallTime;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn suspend_resets_awake_time() {
        let clock = Clock::simulated(WallTime::default());
        let detector = SuspendDetector::new(&clock);
        let second = Duration::from_secs(1);
        clock.sleep(second).await;
        assert_eq!(detector.awake_for(&clock), second);
        clock.suspend(TOLERANCE);
        assert_eq!(detector.awake_for(&clock), second, "within the tolerance");
        clock.suspend(Duration::from_secs(3600));
        assert_eq!(detector.awake_for(&clock), Duration::ZERO);
        clock.sleep(second).await;
        assert_eq!(detector.awake_for(&clock), second);
    }
}
