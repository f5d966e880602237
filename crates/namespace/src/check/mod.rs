//! Consistency check (fsck) of the invariants listed in FORMAT.md.
//!
//! The check reads every row a few times and follows its references. It uses a few megabytes of memory, plus one
//! counter per user and per directory quota, and reports a bounded number of inconsistencies.

mod audit;
mod blocks;
mod extents;
mod flags;
mod handles;
mod history;
mod inode_versions;
mod locks;
mod pins;
mod quotas;
mod records;
mod replicas;
mod sessions;
mod set_checksum;
#[cfg(test)]
mod tests;
mod tree;

use std::fmt;

use types::{SnapshotId, SnapshotState};

use self::quotas::Sums;
use self::set_checksum::SetChecksum;
use crate::error::StoreError;
use crate::schema::family::Family;
use crate::schema::keys::KeyRange;
use crate::schema::rows::Usage;
use crate::schema::tables::{Entries, Extents, Inodes, Links, Snapshots, Xattrs};
use crate::storage::database::Rows;
use crate::storage::read::Read as _;

/// Maximum number of inconsistencies reported.
const INCONSISTENCIES_MAX: usize = 100;
/// Diffs compare inode versions, so they would miss such a change.
const INODE_NOT_UPDATED: &str = "row changed without an update of its inode";

/// A row that violates an invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inconsistency {
    /// The column family of the row.
    pub family: Family,
    /// The row's key in hexadecimal.
    pub key: String,
    /// A description of the violation.
    pub reason: String,
}

impl fmt::Display for Inconsistency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} row {}: {}", self.family.name(), self.key, self.reason)
    }
}

/// Checks all invariants and returns the first inconsistencies found.
pub fn check(rows: &impl Rows) -> Result<Vec<Inconsistency>, StoreError> {
    let mut checker = Checker {
        rows,
        inconsistencies: Vec::new(),
        usage: Usage::default(),
        sums: Sums::new(),
        dead: SetChecksum::default(),
        live: live(rows)?,
    };
    checker.inodes()?;
    checker.accounts()?;
    checker.quota_ancestors()?;
    checker.entries()?;
    checker.links()?;
    checker.xattrs()?;
    checker.extents()?;
    checker.changes()?;
    checker.flags()?;
    checker.history::<Inodes>(|lin| *lin, tree::validate)?;
    checker.history::<Entries>(|key| key.parent, |_| None)?;
    checker.history::<Links>(|key| key.lin, |_| None)?;
    checker.history::<Extents>(|key| key.content.lin, extents::validate)?;
    checker.history::<Xattrs>(|key| key.lin, |_| None)?;
    checker.deadlist()?;
    checker.blocks()?;
    checker.references()?;
    checker.freed()?;
    checker.missing_replicas()?;
    checker.repairs()?;
    checker.backfilling()?;
    checker.sessions()?;
    checker.handles()?;
    checker.locks()?;
    checker.pins()?;
    checker.cached_results()?;
    checker.claimed()?;
    checker.audit()?;
    checker.names()?;
    checker.jobs()?;
    checker.replicas()?;
    checker.consistency_check()?;
    Ok(checker.inconsistencies)
}

/// Returns the live snapshots, oldest first (at most 10,000).
fn live(rows: &impl Rows) -> Result<Vec<SnapshotId>, StoreError> {
    let snapshots = rows.rows::<Snapshots>(KeyRange::all());
    let live = snapshots.filter(|row| row.as_ref().map_or(true, |(_, row)| row.snapshot.state == SnapshotState::Live));
    live.map(|row| row.map(|(id, _)| id)).collect()
}

struct Checker<'a, R> {
    rows: &'a R,
    inconsistencies: Vec<Inconsistency>,
    /// Total usage of the inodes scanned.
    usage: Usage,
    /// Usage of the inodes scanned, per account.
    sums: Sums,
    /// Dead rows minus deadlist entries.
    dead: SetChecksum,
    /// The live snapshots, oldest first.
    live: Vec<SnapshotId>,
}

impl<R: Rows> Checker<'_, R> {
    fn report(&mut self, family: Family, key: &[u8], reason: impl ToString) {
        if self.inconsistencies.len() < INCONSISTENCIES_MAX {
            let key = hex::encode(key);
            self.inconsistencies.push(Inconsistency { family, key, reason: reason.to_string() });
        }
    }

    fn expect(&mut self, ok: bool, family: Family, key: &[u8], reason: impl ToString) {
        if !ok {
            self.report(family, key, reason);
        }
    }
}
