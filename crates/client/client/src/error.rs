//! Client errors.

use std::time::Duration;

use thiserror::Error;
use types::problem::{Problem, Remedy};
use types::{BlockId, ErrorKind, Lin, NameError, PgId, SessionId, text};
use wire::{ConnectError, ErrorCode, Failure, InvalidMessage};

/// The maximum number of symbolic links followed per path, as in Linux (`path_resolution(7)`).
pub(crate) const LINKS_MAX: usize = 40;
/// The longest path, in bytes (`PATH_MAX` of Linux).
pub(crate) const PATH_LENGTH_MAX: usize = 4096;

pub(crate) type Result<T, E = ClientError> = std::result::Result<T, E>;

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
    #[error("the request to {action} may or may not have succeeded: {reason}; check the status on the same node")]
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
    #[error("no placement group has a write quorum of active replicas")]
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

    pub(crate) fn rejected(action: &'static str, failure: impl Into<Failure>) -> Self {
        Self::Rejected { action, failure: failure.into() }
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

    /// Returns the error with its code, the things that it names, and its remedies.
    pub fn explain(&self) -> Problem {
        let problem = match self {
            Self::Rejected { action, failure } => Problem::from(failure.clone()).context(text!("cannot {}", *action)),
            Self::Connect { source } | Self::Untrusted { source } => source.explain(),
            Self::OutcomeUnknown { .. } | Self::NoPlacement => {
                Problem::opaque(self.to_string()).remedy(Remedy::show_nodes())
            }
            // The numbers of inodes and blocks are for the log. The caller knows the path, and puts it first.
            Self::Damaged { source, .. } => {
                text!("a block of the file is damaged: {}", source.to_string()).remedy(Remedy::list_damaged_files())
            }
            Self::BadExtent { .. } => text!("the metadata of the file is damaged").remedy(Remedy::check_metadata()),
            Self::FileChanged { .. } => text!("the file was truncated while it was being read: read it again").into(),
            Self::CloneConflict { .. } => {
                text!("the file keeps changing while it is being cloned: take a snapshot and clone from that").into()
            }
            Self::NotAFile { .. } => text!("it is not a regular file").into(),
            _ => Problem::opaque(self.to_string()),
        };
        problem.or_code(self.code())
    }

    /// Returns whether a retry may succeed.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Self::Connect { source: ConnectError::Recovered } => false,
            Self::Rejected { failure, .. } if failure.is_of_recovered_cluster() => false,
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
                Self::OutcomeUnknown { action, reason: failure.message.to_string() }
            }
            other => other,
        }
    }
}

/// Returns the non-empty prefix of `requested` that a partial response covers.
pub fn served<'a, T>(action: &'static str, requested: &'a [T], remaining: u32) -> Result<&'a [T]> {
    let count = requested.len().saturating_sub(remaining as usize);
    let part = requested.get(..count).filter(|part| !part.is_empty());
    part.ok_or(ClientError::ResponseCount { action, found: 0, expected: requested.len() })
}

/// Reports a message that could not be converted.
pub fn checked<T>(action: &'static str, converted: Result<T, InvalidMessage>) -> Result<T> {
    converted.map_err(|source| ClientError::InvalidResponse { action, source })
}

pub fn check_count(action: &'static str, found: usize, expected: usize) -> Result<()> {
    if found == expected { Ok(()) } else { Err(ClientError::ResponseCount { action, found, expected }) }
}

/// A path is invalid or cannot be resolved.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[expect(missing_docs, reason = "the messages explain the fields that have no comment")]
pub enum PathError {
    /// The path is empty (`ENOENT`).
    #[error("the path is empty: use `/` for the root directory")]
    Empty,
    /// A component is not a valid file name.
    #[error("{path}: {source}")]
    Name { path: String, source: NameError },
    /// The path is too long (`ENAMETOOLONG`).
    #[error("{begin}...: path is too long: {length} bytes, but the limit is {PATH_LENGTH_MAX}")]
    TooLong {
        /// Its first bytes.
        begin: String,
        /// Its length in bytes.
        length: usize,
    },
    /// The path has no final name to create, move or remove.
    #[error("{path}: cannot create, move or remove the root directory or `..`")]
    Root { path: String },
    /// A component does not exist.
    #[error("{path}: {missing:?} does not exist")]
    NotFound { path: String, missing: String },
    /// The path ends in `/`, but the file to be created is not a directory.
    #[error("{path}: no such directory: create it first, or remove the trailing `/`")]
    NoDirectory { path: String },
    /// A component followed by `/` is not a directory.
    #[error("{path}: {name:?} is not a directory")]
    NotDirectory { path: String, name: String },
    /// A path of a restore leads through a symbolic link.
    #[error("{path}: {link} is a symbolic link, which a restore does not follow: choose another path")]
    SymbolicLink { path: String, link: String },
    /// A path of a restore has a component with a special meaning.
    #[error("{path}: the name {name:?} is reserved and cannot be used in a restore: choose another path")]
    Reserved { path: String, name: String },
    /// Too many symbolic links were followed (`ELOOP`).
    #[error("{path}: too many levels of symbolic links (more than {LINKS_MAX})")]
    TooManyLinks { path: String },
}

impl PathError {
    /// Returns the stable error code, which matches the cluster's for equivalent errors.
    pub const fn code(&self) -> ErrorCode {
        match self {
            Self::Empty => ErrorCode::EmptyPath,
            Self::Name { .. } | Self::Reserved { .. } => ErrorCode::BadName,
            Self::TooLong { .. } => ErrorCode::PathTooLong,
            Self::Root { .. } => ErrorCode::Root,
            Self::NotFound { .. } | Self::NoDirectory { .. } => ErrorCode::NoEntry,
            Self::NotDirectory { .. } | Self::SymbolicLink { .. } => ErrorCode::NotDirectory,
            Self::TooManyLinks { .. } => ErrorCode::TooManySymlinks,
        }
    }

    /// Returns the error's category.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::Empty | Self::NotFound { .. } | Self::NoDirectory { .. } => ErrorKind::NotFound,
            _ => ErrorKind::InvalidRequest,
        }
    }
}
