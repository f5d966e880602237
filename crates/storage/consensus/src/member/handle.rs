//! The public interface of a running member.
//!
//! The compiler proves `Send` by walking every type that a future holds, and repeats that for each RPC handler. Walking
//! openraft's types this way takes minutes in the `node` crate, whereas a trait object needs no proof. So the handle holds
//! its [`LocalMember`] as a trait object, and every method that awaits one of the member's futures must be boxed.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use namespace::{PendingCheck, View};
use openraft::BasicNode;
use openraft::errors::{InitializeError, RaftError};
use runtime::blocking;
use types::{NodeId, Request};

use crate::error::stopped;
use crate::member::LocalMember;
use crate::member::route::{LeaderRequest, LeaderResponse, ReadMode, Retry};
use crate::raft::{Change, EncodedRequests, RequestResult};
use crate::read::ReadBatcher;
use crate::{ConsensusError, Damage, Result, Status};

/// A handle to the local member of the Raft group; cheap to clone.
#[derive(Clone)]
pub struct Handle {
    member: Arc<dyn Borrow<LocalMember> + Send + Sync>,
    /// Batches quorum reads.
    quorum_reads: ReadBatcher,
    /// Batches lease reads.
    lease_reads: ReadBatcher,
}

impl Handle {
    pub(crate) fn new(member: Arc<LocalMember>) -> Self {
        let start = |name, mode| {
            let local = Arc::clone(&member);
            let limit = member.options.timing.request_deadline;
            ReadBatcher::start(&member.tasks, name, member.clock.clone(), limit, move |reads| {
                let local = Arc::clone(&local);
                async move { local.read_round(mode, reads).await }
            })
        };
        let quorum_reads = start("reads", ReadMode::Quorum);
        let lease_reads = start("leased-reads", ReadMode::Lease);
        Self { member, quorum_reads, lease_reads }
    }

    pub(crate) fn member(&self) -> &LocalMember {
        (*self.member).borrow()
    }

    /// Proposes requests and returns their results in order, once the leader has applied them.
    ///
    /// The requests are applied consecutively, unless the entry exceeds its apply budget ([`namespace::Results`]);
    /// other requests may then be applied before a slow one. A follower forwards them to the leader. Without a leader
    /// the call waits up to [`crate::Timing::request_deadline`]. Requests known not to have been proposed are retried.
    /// Those with an unknown outcome are retried only if all are [idempotent](Request::is_idempotent).
    ///
    /// # Errors
    /// [`ConsensusError::maybe_applied`] reports whether the requests may have been applied.
    #[runtime::boxed]
    pub async fn propose(&self, requests: Vec<Request>) -> Result<Vec<RequestResult>> {
        if requests.is_empty() {
            return Ok(Vec::new());
        }
        let retry = if requests.iter().all(Request::is_idempotent) { Retry::Idempotent } else { Retry::AtMostOnce };
        let request = LeaderRequest::Propose(EncodedRequests::new(&requests));
        match self.member().run_on_leader(&request, retry).await? {
            LeaderResponse::Results(results) if results.len() == requests.len() => Ok(results),
            _ => Err(ConsensusError::OutcomeUnknown),
        }
    }

    /// Returns a linearizable view: it includes everything acknowledged on any node before the call.
    ///
    /// A follower obtains a read index from the leader and waits until it has applied that entry. One quorum round
    /// serves all reads queued before the round began (docs/protocols/storage-cluster.md#linearizable-reads).
    ///
    /// # Errors
    /// No leader was found or no progress was made before the deadline, or consensus has stopped.
    #[runtime::boxed]
    pub async fn read(&self) -> Result<View> {
        self.read_after(&self.quorum_reads).await
    }

    /// Returns a view like [`Handle::read`], but skips the quorum round while the leader's lease is valid.
    ///
    /// Intended for data that clients cache anyway: if the leader's machine is paused with all its clocks for longer
    /// than an election, the view may be stale for less than a second after it resumes.
    ///
    /// # Errors
    /// See [`Handle::read`].
    pub async fn read_leased(&self) -> Result<View> {
        if self.member().try_read_leased() { self.local_view() } else { self.read_after(&self.lease_reads).await }
    }

    #[runtime::boxed]
    async fn read_after(&self, reads: &ReadBatcher) -> Result<View> {
        let member = self.member();
        let waited = member.options.timing.request_deadline;
        let applied = async move {
            let index = reads.join().await;
            member.check_running()?;
            member.wait_applied(index.map_err(|rejection| member.failure(rejection))?).await
        };
        member.clock.timeout(waited, applied).await.unwrap_or_else(|_| Err(member.timeout_error()))?;
        self.local_view()
    }

    /// Returns a view of what this node has applied: a possibly stale prefix of the history.
    ///
    /// After a restart it may be older than a view returned earlier.
    pub fn local_view(&self) -> Result<View> {
        Ok(self.member().store.view()?)
    }

    /// Takes the state captured by the latest consistency check entry, unless it was already taken.
    pub fn take_pending_check(&self) -> Option<PendingCheck> {
        self.member().store.current().take_pending_check()
    }

    /// Waits until this node has applied the entry at `index`.
    ///
    /// # Errors
    /// The deadline expired, or consensus has stopped.
    #[runtime::boxed]
    pub async fn wait_applied(&self, index: u64) -> Result<()> {
        self.member().wait_applied(index).await
    }

