//! Checks old row versions, snapshot deadlists and the change index.
//!
//! Each dead row must be on exactly one deadlist. Probing every snapshot per row would be too slow, so rows and
//! deadlists are compared as multisets.

use std::collections::BTreeMap;

use types::{Lin, Revision, SnapshotId};

use super::set_checksum::bucket_of;
use super::{Checker, INODE_NOT_UPDATED};
use crate::error::Result;
use crate::schema::family::Family;
use crate::schema::keys::{ChangedKey, DeadKey, ExtentKey, Key as _, KeyRange};
use crate::schema::rows::{ChangedRow, Stamped};
use crate::schema::tables::{Changes, Deadlist, Inodes, Snapshots, Versioned};
use crate::snapshot::filled::REGION_LENGTH;
use crate::storage::keepers::{LiveSnapshots, RowVersion, Walks, within};
use crate::storage::{
    HISTORIES, Read as _, ReadPoint, Rows, Version, decode_key, decode_row, history_key, revision_of,
    split_history_key, version,
};

impl Checker<'_> {
    /// Checks that each change index row belongs to a live inode or is a tombstone on a deadlist.
    pub(super) fn changes(&mut self) -> Result<()> {
        for row in self.rows.all::<Changes>() {
            let (key, row) = row?;
            match self.inode_of(key, row)? {
                Some(inode) => {
                    let current = inode.row.changed == key.revision;
                    let reason = "inode points to a different change index row";
                    self.expect(current, Family::Changed, &key.encode(), reason);
                }
                None => self.dead.add(&dead_row_id(Family::Changed, &tombstone(key))),
            }
        }
        Ok(())
    }

    /// Returns the inode of a change index row. The tombstone of a LIN that has been created again has none.
    pub(super) fn inode_of(&self, key: ChangedKey, row: ChangedRow) -> Result<Option<Version<Inodes>>> {
        let inode = self.head_inode(key.lin)?;
        Ok(inode.filter(|inode| !row.is_tombstone() || inode.row.changed <= key.revision))
    }

    /// Checks that old versions are valid and do not overlap in time, and that the owning inode was updated at each
    /// birth and death.
    pub(super) fn history<T: Versioned>(
        &mut self,
        lin_of: fn(&T::Key) -> Lin,
        validate: fn(&T::Row) -> Option<&'static str>,
    ) -> Result<()> {
        let mut before: Option<(Vec<u8>, Revision)> = None;
        // The rows of one LIN are adjacent.
        let mut inode = InodeVersions::default();
        for pair in self.rows.scan(T::HISTORY, KeyRange::all()) {
            let (key, value) = pair?;
            let (head_key, birth) = split_history_key::<T>(&key)?;
            let typed = decode_key::<T::Key>(T::HISTORY, head_key)?;
            let Stamped { revision: death, row }: Version<T> = decode_row(T::HISTORY, &key, &value)?;
            let disjoint = before.is_none_or(|(before, death)| before != head_key || death <= birth);
            self.expect(disjoint && birth < death, T::HISTORY, &key, "lifetime overlaps the previous version");
            let head = version::<T>(self.rows, ReadPoint::Head, &typed)?;
            let over = head.is_none_or(|head| death <= head.revision);
            self.expect(over, T::HISTORY, &key, "lifetime overlaps the head version");
            if let Some(reason) = validate(&row) {
                self.report(T::HISTORY, &key, reason);
            }
            let lin = lin_of(&typed);
            if inode.lin != lin {
                inode = InodeVersions::of(self.rows, lin)?;
            }
            let saved = [birth, death].into_iter().all(|change| inode.was_updated_at(change, &self.live));
            self.expect(saved, T::HISTORY, &key, INODE_NOT_UPDATED);
            self.dead.add(&dead_row_id(T::HISTORY, &key));
            before = Some((head_key.to_vec(), death));
        }
        Ok(())
    }

    /// Checks that each deadlist entry names a dead row, which no newer snapshot keeps, or a filled region.
    pub(super) fn deadlist(&mut self, live: &LiveSnapshots) -> Result<()> {
        let mut walks = Walks::default();
        for row in self.rows.all::<Deadlist>() {
            let (key, _) = row?;
            let bytes = key.encode();
            let snapshot = self.rows.row::<Snapshots>(&key.snapshot)?;
            self.expect(snapshot.is_some(), Family::Deadlist, &bytes, "snapshot does not exist");
            self.expect(key.birth.0 <= key.snapshot.0, Family::Deadlist, &bytes, "row is newer than the snapshot");
            if key.family == Family::Extent {
                let start: ExtentKey = decode_key(Family::Deadlist, &key.key)?;
                let is_aligned = start.offset > 0 && start.offset.is_multiple_of(REGION_LENGTH);
                let is_region = is_aligned && start.content.since == key.birth;
                self.expect(is_region, Family::Deadlist, &bytes, "entry does not name a region of a file");
                continue;
            }
            let death = self.death(&key)?;
            self.expect(death.is_some(), Family::Deadlist, &bytes, "entry does not name a dead row");
            let outlived = death.is_none_or(|death| key.snapshot.0 < death.0);
            self.expect(outlived, Family::Deadlist, &bytes, "row died before the snapshot was taken");
            let lifetime = Revision(key.snapshot.0).next()..death.unwrap_or_default();
            let newer = if HISTORIES.contains(&key.family) {
                let row = RowVersion { family: key.family, key: &key.key, lifetime };
                Some(live.keepers(self.rows, &mut walks, &row)?)
                    .filter(|found| found.is_exact)
                    .and_then(|found| found.newest())
            } else {
                within(live.all(), &lifetime).last().copied()
            };
            if let Some(next) = newer {
                self.report(Family::Deadlist, &bytes, format!("row is also visible in newer snapshot {next}"));
            }
            // A dangling entry is already reported and must not cancel out another row.
            if death.is_some() {
                self.dead.subtract(&dead_row_id(key.family, &history_key(&key.key, key.birth)));
            }
        }
        self.dead.first_mismatch().map_or(Ok(()), |bucket| self.count_lists(bucket))
    }

    /// Returns the death revision of the row that a deadlist entry names, if it exists and is dead.
    fn death(&self, dead: &DeadKey) -> Result<Option<Revision>> {
        if dead.family == Family::Changed {
            let key: ChangedKey = decode_key(dead.family, &dead.key)?;
            let Some(row) = self.rows.row::<Changes>(&key)? else { return Ok(None) };
            let is_dead = dead.birth.0 == key.lin.0 && self.inode_of(key, row)?.is_none();
            return Ok(is_dead.then_some(key.revision));
        }
        if !HISTORIES.contains(&dead.family) {
            return Ok(None);
        }
        let row_key = history_key(&dead.key, dead.birth);
        let value = self.rows.get(dead.family, &row_key)?;
        value.map(|value| revision_of(dead.family, &row_key, &value)).transpose()
    }

    /// Reports the dead rows in one bucket that are not on exactly one deadlist.
    fn count_lists(&mut self, bucket: usize) -> Result<()> {
        let mut lists: BTreeMap<(Family, Vec<u8>), u64> = BTreeMap::new();
        for family in HISTORIES {
            for pair in self.rows.scan(family, KeyRange::all()) {
                let (key, _) = pair?;
                if bucket_of(&dead_row_id(family, &key)) == bucket {
                    lists.insert((family, key), 0);
                }
            }
        }
        for row in self.rows.all::<Changes>() {
            let (key, row) = row?;
            let dead = tombstone(key);
            if bucket_of(&dead_row_id(Family::Changed, &dead)) == bucket && self.inode_of(key, row)?.is_none() {
                lists.insert((Family::Changed, dead), 0);
            }
        }
        for row in self.rows.all::<Deadlist>() {
            let (DeadKey { family, key, birth, .. }, _) = row?;
            if let Some(count) = lists.get_mut(&(family, history_key(&key, birth))) {
                *count += 1;
            }
        }
        for ((family, dead), count) in lists.into_iter().filter(|(_, count)| *count != 1) {
            let key = match dead.split_last_chunk::<8>() {
                // Change index keys have no birth suffix.
                Some((key, _)) if family == Family::Changed => key,
                _ => &dead[..],
            };
            self.report(family, key, format!("row is on {count} deadlists, expected 1"));
        }
        Ok(())
    }
}

