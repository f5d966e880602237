//! Operations on the replicated state, and their outcomes.
//!
//! The state machine is deterministic, so an operation carries every time and random value needed to apply it.

use serde::{Deserialize, Serialize};

use crate::problem::Problem;
use crate::{
    Attributes, AuditEvent, Author, Change, CommitTicket, ConsistencyCheck, Fence, Incarnation, Job, JobId, JobTotals,
    Node, NodeId, ObjectReport, Policy, PolicySpec, QuotaOperation, ReplicaOperation, ScheduleOperation, SessionId,
    Site, SiteId, Snapshot, Timestamp, VolumeId,
};

/// The contents of one log entry: operations of many clients, each with its own result.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    /// The leader's wall clock when it proposed the batch. State time, the state machine's monotonic clock, follows it
    /// in bounded steps (docs/protocols/storage-cluster.md#cluster-time).
    pub proposed_at: Timestamp,
    /// The operations, in order.
    pub requests: Vec<Request>,
}

/// An operation and its origin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The deduplication key; `None` for internal operations that are idempotent.
    pub key: Option<RequestKey>,
    /// The origin to record in the audit log or the file audit, or as the owner of a new session.
    pub author: Option<Author>,
    /// The operation.
    pub operation: Operation,
}

impl Request {
    /// Returns whether the request can be proposed again after an unknown outcome.
    pub const fn is_idempotent(&self) -> bool {
        self.key.is_some() || matches!(self.operation, Operation::Logged(_) | Operation::Lease(_))
    }
}

impl Operation {
    /// Returns the file system mutation, if the operation is one.
    pub fn change(&self) -> Option<&Change> {
        match self {
            Self::Change(change) | Self::ChangeAs { change, .. } => Some(change),
            Self::Logged(logged) => Some(&logged.change),
            Self::Guarded(guarded) => Some(&guarded.change),
            _ => None,
        }
    }
}

/// Identifies a request, so that a retry returns the original result
/// (docs/protocols/storage-cluster.md#idempotent-retries).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestKey {
    /// The client's session.
    pub session: SessionId,
    /// The sequence number within the session, starting at 1.
    pub sequence: u64,
    /// The client has received all results below this sequence number, so they can be discarded.
    pub low_water: u64,
}

/// An operation on the replicated state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::From)]
pub enum Operation {
    /// Opens a session, which belongs to the request's author. Returns [`Outcome::Session`].
    OpenSession {
        /// A human-readable description of the client.
        label: String,
    },
    /// Closes a session and its open handles, and orphans its unpublished blocks. A session with many handles must be
    /// closed repeatedly, because each operation closes a bounded number.
    CloseSession {
        /// The session.
        session: SessionId,
    },
    /// Raises the session's block mark. Every block below the mark has been published or abandoned, so the unreferenced
    /// ones can be garbage collected (docs/protocols/storage-data.md#orphans).
    RaiseBlockMark {
        /// The session.
        session: SessionId,
        /// The new mark; ignored if lower than the current one.
        mark: u64,
    },
    /// A file system mutation.
    Change(Change),
    /// A change to the cluster's configuration.
    Register(Registration),
    /// A step of a backup job.
    #[from]
    Job(JobOperation),
    /// Advances the tick counter that measures leases and quarantines. Returns [`Outcome::Done`].
    Tick {
        /// The count that the proposer has observed for a full period. The tick is ignored if the count has changed, so
        /// that ticks are always at least one period apart.
        after: u64,
    },
    /// Accounts for elapsed monotonic time, which bounds how far state time may advance
    /// (docs/protocols/storage-cluster.md#cluster-time). Returns [`Outcome::Done`].
    CountTime {
        /// The state time accounted for so far. The operation is ignored if it has changed.
        after: Timestamp,
        /// How long the proposer has observed `after` on its monotonic clock, in milliseconds.
        length_ms: u32,
    },
    /// Accepts a pending clock jump, if any, on an administrator's request. Returns [`Outcome::Done`].
    AcceptTime {
        /// The time that the administrator was shown. The operation is rejected if the clock is now far ahead of it.
        shown: Timestamp,
    },
    /// A step of a restore job.
    Import(Box<crate::Import>),
    /// A quota operation.
    Quota(QuotaOperation),
    /// Records an action performed outside the state machine in the audit log. Returns [`Outcome::Done`].
    Audit(AuditEvent),
    /// An update to the set of missing replicas.
    Replicas(ReplicaOperation),
    /// A change to a pool or its placement groups.
    Pool(crate::PoolOperation),
    /// Starts a consistency check of all nodes' state. Returns [`Outcome::Done`].
    CheckConsistency(ConsistencyCheck),
    /// A schedule operation.
    Schedule(ScheduleOperation),
    /// Puts and deletes replicated records. Returns [`Outcome::Done`].
    #[from]
    Records(crate::RecordUpdate),
    /// A file system mutation by the client of an export, which is rejected unless the client may make it.
    ChangeAs {
        /// The client.
        subject: Box<crate::Subject>,
        /// The mutation.
        change: Change,
    },
    /// Moves up to 1,024 blocks and frees their old replicas. No file changes. Returns [`Outcome::Remaining`] with the
    /// number of moves that were skipped.
    Relocate(Vec<crate::Relocation>),
    /// A change from the log of a lease holder. Returns [`Outcome::Done`] if it has been applied before.
    Logged(Box<crate::LoggedChange>),
    /// An operation on directory leases.
    Lease(crate::LeaseOperation),
    /// Sets state time back to the leader's clock, on an administrator's request; never forward. Returns
    /// [`Outcome::Done`].
    RewindTime {
        /// The actual time. The operation is rejected if the leader's clock is far from it.
        actual: Timestamp,
    },
    /// Records in the audit log what a node has observed. Returns [`Outcome::Done`].
    Observed {
        /// What happened.
        event: AuditEvent,
        /// How often, and with what result.
        occurrences: Box<crate::Occurrences>,
    },
    /// Keeps a snapshot from being deleted (docs/protocols/storage-data.md#snapshot-locks). Rejected if its lock
    /// already lasts longer. Returns [`Outcome::Done`].
    LockSnapshot {
        /// The snapshot.
        snapshot: crate::SnapshotId,
        /// How long from now; at most [`Snapshot::LOCK_MAX`] takes effect.
        period: std::time::Duration,
    },
    /// Applies `update` and, unless that is rejected, fences sessions: their requests are rejected from now on, but they keep
    /// their locks and open handles until they are closed (docs/protocols/access.md#floating-addresses). Returns
    /// [`Outcome::Done`].
    FenceSessions {
        /// The sessions. Those that have ended are ignored.
        sessions: Vec<SessionId>,
        /// The records to write, without an audit event.
        update: crate::RecordUpdate,
    },
    /// An operation on the file audit. Returns [`Outcome::Done`].
    FileAudit(Box<crate::FileAuditOperation>),
    /// A file system mutation that is rejected with `RangeChanged` unless its conditions hold. Quotas do not limit it.
    ///
    Guarded(Box<crate::Guarded>),
}

