//! Truncation and deferred deletion of extents and extended attributes.
//!
//! A file can have more extents than one operation may touch. Truncating or deleting it drops the first batch and
//! records the offset from which the rest are dead. Extents beyond that offset and older than the truncation are
//! *orphans*: invisible from that revision on. Later entries drop them as of the truncation's revision, so snapshots
//! are unaffected. A write first drops the orphans that it overlaps, so extents never overlap.
//!
//! The extended attributes of a deleted inode are dropped the same way. They are unreachable in the meantime, because
//! only a standby creates a LIN again, and it waits for them.

use types::{Lin, RecordKind, Revision, UseKind};

use crate::error::{Failure, Result, in_use};
use crate::fs::extents::FileRange;
use crate::schema::keys::{ContentKey, ExtentKey, OrphanKey, XattrKey};
use crate::schema::rows::{OrphanRow, weight_of};
use crate::schema::tables::{Orphans, Xattrs};
use crate::storage::{Read as _, ReadPoint, Rows, Transaction, tree};

/// Extents dropped per step: about 1 GiB of data.
const DROPPED_PER_STEP_MAX: usize = 1024;
/// Maximum pending truncations per file; every read of the file loads all of them.
const TRUNCATIONS_MAX: usize = 1024;
/// Bytes of extended attributes dropped per step.
const XATTRS_LENGTH_MAX: usize = 64 << 10;
/// The content generation that stands for a LIN's extended attributes. No operation has this revision.
pub const XATTRS: Revision = Revision(0);

/// The pending truncations of one content generation as (revision, offset), oldest first.
pub struct Truncations(Vec<(Revision, u64)>);

impl Truncations {
    pub fn of(rows: &dyn Rows, content: ContentKey) -> Result<Self> {
        let truncations = rows.rows_of::<Orphans>(content);
        Ok(Self(truncations.map(|row| row.map(|(key, row)| (key.death, row.from))).collect::<Result<_, _>>()?))
    }

    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the revision that orphaned an extent, if any.
    pub fn death(&self, offset: u64, birth: Revision) -> Option<Revision> {
        let truncations = |&&(death, from): &&(Revision, u64)| birth < death && offset >= from;
        self.0.iter().find(truncations).map(|&(death, _)| death)
    }

    /// Returns whether one of them happened after `base` and no later than `to`.
    pub fn is_any_between(&self, base: Revision, to: Revision) -> bool {
        self.0.iter().any(|&(death, _)| base < death && death <= to)
    }

    /// Returns whether an extent is orphaned as of `point`.
    pub fn hides(&self, point: ReadPoint, offset: u64, birth: Revision) -> bool {
        self.death(offset, birth).is_some_and(|death| match point {
            ReadPoint::Head => true,
            ReadPoint::At { revision, .. } => death <= revision,
        })
    }
}

