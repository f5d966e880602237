//! Consistency check (fsck) of the invariants listed in FORMAT.md.
//!
//! The check reads every row a few times and follows its references. It uses a few megabytes of memory, plus one
//! counter per user, per group and per directory quota, and reports a bounded number of inconsistencies.

mod audit;
mod blocks;
mod extents;
mod flags;
mod history;
mod leases;
mod locks;
mod quotas;
mod records;
mod replicas;
mod sessions;
mod set_checksum;
#[cfg(test)]
mod tests;
mod tree;

use std::sync::atomic::{AtomicBool, Ordering};

use types::{Lin, SnapshotId};

use self::quotas::Sums;
use self::set_checksum::SetChecksum;
use crate::error::{Result, StoreError};
use crate::schema::family::Family;
use crate::schema::keys::KeyRange;
use crate::schema::rows::{ProgressRow, Usage};
use crate::schema::tables::{Entries, Extents, Inodes, Links, Xattrs};
use crate::storage::{Direction, Pairs, ReadPoint, Rows, Version, meta, version};

/// Maximum number of inconsistencies reported.
const INCONSISTENCIES_MAX: usize = 100;
/// Diffs compare inode versions, so they would miss such a change.
const INODE_NOT_UPDATED: &str = "row changed without an update of its inode";

/// A row that violates an invariant.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{} row {key}: {reason}", self.family.name())]
pub struct Inconsistency {
    /// The column family of the row.
    pub family: Family,
    /// The row's key in hexadecimal.
    pub key: String,
    /// A description of the violation.
    pub reason: String,
}

/// The result of [`View::fsck`](crate::View::fsck).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckReport {
    /// The first 100 inconsistencies.
    pub inconsistencies: Vec<Inconsistency>,
    /// The number found, including those not listed.
    pub total: u64,
    /// False if the check stopped at a missing or undecodable row, which is then the last inconsistency found.
    pub is_complete: bool,
}

/// Checks all invariants and returns the first inconsistencies found.
pub fn check(rows: &dyn Rows) -> Result<Vec<Inconsistency>> {
    let mut checker = Checker::new(rows);
    run(&mut checker)?;
    Ok(checker.inconsistencies)
}

/// Like [`check`], but reports an undecodable row as an inconsistency, and stops soon after `cancelled` is set.
pub fn fsck(rows: &dyn Rows, cancelled: &AtomicBool) -> Result<CheckReport> {
    let rows = Cancellable { rows, cancelled };
    let mut checker = Checker::new(&rows);
    let is_complete = match run(&mut checker) {
        Ok(()) => true,
        Err(StoreError::Corrupt { family, key, reason }) => {
            let family = Family::ALL.into_iter().find(|known| known.name() == family).unwrap_or(Family::Meta);
            checker.inconsistencies.truncate(INCONSISTENCIES_MAX - 1);
            checker.inconsistencies.push(Inconsistency { family, key, reason });
            checker.total += 1;
            false
        }
        Err(error) => return Err(error),
    };
    Ok(CheckReport { inconsistencies: checker.inconsistencies, total: checker.total, is_complete })
}

fn run(checker: &mut Checker<'_>) -> Result<()> {
    let snapshots = crate::snapshot::SnapshotTable::of(checker.rows)?;
    checker.live = snapshots.live.all().to_vec();
    checker.progress = meta::progress(checker.rows)?;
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
    checker.deadlist(&snapshots.live)?;
    checker.blocks()?;
    checker.references()?;
    checker.freed()?;
    checker.missing_replicas()?;
    checker.repairs()?;
    checker.group_usage()?;
    checker.sessions()?;
    checker.handles()?;
    checker.locks()?;
    checker.leases()?;
    checker.pins()?;
    checker.cached_results()?;
    checker.claimed()?;
    checker.audit()?;
    checker.file_audit()?;
    checker.names()?;
    checker.sequential_ids()?;
    checker.jobs()?;
    checker.replicas()?;
    checker.consistency_check()
}

struct Checker<'a> {
    rows: &'a dyn Rows,
    inconsistencies: Vec<Inconsistency>,
    total: u64,
    progress: ProgressRow,
    /// Total usage of the inodes scanned.
    usage: Usage,
    /// Usage of the inodes scanned, per account.
    sums: Sums,
    /// Dead rows minus deadlist entries.
    dead: SetChecksum,
    /// The live snapshots, oldest first.
    live: Vec<SnapshotId>,
}

impl<'a> Checker<'a> {
    fn new(rows: &'a dyn Rows) -> Self {
        Self {
            rows,
            inconsistencies: Vec::new(),
            total: 0,
            progress: ProgressRow::default(),
            usage: Usage::default(),
            sums: Sums::new(),
            dead: SetChecksum::default(),
            live: Vec::new(),
        }
    }

    fn head_inode(&self, lin: Lin) -> Result<Option<Version<Inodes>>> {
        version::<Inodes>(self.rows, ReadPoint::Head, &lin)
    }

    fn report(&mut self, family: Family, key: &[u8], reason: impl ToString) {
        self.total += 1;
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

    /// Checks a counter of the progress row.
    fn expect_count(&mut self, what: &str, found: u64, counted: u64) {
        let reason = format!("found {found} {what}, counter says {counted}");
        self.expect(found == counted, Family::Meta, meta::PROGRESS_KEY, reason);
    }
}

/// Fails every read with [`StoreError::Cancelled`] once `cancelled` is set.
struct Cancellable<'a> {
    rows: &'a dyn Rows,
    cancelled: &'a AtomicBool,
}

impl Cancellable<'_> {
    fn poll(&self) -> Result<()> {
        if self.cancelled.load(Ordering::Relaxed) { Err(StoreError::Cancelled) } else { Ok(()) }
    }
}

impl Rows for Cancellable<'_> {
    fn visit(&self, family: Family, key: &[u8], visitor: &mut dyn FnMut(&[u8])) -> Result<()> {
        self.poll()?;
        self.rows.visit(family, key, visitor)
    }

    fn walk(&self, family: Family, range: KeyRange, direction: Direction) -> Pairs<'_> {
        Box::new(self.rows.walk(family, range, direction).map(|pair| self.poll().and(pair)))
    }
}
