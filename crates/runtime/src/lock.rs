//! Exclusive file locks between processes.

use std::path::PathBuf;

use thiserror::Error;

use crate::FileError;

/// An exclusive file lock, released on drop or process exit.
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
pub struct LockGuard {
    pub(crate) _file: std::fs::File,
}

/// A file could not be locked.
#[derive(Debug, Error)]
pub enum LockError {
    /// Another process holds the lock.
    #[error("{} is locked: another process is using this directory", path.display())]
    Held {
        /// The lock file.
        path: PathBuf,
    },
    /// The file could not be opened or locked.
    #[error(transparent)]
    File(#[from] FileError),
}
