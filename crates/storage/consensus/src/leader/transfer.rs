//! Leadership transfer, with a fallback for when no voter takes over.
//!
//! Once a transfer starts, openraft rejects proposals and stops sending heartbeats for the rest of the term, even if
//! the target is down or cannot win. So this module tries each voter in turn, and finally ends the term and starts an
//! election itself.
//!
//! Within the maximum election timeout plus one heartbeat, either another node leads or this one is a candidate. By
//! then all leases from the old term have expired (see [`crate::read`]), so voters can vote immediately. If the target
//! fails during its election, the normal election timeouts apply.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use runtime::{Clock, OnError, Tasks};
use tokio::sync::Semaphore;
use types::NodeId;

use crate::Timing;
use crate::apply::Raft;
use crate::raft::{Vote, VoteRequest, leads_in, status_of};

/// Member ids start at 1.
const NO_NODE: u64 = 0;

/// Runs at most one leadership transfer at a time; cheap to clone.
#[derive(Clone)]
pub(crate) struct LeaderTransfer {
    raft: Raft,
    clock: Clock,
    tasks: Tasks,
    timing: Timing,
    running: Arc<Semaphore>,
}

impl LeaderTransfer {
    pub fn new(raft: Raft, clock: Clock, tasks: Tasks, timing: Timing) -> Self {
        Self { raft, clock, tasks, timing, running: Arc::new(Semaphore::new(1)) }
    }

    /// Starts a transfer in the background and returns true. Returns false if this node is not the leader, is the only
    /// voter, or is already transferring.
    pub fn begin(&self) -> bool {
        let status = status_of(&self.raft.metrics().borrow_watched());
        let successors = status.successors();
        if successors.is_empty() {
            return false;
        }
        let Ok(running) = Arc::clone(&self.running).try_acquire_owned() else { return false };
        let transfer = self.clone();
        let shutdown = self.tasks.shutdown();
        self.tasks.spawn("leader-transfer", OnError::Log, async move {
            let _permit = running;
            // This fails only if the core has stopped, which the core monitor reports.
            shutdown.unless_cancelled(transfer.offer(status.term, &successors)).await;
        });
        true
    }

    /// Returns whether a transfer is in progress. It ends only once this node has left the term in which it began.
    pub fn is_running(&self) -> bool {
        self.running.available_permits() == 0
    }

    /// Offers leadership to the voters round-robin until time runs out.
    async fn offer(&self, term: u64, successors: &[NodeId]) -> Option<()> {
        let end = self.clock.now() + self.timing.election_max + self.timing.heartbeat;
        for to in successors.iter().cycle() {
            tracing::info!(%to, "transferring leadership");
            self.raft.trigger().transfer_leader(to.get()).await.ok()?;
            let remaining = end.saturating_duration_since(self.clock.now());
            // A lagging target waits up to `election_min` for missing entries. The last target gets the remaining time.
            let is_last = remaining < self.timing.election_min * 2;
            if self.wait_step_down(term, if is_last { remaining } else { self.timing.election_min }).await {
                return Some(());
            }
            if is_last {
                return self.reclaim(term).await;
            }
        }
        None
    }

    /// Ends the term by voting for a nonexistent node in the next one, then starts an election.
    ///
    /// openraft orders votes within a term by node id, elected or not, so a vote for a real member could depose a
    /// successor that has just taken over. The vote for id 0 is rejected once this node has voted for anyone in that
    /// term.
    async fn reclaim(&self, term: u64) -> Option<()> {
        tracing::warn!("no voter took over leadership; starting an election");
        loop {
            let last_log_id = self.raft.with_raft_state(|state| state.log_ids.last().cloned()).await.ok()?;
            let vote = Vote::new(term + 1, NO_NODE);
            let response = self.raft.vote(VoteRequest { vote, last_log_id, leadership_transfer: false }).await.ok()?;
            if response.vote_granted {
                break;
            }
            // A late response from a follower extended the lease.
            if self.wait_step_down(term, self.timing.heartbeat).await {
                return Some(());
            }
        }
        self.raft.trigger().elect(true).await.ok()
    }

    /// Waits up to `limit` for this node to stop leading in `term`, and returns whether it did.
    async fn wait_step_down(&self, term: u64, limit: Duration) -> bool {
        let mut updates = self.raft.metrics();
        let stepped_down =
            async { while leads_in(term, &updates.borrow_and_update()) && updates.changed().await.is_ok() {} };
        self.clock.timeout(limit, stepped_down).await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use openraft::Config;
    use openraft::testing::log::StoreBuilder;
    use tokio::sync::watch;

    use super::*;
    use crate::Transport;
    use crate::apply::conformance::TestStores;
    use crate::member::tests::NoPeers;
    use crate::metrics::Metrics;
    use crate::net::Network;
    use crate::snapshot::LaggingMembers;

    #[tokio::test]
    async fn reclaim_does_not_depose_late_successor() {
        let (_dir, log, machine) = TestStores.build().await.unwrap();
        let clock = Clock::real();
        let timing = Timing::default();
        let metrics = Metrics::new(&runtime::Metrics::new());
        let transport: Arc<dyn Transport> = Arc::new(NoPeers);
        let (_asked, asked) = watch::channel(());
        let network = Network::new(
            &transport,
            timing,
            &clock,
            &metrics,
            asked,
            &log,
            &LaggingMembers::new(clock.clone(), Duration::ZERO),
        );
        let raft = Raft::new(1, Arc::new(Config::default()), network, log, machine).await.unwrap();
        let ask = async |vote| {
            let request = VoteRequest { vote, last_log_id: None, leadership_transfer: false };
            raft.vote(request).await.unwrap()
        };

        // Node 2 campaigns in the next term after leadership was offered to node 3.
        let second = Vote::new(5, 2);
        assert!(ask(second).await.vote_granted);
        let leader_transfer = LeaderTransfer::new(raft.clone(), clock, Tasks::new("test"), timing);
        leader_transfer.reclaim(4).await.unwrap();
        assert_eq!(ask(Vote::new(1, NO_NODE)).await.vote, second, "the vote for the successor must stand");
        raft.shutdown().await.unwrap();
    }
}
