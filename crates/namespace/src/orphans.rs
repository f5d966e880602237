//! Extents that were taken from their file and are not dropped yet, and extended attributes of what was removed.
//!
//! A file can have more extents than one operation may handle. The operation that cuts, empties or removes it drops the
//! first of them, and notes of the others from which offset on they are dead. An extent that lies there and is older
//! than that operation is an orphan: no later moment sees it. Each later entry drops some, as of the operation that
//! took them, so that snapshots see what they saw. What is written where orphans lie is younger than they are, and
//! drops those that it meets first: so no two extents of a content ever overlap.
//!
//! Extended attributes are long and not many. What is removed loses some of them at once, and the others in the same way; no
//! LIN is used again, so nobody meets them.

use types::{Lin, OperationError, RecordKind, Revision, UseKind};

use crate::database::Rows;
use crate::error::{Failure, StoreError};
use crate::extents::FileRange;
use crate::history::Moment;
use crate::keys::{ContentKey, ExtentKey, Key as _, KeyRange, OrphanKey, XattrKey};
use crate::read::Read as _;
use crate::rows::{OrphanRow, weight_of};
use crate::tables::{Orphans, Xattrs};
use crate::transaction::Transaction;
use crate::tree;

/// Extents that go with a file in the operation that cuts, removes or empties it: about a gibibyte of it. What is left is
/// worked off in steps of as many.
const DROPPED_AT_ONCE_MAX: usize = 1024;
/// Cuts of one content that are not done: each read of the file looks at all of them.
const CUTS_MAX: usize = 1024;
/// Bytes of extended attributes from which on a step drops no more of them.
const XATTRS_LENGTH_MAX: usize = 64 << 10;
/// In the place of a content: what was taken are the extended attributes of the LIN. No operation has this revision.
pub const XATTRS: Revision = Revision(0);

/// What a step has left to the next ones.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Left {
    Nothing,
    Some,
}

/// What was taken from one content, by operation, oldest first: from which offset on.
pub struct Taken(Vec<(Revision, u64)>);

impl Taken {
    /// What was taken from a content and is not dropped yet.
    pub fn of(rows: &impl Rows, content: ContentKey) -> Result<Self, StoreError> {
        let taken = rows.rows::<Orphans>(KeyRange::prefix(content.encode()));
        Ok(Self(taken.map(|row| row.map(|(key, row)| (key.death, row.from))).collect::<Result<_, _>>()?))
    }

    /// The operation that took an extent from its file, if one did.
    pub fn death(&self, offset: u64, birth: Revision) -> Option<Revision> {
        let taken = |&&(death, from): &&(Revision, u64)| birth < death && offset >= from;
        self.0.iter().find(taken).map(|&(death, _)| death)
    }

    /// Whether an extent is not seen any more at a moment.
    pub fn hides(&self, moment: Moment, offset: u64, birth: Revision) -> bool {
        self.death(offset, birth).is_some_and(|death| match moment {
            Moment::Head => true,
            Moment::At(at) => death <= at,
        })
    }
}

