//! File errors that carry the path and the operation.

use std::io;
use std::path::{Path, PathBuf};

use thiserror::Error;

/// A file system operation, as reported in errors and to a [`crate::FileHook`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, derive_more::Display)]
pub enum FileOperation {
    /// Opening or creating a file.
    #[display("open")]
    Open,
    /// Reading.
    #[display("read")]
    Read,
    /// Writing.
    #[display("write")]
    Write,
    /// Syncing a file.
    #[display("sync")]
    Sync,
    /// Syncing a directory.
    #[display("sync directory")]
    SyncDir,
    /// Setting the length.
    #[display("set the length of")]
    SetLength,
    /// Deallocating a range.
    #[display("punch a hole in")]
    PunchHole,
    /// Reading metadata (`stat`).
    #[display("stat")]
    Inspect,
    /// Setting the mode.
    #[display("set the mode of")]
    SetMode,
    /// Creating directories.
    #[display("create directory")]
    CreateDir,
    /// Renaming.
    #[display("rename")]
    Rename,
    /// Removing a file or a tree.
    #[display("remove")]
    Remove,
    /// Listing a directory.
    #[display("list")]
    List,
    /// Locking.
    #[display("lock")]
    Lock,
    /// Querying free space (`statvfs`).
    #[display("query free space of")]
    FreeSpace,
}

/// A failed file system operation.
#[derive(Debug, Error)]
#[error("cannot {operation} {}: {source}", path.display())]
pub struct FileError {
    /// The file or directory.
    pub path: PathBuf,
    /// The operation that failed.
    pub operation: FileOperation,
    /// The OS error.
    pub source: io::Error,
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

impl FileError {
    /// Returns the kind of the OS error.
    pub fn io_kind(&self) -> io::ErrorKind {
        self.source.kind()
    }

    /// Returns whether the path does not exist.
    pub fn is_not_found(&self) -> bool {
        self.io_kind() == io::ErrorKind::NotFound
    }

    /// Returns whether the disk is full or a quota is exceeded.
    pub fn is_no_space(&self) -> bool {
        matches!(self.io_kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
    }

    /// Returns whether the device reported an I/O error (`EIO`).
    pub fn is_eio(&self) -> bool {
        self.source.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error())
    }

    /// Returns whether a read reached the end of the file early.
    pub fn is_unexpected_eof(&self) -> bool {
        self.io_kind() == io::ErrorKind::UnexpectedEof
    }
}

impl FileOperation {
    /// Adds the path and operation to an OS error.
    pub(crate) fn error(self, path: &Path, source: io::Error) -> FileError {
        FileError { path: path.to_owned(), operation: self, source }
    }
}