/// All versions of one inode: at most one per snapshot, plus the head.
#[derive(Default)]
struct InodeVersions {
    lin: Lin,
    /// Birth and death of each version, oldest first. The head has no death.
    versions: Vec<(Revision, Option<Revision>)>,
}

impl InodeVersions {
    fn of(rows: &dyn Rows, lin: Lin) -> Result<Self> {
        let mut versions = Vec::new();
        for pair in rows.scan(Inodes::HISTORY, KeyRange::of(lin)) {
            let (key, value) = pair?;
            let (_, birth) = split_history_key::<Inodes>(&key)?;
            versions.push((birth, Some(revision_of(Inodes::HISTORY, &key, &value)?)));
        }
        let head = version::<Inodes>(rows, ReadPoint::Head, &lin)?;
        versions.extend(head.map(|head| (head.revision, None)));
        Ok(Self { lin, versions })
    }

    /// Returns whether the inode was updated by the operation at `change`. If so, the next live snapshot (or the head)
    /// sees a version at least that new, or none.
    fn was_updated_at(&self, change: Revision, live: &[SnapshotId]) -> bool {
        let next = live.get(live.partition_point(|snapshot| snapshot.0 < change.0));
        let at = next.map_or(u64::MAX, |snapshot| snapshot.0);
        let born = self.versions.partition_point(|(birth, _)| birth.0 <= at);
        let last = born.checked_sub(1).and_then(|last| self.versions.get(last));
        let seen = last.filter(|(_, death)| death.is_none_or(|death| at < death.0));
        seen.is_none_or(|(birth, _)| change <= *birth)
    }
}

/// Returns a tombstone's key in deadlist form, with the LIN's creation as its birth.
fn tombstone(key: ChangedKey) -> Vec<u8> {
    history_key(&key.encode(), Revision(key.lin.0))
}

/// Returns a dead row's identity, independent of the snapshot that lists it.
fn dead_row_id(family: Family, key: &[u8]) -> Vec<u8> {
    [&[family.tag()][..], key].concat()
}
