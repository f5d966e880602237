//! Scopes: which directory quotas an inode counts toward.
//!
//! An inode's *scope* is its nearest ancestor with a quota. Following scopes upward yields all enclosing quotas without
//! walking the tree, and a directory's usage always equals the total of the inodes whose scope chain includes it. The
//! scope is a separate, unversioned row: storing it in the inode would make a new quota rewrite every inode below it,
//! and the next backup rescan them all.
//!
//! **Recounts.** Setting or removing a quota on a non-empty directory queues it in `recount`. Bounded steps then fix
//! each entry's scope and queue the subdirectories whose scope changed. At all times an entry either has the correct
//! scope or lies ahead of its directory's cursor. A new quota is enforced only after the recount.
//!
//! **Unlinked inodes.** An inode that is open when it loses its last link keeps its scope until it is deleted. No recount
//! reaches it, so that directory keeps its usage and scope rows even if it loses its quota, or is removed.
//!
//! **Moves.** A move between scopes is allowed only if its usage can be transferred in one step: a file with one link,
//! a directory with its own quota, or a [subtree](super::subtree) of bounded size. Anything else fails with `EXDEV`, as between
//! XFS projects. A standby moves such a directory by a recount.
//!
//! **Moves during a recount.** A moved directory takes its new scope immediately, but its descendants keep the old one
//! until they are recounted. A removed directory therefore keeps its scope row while anything is still charged to it.
//! No directory may be moved into a subtree with such stale scopes, since that could create a scope cycle.

use std::collections::BTreeSet;

use types::{Account, ClusterRole, FileKind, Lin, OperationError};

use crate::error::{Failure, Result, StoreError};
use crate::schema::family::Family;
use crate::schema::keys::{EntryKey, Key as _, KeyRange};
use crate::schema::rows::{AccountUsage, Charge, RecountRow};
use crate::schema::tables::{Entries, Inodes, Quotas, Recounts, Scopes};
use crate::storage::{Inode, Read as _, ReadPoint, Transaction, tree, version, versions};

/// Whether the destination's quotas can reject a scope change.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Arrival {
    /// The inode was moved or linked there.
    Enforced,
    /// Another link to the inode was removed; unlink must never fail on a quota.
    Exempt,
}

