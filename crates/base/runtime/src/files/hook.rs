//! Fault injection and recording of file operations, for tests.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::Result;
use crate::{FileOperation, Space};

/// Intercepts file operations, so that tests can count, fail or block them, or record them to simulate power loss.
pub trait FileHook: Send + Sync {
    /// Runs before each operation.
    ///
    /// # Errors
    /// An error is returned to the caller, and the operation is skipped.
    fn before(&self, operation: FileOperation, path: &Path) -> io::Result<()>;

    /// Runs after each successful modification or sync, before it returns to the caller.
    fn after(&self, _change: FileChange<'_>) {}

    /// Runs before each read of a range of an open file, so that a simulated disk can tell a seek from a sequential read.
    fn read(&self, _path: &Path, _offset: u64, _length: usize) {}

    /// Returns the capacity to report for `path`, or `None` for that of the real file system.
    fn space(&self, _path: &Path) -> Option<Space> {
        None
    }
}

/// A completed modification or sync.
#[derive(Clone, Copy, Debug)]
pub enum FileChange<'a> {
    /// A directory and its missing parents were created.
    CreatedDirs(&'a Path),
    /// A file was opened, and possibly created.
    Opened(&'a Path),
    /// Bytes were written to a file.
    Wrote {
        /// The path the file was opened with.
        path: &'a Path,
        /// The start offset.
        offset: u64,
        /// The data.
        bytes: &'a [u8],
    },
    /// A file was truncated or extended.
    Resized {
        /// The path the file was opened with.
        path: &'a Path,
        /// The new length.
        length: u64,
    },
    /// A range was deallocated and now reads as zeros.
    Punched {
        /// The path the file was opened with.
        path: &'a Path,
        /// The start offset.
        offset: u64,
        /// The length in bytes.
        length: u64,
    },
    /// The data and length of the file opened with this path are durable.
    Synced(&'a Path),
    /// The entries of this directory are durable.
    SyncedDir(&'a Path),
    /// A file or directory was renamed.
    Renamed {
        /// The old path.
        from: &'a Path,
        /// The new path.
        to: &'a Path,
    },
    /// A file or directory tree was removed.
    Removed(&'a Path),
}

impl<'a> FileChange<'a> {
    /// Returns the operation that caused this change.
    pub const fn operation(self) -> FileOperation {
        match self {
            Self::CreatedDirs(_) => FileOperation::CreateDir,
            Self::Opened(_) => FileOperation::Open,
            Self::Wrote { .. } => FileOperation::Write,
            Self::Resized { .. } => FileOperation::SetLength,
            Self::Punched { .. } => FileOperation::PunchHole,
            Self::Synced(_) => FileOperation::Sync,
            Self::SyncedDir(_) => FileOperation::SyncDir,
            Self::Renamed { .. } => FileOperation::Rename,
            Self::Removed(_) => FileOperation::Remove,
        }
    }

    /// Returns the affected path; for a rename, the old one.
    pub const fn path(self) -> &'a Path {
        match self {
            Self::CreatedDirs(path) | Self::Opened(path) | Self::Synced(path) => path,
            Self::SyncedDir(path) | Self::Removed(path) | Self::Renamed { from: path, .. } => path,
            Self::Wrote { path, .. } | Self::Resized { path, .. } | Self::Punched { path, .. } => path,
        }
    }
}

#[derive(Clone, derive_more::Debug, Default)]
#[debug("{}", if _0.is_some() { "Some(hook)" } else { "None" })]
pub(crate) struct OptionalHook(pub(crate) Option<Arc<dyn FileHook>>);

impl OptionalHook {
    /// Runs an operation, unless the hook fails it.
    pub(super) fn run<T>(&self, kind: FileOperation, path: &Path, work: impl FnOnce() -> io::Result<T>) -> Result<T> {
        let allowed = self.0.as_ref().map_or(Ok(()), |hook| hook.before(kind, path));
        allowed.and_then(|()| work()).map_err(|source| kind.error(path, source))
    }

    /// Runs a modification or sync and reports it to the hook.
    pub(super) fn change<T>(&self, change: FileChange<'_>, work: impl FnOnce() -> io::Result<T>) -> Result<T> {
        self.run(change.operation(), change.path(), work).inspect(|_| self.after(change))
    }

    pub(crate) fn after(&self, change: FileChange<'_>) {
        if let Some(hook) = &self.0 {
            hook.after(change);
        }
    }

    pub(crate) fn read(&self, path: &Path, offset: u64, length: usize) {
        if let Some(hook) = &self.0 {
            hook.read(path, offset, length);
        }
    }

    pub(crate) fn space(&self, path: &Path) -> Option<Space> {
        self.0.as_ref()?.space(path)
    }
}