/// A change to the cluster's configuration: nodes, pools, sites and policies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "a field without a comment is what its name says")]
pub enum Registration {
    /// Registers a node. Returns [`Outcome::Node`]; a retry with the same key fingerprint returns the same node.
    AddNode(NewNode),
    /// Records that a node's process has started. Returns [`Outcome::Incarnation`].
    StartNode {
        node: NodeId,
        /// The name that it requests; see [`NewNode::name`].
        name: String,
        /// Its current address.
        address: String,
    },
    /// Creates the first pool on the volumes of the given nodes, unless a pool exists. Returns [`Outcome::Done`].
    FormPool {
        /// The number of replicas of each block.
        replicas: u16,
        /// The number of placement groups.
        groups: u32,
        /// The nodes, each with at least one volume.
        nodes: Vec<NodeId>,
    },
    /// Adds a site whose repository has been initialized. Returns [`Outcome::Site`].
    AddSite(Box<Site>),
    /// Replaces a site's labels and settings. Returns [`Outcome::Site`].
    UpdateSite {
        site: SiteId,
        /// The organization that operates it.
        organization: String,
        /// Its physical location.
        location: String,
        settings: Box<crate::SiteSettings>,
        /// The ID of new credentials; `None` keeps the current ones.
        credentials: Option<u64>,
        /// The [`SiteState::modified`](crate::SiteState::modified) of the settings that it replaces.
        modified: crate::Revision,
    },
    /// Removes a site that no policy uses. Returns [`Outcome::Done`].
    RemoveSite { site: SiteId },
    /// Records that a site's recovery kit was exported. Returns [`Outcome::Done`].
    KitExported { site: SiteId },
    /// Creates a policy and its backup set. Returns [`Outcome::Policy`].
    CreatePolicy(PolicySpec),
    /// Replaces the settings of the policy with the same name. Returns [`Outcome::Done`]. A change of site starts a new
    /// backup set, and is rejected while a job is running.
    UpdatePolicy {
        /// The new settings.
        spec: PolicySpec,
        /// The [`Policy::modified`] of the settings that they replace. The update is rejected if that has changed.
        modified: crate::Revision,
    },
    /// Deletes a policy that has no running job and unpins its base snapshot. Its backups are kept. Returns
    /// [`Outcome::Done`].
    DeletePolicy { policy: crate::PolicyId },
    /// Unregisters a node that has no replicas. Its ID and key are never accepted again. Returns [`Outcome::Done`].
    RemoveNode { node: NodeId },
    /// Adds a volume to a node, unless it has it. Returns [`Outcome::Done`].
    AddVolume { node: NodeId, volume: VolumeId },
    /// Unregisters a volume that has no replicas. Returns [`Outcome::Done`].
    RemoveVolume { node: NodeId, volume: VolumeId },
    /// Gives a node whose metadata has been imported its new key. Returns [`Outcome::Done`].
    ReplaceNodeKey {
        node: NodeId,
        /// See [`NewNode::key_fingerprint`].
        key_fingerprint: String,
    },
}

