//! Log errors.

use std::path::PathBuf;

use runtime::{FileError, FileOperation};
use thiserror::Error;
use types::ErrorKind;

/// An error from the Raft log.
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "the messages explain the fields that have no comment")]
pub enum LogError {
    /// A file operation failed.
    #[error(transparent)]
    File(#[from] FileError),
    /// Previously synced data is corrupt.
    #[error("{} has corrupt synced data at byte {offset}", path.display())]
    Damaged {
        /// The segment.
        path: PathBuf,
        /// The byte offset of the corruption.
        offset: u64,
    },
    /// A file has the wrong format, version or owner.
    #[error("{} is not a valid Raft log {what} for this node, or has an unsupported version", path.display())]
    Foreign {
        /// The file.
        path: PathBuf,
        /// The expected file type.
        what: &'static str,
    },
    /// A segment between two others is missing.
    #[error("gap in the log: {} does not start after entry {expected}", path.display())]
    Gap {
        /// The segment after the gap.
        path: PathBuf,
        /// The last entry before the gap.
        expected: u64,
    },
    /// An expected entry is missing.
    #[error("entry {index} is missing")]
    Missing { index: u64 },
    /// An entry's index does not follow the previous one.
    #[error("entry {given} cannot follow entry {last:?}")]
    NotConsecutive { given: u64, last: Option<u64> },
    /// An entry exceeds the maximum record length.
    #[error("entry {index} of {bytes} bytes exceeds the record limit")]
    TooLarge {
        /// The entry index.
        index: u64,
        /// The length in bytes.
        bytes: usize,
    },
    /// An earlier error left the log in an unknown state; it must be reopened.
    #[error("log is read-only after an earlier error: {reason}")]
    Failed { reason: String },
    /// The writer thread has exited.
    #[error("log is closed")]
    Closed,
}

impl LogError {
    /// Returns the error category.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::File(error) if error.is_no_space() => ErrorKind::NoSpace,
            Self::File(_) | Self::Failed { .. } | Self::Closed => ErrorKind::Unavailable,
            Self::Damaged { .. } | Self::Gap { .. } | Self::Missing { .. } => ErrorKind::Corrupt,
            Self::Foreign { .. } => ErrorKind::Unsupported,
            Self::NotConsecutive { .. } | Self::TooLarge { .. } => ErrorKind::Internal,
        }
    }

    /// Returns whether the error shows that a file of the log is damaged.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            Self::File(error) => error.operation == FileOperation::Read && error.is_eio(),
            other => matches!(other, Self::Damaged { .. } | Self::Foreign { .. } | Self::Gap { .. }),
        }
    }
}

impl From<LogError> for std::io::Error {
    fn from(error: LogError) -> Self {
        Self::other(error)
    }
}
