//! Resolving row versions for one backup.

use std::sync::Arc;

use types::{Epoch, Lin, SetId};

use super::Backup;
use crate::Result;
use crate::tables::merge::RowMerge;
use crate::tables::rows::{ExtentRecord, ExtentRow, InodeRecord, InodeRow, Row, Version};
use crate::write::checkpoint::EpochChoice;

/// Selects the row versions that are visible in one backup.
#[derive(Clone, Debug)]
pub(super) struct Visibility {
    pub(super) set: SetId,
    pub(super) epoch: Epoch,
    pub(super) voids: Arc<[Epoch]>,
    /// Set for an unfinished backup.
    pub(super) choice: Option<Arc<EpochChoice>>,
}

impl Visibility {
    fn includes<R: Version>(&self, row: &R) -> bool {
        row.set() == self.set && Row::from(row) <= self.epoch && !self.voids.contains(&Row::from(row))
    }
}

/// The rows of one backup, in key order.
pub struct RowStream<R: Row> {
    pub(super) merge: RowMerge<R>,
    pub(super) visibility: Visibility,
}

impl<R: Version> RowStream<R> {
    /// Returns the newest visible version of the next key, skipping deleted keys.
    pub async fn next(&mut self) -> Result<Option<R>> {
        while self.merge.peek().is_some() {
            if let Some(row) = self.resolve_key().await? {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }

    /// Returns the next row of an inode in the table `inodes` or `extents`, and skips those of lower LINs.
    pub async fn next_of(&mut self, lin: Lin) -> Result<Option<R>> {
        while let Some(next) = self.merge.peek().map(|row| Lin(row.key_numbers()[1])).filter(|next| *next <= lin) {
            if let Some(row) = self.resolve_key().await?.filter(|_| next == lin) {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }

    /// Consumes the versions of the next key, and returns the newest visible one unless it is a tombstone.
    async fn resolve_key(&mut self) -> Result<Option<R>> {
        let mut newest = None;
        while let Some(row) = self.merge.next().await? {
            let is_last = self.merge.peek().is_none_or(|next| next.key() != row.key());
            let is_chosen = self.visibility.choice.as_ref().is_none_or(|choice| choice.includes(&row, newest.as_ref()));
            if is_chosen && self.visibility.includes(&row) {
                newest = Some(row);
            }
            if is_last {
                break;
            }
        }
        Ok(newest.filter(|row| !row.is_removal()))
    }

    /// Returns the versions of the next key in this backup and the earlier ones of its set, oldest first and including
    /// tombstones. There may be none.
    pub async fn next_versions(&mut self) -> Result<Option<Vec<R>>> {
        let Some(key) = self.merge.peek().map(Row::key) else { return Ok(None) };
        let mut versions = Vec::new();
        while self.merge.peek().is_some_and(|row| row.key() == key) {
            let row = self.merge.next().await?;
            versions.extend(row.filter(|row| self.visibility.includes(row)));
        }
        Ok(Some(versions))
    }
}

/// Reads the inodes and extents of files, which must be requested in the order of their LINs.
pub struct FileRows(Reader);

enum Reader {
    Scan { inodes: RowStream<InodeRow>, extents: RowStream<ExtentRow> },
    Lookup { backup: Backup, extents: Option<(Lin, RowStream<ExtentRow>)> },
}

impl FileRows {
    /// Reads each table in one pass. For most of a backup's files, that takes far fewer requests than lookups.
    pub async fn scan(backup: &Backup) -> Result<Self> {
        let (inodes, extents) = futures::try_join!(backup.inodes(), backup.extents())?;
        Ok(Self(Reader::Scan { inodes, extents }))
    }

    /// Reads only the row groups that hold the requested files.
    pub fn lookup(backup: &Backup) -> Self {
        Self(Reader::Lookup { backup: backup.clone(), extents: None })
    }

    /// Returns an inode.
    pub async fn inode(&mut self, lin: Lin) -> Result<Option<InodeRecord>> {
        let row = match &mut self.0 {
            Reader::Scan { inodes, .. } => inodes.next_of(lin).await?,
            Reader::Lookup { backup, .. } => backup.inode(lin).await?,
        };
        Ok(row.and_then(|row| row.inode))
    }

    /// Returns the next extent of a file, with its offset in bytes.
    pub async fn extent(&mut self, lin: Lin) -> Result<Option<(u64, ExtentRecord)>> {
        let rows = match &mut self.0 {
            Reader::Scan { extents, .. } => extents,
            Reader::Lookup { extents: Some((open, extents)), .. } if *open == lin => extents,
            Reader::Lookup { backup, extents } => &mut extents.insert((lin, backup.extents_of(lin).await?)).1,
        };
        Ok(rows.next_of(lin).await?.and_then(|row| Some((row.offset, row.extent?))))
    }
}
