//! Evicts clients that hold locks and have stopped sending requests.
//!
//! A session's lease is long, so that a suspended laptop keeps its open files, but other clients cannot wait that long
//! for a lock. The leader therefore closes a session with locks once neither its low-water mark nor its change log
//! has advanced for [`LOCK_LEASE`].
//!
//! Idleness is counted in consecutive linearizable reads rather than in time. A period without a quorum, in which
//! clients cannot renew, does not count, and a new leader starts from zero.

use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use control::Task;
use namespace::SessionState;
use runtime::Clock;
use types::{LOCK_LEASE, LogPosition, Operation, SessionId};

use crate::{ClusterError, ReplicatedState, Result};

const POLLS_PER_LEASE: u32 = 10;

/// The task that enforces the lock lease.
pub struct LockLeaseMonitor {
    state: ReplicatedState,
    /// For each session with locks: its low-water mark and log position, and for how many polls they have not advanced.
    idle: BTreeMap<SessionId, ((u64, LogPosition), u32)>,
}

impl LockLeaseMonitor {
    /// Creates the task.
    pub const fn new(state: ReplicatedState) -> Self {
        Self { state, idle: BTreeMap::new() }
    }
}

impl Task for LockLeaseMonitor {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration> {
        // Taken first, so that a failed step resets all counts.
        let previous = mem::take(&mut self.idle);
        let mut idle = BTreeMap::new();
        // The local read spares an idle cluster the quorum round.
        if self.state.consensus.is_leader() && !self.state.read_local(lock_holders).await?.is_empty() {
            for session in self.state.read(lock_holders).await? {
                let progress = (session.low_water, session.log);
                let unchanged = previous.get(&session.id).filter(|(earlier, _)| *earlier == progress);
                let polls = unchanged.map_or(0, |(_, polls)| polls + 1);
                if polls < POLLS_PER_LEASE {
                    idle.insert(session.id, (progress, polls));
                } else {
                    self.state.propose(Operation::CloseSession { session: session.id }).await?;
                    tracing::warn!(session = %session.id, label = %session.label, "evicted unresponsive lock holder");
                }
            }
        }
        self.idle = idle;
        Ok(LOCK_LEASE / POLLS_PER_LEASE)
    }
}

fn lock_holders(view: namespace::View) -> Result<Vec<SessionState>> {
    Ok(view.find_sessions(|session| session.locks > 0)?)
}
