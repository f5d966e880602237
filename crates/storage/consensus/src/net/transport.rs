//! The transport interface that the node implements.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use thiserror::Error;
use types::NodeId;

/// Delivers opaque messages to [`crate::Handle::serve`] on other members and returns their responses.
///
/// Implementations must authenticate both sides, and must not queue [`MessageKind::Heartbeat`] behind other traffic, or
/// a large append could trigger an election.
pub trait Transport: Send + Sync + 'static {
    /// Sends one message and waits up to `deadline` for the response.
    fn send<'a>(
        &'a self,
        to: NodeId,
        address: &'a str,
        kind: MessageKind,
        message: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<Bytes, TransportError>>;

    /// Returns the id of the client request that the calling task is serving. It is attached to requests that are
    /// forwarded in a shared message, so that they can be traced across nodes.
    fn request_name(&self) -> Option<String> {
        None
    }

    /// Returns whether a node has been unreachable for much longer than an election or a restart takes. Requests fail at
    /// once while that is true of half of the voters.
    fn is_lost(&self, _node: NodeId) -> bool {
        false
    }

    /// Identifies the process that runs as a node, so that its restart is noticed. Returns 0 if none is known.
    fn process(&self, _node: NodeId) -> u64 {
        0
    }
}

/// The traffic class of a message, so that a transport can use a separate channel for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum MessageKind {
    /// Heartbeats, votes and leadership transfers: small and latency-sensitive.
    Heartbeat,
    /// Log entries.
    Replication,
    /// Raft snapshot transfer.
    Snapshot,
    /// Proposals, reads and membership changes forwarded to the leader.
    Forward,
}

/// A failure to deliver a message or receive its response.
#[derive(Clone, Debug, Error)]
#[expect(missing_docs, reason = "the messages explain the fields that have no comment")]
pub enum TransportError {
    /// The message was not delivered.
    #[error("node {node} is unreachable at {address}: {reason}")]
    Unreachable { node: NodeId, address: String, reason: String },
    /// The message may have been delivered, but no response arrived.
    #[error("no response from node {node} at {address}: {reason}")]
    NoAnswer { node: NodeId, address: String, reason: String },
    /// The recipient rejected the message without acting on it.
    #[error("node {node} rejected the message: {reason}")]
    Rejected { node: NodeId, reason: String },
}
