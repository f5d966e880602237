//! The protocol between workers and their job's coordinator.
//!
//! Workers call the [`Work`] trait. The coordinator's dispatchers implement it directly for the local worker. Remote
//! workers use a [`WorkClient`], whose gRPC requests the [`WorkService`] on the coordinator's node validates and passes
//! to the same dispatchers. The host node only supplies connections and mounts the service.

pub(crate) mod convert;
mod grpc;

use std::num::NonZeroU64;
use std::time::Duration;

use thiserror::Error;
use types::problem::Problem;
use types::{ErrorKind, Fence, Incarnation, JobId, NodeId, ObjectReport, SiteId};

use crate::plan::{Unit, UnitName};

pub(crate) use wire::peer as proto;

pub use grpc::{WorkClient, WorkService};

/// The requests that a coordinator serves. All of them may be retried.
///
/// Pulls and reports fail with [`ErrorKind::Conflict`] if the node does not coordinate the job under the request's fencing token.
#[tonic::async_trait]
pub trait Work: Send + Sync + 'static {
    /// Assigns a worker its next unit.
    async fn pull(&self, pull: PullRequest) -> Result<PullResponse, PeerError>;

    /// Records a worker's report. A reported object is committed in Raft when this returns.
    async fn report(&self, report: Report) -> Result<(), PeerError>;

    /// Reserves bandwidth and returns how long the caller must wait.
    async fn reserve(&self, reservation: Reservation) -> Result<Duration, PeerError>;
}

/// A failed request to another node.
#[derive(Debug, Error)]
#[error("request to node {node} failed: {reason}")]
pub struct PeerError {
    /// The node.
    pub node: NodeId,
    /// The error's category.
    pub kind: ErrorKind,
    /// The error message.
    pub reason: String,
}

impl PeerError {
    /// Attributes an RPC failure to `node`.
    pub fn new(node: NodeId, failure: impl Into<wire::Failure>) -> Self {
        let failure = failure.into();
        Self { node, kind: failure.kind, reason: failure.message.to_string() }
    }
}

/// Identifies one start of a worker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WorkerId {
    /// The node.
    pub node: NodeId,
    /// The node's process.
    pub incarnation: Incarnation,
    /// A counter of the workers started by that process.
    pub start: u64,
}

impl WorkerId {
    /// Returns whether this worker supersedes `other`. A node runs one worker per job at a time.
    pub fn supersedes(&self, other: Self) -> bool {
        self.node == other.node && (other.incarnation, other.start) < (self.incarnation, self.start)
    }
}

/// A worker's request for its next unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PullRequest {
    /// The job.
    pub job: JobId,
    /// The coordinator's fencing token, as known to the worker.
    pub fence: Fence,
    /// The worker.
    pub worker: WorkerId,
    /// The request's sequence number. Retries reuse it.
    pub number: u64,
}

/// The response to a pull. Within the coordinator, `U` is a unit whose items are still in the spool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PullResponse<U = Unit> {
    /// A unit to pack.
    Unit(U),
    /// No unit is available yet, but planning continues.
    Later,
    /// The plan is complete and no unit is waiting. The worker should flush and pull again, since units of a lost
    /// worker may be requeued.
    Drain,
    /// Every unit is done.
    Finished,
}

/// A worker's report of durable progress or failure. An empty report is a heartbeat.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The job.
    pub job: JobId,
    /// The coordinator's fencing token, as known to the worker.
    pub fence: Fence,
    /// The worker.
    pub worker: WorkerId,
    /// An uploaded object, with the units that it completes.
    pub object: Option<ObjectReport>,
    /// Units that needed no object because they contained no changes.
    pub units: Vec<UnitName>,
    /// Number of inode rows in the object.
    pub lins: u64,
    /// Why the worker failed or could not start. The node's units are then requeued.
    pub failure: Option<Problem>,
    /// Whether the failure is a permanent rejection by the site.
    pub rejected: bool,
}

/// A bandwidth limit that several nodes share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Budget {
    /// That of a job's policy.
    Job(JobId),
    /// That of a site.
    Site(SiteId),
}

/// A request for a share of a bandwidth limit. The reply is how long to wait before the transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reservation {
    /// Whose limit it is.
    pub budget: Budget,
    /// The transfer's length in bytes.
    pub bytes: u64,
    /// The limit as the caller sees it, in bytes per second.
    pub limit: NonZeroU64,
}
