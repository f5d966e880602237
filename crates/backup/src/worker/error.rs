//! Why a worker stopped.

use namespace::Failure;
use repo::RepoError;
use site::SiteError;
use thiserror::Error;
use types::ErrorKind;

use crate::OpenError;
use crate::surroundings::{PeerError, StateError};

/// Why a worker stopped before its job's end.
#[derive(Debug, Error)]
pub enum WorkError {
    /// The tree cannot be read.
    #[error("cannot read the tree: {0}")]
    Tree(#[from] Failure),
    /// The state cannot be read.
    #[error(transparent)]
    State(#[from] StateError),
    /// The backup set cannot be evaluated.
    #[error(transparent)]
    Set(#[from] crate::PlanError),
    /// Something cannot be packed.
    #[error(transparent)]
    Pack(#[from] RepoError),
    /// The site failed.
    #[error(transparent)]
    Site(#[from] SiteError),
    /// The site is not there, or is another one.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The owner of the job refuses what it is told.
    #[error(transparent)]
    Owner(#[from] PeerError),
    /// Another part of the worker stopped first.
    #[error("the worker was stopped")]
    Stopped,
}

impl WorkError {
    /// Whether an object store refused an upload for a reason that retrying does not fix.
    pub(crate) fn is_rejection(&self) -> bool {
        matches!(self, Self::Site(SiteError::Request { kind, .. }) if *kind != ErrorKind::Unavailable)
    }

    /// What the caller can do about it.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Tree(failure) => failure.kind(),
            Self::State(error) => error.kind(),
            Self::Set(error) => error.kind(),
            Self::Pack(error) => error.kind(),
            Self::Site(error) => error.kind(),
            Self::Open(error) => error.kind(),
            Self::Owner(error) => error.kind,
            Self::Stopped => ErrorKind::Unavailable,
        }
    }
}
