//! Errors of restore jobs.

use cluster::ClusterError;
use repo::RepoError;
use thiserror::Error;
use types::ErrorKind;
use types::problem::Problem;
use wire::{ErrorCode, Failure};

/// A result whose error is an [`ImportError`], unless it names another.
pub type Result<T, E = ImportError> = std::result::Result<T, E>;

/// An error that rejects, interrupts or ends a restore job.
#[derive(Debug, Error)]
pub enum ImportError {
    /// The job is impossible as requested.
    #[error("{problem}")]
    Rejected {
        /// The error's category.
        kind: ErrorKind,
        /// The reason, and what to do.
        problem: Problem,
    },
    /// This node cannot open the repository. Others may be able to.
    #[error(transparent)]
    Open(RepoError),
    /// The repository cannot be read or written.
    #[error(transparent)]
    Repository(#[from] RepoError),
    /// The cluster is unavailable or rejected an operation.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// The request has failed with an error that is in its wire form already.
    #[error(transparent)]
    Start(Failure),
    /// A prune has moved data since the plan was made.
    #[error("the repository was pruned: planning again")]
    Pruned,
    /// No reachable node has the job's grant.
    #[error("the key has not reached this node: repeat the command that started the job")]
    NoGrant,
    /// The job has ended, or the follower of a standby has to start again or leave its work to another node.
    #[error("the job has changed")]
    Superseded,
    /// Another cluster has written its owner object at the same time, and has won.
    #[error("another cluster has been promoted at the same time, so this one remains a standby, and follows it")]
    PromotionLost,
}

impl ImportError {
    pub(crate) fn rejected(kind: ErrorKind, problem: impl Into<Problem>) -> Self {
        Self::Rejected { kind, problem: problem.into() }
    }

    pub(crate) fn conflict(problem: impl Into<Problem>) -> Self {
        Self::rejected(ErrorKind::Conflict, problem)
    }

    /// Returns the error with its remedies.
    pub(crate) fn explain(&self) -> Problem {
        match self {
            Self::Rejected { problem, .. } => problem.clone(),
            Self::Open(error) | Self::Repository(error) => error.explain(),
            Self::Cluster(error) => error.explain(),
            Self::Start(failure) => failure.clone().into(),
            Self::Pruned | Self::NoGrant | Self::Superseded | Self::PromotionLost => self.to_string().into(),
        }
    }

    pub(crate) fn is_damage(&self) -> bool {
        matches!(self, Self::Repository(error) if error.is_damage())
    }

    /// Returns whether retrying cannot help. Anything that an administrator can fix, such as credentials or free space,
    /// only delays the job.
    pub(crate) fn is_permanent(&self) -> bool {
        match self {
            Self::Rejected { .. } | Self::PromotionLost => true,
            Self::Repository(error) => error.is_damage() || matches!(error, RepoError::Fenced { .. }),
            Self::Open(_) | Self::Cluster(_) | Self::Start(_) | Self::Pruned | Self::NoGrant | Self::Superseded => {
                false
            }
        }
    }

    /// Converts the error to its wire form.
    pub fn into_failure(self) -> Failure {
        let (kind, code) = match self {
            Self::Cluster(error) => return error.into(),
            Self::Start(failure) => return failure,
            Self::Rejected { kind, .. } => (kind, ErrorCode::Restore),
            Self::Open(ref error) | Self::Repository(ref error) => (error.kind(), ErrorCode::Repository),
            Self::Pruned | Self::Superseded => (ErrorKind::Unavailable, ErrorCode::Repository),
            Self::PromotionLost => (ErrorKind::Conflict, ErrorCode::Restore),
            Self::NoGrant => (ErrorKind::Unavailable, ErrorCode::NoGrant),
        };
        Failure::explained(kind, code, self.explain())
    }
}

impl From<roles::Refusal> for ImportError {
    fn from(refusal: roles::Refusal) -> Self {
        Self::conflict(refusal.explain())
    }
}

macro_rules! from_cluster_error {
    ($($source:ty),+) => {$(
        impl From<$source> for ImportError {
            fn from(error: $source) -> Self {
                Self::Cluster(error.into())
            }
        }
    )+};
}

from_cluster_error!(
    auth::KeystoreError,
    control::StateError,
    namespace::Failure,
    namespace::StoreError,
    runtime::FileError,
    types::OperationError,
    wire::InvalidMessage
);
