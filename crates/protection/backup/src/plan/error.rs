//! Planning errors.

use namespace::{Failure, StoreError};
use runtime::FileError;
use thiserror::Error;
use types::ErrorKind;

/// An error while planning a job.
#[derive(Debug, Error)]
pub enum PlanError {
    /// A root path does not resolve. The job fails (docs/protocols/protection-backups.md#set-membership), since a
    /// backup without it would record its files as deleted.
    #[error("cannot back up {path}: {reason}; restore the path, or change the policy with `holdfast policy update`")]
    MissingRoot {
        /// The path.
        path: String,
        /// The component that failed to resolve, and why.
        reason: String,
    },
    /// An exclude pattern is invalid.
    #[error(transparent)]
    Excludes(#[from] policy::exclude::ExcludeError),
    /// The tree cannot be read.
    #[error("cannot read the tree: {0}")]
    Tree(#[from] Failure),
    /// The unit spool cannot be written or read.
    #[error("cannot access the work unit spool: {0}")]
    Spool(#[from] FileError),
    /// A spooled unit does not decode.
    #[error("the work unit spool is corrupt at byte {offset}")]
    Corrupt {
        /// The unit's offset in the spool.
        offset: u64,
    },
    /// The job was stopped during planning.
    #[error("the job was stopped")]
    Stopped,
}

impl From<StoreError> for PlanError {
    fn from(error: StoreError) -> Self {
        Self::Tree(error.into())
    }
}

impl PlanError {
    /// Returns the error's category.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::MissingRoot { .. } => ErrorKind::NotFound,
            Self::Excludes(_) => ErrorKind::InvalidRequest,
            Self::Tree(failure) => failure.kind(),
            Self::Spool(error) if error.is_no_space() => ErrorKind::NoSpace,
            Self::Spool(_) | Self::Stopped => ErrorKind::Unavailable,
            Self::Corrupt { .. } => ErrorKind::Corrupt,
        }
    }
}
