//! Restore results and progress.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

use repo::RepoError;
use types::ErrorKind;

use crate::{RelativePath, TargetError, Warnings};

/// Failures that are listed one by one; the rest are counted.
const FAILURES_MAX: usize = 10_000;

/// The outcome of a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Regular files restored, counting hard links once.
    pub files: u64,
    /// Restored files whose existing content was already correct.
    pub files_kept: u64,
    /// Directories.
    pub directories: u64,
    /// Symbolic links.
    pub symlinks: u64,
    /// Pipes, sockets and devices.
    pub specials: u64,
    /// Additional hard links created.
    pub links: u64,
    /// Bytes written.
    pub bytes_written: u64,
    /// Bytes reused from existing files.
    pub bytes_kept: u64,
    /// Range requests made.
    pub requests: u64,
    /// Bytes fetched from the site.
    pub bytes_fetched: u64,
    /// Extents that the source has lost and a fallback supplied.
    pub extents_recovered: u64,
    /// Metadata that could not be applied.
    pub warnings: Warnings,
    /// The first 10,000 failed paths.
    pub failures: Vec<FailedPath>,
    /// Total number of failed paths.
    pub failed: u64,
    /// Failures caused by repository damage, which a retry cannot fix.
    pub damaged: u64,
    /// Failures caused by content missing from a partial backup.
    pub unreadable: u64,
    /// Failures caused by archived objects. These are not listed in `failures`.
    pub archived: u64,
    /// The objects that must be thawed before those paths can be restored.
    pub archived_objects: BTreeSet<String>,
}

/// A path that could not be restored. Any existing file at that path is unchanged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedPath {
    /// The path in the target.
    pub path: RelativePath,
    /// The reason, without the path.
    pub reason: String,
    /// Error category.
    pub kind: ErrorKind,
}

/// Why a path cannot be restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PathFault {
    reason: String,
    kind: ErrorKind,
    is_archived: bool,
}

impl PathFault {
    /// Creates a failure caused by inconsistent tables.
    pub(crate) fn tables(reason: &str) -> Self {
        Self { reason: format!("{reason}: the tables are damaged"), kind: ErrorKind::Corrupt, is_archived: false }
    }

    pub(crate) fn repository(error: &RepoError) -> Self {
        Self { reason: error.to_string(), kind: error.kind(), is_archived: error.archived_object().is_some() }
    }

    pub(crate) fn target(path: &RelativePath, error: &TargetError) -> Self {
        Self { reason: error.reason(path), kind: error.kind(), is_archived: false }
    }
}

impl Report {
    /// Returns whether everything was restored.
    pub const fn is_complete(&self) -> bool {
        self.failed == 0
    }

    pub(crate) fn skip_unreadable(&mut self, path: &RelativePath) {
        self.unreadable += 1;
        let reason = "not restored: the file was unreadable when this backup was taken".to_owned();
        self.fail(path, PathFault { reason, kind: ErrorKind::NotFound, is_archived: false });
    }

    pub(crate) fn fail(&mut self, path: &RelativePath, PathFault { reason, kind, is_archived }: PathFault) {
        self.failed += 1;
        self.damaged += u64::from(kind == ErrorKind::Corrupt);
        self.archived += u64::from(is_archived);
        if !is_archived && self.failures.len() < FAILURES_MAX {
            self.failures.push(FailedPath { path: path.clone(), reason, kind });
        }
    }
}

/// Live progress counters of a restore.
#[derive(Debug, Default)]
pub struct Progress {
    files: AtomicU64,
    bytes: AtomicU64,
}

impl Progress {
    /// Returns the number of non-directories processed, including failures.
    pub fn files(&self) -> u64 {
        self.files.load(Ordering::Relaxed)
    }

    /// Returns the bytes of file data written or reused.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn add_file(&self) {
        self.files.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn add_bytes(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }
}
