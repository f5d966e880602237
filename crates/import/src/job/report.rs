//! What a job has restored, and what it could not.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// Failed paths that are listed by name.
const FAILURES_MAX: usize = 100;
/// Archived objects that are listed by name.
pub const ARCHIVED_MAX: usize = 1000;

/// Counts of inodes, names and bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    pub directories: u64,
    pub files: u64,
    pub symlinks: u64,
    pub special_files: u64,
    /// Names beyond the first of each file.
    pub hard_links: u64,
    /// Uncompressed data, without holes.
    pub bytes: u64,
}

/// Why a path was not restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PathFailure {
    /// Its data is damaged or missing in the repository.
    Damaged(String),
    /// The backup is partial, and lacks its data.
    Unreadable,
    /// Its data must be thawed first. The job tries again.
    Archived,
    /// The cluster rejected it, for example because of a quota.
    Rejected(types::OperationError),
}

/// The result of some work units.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub restored: Counts,
    pub failed: u64,
    /// The failures that are [`PathFailure::Damaged`].
    pub damaged: u64,
    /// The failures that are [`PathFailure::Unreadable`].
    pub unreadable: u64,
    /// The files that are [`PathFailure::Archived`], which does not count as a failure.
    pub postponed: u64,
    /// The first of the objects that they wait for.
    pub archived: BTreeSet<String>,
    /// The first failed paths, each with its reason.
    pub failures: Vec<String>,
}

impl Counts {
    pub const fn add(&mut self, other: Self) {
        self.directories += other.directories;
        self.files += other.files;
        self.symlinks += other.symlinks;
        self.special_files += other.special_files;
        self.hard_links += other.hard_links;
        self.bytes = self.bytes.saturating_add(other.bytes);
    }

    pub const fn inodes(&self) -> u64 {
        self.directories + self.files + self.symlinks + self.special_files
    }
}

impl Report {
    pub fn add(&mut self, other: &Self) {
        self.restored.add(other.restored);
        self.failed += other.failed;
        self.damaged += other.damaged;
        self.unreadable += other.unreadable;
        self.postponed += other.postponed;
        self.archived.extend(other.archived.iter().take(ARCHIVED_MAX.saturating_sub(self.archived.len())).cloned());
        self.failures.extend(other.failures.iter().take(FAILURES_MAX.saturating_sub(self.failures.len())).cloned());
    }

    pub fn fail(&mut self, path: &str, failure: &PathFailure) {
        let failed = |reason: &str| Self { failed: 1, failures: vec![format!("{path}: {reason}")], ..Self::default() };
        self.add(&match failure {
            PathFailure::Damaged(reason) => Self { damaged: 1, ..failed(reason) },
            PathFailure::Unreadable => Self { unreadable: 1, ..failed("contents missing from this partial backup") },
            PathFailure::Archived => Self { postponed: 1, ..Self::default() },
            PathFailure::Rejected(error) => failed(&error.to_string()),
        });
    }
}
