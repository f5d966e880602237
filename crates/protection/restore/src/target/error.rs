//! Errors writing to the target.

use std::path::PathBuf;

use rustix::io::Errno;
use thiserror::Error;
use types::ErrorKind;
use types::problem::{Problem, Remedy};

use crate::RelativePath;

/// A result whose error is a [`TargetError`], unless it names another.
pub type Result<T, E = TargetError> = std::result::Result<T, E>;

/// Why an operation on the target failed.
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "the messages explain the fields that have no comment")]
pub enum TargetError {
    /// The directory is not empty and overwriting was not requested.
    #[error("the target {} is not empty: choose an empty directory", path.display())]
    NotEmpty { path: PathBuf },
    /// The target directory cannot be created, opened or synced.
    #[error("cannot {action} the target {}: {source}", path.display())]
    Root { path: PathBuf, action: &'static str, source: Errno },
    /// An entry in the target cannot be created or modified.
    #[error("cannot {action} {path}: {source}")]
    Entry { path: RelativePath, action: &'static str, source: Errno },
    /// A non-empty directory occupies the path. It is never removed.
    #[error("cannot restore {path}: a directory is in the way")]
    DirectoryInTheWay { path: RelativePath },
}

impl TargetError {
    /// Returns the error with its remedies.
    pub fn explain(&self) -> Problem {
        let overwrite = matches!(self, Self::NotEmpty { .. }).then(Remedy::overwrite_files);
        let check = matches!(self, Self::Root { .. }).then(Remedy::check_target);
        Problem::opaque(self.to_string()).with_remedies(overwrite).with_remedies(check)
    }

    /// Returns the message without the path `at`, for callers that print the path themselves.
    pub fn reason(&self, at: &RelativePath) -> String {
        match self {
            Self::Entry { path, action, source } if path == at => format!("cannot {action} it: {source}"),
            Self::DirectoryInTheWay { path } if path == at => "a directory is in the way".to_owned(),
            other => other.to_string(),
        }
    }

    /// Returns the error category.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::NotEmpty { .. } | Self::DirectoryInTheWay { .. } => ErrorKind::AlreadyExists,
            Self::Root { source, .. } | Self::Entry { source, .. } => kind_of(*source),
        }
    }
}

fn kind_of(source: Errno) -> ErrorKind {
    match source {
        Errno::NOSPC | Errno::DQUOT => ErrorKind::NoSpace,
        Errno::ACCESS | Errno::PERM | Errno::ROFS => ErrorKind::Denied,
        Errno::NOENT => ErrorKind::NotFound,
        Errno::EXIST | Errno::NOTDIR | Errno::LOOP => ErrorKind::AlreadyExists,
        Errno::MFILE | Errno::NFILE | Errno::AGAIN => ErrorKind::Unavailable,
        _ => ErrorKind::Internal,
    }
}
