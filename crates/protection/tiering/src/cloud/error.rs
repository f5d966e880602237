//! Tiering errors.

use control::StateError;
use repo::RepoError;
use site::SiteError;
use thiserror::Error;
use types::ErrorKind;
use wire::ErrorCode;

/// An error while tiering a block or reading a tiered one.
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "a field without a comment is what its name says")]
pub enum TierError {
    /// The replicated state cannot be read or changed.
    #[error(transparent)]
    State(#[from] StateError),
    /// The repository cannot be read.
    #[error(transparent)]
    Repository(#[from] RepoError),
    /// The node lacks the key of an object, or the site's tiering key.
    #[error(
        "this node lacks the keys for that data at site {site:?}: `holdfast fs tier PATH` and `holdfast fs recall PATH` \
         grant them"
    )]
    NoKey { site: String },
    /// The site did not return a block in time.
    #[error("the site that holds the data did not respond in time")]
    Timeout,
    /// The repository's tables do not list a tiered block.
    #[error("site {site:?} has lost a tiered block: run `holdfast repo verify {site}`")]
    Lost { site: String },
    /// A prune is running, or new commits keep invalidating the verification.
    #[error("site {site:?} is being pruned or changed: try again when that has finished")]
    Busy { site: String },
}

impl TierError {
    /// Returns whether the site answered, but without an intact copy.
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Lost { .. }) || matches!(self, Self::Repository(error) if error.is_damage())
    }
}

/// Clients do not retry the code `site`, since the node has done so. They report an I/O error, whatever the site said.
impl From<TierError> for wire::Failure {
    fn from(error: TierError) -> Self {
        let (kind, code) = match &error {
            TierError::State(error) => (error.kind(), ErrorCode::Tiering),
            TierError::Busy { .. } => (ErrorKind::Conflict, ErrorCode::Tiering),
            error if error.is_damage() => (ErrorKind::Corrupt, ErrorCode::Site),
            _ => (ErrorKind::Unavailable, ErrorCode::Site),
        };
        Self::new(kind, code, format!("cannot access tiered data: {error}"))
    }
}

impl From<SiteError> for TierError {
    fn from(error: SiteError) -> Self {
        Self::Repository(error.into())
    }
}
