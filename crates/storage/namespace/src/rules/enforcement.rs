//! Keeps blocks in the pool that their file's rule assigns.
//!
//! A client's new blocks are rejected if they are in another pool. An operation that may bring existing blocks under
//! another rule leaves a [`PlacementCheck`] record, which the leader processes. With a single pool there is nothing to
//! enforce, and no operation pays for more than finding that out.

use std::collections::BTreeSet;

use bytes::Bytes;
use types::{Change, Content, Lin, NewExtent, OperationError, PgId, PlacementCheck, PoolId};

use super::{Ancestry, pool_for_new_blocks, pool_of, record_key};
use crate::error::{Failure, StoreError};
use crate::fs::bookkeeping;
use crate::schema::keys::KeyRange;
use crate::schema::rows::RecordRow;
use crate::schema::tables::{Pgs, Pools, Records};
use crate::storage::read::Read as _;
use crate::storage::transaction::Transaction;

impl Transaction<'_> {
    /// Rejects a change, after it has been applied, if it published a block in the wrong pool.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub fn check_pools(&mut self, change: &Change) -> Result<(), Failure> {
        let (lin, extents) = match change {
            Change::Create(create) => (create.parent, extents_of(&create.inode.content)),
            Change::Write { lin, content, .. } => (*lin, extents_of(content)),
            Change::Append(append) => (append.lin, extents_of(&append.content)),
            Change::Rewrite(rewrite) => (rewrite.lin, rewrite.extents.as_slice()),
            // These publish no new block.
            Change::Link { .. }
            | Change::Remove { .. }
            | Change::Rename(_)
            | Change::SetAttributes { .. }
            | Change::SetXattr { .. }
            | Change::RemoveXattr { .. }
            | Change::WriteInline { .. }
            | Change::Patch { .. }
            | Change::ClearRange { .. }
            | Change::Clone(_)
            | Change::MarkRead { .. }
            | bookkeeping!() => return Ok(()),
        };
        match self.group_in_wrong_pool(lin, extents)? {
            // An open file without a name may go on using the pool that it had.
            Some(pg) if self.inode(lin)?.row.nlink > 0 => Err(OperationError::WrongPool { lin, pg }.into()),
            _ => Ok(()),
        }
    }

    /// Requests a check of a file that has been imported with blocks in the wrong pool.
    pub fn check_placement_of_imported(&mut self, lin: Lin, content: &Content) -> Result<(), StoreError> {
        self.group_in_wrong_pool(lin, extents_of(content))?.map_or(Ok(()), |_| self.check_placement_later(lin))
    }

    /// Requests a check of a renamed inode if its pool changes, or if it might escape a check that is walking the tree.
    pub fn check_placement_of_moved(&mut self, lin: Lin, from: Lin, to: Lin) -> Result<(), StoreError> {
        if !self.has_several_pools()? {
            return Ok(());
        }
        let (before, ancestry) = self.allowed_pools(from)?;
        let mut is_needed = from != to && before != self.allowed_pools(to)?.0;
        for &above in &ancestry.0 {
            is_needed = is_needed || self.row::<Records>(&record_key::<PlacementCheck>(above))?.is_some();
        }
        if is_needed { self.check_placement_later(lin) } else { Ok(()) }
    }

    /// Requests a check of an inode, or restarts the pending one.
    pub fn check_placement_later(&mut self, lin: Lin) -> Result<(), StoreError> {
        if self.has_several_pools()? {
            let row =
                RecordRow { created: self.revision(), modified: self.revision(), value: Bytes::from_static(b"{}") };
            self.put::<Records>(&record_key::<PlacementCheck>(lin), &row);
        }
        Ok(())
    }

    fn group_in_wrong_pool(&mut self, lin: Lin, extents: &[NewExtent]) -> Result<Option<PgId>, StoreError> {
        if extents.is_empty() || !self.has_several_pools()? {
            return Ok(None);
        }
        let (pools, _) = self.allowed_pools(lin)?;
        let groups: BTreeSet<PgId> = extents.iter().map(|new| new.extent.pg).collect();
        for pg in groups {
            if self.row::<Pgs>(&pg)?.is_some_and(|group| !pools.contains(&group.pool)) {
                return Ok(Some(pg));
            }
        }
        Ok(None)
    }

    fn has_several_pools(&mut self) -> Result<bool, StoreError> {
        if let Some(known) = self.several_pools {
            return Ok(known);
        }
        let other = self
            .rows::<Pools>(KeyRange::all().after(&PoolId::DEFAULT))
            .find(|row| !matches!(row, Ok((_, pool)) if pool.shards.is_some()));
        Ok(*self.several_pools.insert(other.transpose()?.is_some()))
    }

    /// Returns the pool that an inode's rule assigns, and the one for its new blocks. They differ while it is suspended.
    fn allowed_pools(&mut self, lin: Lin) -> Result<([PoolId; 2], Ancestry), StoreError> {
        let ancestry = Ancestry::of(&*self, lin)?;
        self.budget.charge(ancestry.0.len());
        let rule = ancestry.rule(&*self)?;
        Ok(([pool_of(rule), pool_for_new_blocks(rule)], ancestry))
    }
}

fn extents_of(content: &Content) -> &[NewExtent] {
    match content {
        Content::Extents(extents) => extents,
        _ => &[],
    }
}
