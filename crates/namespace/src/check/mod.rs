//! Consistency check (fsck) of the invariants listed in FORMAT.md.
//!
//! The check reads every row a few times and follows its references. It uses a few megabytes of memory, plus one
//! counter per user and per directory quota, and reports a bounded number of inconsistencies.

mod audit;
mod set_checksum;
mod blocks;
mod replicas;
mod extents;
mod flags;
mod history;
mod handles;
mod inode_versions;
mod locks;
mod pins;
mod quotas;
mod records;
mod sessions;
#[cfg(test)]
mod tests;
mod tree;

use std::fmt;

use types::{SnapshotId, SnapshotState};

use self::balance::Balance;
use self::quotas::Sums;
use crate::database::Rows;
use crate::error::StoreError;
use crate::family::Family;
use crate::keys::KeyRange;
use crate::read::Read as _;
use crate::rows::Usage;
use crate::tables::{Entries, Extents, Inodes, Links, Snapshots, Xattrs};

/// Maximum number of inconsistencies reported.
const FAULTS_MAX: usize = 100;
/// Diffs compare inode versions, so they would miss such a change.
const UNNOTED: &str = "row changed without an update of its inode";

/// A row that violates an invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The column family of the row.
    pub family: Family,
    /// The row's key in hexadecimal.
    pub key: String,
    /// A description of the violation.
    pub reason: String,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} row {}: {}", self.family.name(), self.key, self.reason)
    }
}

/// Checks all invariants and returns the first inconsistencies found.
pub fn check(rows: &impl Rows) -> Result<Vec<Fault>, StoreError> {
    let mut checker = Checker {
        rows,
        faults: Vec::new(),
        usage: Usage::default(),
        sums: Sums::new(),
        dead: Balance::default(),
        live: live(rows)?,
    };
    checker.inodes()?;
    checker.accounts()?;
    checker.quota_ways()?;
    checker.entries()?;
    checker.links()?;
    checker.xattrs()?;
    checker.extents()?;
    checker.changes()?;
    checker.flags()?;
    checker.history::<Inodes>(|lin| *lin, tree::misfit)?;
    checker.history::<Entries>(|key| key.parent, |_| None)?;
    checker.history::<Links>(|key| key.lin, |_| None)?;
    checker.history::<Extents>(|key| key.content.lin, extents::misfit)?;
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
    checker.comparison()?;
    Ok(checker.faults)
}

/// Returns the live snapshots, oldest first (at most 10,000).
fn live(rows: &impl Rows) -> Result<Vec<SnapshotId>, StoreError> {
    let snapshots = rows.rows::<Snapshots>(KeyRange::all());
    let live = snapshots.filter(|row| row.as_ref().map_or(true, |(_, row)| row.snapshot.state == SnapshotState::Live));
    live.map(|row| row.map(|(id, _)| id)).collect()
}

struct Checker<'a, R> {
    rows: &'a R,
    faults: Vec<Fault>,
    /// Total usage of the inodes scanned.
    usage: Usage,
    /// Usage of the inodes scanned, per account.
    sums: Sums,
    /// Dead rows minus deadlist entries.
    dead: Balance,
    /// The live snapshots, oldest first.
    live: Vec<SnapshotId>,
}

impl<R: Rows> Checker<'_, R> {
    fn fault(&mut self, family: Family, key: &[u8], reason: impl ToString) {
        if self.faults.len() < FAULTS_MAX {
            let key = hex::encode(key);
            self.faults.push(Fault { family, key, reason: reason.to_string() });
        }
    }

    fn expect(&mut self, ok: bool, family: Family, key: &[u8], reason: impl ToString) {
        if !ok {
            self.fault(family, key, reason);
        }
    }
}
