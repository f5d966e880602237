//! Client errors.

pub(crate) mod path;

use std::time::Duration;

use thiserror::Error;
use types::{BlockId, ErrorKind, Lin, PgId, SessionId};
use wire::{ConnectError, ErrorCode, Failure, InvalidMessage};

use self::path::PathError;

/// The error returned by client operations.
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "the messages explain the fields that have no comment")]
pub enum ClientError {
    /// No node is reachable.
    #[error("{source}")]
    Connect {
        /// The error from the last endpoint tried.
        #[from]
        source: ConnectError,
    },
    /// No node is reachable, and another cluster answers in the place of one.
    #[error("{source}")]
    Untrusted { source: ConnectError },
    /// The cluster rejected the request.
    #[error("cannot {action}: {failure}")]
    Rejected { action: &'static str, failure: Failure },
    /// The session's lease has expired.
    #[error(
        "cannot {action}: session {session} expired because the client was out of contact for too long; changes in \
         flight may or may not have been applied, so check before running the command again"
    )]
    SessionExpired { action: &'static str, session: SessionId },
    /// A node did not respond in time; the request can be retried.
    #[error("cannot {action}: no response from {endpoint} within {limit:?}")]
    Timeout { action: &'static str, endpoint: String, limit: Duration },
    /// A request to initialize or join a cluster got no response, and is not safe to retry.
    #[error(
        "the request to {action} may or may not have succeeded: {reason}; run `holdfast cluster status` with the \
         same --socket to check"
    )]
    OutcomeUnknown {
        /// The attempted action.
        action: &'static str,
        /// Why there was no response.
        reason: String,
    },
    /// The response is malformed.
    #[error("cannot {action}: invalid response: {source}; check that client and cluster run the same version")]
    InvalidResponse { action: &'static str, source: InvalidMessage },
    /// The response has the wrong number of results.
    #[error("cannot {action}: invalid response: got {found} results, expected {expected}")]
    ResponseCount {
        /// The attempted action.
        action: &'static str,
        /// The number of results received.
        found: usize,
        /// The number of results requested.
        expected: usize,
    },
    /// A path is invalid or cannot be resolved.
    #[error(transparent)]
    Path(#[from] PathError),
    /// No placement group can accept writes.
    #[error("no placement group has a write quorum of active replicas: see `holdfast cluster status`")]
    NoPlacement,
    /// A block failed verification.
    #[error("block {block} of inode {lin} in placement group {pg} is damaged: {source}")]
    Damaged { lin: Lin, block: BlockId, pg: PgId, source: block::BlockError },
    /// An unpublished block failed verification when it was read back to be moved.
    #[error("block {block} read back from placement group {pg} is damaged: {source}")]
    DamagedReplica { block: BlockId, pg: PgId, source: block::BlockError },
    /// A node returned the wrong block.
    #[error("a node returned block {found} instead of {expected}")]
    WrongBlock { found: BlockId, expected: BlockId },
    /// An extent points outside its block.
    #[error("the extent of inode {lin} at offset {offset} points outside its block")]
    BadExtent { lin: Lin, offset: u64 },
    /// The file was truncated or replaced during a read.
    #[error("inode {lin} was truncated while it was being read: read it again")]
    FileChanged { lin: Lin },
    /// The source file changed during every attempt to clone it.
    #[error("inode {lin} keeps changing while it is being cloned: take a snapshot and clone from that")]
    CloneConflict { lin: Lin },
    /// The inode is not a regular file.
    #[error("inode {lin} is not a regular file")]
    NotAFile { lin: Lin },
    /// A background task was cancelled by shutdown.
    #[error("interrupted by shutdown")]
    Interrupted,
}

impl ClientError {
    /// Returns the error for a response that lacks a valid `field`.
    pub const fn missing(action: &'static str, field: &'static str) -> Self {
        Self::InvalidResponse { action, source: InvalidMessage::Missing { field } }
    }

    /// Returns the error's category.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Connect { source } => source.kind(),
            Self::Untrusted { .. } => ErrorKind::Denied,
            Self::Rejected { failure, .. } => failure.kind,
            Self::InvalidResponse { .. } | Self::ResponseCount { .. } | Self::WrongBlock { .. } => ErrorKind::Internal,
            Self::Path(error) => error.kind(),
            Self::SessionExpired { .. } | Self::FileChanged { .. } | Self::CloneConflict { .. } => ErrorKind::Conflict,
            Self::Timeout { .. } | Self::OutcomeUnknown { .. } | Self::NoPlacement | Self::Interrupted => {
                ErrorKind::Unavailable
            }
            Self::Damaged { .. } | Self::DamagedReplica { .. } | Self::BadExtent { .. } => ErrorKind::Corrupt,
            Self::NotAFile { .. } => ErrorKind::InvalidRequest,
        }
    }

    /// Returns the stable error code. For a rejection, this is the cluster's code.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Connect { .. } => ErrorCode::Transport,
            Self::Untrusted { .. } => ErrorCode::UnknownAuthority,
            Self::Rejected { failure, .. } => failure.code.clone(),
            Self::SessionExpired { .. } => ErrorCode::NoSession,
            Self::Timeout { .. } => ErrorCode::Timeout,
            Self::OutcomeUnknown { .. } => ErrorCode::OutcomeUnknown,
            Self::InvalidResponse { .. } | Self::ResponseCount { .. } | Self::WrongBlock { .. } => {
                ErrorCode::InvalidResponse
            }
            Self::Path(error) => error.code(),
            Self::NoPlacement => ErrorCode::NoPlacement,
            Self::Damaged { .. } | Self::DamagedReplica { .. } => ErrorCode::DamagedBlock,
            Self::BadExtent { .. } => ErrorCode::BadExtent,
            Self::FileChanged { .. } => ErrorCode::FileChanged,
            Self::CloneConflict { .. } => ErrorCode::CloneConflict,
            Self::NotAFile { .. } => ErrorCode::WrongKind,
            Self::Interrupted => ErrorCode::Interrupted,
        }
    }

    /// Returns whether a retry may succeed.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            _ if self.is_unanswered() && self.to_string().contains(wire::CLUSTER_RECOVERED) => false,
            Self::Connect { source } => source.kind() == ErrorKind::Unavailable,
            // The node has already retried a site that is down.
            Self::Rejected { failure, .. } => failure.is_transient() && failure.code != ErrorCode::Site,
            Self::NoPlacement | Self::Timeout { .. } => true,
            _ => false,
        }
    }

    /// Returns whether the error is of the transport, and not a node's answer.
    pub(crate) fn is_unanswered(&self) -> bool {
        matches!(self, Self::Timeout { .. }) || self.code() == ErrorCode::Transport
    }

    /// Converts timeouts and lost connections into [`Self::OutcomeUnknown`], for requests that are not safe to retry.
    pub(crate) fn or_unknown(self) -> Self {
        match self {
            Self::Timeout { action, endpoint, limit } => {
                Self::OutcomeUnknown { action, reason: format!("no response from {endpoint} within {limit:?}") }
            }
            Self::Rejected { action, failure } if failure.code == ErrorCode::Transport && failure.is_transient() => {
                Self::OutcomeUnknown { action, reason: failure.message }
            }
            other => other,
        }
    }
}

/// Returns the non-empty prefix of `requested` that a partial response covers.
pub fn served<'a, T>(action: &'static str, requested: &'a [T], remaining: u32) -> Result<&'a [T], ClientError> {
    let count = requested.len().saturating_sub(remaining as usize);
    let part = requested.get(..count).filter(|part| !part.is_empty());
    part.ok_or(ClientError::ResponseCount { action, found: 0, expected: requested.len() })
}

/// Reports a message that could not be converted.
pub fn checked<T>(action: &'static str, converted: Result<T, InvalidMessage>) -> Result<T, ClientError> {
    converted.map_err(|source| ClientError::InvalidResponse { action, source })
}

pub fn check_count(action: &'static str, found: usize, expected: usize) -> Result<(), ClientError> {
    if found == expected { Ok(()) } else { Err(ClientError::ResponseCount { action, found, expected }) }
}
