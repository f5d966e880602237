//! The public interface of a running member.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use namespace::{PendingCheck, View};
use types::{NodeId, Request};

use crate::member::LocalMember;
use crate::member::erased::DynMember;
use crate::member::route::ReadMode;
use crate::raft::{Change, RequestResult};
use crate::read::ReadBatcher;
use crate::{ConsensusError, Damage, Status};

/// A handle to the local member of the Raft group; cheap to clone.
#[derive(Clone)]
pub struct Handle {
    member: Arc<dyn DynMember>,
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
    pub async fn propose(&self, requests: Vec<Request>) -> Result<Vec<RequestResult>, ConsensusError> {
        self.member.propose(requests).await
    }

    /// Returns a linearizable view: it includes everything acknowledged on any node before the call.
    ///
    /// A follower obtains a read index from the leader and waits until it has applied that entry. One quorum round
    /// serves all reads queued before the round began (docs/protocols/storage-cluster.md#linearizable-reads).
    ///
    /// # Errors
    /// No leader was found or no progress was made before the deadline, or consensus has stopped.
    #[runtime::boxed]
    pub async fn read(&self) -> Result<View, ConsensusError> {
        self.read_after(&self.quorum_reads).await
    }

    /// Returns a view like [`Handle::read`], but skips the quorum round while the leader's lease is valid.
    ///
    /// Intended for data that clients cache anyway: if the leader's machine is paused with all its clocks for longer
    /// than an election, the view may be stale for less than a second after it resumes.
    ///
    /// # Errors
    /// See [`Handle::read`].
    pub async fn read_leased(&self) -> Result<View, ConsensusError> {
        if self.member.try_read_leased() { self.local_view() } else { self.read_after(&self.lease_reads).await }
    }

    async fn read_after(&self, reads: &ReadBatcher) -> Result<View, ConsensusError> {
        self.member.wait_readable(reads).await?;
        self.local_view()
    }

    /// Returns a view of what this node has applied: a possibly stale prefix of the history.
    ///
    /// After a restart it may be older than a view returned earlier.
    pub fn local_view(&self) -> Result<View, ConsensusError> {
        Ok(self.member.store().view()?)
    }

    /// Takes the state captured by the latest consistency check entry, unless it was already taken.
    pub fn take_pending_check(&self) -> Option<PendingCheck> {
        self.member.store().current().take_pending_check()
    }

    /// Waits until this node has applied the entry at `index`.
    ///
    /// # Errors
    /// The deadline expired, or consensus has stopped.
    pub async fn wait_applied(&self, index: u64) -> Result<(), ConsensusError> {
        self.member.wait_applied(index).await
    }

    /// Bootstraps a group with this node as its only member, and waits until it is the leader.
    ///
    /// # Errors
    /// [`ConsensusError::AlreadyInitialized`] if the node already belongs to a group.
    pub async fn initialize(&self) -> Result<(), ConsensusError> {
        self.member.initialize().await
    }

    /// Adds a learner (a non-voting member), or updates the address of an existing member.
    ///
    /// Membership changes can be requested on any member, and wait until the deadline for a change in progress.
    ///
    /// # Errors
    /// There is no leader, or another change is in progress.
    pub async fn add_learner(&self, node: NodeId, address: &str) -> Result<(), ConsensusError> {
        self.member.change(Change::AddLearner { node, address: address.to_owned() }).await
    }

    /// Promotes a learner that has nearly caught up to voter. Waits until the deadline if the leader does not know its
    /// progress yet.
    ///
    /// # Errors
    /// [`ConsensusError::Membership`] if the node is not a member or lags too far, or
    /// [`ConsensusError::ChangeInProgress`].
    pub async fn promote(&self, node: NodeId) -> Result<(), ConsensusError> {
        self.member.change(Change::Promote { node }).await
    }

    /// Demotes a voter to learner.
    ///
    /// # Errors
    /// It is the last voter, or another change is in progress.
    pub async fn demote(&self, node: NodeId) -> Result<(), ConsensusError> {
        self.member.change(Change::Demote { node }).await
    }

