//! Errors from generating, changing and comparing trees.

use std::io;
use std::path::{Path, PathBuf};

use thiserror::Error;

/// An I/O error with its operation and path.
#[derive(Debug, Error)]
#[error("{operation} {}: {source}", path.display())]
pub struct TestkitError {
    /// The operation that failed.
    pub operation: FileOperation,
    /// The file.
    pub path: PathBuf,
    /// The underlying error.
    #[source]
    pub source: io::Error,
}

/// A file operation, for error messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileOperation {
    /// Create a file, directory or link.
    Create,
    /// Read content, entries or a link target.
    Read,
    /// Write or truncate.
    Write,
    /// Read attributes.
    Inspect,
    /// Set mode, owner, times or extended attributes.
    SetAttributes,
    /// Rename.
    Rename,
    /// Remove.
    Remove,
}

impl std::fmt::Display for FileOperation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Create => "create",
            Self::Read => "read",
            Self::Write => "write",
            Self::Inspect => "inspect",
            Self::SetAttributes => "set attributes of",
            Self::Rename => "rename",
            Self::Remove => "remove",
        })
    }
}

/// Adds the operation and path to an I/O error.
pub(crate) trait Context<T> {
    fn context(self, operation: FileOperation, path: &Path) -> Result<T, TestkitError>;
}

impl<T, E: Into<io::Error>> Context<T> for Result<T, E> {
    fn context(self, operation: FileOperation, path: &Path) -> Result<T, TestkitError> {
        self.map_err(|source| TestkitError { operation, path: path.to_owned(), source: source.into() })
    }
}
