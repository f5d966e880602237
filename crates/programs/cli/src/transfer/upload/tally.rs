//! Counts the results of an upload and reports progress.

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

use restore::Counts;
use types::{ErrorKind, FileKind};
use wire::Failure;

use crate::ui::Progress;

/// The result of an upload.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    pub copied: Counts,
    /// Files that were modified while being read.
    pub changed: u64,
    pub failed: u64,
    /// The subset of `failed` that exceeded a quota.
    pub over_quota: u64,
}

/// Updates the report and the progress line together.
pub struct Tally {
    pub progress: Arc<Progress>,
    pub report: Report,
}

impl Tally {
    /// Counts a created inode.
    pub fn created(&mut self, kind: FileKind, bytes: u64) {
        self.progress.add_file();
        let copied = &mut self.report.copied;
        match kind {
            FileKind::File => copied.files += 1,
            FileKind::Directory => copied.directories += 1,
            FileKind::Symlink => copied.symlinks += 1,
            FileKind::Pipe | FileKind::Socket | FileKind::CharDevice | FileKind::BlockDevice => {
                copied.special_files += 1
            }
        }
        copied.bytes += bytes;
    }

    /// Counts a created hard link.
    pub fn linked(&mut self) {
        self.progress.add_file();
        self.report.copied.hard_links += 1;
    }

    /// Prints and counts a failure.
    pub fn failed(&mut self, error: &impl Display) {
        self.progress.warn(error);
        self.report.failed += 1;
    }

    /// Prints and counts a file that the cluster rejected.
    pub fn rejected(&mut self, path: &Path, failure: &Failure) {
        self.failed(&format_args!("{}: {failure}", path.display()));
        self.report.over_quota += u64::from(failure.kind == ErrorKind::OverQuota);
    }

    /// Prints and counts a file that was modified while being read.
    pub fn changed(&mut self, path: &Path) {
        self.progress.warn(format!("{}: file changed while it was read", path.display()));
        self.report.changed += 1;
    }
}
