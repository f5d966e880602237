//! The error type of the cluster layer, and its mapping to the wire.

use std::path::PathBuf;

use auth::{KeystoreError, PkiError};
use blockstore::volumes::VolumeError;
use consensus::ConsensusError;
use control::StateError;
use runtime::FileError;
use thiserror::Error;
use types::problem::{Problem, Remedy};
use types::{ErrorKind, NodeId, OperationError, Outcome, VolumeId};
use wire::{ErrorCode, Failure};

/// A result whose error is a [`ClusterError`], unless it names another.
pub(crate) type Result<T, E = ClusterError> = std::result::Result<T, E>;

/// An error from the cluster layer.
#[derive(Debug, Error)]
pub enum ClusterError {
    /// Raft failed, for example because there is no leader.
    #[error(transparent)]
    Consensus(#[from] ConsensusError),
    /// The state store failed.
    #[error(transparent)]
    State(#[from] namespace::StoreError),
    /// The state machine rejected an operation.
    #[error(transparent)]
    Operation(#[from] OperationError),
    /// A local volume failed.
    #[error(transparent)]
    Volume(#[from] VolumeError),
    /// The keystore failed.
    #[error(transparent)]
    Keystore(#[from] KeystoreError),
    /// A certificate or key is invalid, or could not be created.
    #[error(transparent)]
    Pki(#[from] PkiError),
    /// The request needs the CA key, which this node lacks.
    #[error("node {node} does not have the certificate authority's key: send the request to a voter")]
    NotAuthority {
        /// The node that was asked.
        node: NodeId,
    },
    /// A file operation failed.
    #[error(transparent)]
    File(#[from] FileError),
    /// An error that is already in wire form, usually from a peer.
    #[error(transparent)]
    Rpc(#[from] Failure),
    /// The data directory's free space is below the reserve.
    #[error(
        "the disk of the node's data directory {} is below its reserve of {} of free space: free some space on that \
         disk, or enlarge it",
        path.display(), types::rounded_bytes(*reserve)
    )]
    DataDirFull {
        /// The data directory.
        path: PathBuf,
        /// The reserve, in bytes.
        reserve: u64,
    },
    /// A replica has exhausted its budget of unacknowledged writes.
    #[error("volume {volume} of node {node} is overloaded: {bytes} bytes of writes are unacknowledged")]
    BusyReplica {
        /// The replica's node.
        node: NodeId,
        /// The replica's volume.
        volume: VolumeId,
        /// The bytes in flight.
        bytes: u64,
    },
    /// A response does not fit its request.
    #[error("invalid response from {peer}: {reason}")]
    InvalidResponse {
        /// The source of the response.
        peer: String,
        /// What is wrong with it.
        reason: String,
    },
}

impl ClusterError {
    /// Returns the error for an outcome that `operation` cannot produce.
    pub fn unexpected(operation: &str, outcome: &Outcome) -> Self {
        let reason = format!("{operation} returned {outcome:?}");
        Self::InvalidResponse { peer: "the state machine".to_owned(), reason }
    }

    /// Returns the error with its remedies.
    pub fn explain(&self) -> Problem {
        let remedies = match self {
            Self::Rpc(failure) => return failure.clone().into(),
            Self::Operation(error) => return error.explain(),
            Self::Consensus(ConsensusError::NoQuorum) => {
                vec![Remedy::list_peer_addresses(), Remedy::force_new_cluster()]
            }
            Self::Consensus(ConsensusError::Stalled { .. } | ConsensusError::NoLeader { .. }) => {
                vec![Remedy::show_nodes()]
            }
            Self::State(error) if error.damage().is_some() => {
                vec![Remedy::wait_for_repair()]
            }
            Self::Volume(VolumeError::NotEmpty { .. }) => {
                vec![Remedy::join_cluster(), Remedy::import_disks(), Remedy::reuse_volumes(), Remedy::recover_cluster()]
            }
            Self::Volume(VolumeError::OtherCluster { .. }) => vec![Remedy::reuse_volumes()],
            _ => Vec::new(),
        };
        Problem::opaque(self.to_string()).with_remedies(remedies)
    }

    /// Returns the error's category.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Consensus(error) => error.kind(),
            Self::State(error) => error.kind(),
            Self::Operation(error) => error.kind(),
            Self::Volume(error) => error.kind(),
            Self::Keystore(error) => error.kind(),
            Self::Pki(error) => error.kind(),
            Self::NotAuthority { .. } => ErrorKind::Conflict,
            Self::Rpc(failure) => failure.kind,
            Self::DataDirFull { .. } => ErrorKind::NoSpace,
            Self::BusyReplica { .. } => ErrorKind::Unavailable,
            Self::File(_) | Self::InvalidResponse { .. } => ErrorKind::Internal,
        }
    }
}

impl From<ClusterError> for Failure {
    fn from(error: ClusterError) -> Self {
        let code = match error {
            ClusterError::Rpc(failure) => return failure,
            ClusterError::Operation(error) => return error.into(),
            ClusterError::Consensus(ConsensusError::NoQuorum) => ErrorCode::QuorumLost,
            ClusterError::Consensus(_) => ErrorCode::Consensus,
            ClusterError::State(_) => ErrorCode::StateStore,
            ClusterError::Keystore(_) => ErrorCode::Keystore,
            ClusterError::NotAuthority { .. } => ErrorCode::NotAuthority,
            ClusterError::DataDirFull { .. } => ErrorCode::DataDirFull,
            ClusterError::Volume(VolumeError::Store(_)) => ErrorCode::BlockStore,
            ClusterError::Volume(VolumeError::NotEmpty { .. } | VolumeError::OtherCluster { .. }) => {
                ErrorCode::UnexplainedData
            }
            ClusterError::Volume(VolumeError::NotOpen { .. } | VolumeError::StillOpening { .. }) => {
                ErrorCode::VolumeNotOpen
            }
            _ => ErrorCode::Node,
        };
        Self::explained(error.kind(), code, error.explain())
    }
}

impl From<ClusterError> for tonic::Status {
    fn from(error: ClusterError) -> Self {
        Failure::from(error).into()
    }
}

impl From<namespace::Failure> for ClusterError {
    fn from(failure: namespace::Failure) -> Self {
        match failure {
            namespace::Failure::Rejected(error) => Self::Operation(error),
            namespace::Failure::Store(error) => Self::State(error),
        }
    }
}

/// Converts errors through their wire form.
macro_rules! from_failure {
    ($($error:ty),+) => {$(
        impl From<$error> for ClusterError {
            fn from(error: $error) -> Self {
                Self::Rpc(error.into())
            }
        }
    )+};
}

from_failure!(wire::ConnectError, wire::InvalidMessage, types::UnknownAccount, tonic::Status);

impl From<ClusterError> for StateError {
    fn from(error: ClusterError) -> Self {
        match error {
            ClusterError::Operation(error) => Self::Rejected(error),
            ClusterError::State(error) => Self::Read(error),
            ClusterError::Consensus(ConsensusError::TooLarge { .. }) => Self::TooLarge { source: Box::new(error) },
            ClusterError::Consensus(ConsensusError::NoQuorum) => {
                Self::Unavailable { source: Box::new(Failure::from(error)) }
            }
            ClusterError::Consensus(_) => Self::Unavailable { source: Box::new(error) },
            other => Self::Query(other.into()),
        }
    }
}

impl From<StateError> for ClusterError {
    fn from(error: StateError) -> Self {
        match error {
            StateError::Rejected(error) => Self::Operation(error),
            StateError::Read(error) => Self::State(error),
            other => Self::Rpc(other.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversized_operation_is_not_retryable() {
        let kind = |error: ConsensusError| StateError::from(ClusterError::from(error)).kind();
        assert_eq!(kind(ConsensusError::TooLarge { bytes: 9 << 20, requests: 1 }), ErrorKind::InvalidRequest);
        assert_eq!(kind(ConsensusError::OutcomeUnknown), ErrorKind::Unavailable);
    }
}
