//! Errors that abort a restore.

use policy::exclude::ExcludeError;
use repo::RepoError;
use runtime::FileError;
use thiserror::Error;
use types::problem::{Problem, Remedy, Span};
use types::{ErrorKind, NameError, text};

use crate::TargetError;

/// A result whose error is a [`RestoreError`], unless it names another.
pub type Result<T, E = RestoreError> = std::result::Result<T, E>;

/// An error that aborts a restore. Failures of single files go in the [`Report`](crate::Report) instead.
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "the messages explain the fields that have no comment")]
pub enum RestoreError {
    /// The repository cannot be read.
    #[error(transparent)]
    Repository(#[from] RepoError),
    /// The target directory is unusable.
    #[error(transparent)]
    Target(#[from] TargetError),
    /// The backup has no such path.
    #[error("{path} is not in the backup")]
    NoPath { path: String },
    /// The selected path is invalid.
    #[error("invalid path {path:?}: {source}")]
    InvalidPath { path: String, source: NameError },
    /// A pattern is malformed.
    #[error(transparent)]
    Pattern(#[from] ExcludeError),
    /// A partial backup lacks the content of the file.
    #[error("the file was unreadable when this backup was taken: choose another backup")]
    Unreadable,
    /// The temporary file for sorting directory entries cannot be written or read.
    #[error("cannot spill file names to disk: {0}")]
    Spool(#[from] FileError),
}

impl RestoreError {
    /// Returns the error with its remedies.
    pub fn explain(&self) -> Problem {
        match self {
            Self::Repository(error) => error.explain(),
            Self::Target(error) => error.explain(),
            Self::NoPath { path } => {
                text!("{} is not in the backup", Span::path(path)).remedy(Remedy::list_backup_files())
            }
            _ => self.to_string().into(),
        }
    }

    /// Returns the error category.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Repository(error) => error.kind(),
            Self::Target(error) => error.kind(),
            Self::NoPath { .. } | Self::Unreadable => ErrorKind::NotFound,
            Self::InvalidPath { .. } | Self::Pattern(_) => ErrorKind::InvalidRequest,
            Self::Spool(error) if error.is_no_space() => ErrorKind::NoSpace,
            Self::Spool(_) => ErrorKind::Unavailable,
        }
    }
}