impl Transaction<'_> {
    /// What was taken from a content; mostly there are no orphans at all, and no row has to be looked for.
    pub fn taken(&self, content: ContentKey) -> Result<Taken, StoreError> {
        if self.progress.orphans == 0 { Ok(Taken(Vec::new())) } else { Taken::of(self, content) }
    }

    /// Takes all extents from a file, which goes on with another content or not at all.
    pub fn abandon(&mut self, content: ContentKey) -> Result<(), StoreError> {
        let taken = self.taken(content)?;
        self.take_behind(content, &taken, 0)
    }

    /// Takes from a file what lies behind an offset.
    pub fn cut_behind(&mut self, content: ContentKey, offset: u64) -> Result<(), Failure> {
        let taken = self.taken(content)?;
        if taken.0.len() >= CUTS_MAX {
            let (what, name, by) = (RecordKind::File, content.lin.to_string(), UseKind::Cuts);
            return Err(OperationError::InUse { what, name, by, user: String::new() }.into());
        }
        if let Some((key, extent)) = tree::run_across(self, Moment::Head, ExtentKey { content, offset })?
            && taken.death(key.offset, extent.revision).is_none()
        {
            self.cut(key, &extent.row, FileRange { start: offset, end: u64::MAX })?;
        }
        Ok(self.take_behind(content, &taken, offset)?)
    }

    /// Drops the first extents from an offset on; those that are left are orphans.
    fn take_behind(&mut self, content: ContentKey, taken: &Taken, offset: u64) -> Result<(), StoreError> {
        let death = self.revision();
        let first = self.first_from(ExtentKey { content, offset }, DROPPED_AT_ONCE_MAX)?;
        self.allowance.take(first.weight);
        for (key, extent) in &first.runs {
            let death = taken.death(key.offset, extent.revision).unwrap_or(death);
            self.drop_extent(*key, &extent.row, death)?;
        }
        if let Some(from) = first.end {
            self.put::<Orphans>(&OrphanKey { content, death }, &OrphanRow { from });
            self.progress.orphans += 1;
        }
        Ok(())
    }

    /// Drops some orphans, if there are any: as many as one step may, and as the entry may still look at.
    pub fn drop_orphans(&mut self) -> Result<(), StoreError> {
        if self.progress.orphans == 0 {
            return Ok(());
        }
        let first = self.rows::<Orphans>(KeyRange::all()).next().transpose()?;
        let Some((orphans, row)) = first else { return Ok(()) };
        let OrphanKey { content, death } = orphans;
        if content.since == XATTRS {
            if self.drop_xattrs(content.lin, death)? == Left::Nothing {
                self.end_orphans(&orphans);
            }
            return Ok(());
        }
        let most = self.allowance.left().min(DROPPED_AT_ONCE_MAX);
        let behind = self.first_from(ExtentKey { content, offset: row.from }, most)?;
        self.allowance.take(behind.weight);
        // No operation before this one took any of them: its row would come first.
        for (key, extent) in behind.runs.iter().filter(|(_, extent)| extent.revision < death) {
            self.drop_extent(*key, &extent.row, death)?;
        }
        match behind.end {
            Some(from) => self.put::<Orphans>(&orphans, &OrphanRow { from }),
            None => self.end_orphans(&orphans),
        }
        Ok(())
    }

    fn end_orphans(&mut self, orphans: &OrphanKey) {
        self.delete::<Orphans>(orphans);
        self.progress.orphans = self.progress.orphans.saturating_sub(1);
    }

    /// Takes the extended attributes from what is removed.
    pub fn abandon_xattrs(&mut self, lin: Lin) -> Result<(), StoreError> {
        let death = self.revision();
        if self.drop_xattrs(lin, death)? == Left::Some {
            self.put::<Orphans>(
                &OrphanKey { content: ContentKey { lin, since: XATTRS }, death },
                &OrphanRow { from: 0 },
            );
            self.progress.orphans += 1;
        }
        Ok(())
    }

    /// Drops the first extended attributes of a LIN as of the operation that removed it.
    fn drop_xattrs(&mut self, lin: Lin, death: Revision) -> Result<Left, StoreError> {
        let (mut names, mut length, mut left) = (Vec::new(), 0, Left::Nothing);
        for xattr in tree::xattrs(self, Moment::Head, lin) {
            if length >= XATTRS_LENGTH_MAX {
                left = Left::Some;
                break;
            }
            let (name, value) = xattr?;
            length += name.len() + value.len();
            names.push(name);
        }
        self.allowance.take(names.len() + weight_of(length));
        for name in names {
            self.delete_version_as_of::<Xattrs>(&XattrKey { lin, name }, death)?;
        }
        Ok(left)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::database::Database;
    use crate::rows::ProgressRow;
    use crate::transaction::Carried;

    #[test]
    fn an_extent_dies_by_the_first_operation_after_its_birth_that_took_what_lies_there() {
        let taken = Taken(vec![(Revision(10), 100), (Revision(20), 50), (Revision(30), 200)]);
        assert_eq!(taken.death(100, Revision(9)), Some(Revision(10)));
        assert_eq!(taken.death(99, Revision(9)), Some(Revision(20)));
        assert_eq!(taken.death(100, Revision(10)), Some(Revision(20)), "it was written by the operation that cut");
        assert_eq!(taken.death(200, Revision(25)), Some(Revision(30)));
        assert_eq!(taken.death(199, Revision(25)), None);
        assert_eq!(taken.death(49, Revision(1)), None);
        assert_eq!(taken.death(1000, Revision(30)), None);
    }

    #[test]
    fn a_file_with_many_cuts_that_are_not_done_takes_another_one_when_one_is() {
        let dir = tempfile::tempdir().unwrap();
        let database = Database::open(&dir.path().join("state")).unwrap();
        let mut tx = Transaction::new(&database, Carried::new(ProgressRow::default()));
        let content = ContentKey { lin: Lin(2), since: Revision(2) };
        for death in (3..).map(Revision).take(CUTS_MAX) {
            tx.put::<Orphans>(&OrphanKey { content, death }, &OrphanRow { from: 100 });
            tx.progress.orphans += 1;
        }
        let refused = tx.cut_behind(content, 50);
        assert!(matches!(refused, Err(Failure::Refused(OperationError::InUse { .. }))), "{refused:?}");
        tx.abandon(content).expect("it can be emptied and removed");
        tx.drop_orphans().unwrap();
        tx.cut_behind(content, 50).unwrap();
    }

    #[test]
    fn a_moment_before_the_death_still_sees_the_extent() {
        let taken = Taken(vec![(Revision(10), 100)]);
        assert!(taken.hides(Moment::Head, 100, Revision(9)));
        assert!(taken.hides(Moment::At(Revision(10)), 100, Revision(9)));
        assert!(!taken.hides(Moment::At(Revision(9)), 100, Revision(9)));
    }
}
