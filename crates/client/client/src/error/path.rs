//! Errors of path parsing and resolution.

use thiserror::Error;
use types::{ErrorKind, NameError};
use wire::ErrorCode;

/// The maximum number of symbolic links followed per path, as in Linux (`path_resolution(7)`).
pub(crate) const LINKS_MAX: usize = 40;
/// The longest path, in bytes (`PATH_MAX` of Linux).
pub(crate) const PATH_LENGTH_MAX: usize = 4096;

/// A path is invalid or cannot be resolved.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[expect(missing_docs, reason = "the messages explain the fields that have no comment")]
pub enum PathError {
    /// The path is empty (`ENOENT`).
    #[error("the path is empty: use `/` for the root directory")]
    Empty,
    /// A component is not a valid file name.
    #[error("{path}: {source}")]
    Name { path: String, source: NameError },
    /// The path is too long (`ENAMETOOLONG`).
    #[error("{begin}...: path is too long: {length} bytes, but the limit is {PATH_LENGTH_MAX}")]
    TooLong {
        /// Its first bytes.
        begin: String,
        /// Its length in bytes.
        length: usize,
    },
    /// The path has no final name to create, move or remove.
    #[error("{path}: cannot create, move or remove the root directory or `..`")]
    Root { path: String },
    /// A component does not exist.
    #[error("{path}: {missing:?} does not exist")]
    NotFound { path: String, missing: String },
    /// The path ends in `/`, but the file to be created is not a directory.
    #[error("{path}: no such directory: create it first, or remove the trailing `/`")]
    NoDirectory { path: String },
    /// A component followed by `/` is not a directory.
    #[error("{path}: {name:?} is not a directory")]
    NotDirectory { path: String, name: String },
    /// A path of a restore leads through a symbolic link.
    #[error("{path}: {link} is a symbolic link, which a restore does not follow: choose another path")]
    SymbolicLink { path: String, link: String },
    /// A path of a restore has a component with a special meaning.
    #[error("{path}: the name {name:?} is reserved and cannot be used in a restore: choose another path")]
    Reserved { path: String, name: String },
    /// Too many symbolic links were followed (`ELOOP`).
    #[error("{path}: too many levels of symbolic links (more than {LINKS_MAX})")]
    TooManyLinks { path: String },
}

impl PathError {
    /// Returns the stable error code, which matches the cluster's for equivalent errors.
    pub const fn code(&self) -> ErrorCode {
        match self {
            Self::Empty => ErrorCode::EmptyPath,
            Self::Name { .. } | Self::Reserved { .. } => ErrorCode::BadName,
            Self::TooLong { .. } => ErrorCode::PathTooLong,
            Self::Root { .. } => ErrorCode::Root,
            Self::NotFound { .. } | Self::NoDirectory { .. } => ErrorCode::NoEntry,
            Self::NotDirectory { .. } | Self::SymbolicLink { .. } => ErrorCode::NotDirectory,
            Self::TooManyLinks { .. } => ErrorCode::TooManySymlinks,
        }
    }

    /// Returns the error's category.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::Empty | Self::NotFound { .. } | Self::NoDirectory { .. } => ErrorKind::NotFound,
            _ => ErrorKind::InvalidRequest,
        }
    }
}