    /// Bootstraps a group with this node as its only member, and waits until it is the leader.
    ///
    /// # Errors
    /// [`ConsensusError::AlreadyInitialized`] if the node already belongs to a group.
    #[runtime::boxed]
    pub async fn initialize(&self) -> Result<()> {
        let LocalMember { raft, options, .. } = self.member();
        let node = options.node;
        match raft.initialize(BTreeMap::from([(node.get(), BasicNode::new(&options.address))])).await {
            Ok(()) => self.wait_status(Status::is_leader).await.map(drop),
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {
                Err(ConsensusError::AlreadyInitialized { node })
            }
            Err(RaftError::APIError(error @ InitializeError::NotInMembers(_))) => {
                Err(ConsensusError::Membership { reason: error.to_string() })
            }
            Err(RaftError::Fatal(fatal)) => Err(stopped(fatal)),
        }
    }

    /// Adds a learner (a non-voting member), or updates the address of an existing member.
    ///
    /// Membership changes can be requested on any member, and wait until the deadline for a change in progress.
    ///
    /// # Errors
    /// There is no leader, or another change is in progress.
    pub async fn add_learner(&self, node: NodeId, address: &str) -> Result<()> {
        self.change(Change::AddLearner { node, address: address.to_owned() }).await
    }

    /// Promotes a learner that has nearly caught up to voter. Waits until the deadline if the leader does not know its
    /// progress yet.
    ///
    /// # Errors
    /// [`ConsensusError::Membership`] if the node is not a member or lags too far, or
    /// [`ConsensusError::ChangeInProgress`].
    pub async fn promote(&self, node: NodeId) -> Result<()> {
        self.change(Change::Promote { node }).await
    }

    /// Demotes a voter to learner.
    ///
    /// # Errors
    /// It is the last voter, or another change is in progress.
    pub async fn demote(&self, node: NodeId) -> Result<()> {
        self.change(Change::Demote { node }).await
    }

    /// Removes a learner from the group. Its id is never reused.
    ///
    /// # Errors
    /// It is still a voter, or another change is in progress.
    pub async fn remove(&self, node: NodeId) -> Result<()> {
        self.change(Change::Remove { node }).await
    }

    #[runtime::boxed]
    async fn change(&self, change: Change) -> Result<()> {
        // Changes describe a target configuration, so they are idempotent.
        self.member().run_on_leader(&LeaderRequest::Change(change), Retry::Idempotent).await.map(drop)
    }

    /// Transfers leadership, trying the most up-to-date voter first, and waits until another node leads. Does nothing
    /// if this node is not the leader or is the only voter.
    ///
    /// Writes are blocked during the transfer. If no voter takes over, this node starts an election at most
    /// [`crate::Timing::election_max`] plus one heartbeat after `deadline`.
    ///
    /// # Errors
    /// [`ConsensusError::TransferFailed`] if no voter took over within `deadline`.
    #[runtime::boxed]
    pub async fn transfer_leadership(&self, deadline: Duration) -> Result<()> {
        self.member().transfer_leadership(deadline).await
    }

    /// Returns this member's view of itself and the group.
    pub fn status(&self) -> Status {
        self.member().status()
    }

    /// Returns `None` unless this member has found, since it started, that its directory is an older copy, or has
    /// started without the entries that a repair had discarded.
    pub fn rollback(&self) -> Option<crate::Rollback> {
        *self.member().rollback.lock()
    }

    /// Verifies the state store, the log and the vote as they are on the disk, and returns the bytes checked. Blocks.
    ///
    /// # Errors
    /// A file is damaged, which [`Handle::damage`] then reports too, or the store cannot be flushed.
    pub fn scrub(&self) -> Result<u64> {
        Ok(self.member().store.scrub()? + self.member().log_scrubber.scrub()?)
    }

    /// Returns the damage that a scrub, a read, an apply or a snapshot transfer has found since this member started.
    /// [`crate::heal`] repairs it once the member has stopped.
    pub fn damage(&self) -> Option<Damage> {
        self.member().store.damage().map(Damage::State).or_else(|| self.member().log_scrubber.damage().map(Damage::Log))
    }

    /// Returns whether this node believes it is the leader.
    pub fn is_leader(&self) -> bool {
        self.member().is_leader()
    }

    /// Waits until [`Handle::status`] satisfies `condition`, and returns that status.
    ///
    /// # Errors
    /// [`ConsensusError::Stopped`] if consensus stops first.
    pub async fn wait_status(&self, mut condition: impl FnMut(&Status) -> bool + Send) -> Result<Status> {
        self.member().wait_status(&mut condition).await
    }

    /// Handles a message sent by another member's [`crate::Transport`] and returns the response. The caller must have
    /// authenticated the sender as a node of this cluster.
    ///
    /// # Errors
    /// The message is malformed or misaddressed, or consensus has stopped. The transport reports this to the sender as
    /// [`crate::TransportError::Rejected`].
    #[runtime::boxed]
    pub async fn serve(&self, message: Bytes) -> Result<Bytes> {
        self.member().serve(message).await
    }

    /// Syncs its copies, flushes the state store and stops this member. Call [`Handle::transfer_leadership`] first to avoid an election
    /// timeout.
    ///
    /// # Errors
    /// The flush failed, or a task did not exit within `deadline`. Neither loses data.
    #[runtime::boxed]
    pub async fn stop(&self, deadline: Duration) -> Result<()> {
        let LocalMember { tasks, clock, raft, store, .. } = self.member();
        let end = clock.now() + deadline;
        self.sync_own_copies().await;
        tasks.shutdown().cancel();
        let remaining = || end.saturating_duration_since(clock.now());
        // Timing out on a hung core or disk is safe: the log holds everything that was acknowledged.
        let core = clock.timeout(remaining(), raft.shutdown()).await;
        let store = store.clone();
        let flushed = clock.timeout(remaining(), blocking(move || store.flush())).await;
        let ended = tasks.close(remaining()).await;
        core.map_err(stopped)?.map_err(stopped)?;
        flushed.map_err(stopped)??;
        ended.map_err(stopped)
    }
}