    /// Removes a learner from the group. Its id is never reused.
    ///
    /// # Errors
    /// It is still a voter, or another change is in progress.
    pub async fn remove(&self, node: NodeId) -> Result<(), ConsensusError> {
        self.member.change(Change::Remove { node }).await
    }

    /// Transfers leadership, trying the most up-to-date voter first, and waits until another node leads. Does nothing
    /// if this node is not the leader or is the only voter.
    ///
    /// Writes are blocked during the transfer. If no voter takes over, this node starts an election at most
    /// [`crate::Timing::election_max`] plus one heartbeat after `deadline`.
    ///
    /// # Errors
    /// [`ConsensusError::TransferFailed`] if no voter took over within `deadline`.
    pub async fn transfer_leadership(&self, deadline: Duration) -> Result<(), ConsensusError> {
        self.member.transfer_leadership(deadline).await
    }

    /// Returns this member's view of itself and the group.
    pub fn status(&self) -> Status {
        self.member.status()
    }

    /// Returns `None` unless this member has found, since it started, that its directory is an older copy, or has
    /// started without the entries that a repair had discarded.
    pub fn rollback(&self) -> Option<crate::Rollback> {
        self.member.rollback()
    }

    /// Verifies the state store, the log and the vote as they are on the disk, and returns the bytes checked. Blocks.
    ///
    /// # Errors
    /// A file is damaged, which [`Handle::damage`] then reports too, or the store cannot be flushed.
    pub fn scrub(&self) -> Result<u64, ConsensusError> {
        Ok(self.member.store().scrub()? + self.member.log_scrubber().scrub()?)
    }

    /// Returns the damage that a scrub, a read, an apply or a snapshot transfer has found since this member started.
    /// [`crate::heal`] repairs it once the member has stopped.
    pub fn damage(&self) -> Option<Damage> {
        self.member.store().damage().map(Damage::State).or_else(|| self.member.log_scrubber().damage().map(Damage::Log))
    }

    /// Returns whether this node believes it is the leader.
    pub fn is_leader(&self) -> bool {
        self.member.is_leader()
    }

    /// Waits until [`Handle::status`] satisfies `condition`, and returns that status.
    ///
    /// # Errors
    /// [`ConsensusError::Stopped`] if consensus stops first.
    pub async fn wait_status(
        &self,
        mut condition: impl FnMut(&Status) -> bool + Send,
    ) -> Result<Status, ConsensusError> {
        self.member.wait_status(&mut condition).await
    }

    /// Handles a message sent by another member's [`crate::Transport`] and returns the response. The caller must have
    /// authenticated the sender as a node of this cluster.
    ///
    /// # Errors
    /// The message is malformed or misaddressed, or consensus has stopped. The transport reports this to the sender as
    /// [`crate::TransportError::Rejected`].
    #[runtime::boxed]
    pub async fn serve(&self, message: Bytes) -> Result<Bytes, ConsensusError> {
        self.member.serve(message).await
    }

    /// Lets this member know after a power failure which entries are committed by now, so that no leader with another history
    /// replaces them. A failure is only logged.
    pub async fn sync_commit_hint(&self) {
        self.member.sync_commit_hint().await;
    }

    /// Returns the members that this leader has found to have another history since the last call. They get no entries and serve
    /// no reads, and are found again at each heartbeat (docs/protocols/storage-cluster.md#diverged-histories).
    pub async fn take_diverged(&self) -> Vec<NodeId> {
        self.member.take_diverged().await
    }

    /// Tries once to tell another member that it has diverged. Its [`Handle::serve`] then returns [`ConsensusError::Expelled`].
    pub async fn expel(&self, node: NodeId) {
        self.member.expel(node).await;
    }

    /// Flushes the state store and stops this member. Call [`Handle::transfer_leadership`] first to avoid an election
    /// timeout.
    ///
    /// # Errors
    /// The flush failed, or a task did not exit within `deadline`. Neither loses data.
    pub async fn stop(&self, deadline: Duration) -> Result<(), ConsensusError> {
        self.member.stop(deadline).await
    }
}
