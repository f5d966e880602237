//! The allocated bytes and the extents that each inode counts.
//!
//! The count must never be too low: `tar --sparse` takes a file without allocated bytes for one hole. So orphans count until
//! they are dropped, and a content generation that was not counted from its start is never counted.

use types::Lin;

use crate::error::Result;
use crate::schema::keys::ContentKey;
use crate::schema::rows::{Allocation, ExtentRow, InodeRow};
use crate::schema::tables::Inodes;
use crate::storage::{ReadPoint, Transaction, version};

/// The extents that an operation has added to a content generation, and those that it has dropped.
#[derive(Clone, Copy, Debug, Default)]
pub struct Growth {
    pub added: Allocation,
    pub dropped: Allocation,
}

impl Allocation {
    pub const fn add(&mut self, extent: &ExtentRow) {
        self.bytes = self.bytes.saturating_add(extent.length());
        self.extents += 1;
    }

    /// Returns `None` if more was dropped than had been counted, which makes the allocation unknown.
    fn after(self, Growth { added, dropped }: Growth) -> Option<Self> {
        Some(Self {
            bytes: self.bytes.checked_add(added.bytes)?.checked_sub(dropped.bytes)?,
            extents: self.extents.checked_add(added.extents)?.checked_sub(dropped.extents)?,
        })
    }
}

impl Transaction<'_> {
    /// Brings the allocation of an inode that is about to be saved up to date. `is_new` says that the operation has started its
    /// content generation.
    pub fn count_allocation(&mut self, lin: Lin, row: &mut InodeRow, is_new: bool) -> Result<()> {
        let Some(since) = row.generation() else {
            row.allocation = None;
            self.growth.retain(|content, _| content.lin != lin);
            return Ok(());
        };
        let growth = self.growth.remove(&ContentKey { lin, since }).unwrap_or_default();
        let before = if is_new { self.has_level_4()?.then(Allocation::default) } else { row.allocation };
        row.allocation = before.and_then(|before| before.after(growth));
        Ok(())
    }

    /// Subtracts the orphans that have just been dropped from their file's allocation. That makes no new version: whoever sees the
    /// head version also sees the truncation.
    pub fn uncount_orphans(&mut self, content: ContentKey) -> Result<()> {
        let Some(growth) = self.growth.remove(&content) else { return Ok(()) };
        let Some(mut inode) = version::<Inodes>(self, ReadPoint::Head, &content.lin)? else { return Ok(()) };
        if let Some(before) = inode.row.allocation.filter(|_| inode.row.generation() == Some(content.since)) {
            inode.row.allocation = before.after(growth);
            self.amend_head::<Inodes>(&content.lin, &inode);
        }
        Ok(())
    }
}
