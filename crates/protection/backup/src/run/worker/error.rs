//! Worker errors.

use control::StateError;
use namespace::Failure;
use repo::RepoError;
use site::SiteError;
use thiserror::Error;
use types::ErrorKind;

use crate::rpc::PeerError;
use crate::sites::OpenError;

/// An error that stops a worker before its job finishes.
#[derive(Debug, Error)]
pub enum WorkerError {
    /// The tree cannot be read.
    #[error("cannot read the tree: {0}")]
    Tree(#[from] Failure),
    /// The state cannot be read.
    #[error(transparent)]
    State(#[from] StateError),
    /// The backup set cannot be evaluated.
    #[error(transparent)]
    Set(#[from] crate::PlanError),
    /// Packing failed.
    #[error(transparent)]
    Pack(#[from] RepoError),
    /// A request to the site failed.
    #[error(transparent)]
    Site(#[from] SiteError),
    /// The site is unreachable or holds a different repository.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The coordinator permanently rejected a request.
    #[error(transparent)]
    Coordinator(#[from] PeerError),
    /// Another pipeline stage stopped first.
    #[error("the worker was stopped")]
    Stopped,
}

impl WorkerError {
    /// Returns whether the site permanently rejected an upload.
    pub(crate) fn is_rejection(&self) -> bool {
        self.refusal().is_some()
            || matches!(self, Self::Site(SiteError::Request { kind, .. }) if *kind != ErrorKind::Unavailable)
    }

    /// Returns the site's error, if it refused a write for lack of space.
    pub(crate) const fn refusal(&self) -> Option<&SiteError> {
        match self {
            Self::Site(error) if error.is_full() => Some(error),
            _ => None,
        }
    }
}
