//! Finds the files and snapshots that have lost rows.
//!
//! A damaged block stops every scan that crosses its key range, which in a recently flushed table can be most of the family.
//! A lookup needs the block only if that table may have the key. Each row that other rows name is therefore looked up before
//! it is given up.

use std::collections::{BTreeMap, BTreeSet};

use types::{BlockId, FileKind, Lin, Revision, SnapshotId};

use crate::blocks::mappings::uses;
use crate::error::Result;
use crate::fs::truncate::XATTRS;
use crate::schema::family::Family;
use crate::schema::keys::{ContentKey, EntryKey, ExtentKey, Key as _, KeyRange};
use crate::schema::rows::{Body, end_of};
use crate::schema::tables::{Changes, Deadlist, Extents, Inodes, Orphans, Searches, Snapshots};
use crate::storage::{Database, Read as _, ReadPoint, Rows as _, history_key, tree, version, versions};

/// The range of each damaged family that a scan could not read.
pub type Unreadable = BTreeMap<Family, KeyRange>;

/// What has lost rows. Its size is proportional to the damage.
#[derive(Default, PartialEq, Eq)]
pub struct Affected {
    /// The files that have lost their inode or the location of a block, or may have lost extents.
    pub files: BTreeSet<Lin>,
    /// The directories that have lost their inode, with the revision of their change index row.
    pub directories: BTreeMap<Lin, Revision>,
    /// The inodes that have lost extended attributes.
    pub xattrs: BTreeSet<Lin>,
    /// The snapshots, live or not, that keep or see a lost history row.
    pub snapshots: BTreeSet<SnapshotId>,
}

/// A damaged store, and a copy of the rows that scans have read.
pub struct Stores<'a> {
    pub damaged: &'a Database,
    pub copy: &'a Database,
}