impl Transaction<'_> {
    /// Loads the pending truncations, skipping the lookup in the common case that there are none.
    pub fn truncations(&self, content: ContentKey) -> Result<Truncations> {
        if self.progress.orphans == 0 { Ok(Truncations(Vec::new())) } else { Truncations::of(self, content) }
    }

    /// Drops all extents of a content generation.
    pub fn drop_content(&mut self, content: ContentKey) -> Result<()> {
        let truncations = self.truncations(content)?;
        self.drop_from(content, &truncations, 0)
    }

    /// Drops all data from an offset on.
    pub fn truncate_at(&mut self, content: ContentKey, offset: u64) -> Result<(), Failure> {
        let truncations = self.truncations(content)?;
        if truncations.0.len() >= TRUNCATIONS_MAX {
            return Err(in_use(RecordKind::File, content.lin, UseKind::Truncations).into());
        }
        if let Some((key, extent)) = tree::extent_across(self, ReadPoint::Head, ExtentKey { content, offset })?
            && truncations.death(key.offset, extent.revision).is_none()
        {
            self.trim_extent(key, &extent.row, FileRange { start: offset, end: u64::MAX })?;
        }
        Ok(self.drop_from(content, &truncations, offset)?)
    }

    /// Drops the first extents from an offset on and orphans the rest.
    fn drop_from(&mut self, content: ContentKey, truncations: &Truncations, offset: u64) -> Result<()> {
        let death = self.revision();
        let first = self.first_from(ExtentKey { content, offset }, DROPPED_PER_STEP_MAX)?;
        self.budget.charge(first.weight);
        for (key, extent) in &first.extents {
            let death = truncations.death(key.offset, extent.revision).unwrap_or(death);
            self.drop_extent(*key, &extent.row, death)?;
        }
        if let Some(from) = first.end {
            self.put::<Orphans>(&OrphanKey { content, death }, &OrphanRow { from });
            self.progress.orphans += 1;
        }
        Ok(())
    }

    /// Drops one batch of orphans, within the remaining budget.
    pub fn drop_orphans(&mut self) -> Result<()> {
        if self.progress.orphans == 0 {
            return Ok(());
        }
        let first = self.all::<Orphans>().next().transpose()?;
        let Some((orphans, row)) = first else { return Ok(()) };
        let OrphanKey { content, death } = orphans;
        if content.since == XATTRS {
            if !self.drop_xattrs(content.lin, death)? {
                self.end_orphans(&orphans);
            }
            return Ok(());
        }
        let limit = self.budget.remaining().min(DROPPED_PER_STEP_MAX);
        let batch = self.first_from(ExtentKey { content, offset: row.from }, limit)?;
        self.budget.charge(batch.weight);
        // No earlier truncation covers these extents: its row would sort first.
        for (key, extent) in batch.extents.iter().filter(|(_, extent)| extent.revision < death) {
            self.drop_extent(*key, &extent.row, death)?;
        }
        self.uncount_orphans(content)?;
        match batch.end {
            Some(from) => self.put::<Orphans>(&orphans, &OrphanRow { from }),
            None => self.end_orphans(&orphans),
        }
        Ok(())
    }

    fn end_orphans(&mut self, orphans: &OrphanKey) {
        self.delete::<Orphans>(orphans);
        self.progress.orphans = self.progress.orphans.saturating_sub(1);
    }

    /// Drops the extended attributes of a deleted inode, deferring any excess.
    pub fn orphan_xattrs(&mut self, lin: Lin) -> Result<()> {
        let death = self.revision();
        if self.drop_xattrs(lin, death)? {
            let content = ContentKey { lin, since: XATTRS };
            self.put::<Orphans>(&OrphanKey { content, death }, &OrphanRow { from: 0 });
            self.progress.orphans += 1;
        }
        Ok(())
    }

    /// Drops one batch of a LIN's extended attributes as of `death`, and returns whether it has more.
    fn drop_xattrs(&mut self, lin: Lin, death: Revision) -> Result<bool> {
        let mut names = Vec::new();
        let mut length = 0;
        let mut has_more = false;
        for xattr in tree::xattrs(self, ReadPoint::Head, lin) {
            if length >= XATTRS_LENGTH_MAX {
                has_more = true;
                break;
            }
            let (name, value) = xattr?;
            length += name.len() + value.len();
            names.push(name);
        }
        self.budget.charge(names.len() + weight_of(length));
        for name in names {
            self.delete_version_as_of::<Xattrs>(&XattrKey { lin, name }, death)?;
        }
        Ok(has_more)
    }
}

#[cfg(test)]
mod tests {
    use types::OperationError;

    use super::*;
    use crate::schema::rows::ProgressRow;
    use crate::storage::database::Database;
    use crate::storage::transaction::ApplyState;

    #[test]
    fn extent_dies_at_first_later_truncation_covering_it() {
        let truncations = Truncations(vec![(Revision(10), 100), (Revision(20), 50), (Revision(30), 200)]);
        assert_eq!(truncations.death(100, Revision(9)), Some(Revision(10)));
        assert_eq!(truncations.death(99, Revision(9)), Some(Revision(20)));
        assert_eq!(truncations.death(100, Revision(10)), Some(Revision(20)), "written by the truncating operation");
        assert_eq!(truncations.death(200, Revision(25)), Some(Revision(30)));
        assert_eq!(truncations.death(199, Revision(25)), None);
        assert_eq!(truncations.death(49, Revision(1)), None);
        assert_eq!(truncations.death(1000, Revision(30)), None);
    }

    #[test]
    fn pending_truncations_are_limited() {
        let dir = tempfile::tempdir().unwrap();
        let database = Database::open(&dir.path().join("state")).unwrap();
        let mut tx = Transaction::new(&database, ApplyState::new(ProgressRow::default()));
        let content = ContentKey { lin: Lin(2), since: Revision(2) };
        for death in (3..).map(Revision).take(TRUNCATIONS_MAX) {
            tx.put::<Orphans>(&OrphanKey { content, death }, &OrphanRow { from: 100 });
            tx.progress.orphans += 1;
        }
        let result = tx.truncate_at(content, 50);
        assert!(matches!(result, Err(Failure::Rejected(OperationError::InUse { .. }))), "{result:?}");
        tx.drop_content(content).expect("emptying or deleting the file is still allowed");
        tx.drop_orphans().unwrap();
        tx.truncate_at(content, 50).unwrap();
    }

    #[test]
    fn extent_is_visible_before_its_truncation() {
        let truncations = Truncations(vec![(Revision(10), 100)]);
        assert!(truncations.hides(ReadPoint::Head, 100, Revision(9)));
        assert!(truncations.hides(ReadPoint::at(Revision(10)), 100, Revision(9)));
        assert!(!truncations.hides(ReadPoint::at(Revision(9)), 100, Revision(9)));
    }
}
