//! Limits the depth of directory quotas, using an index of their ancestors.
//!
//! Every file change updates all enclosing quotas, so their number is bounded by limiting the depth at which a quota
//! can be set. A directory move must respect that limit without scanning the subtree. Each ancestor of a quota
//! therefore has one row per child that leads to a quota, sorted by depth. Updates propagate upward until a directory's
//! maximum depth is unchanged.

use types::{Account, Lin, OperationError};

use crate::error::{Failure, Result};
use crate::schema::family::Family;
use crate::schema::keys::{KeyRange, QuotaAncestorKey};
use crate::schema::rows::{Present, QuotaRow};
use crate::schema::tables::{QuotaAncestors, Quotas};
use crate::storage::{Direction, Read as _, ReadPoint, Rows, Transaction, decode_key, tree};

/// Maximum depth of a directory quota; the root is at depth 0. For comparison, ZFS nests datasets [50
/// levels](https://openzfs.github.io/openzfs-docs/man/v2.0/8/zfs.8.html) deep.
pub const QUOTA_LEVEL_MAX: u8 = 64;

/// Returns the depth of the deepest quota in a directory's subtree, relative to its parent: 1 for the directory itself,
/// 0 if there is none.
pub fn quota_depth(rows: &dyn Rows, directory: Lin) -> Result<u8> {
    match rows.walk(Family::QuotaAncestor, KeyRange::of(directory), Direction::Reverse).next().transpose()? {
        Some((key, _)) => Ok(decode_key::<QuotaAncestorKey>(Family::QuotaAncestor, &key)?.levels.saturating_add(1)),
        None => Ok(rows.row::<Quotas>(&Account::Directory(directory))?.is_some().into()),
    }
}

impl Transaction<'_> {
    /// Returns whether a directory has a quota.
    pub fn has_quota(&self, directory: Lin) -> Result<bool> {
        Ok(self.progress.quotas.directories > 0 && self.row::<Quotas>(&Account::Directory(directory))?.is_some())
    }

    /// Adds a quota to a directory that has none.
    pub fn begin_quota(&mut self, directory: Lin, quota: &QuotaRow) -> Result<(), Failure> {
        self.check_quota_depth(directory, 0, directory)?;
        let before = quota_depth(self, directory)?;
        self.put::<Quotas>(&Account::Directory(directory), quota);
        self.progress.quotas.directories += 1;
        Ok(self.propagate_depth(directory, before)?)
    }

    /// Removes a directory's quota, if any. The directory must still be linked, so that its ancestors can be found.
    pub fn end_quota(&mut self, directory: Lin) -> Result<()> {
        if !self.has_quota(directory)? {
            return Ok(());
        }
        let before = quota_depth(self, directory)?;
        self.delete::<Quotas>(&Account::Directory(directory));
        self.progress.quotas.directories = self.progress.quotas.directories.saturating_sub(1);
        self.propagate_depth(directory, before)
    }

    /// Updates the index for a directory move, or rejects the move if a quota would end up too deep.
    pub fn move_quotas(&mut self, moved: Lin, from: Lin, to: Lin) -> Result<(), Failure> {
        if from == to || self.progress.quotas.directories == 0 {
            return Ok(());
        }
        let levels = quota_depth(self, moved)?;
        if levels == 0 {
            return Ok(());
        }
        self.check_quota_depth(to, levels, moved)?;
        for (directory, before, now) in [(from, levels, 0), (to, 0, levels)] {
            let deepest = quota_depth(self, directory)?;
            self.update_index_row(directory, moved, before, now);
            self.propagate_depth(directory, deepest)?;
        }
        Ok(())
    }

    /// Rejects a quota `levels` below `directory` if that exceeds the depth limit.
    fn check_quota_depth(&self, directory: Lin, levels: u8, lin: Lin) -> Result<(), Failure> {
        let mut above = directory;
        for _ in levels..=QUOTA_LEVEL_MAX {
            match tree::parent(self, ReadPoint::Head, above)? {
                Some(parent) => above = parent,
                None => return Ok(()),
            }
        }
        Err(OperationError::QuotaTooDeep { lin, limit: QUOTA_LEVEL_MAX.into() }.into())
    }

    /// Propagates a change in a directory's quota depth to its ancestors.
    fn propagate_depth(&mut self, mut child: Lin, mut before: u8) -> Result<()> {
        loop {
            let now = quota_depth(self, child)?;
            if now == before {
                return Ok(());
            }
            let Some(parent) = tree::parent(self, ReadPoint::Head, child)? else { return Ok(()) };
            let deepest = quota_depth(self, parent)?;
            self.update_index_row(parent, child, before, now);
            (child, before) = (parent, deepest);
        }
    }

    /// Replaces the index row for a child. Depth 0 means no row.
    fn update_index_row(&mut self, directory: Lin, child: Lin, before: u8, now: u8) {
        let key = |levels| QuotaAncestorKey { directory, levels, child };
        if before > 0 {
            self.delete::<QuotaAncestors>(&key(before));
        }
        if now > 0 {
            self.put::<QuotaAncestors>(&key(now), &Present);
        }
    }
}
