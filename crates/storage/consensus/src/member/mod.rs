//! The running member, which connects all other parts of the crate.

mod absent;
mod divergence;
mod flush;
pub(crate) mod force;
mod handle;
mod monitor;
mod purge;
pub(crate) mod rollback;
mod route;
mod serve;
mod source;
pub(crate) mod start;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use runtime::{Clock, Files, OnError, Tasks};
use tokio::sync::watch;
use tokio::time::Instant;
use types::NodeId;

pub use self::handle::Handle;
use crate::apply::Raft;
use crate::copy::Copies;
use crate::error::stopped;
use crate::leader::{LeaderTransfer, MembershipChanger, membership};
use crate::log::LogScrubber;
use crate::member::route::{LeaderRequest, LeaderResponse, ReadMode, Retry};
use crate::metrics::Metrics;
use crate::net::history::History;
use crate::propose::{Batcher, Forwarder};
use crate::raft::{Change, Position, Rejection, Status, status_of};
use crate::read::{Lease, ReadBatcher};
use crate::repair::{Incomplete, Partner};
use crate::snapshot::{LaggingMembers, SnapshotCache, SnapshotReceiver};
use crate::state::StateStore;
use crate::{ConsensusError, Options, Result, Transport};

/// The components of the local member.
pub(crate) struct LocalMember {
    pub options: Options,
    pub clock: Clock,
    pub files: Files,
    pub tasks: Tasks,
    pub metrics: Metrics,
    pub transport: Arc<dyn Transport>,
    pub raft: Raft,
    /// The current leader, as known to this member.
    pub leader: watch::Receiver<Option<NodeId>>,
    pub store: StateStore,
    pub receiver: Arc<SnapshotReceiver>,
    pub lagging: LaggingMembers,
    /// The checkpoint that was last verified for a damaged member.
    pub verified: SnapshotCache,
    /// Proposes while this node is the leader.
    pub proposer: Batcher,
    /// Forwards proposals while another node is the leader.
    pub forwarder: Forwarder,
    /// Batches quorum rounds while this node is the leader.
    pub leader_rounds: ReadBatcher,
    pub lease: Lease,
    pub leader_transfer: LeaderTransfer,
    pub changes: MembershipChanger,
    /// No votes are granted before this time, because a lease from before the restart may still be valid.
    pub votes_from: Instant,
    pub election_gate: rollback::ElectionGate,
    pub history: Arc<History>,
    /// The position of the state at startup, which may be beyond the commit hint.
    pub first_applied: Option<Position>,
    pub marks: Arc<rollback::Marks>,
    /// What a repair had discarded when the member started.
    pub incomplete: Option<Incomplete>,
    /// The only other voter at that time.
    pub partner: Option<Partner>,
    pub log_scrubber: LogScrubber,
    pub copies: Copies,
    pub rollback: parking_lot::Mutex<Option<rollback::Rollback>>,
    /// The index after the last applied entry.
    pub applied_end: watch::Receiver<u64>,
    /// Signalled when a follower requests a read index, to send pending commit notifications.
    pub read_requested: watch::Sender<()>,
}

impl LocalMember {
    /// Runs a task until it ends or the member stops.
    fn spawn(&self, name: &str, on_error: OnError, task: impl Future<Output = ()> + Send + 'static) {
        let shutdown = self.tasks.shutdown();
        self.tasks.spawn(name, on_error, async move { shutdown.unless_cancelled(task).await.unwrap_or_default() });
    }

    /// Obtains a read index from the leader for a batch of `reads`.
    pub async fn read_round(&self, mode: ReadMode, reads: u64) -> Result<u64, Rejection> {
        self.metrics.read_rounds.inc();
        self.metrics.reads.inc_by(reads);
        match self.run_on_leader(&LeaderRequest::ReadIndex(mode), Retry::Idempotent).await {
            Ok(LeaderResponse::Index(index)) => Ok(index),
            Err(ConsensusError::Stalled { .. }) => Err(Rejection::Stalled),
            _ => Err(Rejection::NotLeader { leader: None }),
        }
    }

    /// Starts a lease read if it needs no round, and returns whether it did. The local state is then current.
    pub fn try_read_leased(&self) -> bool {
        let is_current = !self.leader_transfer.is_running()
            && self.lease.proved_index().is_some_and(|index| index < *self.applied_end.borrow());
        if is_current {
            self.metrics.reads.inc();
            self.metrics.leased_reads.inc();
        }
        is_current
    }

