//! The result and the progress of a restore, into a directory or into a cluster.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use repo::RepoError;
use serde::{Deserialize, Serialize};
use types::problem::{Problem, Remedy, Span};
use types::{ErrorKind, FileKind, text};

use crate::{RelativePath, TargetError, Warnings};

/// Failures that are listed one by one; the rest are counted.
const FAILURES_MAX: usize = 10_000;
/// The same for a sum of reports, which is stored in the replicated state.
const SUMMED_FAILURES_MAX: usize = 100;

/// Counts of inodes, names and bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// Directories.
    pub directories: u64,
    /// Regular files, counting hard links once.
    pub files: u64,
    /// Symbolic links.
    pub symlinks: u64,
    /// Pipes, sockets and devices.
    pub special_files: u64,
    /// Names beyond the first of each file.
    pub hard_links: u64,
    /// Uncompressed data, without holes.
    pub bytes: u64,
}

/// The outcome of a restore, or of a part of one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// What was restored. Its bytes exclude those that were kept.
    pub restored: Counts,
    /// Restored files whose existing content was already correct.
    pub files_kept: u64,
    /// Bytes reused from existing files.
    pub bytes_kept: u64,
    /// Range requests made.
    pub requests: u64,
    /// Bytes fetched from sites.
    pub bytes_fetched: u64,
    /// Extents that the source has lost and a fallback supplied.
    pub extents_recovered: u64,
    /// Metadata that could not be applied.
    pub warnings: Warnings,
    /// The first failed paths.
    pub failures: Vec<FailedPath>,
    /// Total number of failed paths.
    pub failed: u64,
    /// The failures that are [`PathFailure::Damaged`].
    pub damaged: u64,
    /// The failures that are [`PathFailure::Unreadable`].
    pub unreadable: u64,
    /// The paths that are [`PathFailure::Archived`], which do not count as failed.
    pub archived: u64,
    /// The objects that must be thawed before those paths can be restored.
    pub archived_objects: BTreeSet<String>,
}

/// A path that could not be restored. Any existing file at that path is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[display("{path}: {reason}")]
pub struct FailedPath {
    /// The path, as it is shown to users.
    pub path: String,
    /// The reason, without the path.
    pub reason: String,
    /// What to do about it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remedies: Vec<Remedy>,
}

impl FailedPath {
    /// Returns the failure as the note of a job.
    pub fn explain(&self) -> Problem {
        Problem::from(text!("{}: {}", Span::path(&self.path), Span::detail(&self.reason)))
            .with_remedies(self.remedies.clone())
    }
}

/// Why a path cannot be restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PathFailure {
    /// Its data is damaged or missing in the repository, which a retry cannot fix.
    Damaged(String),
    /// The backup is partial, and lacks its data.
    Unreadable,
    /// Its data must be thawed first.
    Archived,
    /// The target rejected it, for example because of a quota.
    Rejected(ErrorKind, Problem),
}

impl Counts {
    /// Adds the counts of `other`.
    pub const fn add(&mut self, other: Self) {
        self.directories += other.directories;
        self.files += other.files;
        self.symlinks += other.symlinks;
        self.special_files += other.special_files;
        self.hard_links += other.hard_links;
        self.bytes = self.bytes.saturating_add(other.bytes);
    }

    /// Counts one inode.
    pub const fn add_inode(&mut self, kind: FileKind) {
        match kind {
            FileKind::Directory => self.directories += 1,
            FileKind::File => self.files += 1,
            FileKind::Symlink => self.symlinks += 1,
            _ => self.special_files += 1,
        }
    }

    /// Returns the number of inodes.
    pub const fn inodes(&self) -> u64 {
        self.directories + self.files + self.symlinks + self.special_files
    }
}

impl PathFailure {
    /// Creates a failure caused by inconsistent tables.
    pub(crate) fn tables(reason: &str) -> Self {
        Self::Damaged(format!("{reason}: the tables are damaged"))
    }

    pub(crate) fn target(path: &RelativePath, error: &TargetError) -> Self {
        Self::Rejected(error.kind(), error.reason(path).into())
    }
}

/// Converts the reason why a block is lost.
impl From<&RepoError> for PathFailure {
    fn from(error: &RepoError) -> Self {
        if error.archived_object().is_some() { Self::Archived } else { Self::Damaged(error.to_string()) }
    }
}

impl Report {
    /// The archived objects that a sum of reports lists.
    pub const ARCHIVED_MAX: usize = 1000;

    /// Returns whether everything was restored.
    pub const fn is_complete(&self) -> bool {
        self.failed == 0 && self.archived == 0
    }

    /// Adds the report of another part of the restore.
    pub fn add(&mut self, other: &Self) {
        self.restored.add(other.restored);
        self.files_kept += other.files_kept;
        self.bytes_kept += other.bytes_kept;
        self.requests += other.requests;
        self.bytes_fetched += other.bytes_fetched;
        self.extents_recovered += other.extents_recovered;
        self.warnings.add(other.warnings);
        self.failed += other.failed;
        self.damaged += other.damaged;
        self.unreadable += other.unreadable;
        self.archived += other.archived;
        let room = Self::ARCHIVED_MAX.saturating_sub(self.archived_objects.len());
        self.archived_objects.extend(other.archived_objects.iter().take(room).cloned());
        let room = SUMMED_FAILURES_MAX.saturating_sub(self.failures.len());
        self.failures.extend(other.failures.iter().take(room).cloned());
    }

    /// Records that a path was not restored.
    pub fn fail(&mut self, path: &impl fmt::Display, failure: PathFailure) {
        let mut remedies = Vec::new();
        let reason = match failure {
            PathFailure::Archived => {
                self.archived += 1;
                return;
            }
            PathFailure::Damaged(reason) => {
                self.damaged += 1;
                reason
            }
            PathFailure::Unreadable => {
                self.unreadable += 1;
                "contents missing from this partial backup".to_owned()
            }
            PathFailure::Rejected(_, reason) => {
                remedies = reason.remedies;
                reason.text.to_string()
            }
        };
        self.failed += 1;
        if self.failures.len() < FAILURES_MAX {
            self.failures.push(FailedPath { path: path.to_string(), reason, remedies });
        }
    }
}

/// Live progress counters of a restore.
#[derive(Debug, Default)]
pub struct Progress {
    pub(crate) files: AtomicU64,
    pub(crate) bytes: AtomicU64,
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
}