impl Transaction<'_> {
    /// Returns an inode's nearest ancestor with a quota.
    pub fn scope(&self, lin: Lin) -> Result<Option<Lin>> {
        if self.tracks_scopes() { self.row::<Scopes>(&lin) } else { Ok(None) }
    }

    /// Returns the scope for entries of a directory.
    pub fn scope_in(&self, directory: Lin) -> Result<Option<Lin>> {
        if self.has_quota(directory)? { Ok(Some(directory)) } else { self.scope(directory) }
    }

    /// Returns a scope and all enclosing scopes, nearest first.
    pub fn scope_chain(&self, scope: Option<Lin>) -> Result<Vec<Lin>> {
        let mut above = Vec::new();
        let mut next = scope;
        let mut marker = None;
        while let Some(lin) = next {
            if next == marker {
                return Err(StoreError::corrupt(Family::Scope.name(), &lin.encode(), "scope chain contains a cycle"));
            }
            // Brent's cycle detection: move the marker at each power of two.
            if above.len().is_power_of_two() {
                marker = next;
            }
            above.push(lin);
            next = self.scope(lin)?;
        }
        Ok(above)
    }

    /// Charges a new inode to its owner and its scope chain.
    pub fn enter_scope(&mut self, lin: Lin, charge: Charge, scope: Option<Lin>) -> Result<()> {
        self.charge_owner(lin, charge)?;
        let Some(scope) = scope else { return Ok(()) };
        self.put::<Scopes>(&lin, &scope);
        let above = self.scope_chain(Some(scope))?;
        self.charge_directories(&above, charge.used())
    }

    /// Removes a deleted inode from all directory quotas.
    pub fn leave_directories(&mut self, inode: &Inode) -> Result<()> {
        if !self.tracks_scopes() {
            return Ok(());
        }
        let lin = inode.lin;
        let above = self.scope_chain(self.scope(lin)?)?;
        self.credit_directories(&above, inode.charged.used())?;
        if !above.is_empty() {
            if !self.has_stale_usage(inode)? {
                self.delete::<Scopes>(&lin);
            }
            self.progress.quotas.unlinked -= u64::from(inode.row.nlink == 0);
        }
        self.end_recount(lin)
    }

    /// Returns whether a removed directory is still charged for unlinked inodes, or for entries that were moved out and
    /// await a recount.
    fn has_stale_usage(&self, inode: &Inode) -> Result<bool> {
        Ok(inode.row.kind == FileKind::Directory
            && self.used(Account::Directory(inode.lin))? != AccountUsage::default())
    }

    /// Deletes a removed directory's scope row once its usage reaches zero.
    pub fn drop_stale_scope(&mut self, account: Account) -> Result<()> {
        if let Account::Directory(lin) = account
            && self.row::<Scopes>(&lin)?.is_some()
            && version::<Inodes>(self, ReadPoint::Head, &lin)?.is_none()
        {
            self.delete::<Scopes>(&lin);
        }
        Ok(())
    }

    /// Transfers a renamed inode to the destination's scope, or rejects the move.
    pub fn move_scope(&mut self, lin: Lin, from: Lin, to: Lin) -> Result<(), Failure> {
        if !self.tracks_scopes() {
            return Ok(());
        }
        let old = self.scope_in(from)?;
        let new = self.scope_in(to)?;
        let inode = self.inode(lin)?;
        let is_directory = inode.row.kind == FileKind::Directory;
        let moves_alone = old == new
            || self.is_transferable(&inode)?
            || self.encloses_unenforced(old, new)?
            || (!is_directory && self.encloses_unenforced(new, old)?)
            || self.is_standby()?;
        let may_move = moves_alone || is_directory;
        // A rename within one directory cannot create a scope cycle.
        if !may_move || (is_directory && from != to && self.has_stale_scope(to)?) {
            return Err(OperationError::CrossesQuota { lin }.into());
        }
        if is_directory {
            self.move_quotas(lin, from, to)?;
        }
        if moves_alone { Ok(self.rescope(&inode, new, Arrival::Enforced)?) } else { self.rescope_subtree(lin, new) }
    }

    /// Returns whether a directory or an ancestor has a scope that is not one of its ancestors. The walk is bounded
    /// because the caller has already checked the directory's depth.
    fn has_stale_scope(&mut self, directory: Lin) -> Result<bool> {
        if self.progress.quotas.recounts == 0 {
            return Ok(false);
        }
        // Scopes not yet seen among the ancestors.
        let mut scopes = BTreeSet::new();
        let mut next = Some(directory);
        while let Some(lin) = next {
            self.budget.charge(1);
            scopes.remove(&lin);
            scopes.extend(self.scope(lin)?);
            next = self.parent_directory(lin)?;
        }
        Ok(!scopes.is_empty())
    }

    /// Returns whether an inode's usage can be transferred in one step: a file with one link, an empty directory, or a
    /// directory with a fully counted quota.
    fn is_transferable(&self, inode: &Inode) -> Result<bool> {
        if inode.row.kind != FileKind::Directory {
            return Ok(inode.row.nlink <= 1);
        }
        if inode.row.size == 0 && self.used(Account::Directory(inode.lin))? == AccountUsage::default() {
            return Ok(true);
        }
        Ok(self.progress.quotas.recounts == 0 && self.has_quota(inode.lin)?)
    }

    /// Charges an inode that gets its first link to the quotas of that directory.
    pub fn enter_directory(&mut self, inode: &Inode, parent: Lin) -> Result<()> {
        let had_scope = self.scope(inode.lin)?.is_some();
        self.rescope(inode, self.scope_in(parent)?, Arrival::Enforced)?;
        self.progress.quotas.unlinked -= u64::from(had_scope);
        Ok(())
    }

    /// Rejects a hard link across quota scopes.
    pub fn link_scope(&mut self, inode: &Inode, parent: Lin) -> Result<(), Failure> {
        if !self.tracks_scopes() {
            return Ok(());
        }
        let new = self.scope_in(parent)?;
        let old = match (inode.row.nlink, tree::parent(self, ReadPoint::Head, inode.lin)?) {
            (1, Some(only)) => self.scope_in(only)?,
            _ => self.scope(inode.lin)?,
        };
        if old == new || self.encloses_unenforced(old, new)? {
            return Ok(self.rescope(inode, new, Arrival::Enforced)?);
        }
        // Keep the scope of the existing links.
        if self.encloses_unenforced(new, old)? || self.is_standby()? {
            return Ok(());
        }
        Err(OperationError::CrossesQuota { lin: inode.lin }.into())
    }

    /// A standby must accept every change of its primary. It moves a file by linking and unlinking it.
    fn is_standby(&self) -> Result<bool, Failure> {
        Ok(matches!(crate::fs::standby::role(self)?, Some(ClusterRole::Standby { .. })))
    }

    /// Returns whether `outer` encloses `inner` with no enforced quota between them. This hides stale scopes from users
    /// during a recount.
    fn encloses_unenforced(&self, outer: Option<Lin>, inner: Option<Lin>) -> Result<bool> {
        let counts = self.progress.quotas;
        if counts.recounts == 0 {
            return Ok(false);
        }
        for lin in self.scope_chain(inner)? {
            if Some(lin) == outer {
                return Ok(true);
            }
            if self.row::<Quotas>(&Account::Directory(lin))?.is_some_and(|quota| quota.is_counted(counts)) {
                return Ok(false);
            }
        }
        Ok(outer.is_none())
    }

    /// Moves a file that lost a link to the scope of its first remaining link. Without links it keeps its scope.
    pub fn unlink_scope(&mut self, inode: &Inode) -> Result<()> {
        if !self.tracks_scopes() {
            return Ok(());
        }
        let Some(parent) = tree::parent(self, ReadPoint::Head, inode.lin)? else {
            self.progress.quotas.unlinked += u64::from(self.scope(inode.lin)?.is_some());
            return self.end_recount(inode.lin);
        };
        let scope = self.scope_in(parent)?;
        self.rescope(inode, scope, Arrival::Exempt)
    }

    /// Transfers an inode, and all usage charged to it, to another scope. The entries of a directory without a quota
    /// follow by recount.
    fn rescope(&mut self, inode: &Inode, scope: Option<Lin>, arrival: Arrival) -> Result<()> {
        let &Inode { lin, ref row, charged, .. } = inode;
        let before = self.scope(lin)?;
        if before == scope {
            return Ok(());
        }
        let mut total = charged.used();
        if row.kind == FileKind::Directory {
            total = total.plus(self.used(Account::Directory(lin))?);
        }
        let above = self.scope_chain(before)?;
        let new = self.scope_chain(scope)?;
        self.credit_directories(&above, total)?;
        match arrival {
            Arrival::Enforced => self.charge_directories(&new, total)?,
            Arrival::Exempt => self.charge_exempt(&new, total)?,
        }
        self.set::<Scopes>(&lin, scope.as_ref());
        if row.kind == FileKind::Directory && row.size > 0 && !self.has_quota(lin)? {
            self.begin_recount(lin)?;
        }
        Ok(())
    }

    /// Queues a directory for a recount from its first entry.
    pub fn begin_recount(&mut self, directory: Lin) -> Result<()> {
        if self.row::<Recounts>(&directory)?.is_none() {
            let revision = self.revision();
            let counts = &mut self.progress.quotas;
            if counts.recounts == 0 {
                counts.recounting_since = revision;
            }
            counts.recounts += 1;
        }
        self.put::<Recounts>(&directory, &RecountRow::default());
        Ok(())
    }

    fn end_recount(&mut self, directory: Lin) -> Result<()> {
        if self.progress.quotas.recounts > 0 && self.row::<Recounts>(&directory)?.is_some() {
            self.delete::<Recounts>(&directory);
            self.progress.quotas.recounts -= 1;
        }
        Ok(())
    }

    /// Recounts up to `limit` entries of the queued directories.
    pub fn recount_entries(&mut self, limit: usize) -> Result<(), Failure> {
        let mut left = limit;
        while left > 0 {
            let Some((directory, row)) = self.all::<Recounts>().next().transpose()? else { break };
            // An empty directory also counts as one step.
            left -= self.recount_directory(directory, &row, left)?.max(1);
        }
        Ok(())
    }

    /// Recounts up to `limit` entries of one directory and returns how many.
    fn recount_directory(&mut self, directory: Lin, row: &RecountRow, limit: usize) -> Result<usize, Failure> {
        let scope = self.scope_in(directory)?;
        let after = row.after.clone().map(|name| EntryKey { parent: directory, name });
        let range = KeyRange::of(directory).after_cursor(after);
        let entries: Vec<_> =
            versions::<Entries>(self, ReadPoint::Head, range).take(limit).collect::<Result<_, _>>()?;
        for (_, entry) in &entries {
            let inode = self.inode(entry.row.lin)?;
            self.rescope(&inode, scope, Arrival::Enforced)?;
        }
        match entries.last() {
            Some((last, _)) if entries.len() == limit => {
                self.put::<Recounts>(&directory, &RecountRow { after: Some(last.name.clone()) });
            }
            _ => self.end_recount(directory)?,
        }
        Ok(entries.len())
    }

    /// Returns whether any inode can have a scope.
    const fn tracks_scopes(&self) -> bool {
        let counts = &self.progress.quotas;
        counts.directories > 0 || counts.recounts > 0 || counts.unlinked > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::rows::{ProgressRow, QuotaCounts};
    use crate::storage::database::Database;
    use crate::storage::transaction::ApplyState;

    #[test]
    fn scope_chain_detects_cycles_at_any_length() {
        let dir = tempfile::tempdir().unwrap();
        let database = Database::open(&dir.path().join("state")).unwrap();
        let quotas = QuotaCounts { directories: 1, ..QuotaCounts::default() };
        let mut tx = Transaction::new(&database, ApplyState::new(ProgressRow { quotas, ..ProgressRow::default() }));
        for lin in 1..70_000 {
            tx.put::<Scopes>(&Lin(lin), &Lin(lin + 1));
        }
        assert_eq!(tx.scope_chain(Some(Lin(1))).unwrap().len(), 70_000);
        for again in 1..=100 {
            tx.put::<Scopes>(&Lin(100), &Lin(again));
            let found = tx.scope_chain(Some(Lin(1)));
            assert!(matches!(found, Err(StoreError::Corrupt { family: "scope", .. })), "back to {again}");
        }
    }
}