    pub async fn wait_applied(&self, index: u64) -> Result<()> {
        let waited = self.options.timing.request_deadline;
        let mut applied = self.applied_end.clone();
        match self.clock.timeout(waited, applied.wait_for(|end| *end > index)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(self.check_running().err().unwrap_or(ConsensusError::Stalled { waited })),
            Err(_) => Err(self.timeout_error()),
        }
    }

    /// Returns the error for a request whose deadline expired.
    pub fn timeout_error(&self) -> ConsensusError {
        let waited = self.options.timing.request_deadline;
        match self.status().leader {
            _ if self.is_quorum_lost() => ConsensusError::NoQuorum,
            Some(_) => ConsensusError::Stalled { waited },
            None => ConsensusError::NoLeader { waited },
        }
    }

    /// Returns whether half of the voters or more have long been unreachable, and no other node is known to lead.
    pub fn is_quorum_lost(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let is_lost = |node: &u64| self.transport.is_lost(NodeId(*node));
        let has_leader = metrics.current_leader.is_some_and(|leader| leader != metrics.id && !is_lost(&leader));
        let lacks_majority = |voters: &BTreeSet<u64>| {
            !voters.is_empty() && 2 * voters.iter().filter(|voter| is_lost(voter)).count() >= voters.len()
        };
        !has_leader && metrics.membership_config.membership().get_joint_config().iter().any(lacks_majority)
    }

    pub async fn transfer_leadership(&self, deadline: Duration) -> Result<()> {
        if self.status().successors().is_empty() {
            return Ok(());
        }
        let transferred = async {
            loop {
                // A no-op while a transfer runs; starts a new one if this node was re-elected.
                self.leader_transfer.begin();
                let mut is_replaced = |status: &Status| status.leader.is_some_and(|leader| leader != status.node);
                let new_leader = self.wait_status(&mut is_replaced);
                if let Ok(new_leader) = self.clock.timeout(self.options.timing.heartbeat, new_leader).await {
                    return new_leader.map(drop);
                }
            }
        };
        let ended = self.clock.timeout(deadline, transferred).await;
        ended.unwrap_or(Err(ConsensusError::TransferFailed { waited: deadline }))
    }

    pub fn status(&self) -> Status {
        status_of(&self.raft.metrics().borrow_watched())
    }

    pub fn is_leader(&self) -> bool {
        self.raft.metrics().borrow_watched().state == ServerState::Leader
    }

    #[runtime::boxed]
    pub async fn wait_status(&self, condition: &mut (dyn FnMut(&Status) -> bool + Send)) -> Result<Status> {
        let mut updates = self.raft.metrics();
        loop {
            let status = status_of(&updates.borrow_and_update());
            if condition(&status) {
                return Ok(status);
            }
            if !status.running || updates.changed().await.is_err() {
                return Err(self.check_running().err().unwrap_or_else(|| stopped("stopped")));
            }
        }
    }

    /// Fails if the Raft core has stopped.
    pub fn check_running(&self) -> Result<()> {
        self.raft.metrics().borrow_watched().running_state.as_ref().map(drop).map_err(stopped)
    }

    /// Performs a membership change as the leader.
    pub async fn change_as_leader(&self, change: &Change) -> Result<(), Rejection> {
        let _guard = self.changes.try_lock()?;
        let (status, at) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            (status_of(&metrics), *metrics.membership_config.log_id())
        };
        if !status.is_leader() {
            return Err(Rejection::NotLeader { leader: status.leader });
        }
        if status.is_changing {
            return Err(Rejection::Busy { reason: "an earlier voter change has not completed".into() });
        }
        let Some(members) = membership::plan(change, &status)? else { return Ok(()) };
        if matches!(change, Change::Demote { node } if *node == status.node) {
            // A demoted leader would keep leading for a while. Transfer first; the caller retries on the new leader.
            let transferred = self.transfer_leadership(self.options.timing.election_max * 2).await;
            return Err(match transferred {
                Ok(()) => Rejection::NotLeader { leader: self.status().leader },
                Err(error) => Rejection::Busy { reason: error.to_string() },
            });
        }
        membership::propose_change(&self.raft, members, at).await
    }
}
