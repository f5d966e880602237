//! Why there is no plan.

use namespace::{Failure, StoreError};
use runtime::FileError;
use thiserror::Error;
use types::ErrorKind;

/// Why there is no plan for a job.
#[derive(Debug, Error)]
pub enum PlanError {
    /// A path of the policy does not resolve (rule P17). A backup without it would look as if its files had been deleted.
    #[error("cannot back up {path}: {reason}; put it back, or change the paths with `holdfast policy update`")]
    MissingRoot {
        /// The path.
        path: String,
        /// Which component is wrong, and how.
        reason: String,
    },
    /// An exclude pattern is invalid.
    #[error(transparent)]
    Excludes(#[from] crate::ExcludeError),
    /// The tree cannot be read.
    #[error("cannot read the tree: {0}")]
    Tree(#[from] Failure),
    /// The spool of units cannot be written or read.
    #[error("cannot use the list of work units: {0}")]
    Spool(#[from] FileError),
    /// A unit in the spool is not what was written.
    #[error("the list of work units is damaged at byte {offset}")]
    Damaged {
        /// Where.
        offset: u64,
    },
    /// The job was stopped while the plan was made.
    #[error("the job was stopped")]
    Stopped,
}

impl From<StoreError> for PlanError {
    fn from(error: StoreError) -> Self {
        Self::Tree(error.into())
    }
}

impl PlanError {
    /// What the caller can do about it.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::MissingRoot { .. } => ErrorKind::NotFound,
            Self::Excludes(_) => ErrorKind::InvalidRequest,
            Self::Tree(failure) => failure.kind(),
            Self::Spool(error) if error.is_no_space() => ErrorKind::NoSpace,
            Self::Spool(_) | Self::Stopped => ErrorKind::Unavailable,
            Self::Damaged { .. } => ErrorKind::Corrupt,
        }
    }
}
