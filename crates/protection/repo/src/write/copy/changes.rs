//! The rows that turn one backup into another. The two may be in different repositories.

use std::cmp::Ordering;

use types::{Epoch, Lin, SetId};

use crate::repository::backup::Access;
use crate::{
    Backup, EntryRow, ExtentRecord, ExtentRow, InodeRow, ObjectNumber, Result, RowStream, Version, WriterKeys,
};

/// The backup that rows are rewritten for.
#[derive(Clone, Copy)]
pub struct Target<'a> {
    pub set: SetId,
    pub epoch: Epoch,
    pub keys: &'a WriterKeys,
}

/// A table that is copied row by row.
pub trait CopiedRow: Version {
    /// Rewrites a row that was read with the keys `from`. A location stays that of the source.
    fn rewrite(self, from: &WriterKeys, to: Target<'_>) -> Self;

    fn into_tombstone(self) -> Self;

    fn is_same(&self, other: &Self) -> bool {
        self == other
    }

    /// Returns the inode without which the row is ignored.
    fn owner(&self) -> Option<Lin> {
        None
    }
}

impl CopiedRow for InodeRow {
    fn rewrite(self, _: &WriterKeys, to: Target<'_>) -> Self {
        Self { set: to.set, from: to.epoch, seq: ObjectNumber::OWN, ..self }
    }

    fn into_tombstone(self) -> Self {
        Self { inode: None, ..self }
    }
}

impl CopiedRow for EntryRow {
    fn rewrite(self, _: &WriterKeys, to: Target<'_>) -> Self {
        Self { set: to.set, from: to.epoch, seq: ObjectNumber::OWN, ..self }
    }

    fn into_tombstone(self) -> Self {
        Self { entry: None, ..self }
    }
}

impl CopiedRow for ExtentRow {
    fn rewrite(self, from: &WriterKeys, to: Target<'_>) -> Self {
        let extent = self.extent.map(|old| ExtentRecord { digest: to.keys.keyed(&from.unkeyed(&old.digest)), ..old });
        Self { set: to.set, from: to.epoch, seq: ObjectNumber::OWN, extent, ..self }
    }

    fn into_tombstone(self) -> Self {
        Self { extent: None, ..self }
    }

    fn is_same(&self, other: &Self) -> bool {
        let content = |row: &Self| row.extent.map(|extent| (extent.digest, extent.block_offset, extent.length));
        content(self) == content(other)
    }

    fn owner(&self) -> Option<Lin> {
        Some(self.lin)
    }
}

/// The rewritten rows of one table of one backup.
struct Side<'a, R: CopiedRow> {
    backup: &'a Backup,
    to: Target<'a>,
    rows: RowStream<R>,
    current: Option<R>,
    /// A scan of the inodes, opened on demand, and the LIN that it has reached.
    inodes: Option<(RowStream<InodeRow>, Option<Lin>)>,
}

impl<'a, R: CopiedRow> Side<'a, R> {
    async fn open(backup: &'a Backup, to: Target<'a>) -> Result<Self> {
        let mut side =
            Self { backup, to, rows: Box::pin(backup.rows(&[], Access::Scan)).await?, current: None, inodes: None };
        side.take().await?;
        Ok(side)
    }

    /// Returns the current row, and moves on.
    async fn take(&mut self) -> Result<Option<R>> {
        let taken = self.current.take();
        while let Some(row) = self.rows.next().await? {
            if self.has_inode(row.owner()).await? {
                self.current = Some(row.rewrite(self.backup.keys(), self.to));
                break;
            }
        }
        Ok(taken)
    }

    async fn has_inode(&mut self, lin: Option<Lin>) -> Result<bool> {
        let Some(lin) = lin else { return Ok(true) };
        if self.inodes.is_none() {
            self.inodes = Some((Box::pin(self.backup.inodes()).await?, Some(Lin(0))));
        }
        let Some((inodes, reached)) = &mut self.inodes else { return Ok(false) };
        while reached.is_some_and(|reached| reached < lin) {
            *reached = inodes.next().await?.map(|row| row.lin);
        }
        Ok(*reached == Some(lin))
    }
}

/// The changes of one table, in key order.
pub struct Changes<'a, R: CopiedRow> {
    old: Option<Side<'a, R>>,
    new: Side<'a, R>,
}

impl<'a, R: CopiedRow> Changes<'a, R> {
    pub async fn open(old: Option<&'a Backup>, new: &'a Backup, to: Target<'a>) -> Result<Self> {
        let old = match old {
            Some(old) => Some(Box::pin(Side::open(old, to)).await?),
            None => None,
        };
        Ok(Self { old, new: Box::pin(Side::open(new, to)).await? })
    }

    pub async fn next(&mut self) -> Result<Option<R>> {
        let Some(old) = &mut self.old else { return self.new.take().await };
        loop {
            let order = match (&old.current, &self.new.current) {
                (Some(before), Some(after)) => before.key().cmp(&after.key()),
                (Some(_), None) => Ordering::Less,
                (None, _) => Ordering::Greater,
            };
            match order {
                Ordering::Less => return Ok(old.take().await?.map(R::into_tombstone)),
                Ordering::Greater => return self.new.take().await,
                Ordering::Equal => {
                    let before = old.take().await?;
                    let after = self.new.take().await?;
                    if before.zip(after.as_ref()).is_none_or(|(before, after)| !before.is_same(after)) {
                        return Ok(after);
                    }
                }
            }
        }
    }
}
