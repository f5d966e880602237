//! State store and snapshot errors.

use std::path::PathBuf;

use namespace::StoreError;
use runtime::FileError;
use thiserror::Error;
use types::ErrorKind;
use types::encoding::DecodeError;

/// An error from the state store or a Raft snapshot.
#[derive(Debug, Error)]
pub enum StateError {
    /// A file operation failed.
    #[error(transparent)]
    File(#[from] FileError),
    /// The `namespace` store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// An earlier read found a damaged file.
    #[error("the state store is damaged: {reason}")]
    Damaged {
        /// The file and its fault.
        reason: String,
    },
    /// The `CURRENT` file is invalid.
    #[error("{} does not name a state store", path.display())]
    Pointer {
        /// The path of the file.
        path: PathBuf,
    },
    /// An entry's payload cannot be decoded.
    #[error("cannot apply Raft entry {index}: {reason}")]
    Payload {
        /// The entry index.
        index: u64,
        /// What is wrong with it.
        reason: DecodeError,
    },
    /// The applied position or membership in the store cannot be decoded.
    #[error("applied log position in the state store is corrupt")]
    Position,
    /// A snapshot builder was used twice.
    #[error("snapshot was already taken from its builder")]
    SnapshotTaken,
    /// A received snapshot does not match its manifest.
    #[error("received snapshot ends at entry {found:?}, expected {announced:?}")]
    WrongState {
        /// The last entry in the snapshot.
        found: Option<u64>,
        /// The last entry according to the manifest.
        announced: Option<u64>,
    },
    /// A snapshot chunk is corrupt or out of order, or its file name is invalid.
    #[error("chunk of snapshot file {file:?} is corrupt or out of order")]
    Chunk {
        /// The file name.
        file: String,
    },
    /// Receiving a snapshot would use space reserved for the log.
    #[error(
        "not enough space for a Raft snapshot: {missing} bytes needed, {free} free, {reserve} reserved for the log"
    )]
    NoSpace {
        /// Bytes not yet received.
        missing: u64,
        /// Free bytes.
        free: u64,
        /// Bytes that must remain free.
        reserve: u64,
    },
    /// A copy of the metadata would use space that others need.
    #[error("not enough space for a copy of the metadata: {} needs {needed} free bytes, and has {free}", dir.display())]
    NoRoomForCopy {
        /// The copy, or the member's own directory.
        dir: PathBuf,
        /// Bytes that must be free.
        needed: u64,
        /// Free bytes.
        free: u64,
    },
    /// A copy of the metadata was stopped while its checkpoint was being written.
    #[error("the copy of the metadata has been stopped")]
    CopyStopped,
}

impl StateError {
    /// Returns the error category.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::File(error) if error.is_no_space() => ErrorKind::NoSpace,
            Self::NoSpace { .. } | Self::NoRoomForCopy { .. } => ErrorKind::NoSpace,
            Self::File(_) | Self::CopyStopped => ErrorKind::Unavailable,
            Self::Store(error) => error.kind(),
            Self::Payload { .. } => ErrorKind::Unsupported,
            Self::SnapshotTaken => ErrorKind::Internal,
            Self::Damaged { .. }
            | Self::Pointer { .. }
            | Self::Position
            | Self::WrongState { .. }
            | Self::Chunk { .. } => ErrorKind::Corrupt,
        }
    }

    /// Describes the damage, if the error shows that a file of the store is damaged.
    pub(crate) fn damage(&self) -> Option<String> {
        match self {
            Self::Store(error) => error.damage(),
            Self::Damaged { reason } => Some(reason.clone()),
            _ => None,
        }
    }
}

impl From<StateError> for std::io::Error {
    fn from(error: StateError) -> Self {
        Self::other(error)
    }
}