impl Stores<'_> {
    /// Adds the rows that lookups can read to the copy, and returns what remains incomplete.
    pub fn find_affected(&self, unreadable: &Unreadable) -> Result<Affected> {
        let mut affected = Affected::default();
        self.recover_history(unreadable, &mut affected)?;
        if unreadable.contains_key(&Family::Inode) {
            self.recover_inodes(&mut affected)?;
        }
        if let Some(gap) = unreadable.get(&Family::Extent) {
            self.recover_extents(gap, &mut affected)?;
        }
        if let Some(gap) = unreadable.get(&Family::Xattr) {
            self.count_xattrs(gap, &mut affected)?;
        }
        if unreadable.contains_key(&Family::Location) {
            self.recover_locations(&mut affected)?;
        }
        affected.xattrs.retain(|lin| !affected.files.contains(lin));
        Ok(affected)
    }

    /// Returns whether the copy has a row, after looking it up if necessary.
    pub fn recover(&self, family: Family, key: &[u8]) -> Result<bool> {
        if self.copy.get(family, key)?.is_some() {
            return Ok(true);
        }
        match self.damaged.get(family, key) {
            Ok(Some(value)) => self.copy.put(family, key, &value).map(|()| true),
            Err(error) if error.damage().is_none() => Err(error),
            _ => Ok(false),
        }
    }

    /// The deadlists name every history row.
    fn recover_history(&self, unreadable: &Unreadable, affected: &mut Affected) -> Result<()> {
        let snapshots = self.copy.all::<Snapshots>().collect::<Result<BTreeMap<_, _>, _>>()?;
        for row in self.copy.all::<Deadlist>() {
            let (dead, _) = row?;
            // Tombstones are rebuilt, and filled regions have no row.
            if crate::storage::HISTORIES.contains(&dead.family)
                && unreadable.contains_key(&dead.family)
                && !self.recover(dead.family, &history_key(&dead.key, dead.birth))?
            {
                let later = snapshots.range(SnapshotId(dead.birth.0)..).map(|(id, _)| *id);
                affected.snapshots.extend(later.take_while(|id| *id <= dead.snapshot));
            }
        }
        Ok(())
    }

    /// The change index names every inode.
    fn recover_inodes(&self, affected: &mut Affected) -> Result<()> {
        for row in self.copy.all::<Changes>() {
            let (key, change) = row?;
            if change.is_tombstone() || self.recover(Family::Inode, &key.lin.encode())? {
                continue;
            }
            if self.is_directory(key.lin)? {
                affected.directories.insert(key.lin, key.revision);
            } else {
                affected.files.insert(key.lin);
            }
        }
        Ok(())
    }

    /// A removed directory that is still open counts only if a snapshot has entries in it.
    fn is_directory(&self, lin: Lin) -> Result<bool> {
        let Some((parent, name)) = tree::links(self.copy, ReadPoint::Head, lin).next().transpose()? else {
            let old_entry = self.copy.scan(Family::DentryHistory, KeyRange::of(lin)).next().transpose()?;
            return Ok(lin == Lin::ROOT || old_entry.is_some());
        };
        let entry = tree::entry(self.copy, ReadPoint::Head, &EntryKey { parent, name })?;
        Ok(entry.is_some_and(|entry| entry.kind == FileKind::Directory))
    }

    fn recover_extents(&self, gap: &KeyRange, affected: &mut Affected) -> Result<()> {
        for row in versions::<Inodes>(self.copy, ReadPoint::Head, lins_of(gap)) {
            let (lin, inode) = row?;
            if let Body::Extents(since) = inode.row.body
                && !self.recover_content(ContentKey { lin, since }, inode.row.size, gap)?
            {
                affected.files.insert(lin);
            }
        }
        // A snapshot may see truncated extents, and nothing shows how many there were.
        affected.files.extend(self.with_orphans(gap, |since| since != XATTRS)?);
        Ok(())
    }

    /// Returns whether a file's extents are known to be complete. Each starts where the last one ends, and a hole within
    /// `gap` cannot be told from a lost extent.
    fn recover_content(&self, content: ContentKey, size: u64, gap: &KeyRange) -> Result<bool> {
        let last_read = ExtentKey::decode(&gap.start).filter(|key| key.content == content);
        let mut key = last_read.unwrap_or(ExtentKey { content, offset: 0 });
        while key.offset < size && gap.end.as_ref().is_none_or(|end| key.encode() < *end) {
            self.recover(Family::Extent, &key.encode())?;
            let Some(extent) = version::<Extents>(self.copy, ReadPoint::Head, &key)? else { return Ok(false) };
            key.offset = end_of(key.offset, &extent.row);
        }
        Ok(true)
    }

    /// A block that is in use has a location unless it is live under its own ID.
    fn recover_locations(&self, affected: &mut Affected) -> Result<()> {
        let locate = |block: BlockId| -> Result<bool> {
            let key = block.encode();
            Ok(self.copy.get(Family::Block, &key)?.is_some() || self.recover(Family::Location, &key)?)
        };
        for found in uses(self.copy, KeyRange::all()) {
            let mapping = found?.mapping;
            if !locate(mapping.block)? {
                affected.files.insert(mapping.content.lin);
            }
        }
        self.copy.all::<Searches>().try_for_each(|row| locate(row?.0.block).map(drop))
    }

    /// No other row has the names of extended attributes, so they cannot be looked up.
    fn count_xattrs(&self, gap: &KeyRange, affected: &mut Affected) -> Result<()> {
        for row in versions::<Inodes>(self.copy, ReadPoint::Head, lins_of(gap)) {
            let (lin, inode) = row?;
            if tree::xattr_totals(self.copy, ReadPoint::Head, lin)?.0 < inode.row.xattrs {
                affected.xattrs.insert(lin);
            }
        }
        affected.xattrs.extend(self.with_orphans(gap, |since| since == XATTRS)?);
        Ok(())
    }

    /// Returns the LINs within `gap` that have orphans in a selected content generation.
    fn with_orphans(&self, gap: &KeyRange, is_selected: fn(Revision) -> bool) -> Result<Vec<Lin>> {
        let mut lins = Vec::new();
        for row in self.copy.rows::<Orphans>(lins_of(gap)) {
            let ContentKey { lin, since } = row?.0.content;
            lins.extend(is_selected(since).then_some(lin));
        }
        Ok(lins)
    }
}

/// Widens a range of keys that begin with a LIN to whole LINs.
fn lins_of(gap: &KeyRange) -> KeyRange {
    let lin = |key: &[u8]| key.iter().copied().take(size_of::<u64>()).collect::<Vec<_>>();
    KeyRange { start: lin(&gap.start), end: gap.end.as_deref().and_then(|end| KeyRange::prefix(lin(end)).end) }
}
