//! Check results.

use std::fmt;

use types::{Epoch, ErrorKind};

use super::Uncommitted;
use super::inconsistency::RowFinding;
use crate::Result;
use crate::mirror::Damage;
use crate::names::Name;

/// How much a check verifies. Each depth includes the previous ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CheckDepth {
    /// Every referenced commit, run, object and configuration exists with the right size, and the rows are consistent.
    Structure,
    /// Verifies all bytes against their CRC-32 and BLAKE3. Reads everything, but needs no private key.
    Bytes,
    /// Decrypts every block and verifies its digest. Needs the private key and reads everything twice.
    Blocks,
}

/// A problem found by a check.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
pub enum Finding {
    /// An object is damaged or missing.
    #[display("{name}: {reason}")]
    Object {
        /// The object.
        name: String,
        /// Description of the problem.
        reason: String,
    },
    /// The rows of a backup are inconsistent.
    Rows(RowFinding),
}

impl Finding {
    /// Returns the damaged object's name or, for inconsistent rows, the commit of the first affected backup.
    pub fn name(&self) -> &str {
        match self {
            Self::Object { name, .. } => name,
            Self::Rows(rows) => &rows.commit,
        }
    }

    /// Returns a description of the problem.
    pub fn reason(&self) -> String {
        match self {
            Self::Object { reason, .. } => reason.clone(),
            Self::Rows(rows) => rows.inconsistency.to_string(),
        }
    }
}

impl fmt::Display for RowFinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { first, last, table, lin, name, path, inconsistency, .. } = self;
        let backups = if first == last { format!("backup {first}") } else { format!("backups {first} to {last}") };
        write!(f, "{backups}, ")?;
        match (path, name) {
            (Some(path), _) => write!(f, "{table}, {}", path.escape_ascii())?,
            (None, Some(name)) => write!(f, "{table}, {} in inode {lin}", name.as_bytes().escape_ascii())?,
            (None, None) => write!(f, "{table}, inode {lin}")?,
        }
        write!(f, ": {inconsistency}")
    }
}

/// Statistics and findings of a check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckReport {
    /// Backups whose rows were checked.
    pub backups: u64,
    /// Journal intervals checked.
    pub intervals: u64,
    /// Runs checked.
    pub runs: u64,
    /// Upload objects checked.
    pub objects: u64,
    /// Those among them that could not be read, because they are in an offline storage class.
    pub archived: u64,
    /// Rows read. Each row counts once, however many backups contain it.
    pub rows: u64,
    /// Bytes verified against checksums.
    pub bytes: u64,
    /// Blocks decrypted and verified against their digests.
    pub blocks: u64,
    /// The first [`CheckReport::FINDINGS_MAX`] findings.
    pub findings: Vec<Finding>,
    /// Total number of findings.
    pub findings_total: u64,
    /// Backups with damaged runs but apparently intact objects, which [`Repository::rebuild`] can recover.
    ///
    /// [`Repository::rebuild`]: crate::Repository::rebuild
    pub rebuildable: Vec<Epoch>,
    /// Backups that have objects but no commit, oldest first. They are not findings, because the job may be running.
    pub uncommitted: Vec<Uncommitted>,
    /// Files at the site that are not part of a repository, such as `.DS_Store`; the first
    /// [`CheckReport::FINDINGS_MAX`]. They are harmless and not findings.
    pub foreign: Vec<String>,
}

impl CheckReport {
    /// Maximum number of findings listed in a report.
    pub const FINDINGS_MAX: usize = 1000;

    /// Returns whether there are no findings.
    pub const fn is_clean(&self) -> bool {
        self.findings_total == 0
    }

    /// Parses a listed name, and records it if it is foreign.
    pub(super) fn classify(&mut self, listed: &str) -> Option<Name> {
        let name = Name::of_copy(listed);
        let is_auxiliary = listed.starts_with("probe/") || listed.starts_with(crate::names::MOVED_PREFIX);
        if name.is_none() && !is_auxiliary && self.foreign.len() < Self::FINDINGS_MAX {
            self.foreign.push(listed.to_owned());
        }
        name
    }

    pub(super) fn damage(&mut self, damage: Vec<Damage>) {
        for Damage { name, reason, has_intact_copy, .. } in damage {
            self.finding(name, if has_intact_copy { format!("{reason} (its other copy is intact)") } else { reason });
        }
    }

    /// Records a finding about an object, ignoring duplicates.
    pub(super) fn finding(&mut self, name: impl ToString, reason: impl ToString) {
        let finding = Finding::Object { name: name.to_string(), reason: reason.to_string() };
        if !self.findings.contains(&finding) {
            self.findings_total += 1;
            self.push(finding);
        }
    }

    /// Records row findings. `total` also counts those omitted from `retained`.
    pub(super) fn add_row_findings(&mut self, retained: Vec<RowFinding>, total: u64) {
        self.findings_total += total;
        retained.into_iter().for_each(|rows| self.push(Finding::Rows(rows)));
    }

    fn push(&mut self, finding: Finding) {
        if self.findings.len() < Self::FINDINGS_MAX {
            self.findings.push(finding);
        }
    }

    /// Records a damage error as a finding, against `name` unless the error names an object. Other errors, such as an
    /// unreachable site, are returned, because they prove nothing about the repository. Archived data is only counted.
    pub(super) fn record_error<T>(&mut self, name: impl ToString, outcome: Result<T>) -> Result<Option<T>> {
        match outcome {
            Ok(value) => Ok(Some(value)),
            Err(error) if error.archived_object().is_some_and(|name| name.starts_with(site::DATA_PREFIX)) => {
                self.archived += 1;
                Ok(None)
            }
            Err(error) if matches!(error.kind(), ErrorKind::Corrupt | ErrorKind::NotFound | ErrorKind::Unsupported) => {
                match error.finding() {
                    Some((name, reason)) => self.finding(name, reason),
                    None => self.finding(name, error),
                }
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}
