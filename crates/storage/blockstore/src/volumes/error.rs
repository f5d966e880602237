//! Errors of operations on a node's volumes.

use std::path::PathBuf;
use std::time::Duration;

use thiserror::Error;
use types::{ClusterId, ErrorKind, VolumeId};

use crate::BlockStoreError;

/// An error from [`Volumes`](super::Volumes).
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "the messages explain the fields that have no comment")]
pub enum VolumeError {
    /// The volume's block store failed.
    #[error(transparent)]
    Store(#[from] BlockStoreError),
    /// A directory for a new volume already holds blocks.
    #[error("{} contains the data of an existing cluster, which a new volume must not overwrite", path.display())]
    NotEmpty {
        /// The volume's directory.
        path: PathBuf,
    },
    /// A directory holds the blocks of another cluster.
    #[error("{} is a volume of another cluster ({owner}): use an empty directory", path.display())]
    OtherCluster { path: PathBuf, owner: ClusterId },
    /// The number of directories differs from the number of volumes in the node's identity.
    #[error(
        "{configured} volumes are configured but the node joined with {joined}: fix `volumes` in the configuration"
    )]
    CountMismatch {
        /// Directories in the configuration.
        configured: usize,
        /// Volumes in the identity.
        joined: usize,
    },
    /// The node has no such volume.
    #[error("volume {volume} is not on this node")]
    NotFound { volume: VolumeId },
    /// The volume failed to open.
    #[error(
        "volume {volume} at {} failed to open ({reason}): if the automatic retries fail, fix the disk and restart \
         the node",
        path.display()
    )]
    NotOpen {
        /// The volume's ID.
        volume: VolumeId,
        /// The volume's directory.
        path: PathBuf,
        /// The error of the last attempt.
        reason: String,
    },
    /// The volume is not open yet.
    #[error("volume {volume} at {} is still opening: the disk is slow or the index is being rebuilt", path.display())]
    StillOpening { volume: VolumeId, path: PathBuf },
    /// The disk is hung or overloaded.
    #[error("volume at {} did not respond within {limit:?}", path.display())]
    Timeout { path: PathBuf, limit: Duration },
}

impl VolumeError {
    /// Returns the error's category.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Store(error) => error.kind(),
            Self::NotEmpty { .. } | Self::OtherCluster { .. } | Self::CountMismatch { .. } => ErrorKind::Conflict,
            Self::NotFound { .. } => ErrorKind::NotFound,
            Self::NotOpen { .. } | Self::StillOpening { .. } | Self::Timeout { .. } => ErrorKind::Unavailable,
        }
    }
}
