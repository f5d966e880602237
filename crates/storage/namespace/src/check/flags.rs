//! Checks that the change index flags cover every change made after a live snapshot.
//!
//! Head rows carry the revision that wrote them and history rows the one that replaced them. A flag must stay set while
//! any live snapshot predates the change, so the oldest snapshot determines the required flags.

use types::{Lin, Revision};

use super::Checker;
use crate::error::Result;
use crate::schema::change_flags::ChangeFlags;
use crate::schema::family::Family;
use crate::schema::keys::{ChangedKey, Key as _, KeyRange};
use crate::schema::rows::InodeRow;
use crate::schema::tables::{Changes, Entries, Extents, Inodes, Links, Versioned, Xattrs};
use crate::storage::{Read as _, Version, decode_key, decode_row, revision_of, split_history_key};

/// A backup would miss such a change.
const NOT_FLAGGED: &str = "change is not flagged in the change index";

impl Checker<'_> {
    /// Checks that everything created, removed or changed since the oldest live snapshot is flagged.
    pub(super) fn flags(&mut self) -> Result<()> {
        let oldest = self.live.first().map(|oldest| Revision(oldest.0));
        self.lifecycle_flags(oldest)?;
        let Some(oldest) = oldest else { return Ok(()) };
        self.flagged::<Entries>(oldest, ChangeFlags::ATTRIBUTES, |key| key.parent)?;
        self.flagged::<Links>(oldest, ChangeFlags::LINKS, |key| key.lin)?;
        self.flagged::<Xattrs>(oldest, ChangeFlags::XATTRS, |key| key.lin)?;
        self.flagged::<Extents>(oldest, ChangeFlags::CONTENT, |key| key.content.lin)?;
        self.inodes_flagged(oldest)
    }

    /// Checks the `CREATED` and `REMOVED` flags.
    fn lifecycle_flags(&mut self, oldest: Option<Revision>) -> Result<()> {
        for row in self.rows.all::<Changes>() {
            let (key, row) = row?;
            let flags = ChangeFlags::from_bits(row.flags);
            let exists = self.inode_of(key, row)?.is_some();
            let removed = flags.contains(ChangeFlags::REMOVED) != exists;
            self.expect(removed, Family::Changed, &key.encode(), "REMOVED flag does not match the inode table");
            let is_new = oldest.is_some_and(|oldest| oldest.0 < key.lin.0);
            let created = flags.contains(ChangeFlags::CREATED) || !is_new;
            self.expect(created, Family::Changed, &key.encode(), "CREATED flag is missing");
            if let Some(oldest) = oldest.filter(|_| !exists)
                && !self.is_recreated_after(key)?
            {
                let changed = self.changes_before_removal(key.lin, oldest)?;
                self.expect(flags.contains(changed), Family::Changed, &key.encode(), NOT_FLAGGED);
            }
        }
        Ok(())
    }

    /// Returns whether the history has a later inode with the LIN of a tombstone, whose changes are not the tombstone's.
    fn is_recreated_after(&self, tombstone: ChangedKey) -> Result<bool> {
        let Some(pair) = self.rows.scan(Inodes::HISTORY, KeyRange::of(tombstone.lin)).last() else {
            return Ok(false);
        };
        Ok(split_history_key::<Inodes>(&pair?.0)?.1 > tombstone.revision)
    }

    /// Checks that each row written, replaced or removed since `oldest` is flagged.
    fn flagged<T: Versioned>(
        &mut self,
        oldest: Revision,
        flags: ChangeFlags,
        lin_of: fn(&T::Key) -> Lin,
    ) -> Result<()> {
        for family in [T::FAMILY, T::HISTORY] {
            for pair in self.rows.scan(family, KeyRange::all()) {
                let (key, value) = pair?;
                let changed = revision_of(family, &key, &value)?;
                if changed <= oldest {
                    continue;
                }
                let head_key = if family == T::HISTORY { split_history_key::<T>(&key)?.0 } else { &key[..] };
                let lin = lin_of(&decode_key::<T::Key>(family, head_key)?);
                // Rows created with the LIN are covered by `CREATED`.
                let flagged = changed.0 == lin.0 || self.bits(lin)?.contains(flags);
                self.expect(flagged, family, &key, NOT_FLAGGED);
            }
        }
        Ok(())
    }

    /// Checks that differences between an inode and its old versions are flagged.
    fn inodes_flagged(&mut self, oldest: Revision) -> Result<()> {
        for pair in self.rows.scan(Inodes::HISTORY, KeyRange::all()) {
            let (key, value) = pair?;
            let old: Version<Inodes> = decode_row(Inodes::HISTORY, &key, &value)?;
            if old.revision <= oldest {
                continue;
            }
            let lin: Lin = decode_key(Inodes::HISTORY, split_history_key::<Inodes>(&key)?.0)?;
            let Some(inode) = self.head_inode(lin)? else { continue };
            let flagged = self.bits(lin)?.contains(difference(&old.row, &inode.row));
            self.expect(flagged, Inodes::HISTORY, &key, NOT_FLAGGED);
        }
        Ok(())
    }

    /// Returns the changes to a removed LIN between `oldest` and its removal, as far as the history shows. Rows that
    /// died with the LIN are covered by `REMOVED`.
    fn changes_before_removal(&self, lin: Lin, oldest: Revision) -> Result<ChangeFlags> {
        let kinds = [
            (self.last_changes::<Entries>(lin)?, ChangeFlags::ATTRIBUTES),
            (self.last_changes::<Links>(lin)?, ChangeFlags::LINKS),
            (self.last_changes::<Xattrs>(lin)?, ChangeFlags::XATTRS),
            (self.last_changes::<Extents>(lin)?, ChangeFlags::CONTENT),
        ];
        let removal = kinds.iter().map(|(last, _)| last.death).max().unwrap_or_default();
        let changed = kinds.into_iter().filter(|(last, _)| last.before(removal) > oldest);
        Ok(changed.fold(self.inode_changes_before_removal(lin, oldest)?, |all, (_, flags)| all | flags))
    }

    fn last_changes<T: Versioned>(&self, lin: Lin) -> Result<LastChanges> {
        let mut last = LastChanges::default();
        for pair in self.rows.scan(T::HISTORY, KeyRange::of(lin)) {
            let (key, value) = pair?;
            let (_, birth) = split_history_key::<T>(&key)?;
            // Rows created with the LIN are covered by `CREATED`.
            if birth.0 != lin.0 {
                last.birth = last.birth.max(birth);
            }
            let death = revision_of(T::HISTORY, &key, &value)?;
            if death > last.death {
                (last.earlier_death, last.death) = (last.death, death);
            } else if death < last.death {
                last.earlier_death = last.earlier_death.max(death);
            }
        }
        Ok(last)
    }

    /// Returns the differences between the old versions of a removed inode since `oldest`.
    fn inode_changes_before_removal(&self, lin: Lin, oldest: Revision) -> Result<ChangeFlags> {
        let mut differing = ChangeFlags::default();
        let mut before = None;
        for pair in self.rows.scan(Inodes::HISTORY, KeyRange::of(lin)) {
            let (key, value) = pair?;
            let old: Version<Inodes> = decode_row(Inodes::HISTORY, &key, &value)?;
            if let Some(before) = before.filter(|before: &Version<Inodes>| before.revision > oldest) {
                differing = differing | difference(&before.row, &old.row);
            }
            before = Some(old);
        }
        Ok(differing)
    }

    /// Returns a LIN's flags, or all flags if its inode or index row is missing, which other checks report.
    fn bits(&self, lin: Lin) -> Result<ChangeFlags> {
        let Some(inode) = self.head_inode(lin)? else { return Ok(ChangeFlags::ALL) };
        let row = self.rows.row::<Changes>(&ChangedKey { revision: inode.row.changed, lin })?;
        Ok(row.map_or(ChangeFlags::ALL, |row| ChangeFlags::from_bits(row.flags)))
    }
}

/// The latest revisions at which a LIN's history rows in one table changed.
#[derive(Clone, Copy, Default)]
struct LastChanges {
    birth: Revision,
    death: Revision,
    /// The latest death before `death`.
    earlier_death: Revision,
}

impl LastChanges {
    /// Returns the latest change before the LIN's removal.
    fn before(self, removal: Revision) -> Revision {
        self.birth.max(if self.death < removal { self.death } else { self.earlier_death })
    }
}

/// Compares two versions of an inode, ignoring `ctime`, which every change updates.
fn difference(before: &InodeRow, now: &InodeRow) -> ChangeFlags {
    let attributes = |row: &InodeRow| (row.mode, row.uid, row.gid, row.nlink, row.size, row.atime, row.mtime);
    let differing = [
        (attributes(before) != attributes(now), ChangeFlags::ATTRIBUTES),
        (before.body != now.body, ChangeFlags::CONTENT),
        (before.xattrs != now.xattrs, ChangeFlags::XATTRS),
    ];
    let differing = differing.into_iter().filter(|(differs, _)| *differs);
    differing.fold(ChangeFlags::default(), |all, (_, flags)| all | flags)
}
