//! Requests to the leader and their results.

use serde::{Deserialize, Serialize};
use thiserror::Error;
use types::{NodeId, OperationError, Outcome};

/// The replicated result of one request: its outcome, or the state machine's error.
pub type RequestResult = Result<Outcome, OperationError>;

/// The results of one caller's requests.
pub(crate) type Reply = Result<Vec<RequestResult>, Rejection>;

/// A requested membership change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Change {
    AddLearner { node: NodeId, address: String },
    Promote { node: NodeId },
    Demote { node: NodeId },
    Remove { node: NodeId },
}

/// Why the presumed leader did not complete a request. Part of the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
pub(crate) enum Rejection {
    /// The node is not the leader. Nothing was proposed.
    #[error("node is not the leader")]
    NotLeader { leader: Option<NodeId> },
    /// The node is unreachable. Nothing was proposed.
    #[error("node is unreachable")]
    Unreachable,
    /// The request was proposed and may be applied.
    #[error("outcome unknown")]
    OutcomeUnknown,
    /// The queue was full. Nothing was proposed.
    #[error("proposal queue is full")]
    Overloaded,
    /// The proposal exceeds the entry limits.
    #[error("proposal is too large")]
    TooLarge { bytes: u64, requests: u64 },
    /// Another membership change must complete first. Nothing was proposed.
    #[error("{reason}")]
    Busy { reason: String },
    /// The membership change is not allowed.
    #[error("{reason}")]
    Membership { reason: String },
    /// The leader did not respond in time. Nothing was proposed.
    #[error("node is not making progress")]
    Stalled,
    /// The leader does not yet know the match index of the member to promote. Nothing was proposed.
    #[error("node {node} has not reported its progress to the leader yet")]
    ProgressUnknown { node: NodeId },
}

pub(crate) fn not_leader(leader: Option<u64>) -> Rejection {
    Rejection::NotLeader { leader: leader.map(NodeId) }
}
