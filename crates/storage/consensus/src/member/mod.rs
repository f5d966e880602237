//! The running member, which connects all other parts of the crate.

mod absent;
mod divergence;
mod erased;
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
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{InitializeError, RaftError};
use openraft::{BasicNode, ServerState};
use runtime::{Clock, Files, Tasks, blocking};
use tokio::sync::watch;
use tokio::time::Instant;
use types::{NodeId, Request};

pub use self::handle::Handle;
use crate::apply::Raft;
use crate::error::stopped;
use crate::leader::{LeaderTransfer, MembershipChanger, membership};
use crate::log::LogScrubber;
use crate::member::route::{LeaderRequest, LeaderResponse, ReadMode, Retry};
use crate::metrics::Metrics;
use crate::net::history::History;
use crate::propose::{Batcher, Forwarder};
use crate::raft::payload::EncodedRequests;
use crate::raft::position::Position;
use crate::raft::{Change, Rejection, RequestResult, Status, status_of};
use crate::read::{Lease, ReadBatcher};
use crate::repair::{Incomplete, Partner};
use crate::snapshot::{SnapshotCache, SnapshotReceiver};
use crate::state::StateStore;
use crate::{ConsensusError, Options, Transport};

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
    pub rollback: parking_lot::Mutex<Option<rollback::Rollback>>,
    /// The index after the last applied entry.
    pub applied_end: watch::Receiver<u64>,
    /// Signalled when a follower requests a read index, to send pending commit notifications.
    pub read_requested: watch::Sender<()>,
}

impl LocalMember {
    pub async fn propose(&self, requests: Vec<Request>) -> Result<Vec<RequestResult>, ConsensusError> {
        if requests.is_empty() {
            return Ok(Vec::new());
        }
        let retry = if requests.iter().all(Request::is_idempotent) { Retry::Idempotent } else { Retry::AtMostOnce };
        let request = LeaderRequest::Propose(EncodedRequests::new(&requests));
        match self.run_on_leader(&request, retry).await? {
            LeaderResponse::Results(results) if results.len() == requests.len() => Ok(results),
            _ => Err(ConsensusError::OutcomeUnknown),
        }
    }

    pub async fn change(&self, change: Change) -> Result<(), ConsensusError> {
        // Changes describe a target configuration, so they are idempotent.
        self.run_on_leader(&LeaderRequest::Change(change), Retry::Idempotent).await.map(drop)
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

    pub async fn wait_applied(&self, index: u64) -> Result<(), ConsensusError> {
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

    pub async fn transfer_leadership(&self, deadline: Duration) -> Result<(), ConsensusError> {
        if self.status().successors().is_empty() {
            return Ok(());
        }
        let transferred = async {
            loop {
                // A no-op while a transfer runs; starts a new one if this node was re-elected.
                self.leader_transfer.begin();
                let new_leader = self.wait_status(|status| status.leader.is_some_and(|leader| leader != status.node));
                if let Ok(new_leader) = self.clock.timeout(self.options.timing.heartbeat, new_leader).await {
                    return new_leader.map(drop);
                }
            }
        };
        let ended = self.clock.timeout(deadline, transferred).await;
        ended.unwrap_or(Err(ConsensusError::TransferFailed { waited: deadline }))
    }

    pub fn status(&self) -> Status {
        status_of(self.options.node, &self.raft.metrics().borrow_watched())
    }

    pub fn is_leader(&self) -> bool {
        self.raft.metrics().borrow_watched().state == ServerState::Leader
    }

    pub async fn wait_status(
        &self,
        mut condition: impl FnMut(&Status) -> bool + Send,
    ) -> Result<Status, ConsensusError> {
        let mut updates = self.raft.metrics();
        loop {
            let status = status_of(self.options.node, &updates.borrow_and_update());
            if condition(&status) {
                return Ok(status);
            }
            if !status.running || updates.changed().await.is_err() {
                return Err(self.check_running().err().unwrap_or(ConsensusError::Stopped { reason: "stopped".into() }));
            }
        }
    }

    /// Fails if the Raft core has stopped.
    pub fn check_running(&self) -> Result<(), ConsensusError> {
        self.raft.metrics().borrow_watched().running_state.as_ref().map(drop).map_err(stopped)
    }

    pub async fn stop(&self, deadline: Duration) -> Result<(), ConsensusError> {
        self.tasks.shutdown().cancel();
        let failed = |what: &dyn ToString| ConsensusError::Stopped { reason: what.to_string() };
        let end = self.clock.now() + deadline;
        let remaining = || end.saturating_duration_since(self.clock.now());
        // Timing out on a hung core or disk is safe: the log holds everything that was acknowledged.
        let core = self.clock.timeout(remaining(), self.raft.shutdown()).await;
        let store = self.store.clone();
        let flushed = self.clock.timeout(remaining(), blocking(move || store.flush())).await;
        let ended = self.tasks.close(remaining()).await;
        core.map_err(|timeout| failed(&timeout))?.map_err(|error| failed(&error))?;
        flushed.map_err(|timeout| failed(&timeout))??;
        ended.map_err(|timeout| failed(&timeout))
    }

    /// Bootstraps a single-member group and waits until this node is its leader.
    pub async fn initialize(&self) -> Result<(), ConsensusError> {
        let node = BasicNode::new(&self.options.address);
        match self.raft.initialize(BTreeMap::from([(self.options.node.get(), node)])).await {
            Ok(()) => self.wait_status(Status::is_leader).await.map(drop),
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {
                Err(ConsensusError::AlreadyInitialized { node: self.options.node })
            }
            Err(RaftError::APIError(error @ InitializeError::NotInMembers(_))) => {
                Err(ConsensusError::Membership { reason: error.to_string() })
            }
            Err(RaftError::Fatal(fatal)) => Err(stopped(&fatal)),
        }
    }

    /// Performs a membership change as the leader.
    pub async fn change_as_leader(&self, change: &Change) -> Result<(), Rejection> {
        let _guard = self.changes.try_lock()?;
        let (status, at) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            (status_of(self.options.node, &metrics), *metrics.membership_config.log_id())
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
