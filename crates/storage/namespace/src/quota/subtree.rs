//! Moves a directory and its contents into another scope, in one operation.
//!
//! A recount could transfer the usage in steps, but only after the move, when the destination's limits can no longer reject it.

use std::collections::BTreeMap;

use types::{Account, FileKind, Lin, OperationError};

use crate::error::Failure;
use crate::schema::keys::KeyRange;
use crate::schema::rows::AccountUsage;
use crate::schema::tables::{Entries, Scopes};
use crate::storage::{Inode, ReadPoint, Transaction, versions};

/// The most entries below a moved directory, not counting those under nested quotas.
const ENTRIES_MAX: u64 = 32_768;
/// An entry costs itself, its inode, and reading and writing its scope.
const ROWS_PER_ENTRY: usize = 4;

/// The inodes whose scope changes with that of a directory.
#[derive(Default)]
struct Subtree {
    /// For each inode, the number of its names that have not been found in the subtree.
    names_outside: BTreeMap<Lin, u32>,
    /// Their usage, by their present scope. There are several only during a recount.
    usage: BTreeMap<Option<Lin>, AccountUsage>,
    directories: Vec<Lin>,
}

impl Transaction<'_> {
    /// Transfers a directory and its descendants to a scope.
    pub(super) fn rescope_subtree(&mut self, root: Lin, scope: Option<Lin>) -> Result<(), Failure> {
        let subtree = self.movable_subtree(root)?.ok_or(OperationError::CrossesQuota { lin: root })?;
        // Their holders have buffered changes for which only the old quotas have reserved room.
        self.check_exclusive_leases(&subtree.directories)?;
        let new = self.scope_chain(scope)?;
        for (before, usage) in subtree.usage {
            let old = self.scope_chain(before)?;
            self.credit_directories(&old, usage)?;
            self.charge_directories(&new, usage)?;
        }
        subtree.names_outside.into_keys().for_each(|lin| self.set::<Scopes>(&lin, scope.as_ref()));
        Ok(())
    }

    /// Returns `None` if the subtree is too large, shares a file with another directory, or has usage that is not final.
    fn movable_subtree(&mut self, root: Lin) -> Result<Option<Subtree>, Failure> {
        let mut subtree = Subtree::default();
        let mut pending = vec![root];
        let mut entries = 0;
        while let Some(lin) = pending.pop() {
            if let Some(names) = subtree.names_outside.get_mut(&lin) {
                *names = names.saturating_sub(1);
                continue;
            }
            let Inode { row, charged, .. } = self.inode(lin)?;
            if row.kind != FileKind::Directory {
                subtree.add(lin, row.nlink.saturating_sub(1), self.scope(lin)?, charged.used());
                continue;
            }
            let contents = self.used(Account::Directory(lin))?;
            let has_quota = self.has_quota(lin)?;
            let is_scope = has_quota || contents != AccountUsage::default();
            entries += if has_quota { 0 } else { row.size };
            if entries > ENTRIES_MAX || (is_scope && self.progress.quotas.recounts > 0) {
                return Ok(None);
            }
            subtree.add(lin, 0, self.scope(lin)?, charged.used().plus(contents));
            subtree.directories.push(lin);
            if !has_quota {
                self.budget.charge(ROWS_PER_ENTRY * row.size as usize);
                for entry in versions::<Entries>(self, ReadPoint::Head, KeyRange::of(lin)) {
                    pending.push(entry?.1.row.lin);
                }
            }
        }
        Ok(subtree.names_outside.values().all(|names| *names == 0).then_some(subtree))
    }
}

impl Subtree {
    fn add(&mut self, lin: Lin, other_names: u32, scope: Option<Lin>, usage: AccountUsage) {
        self.names_outside.insert(lin, other_names);
        let total = self.usage.entry(scope).or_default();
        *total = total.plus(usage);
    }
}
