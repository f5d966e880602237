//! The protocol between workers and their job's coordinator.
//!
//! Workers call the [`Work`] trait. The coordinator's dispatchers implement it directly for the local worker. Remote
//! workers use a [`WorkClient`], whose gRPC requests the [`WorkService`] on the coordinator's node validates and passes
//! to the same dispatchers. The host node only supplies connections and mounts the service.

mod client;
pub(crate) mod convert;
mod messages;
mod service;

use std::time::Duration;

use thiserror::Error;
use types::{ErrorKind, NodeId};
pub(crate) use wire::peer as proto;

pub use client::WorkClient;
pub use messages::{Budget, PullRequest, PullResponse, Report, Reservation, WorkerId};
pub use service::WorkService;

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
        Self { node, kind: failure.kind, reason: failure.message }
    }
}