/// A node to register.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewNode {
    /// The name that it requests. An invalid name is replaced by `node`; a taken one gets the node ID as a suffix.
    pub name: String,
    /// The `host:port` that it advertises.
    pub address: String,
    /// Its volumes.
    pub volumes: Vec<VolumeId>,
    /// SHA-256 of its certificate's public key, in hex.
    pub key_fingerprint: String,
}

/// A step of a backup job. Steps that carry a stale fencing token are rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "a field without a comment is what its name says")]
pub enum JobOperation {
    /// Starts a job: assigns its epoch and fencing token, and takes and pins its snapshot. Rejected while the policy
    /// has a running job, or if the site's recovery kit has not been exported. Returns [`Outcome::Job`].
    Start {
        policy: crate::PolicyId,
        /// The first coordinator.
        coordinator: NodeId,
        /// What to do if the backup set has shrunk sharply.
        shrinkage: crate::Shrinkage,
        /// Whether to upload everything again, into a new set that depends on no earlier backup.
        full: bool,
    },
    /// Transfers a running job to a new coordinator, with a new fencing token. Returns [`Outcome::Job`].
    TakeOver {
        job: JobId,
        /// The previous coordinator's fencing token.
        fence: Fence,
        /// The new coordinator.
        coordinator: NodeId,
    },
    /// Records an uploaded object; idempotent. Returns [`Outcome::Done`].
    Report {
        job: JobId,
        /// The coordinator's fencing token.
        fence: Fence,
        object: ObjectReport,
    },
    /// Updates the progress counters. Returns [`Outcome::Done`].
    Progress {
        job: JobId,
        /// The coordinator's fencing token.
        fence: Fence,
        /// The new totals.
        totals: JobTotals,
    },
    /// Ends the packing phase; no more objects can be reported. Returns [`Outcome::Job`].
    Seal {
        job: JobId,
        /// The coordinator's fencing token.
        fence: Fence,
    },
    /// Records the commit's name and bytes before it is uploaded
    /// (docs/protocols/protection-repository.md#commit-protocol). Rejected unless the job's base is the policy's last
    /// backup, `parent` is the site's head, and the site has no other pending commit. Returns [`Outcome::Job`].
    PrepareCommit {
        job: JobId,
        /// The coordinator's fencing token.
        fence: Fence,
        /// The number of the parent commit; `None` for the repository's first.
        parent: Option<u64>,
        /// The commit.
        ticket: CommitTicket,
    },
    /// Records that the commit was uploaded and verified. It becomes the site's head, and the job's snapshot becomes
    /// the policy's base. Returns [`Outcome::Job`].
    Confirm {
        job: JobId,
        /// The coordinator's fencing token.
        fence: Fence,
    },
    /// Fails a job whose commit is not yet prepared. Returns [`Outcome::Job`].
    Fail {
        job: JobId,
        /// The coordinator's fencing token.
        fence: Fence,
        reason: Problem,
    },
    /// Fails a job even if its commit is prepared, because another cluster has adopted the repository and readers will
    /// ignore that commit (docs/protocols/protection-repository.md#repository-owner). Returns [`Outcome::Job`].
    Abandon {
        job: JobId,
        /// The coordinator's fencing token.
        fence: Fence,
        reason: Problem,
    },
    /// Cancels a job whose commit is not yet prepared. Returns [`Outcome::Job`].
    Cancel { job: JobId },
    /// Deletes a batch of a finished job's object reports. Returns [`Outcome::Remaining`].
    ForgetObjects {
        job: JobId,
        /// The batch size.
        rows_max: u32,
    },
    /// Changes a site's maintenance lock. Returns [`Outcome::Site`], which shows whether the step took effect.
    Maintain { site: SiteId, step: crate::MaintenanceStep },
    /// Starts a packing job over under the next epoch and fencing token. It keeps its uploads. Returns [`Outcome::Job`].
    Renew {
        job: JobId,
        /// The coordinator's fencing token.
        fence: Fence,
        /// Whether the job also moves to a snapshot that is taken now.
        takes_snapshot: bool,
    },
}

/// The result of a successful operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// No value.
    Done,
    /// The new session.
    Session(SessionId),
    /// The inode's attributes after the operation.
    Inode(Attributes),
    /// The new snapshot.
    Snapshot(Snapshot),
    /// The amount of work left for further operations; 0 when complete.
    Remaining(u64),
    /// An inode number.
    Lin(crate::Lin),
    /// The node.
    Node(Node),
    /// The incarnation assigned to the process.
    Incarnation(Incarnation),
    /// The site, with its assigned ID.
    Site(Site),
    /// The policy.
    Policy(Policy),
    /// The job after the operation.
    Job(Job),
    /// The directories whose leases were granted.
    Leases(Vec<crate::Lin>),
    /// The current epoch of a session's leases.
    LeaseEpoch(u64),
    /// Where a change log continues.
    ResumedLog(crate::ResumedLog),
    /// The result of a write at given offsets.
    Written {
        /// The file's attributes afterwards.
        attributes: Attributes,
        /// The revision of the file's last change before the write, apart from rewrites. A client that knew the file's
        /// extents at that revision or a later one needs to add only what it has written.
        previous: crate::Revision,
    },
}
