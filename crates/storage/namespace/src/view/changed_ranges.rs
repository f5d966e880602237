//! Finds the ranges of a file that differ between two snapshots, without reading its other extents.
//!
//! The deadlists name the extents that were replaced or removed, and the regions in which holes were filled. New extents
//! start in one of those, or beyond the old end of the file. They are counted, and compared with the count in the inode,
//! so that an incomplete list loses nothing (docs/protocols/protection-backups.md#changed-ranges).

use std::collections::BTreeSet;
use std::ops::Range;

use types::{Lin, Revision, SnapshotId};

use super::View;
use super::tree::live_extents;
use crate::error::{Failure, Result};
use crate::fs::truncate::Truncations;
use crate::schema::family::Family;
use crate::schema::keys::{ContentKey, DeadKey, ExtentKey, Key as _, KeyRange};
use crate::schema::rows::{Body, end_of};
use crate::schema::tables::{Deadlist, Extents, Snapshots};
use crate::snapshot::filled::REGION_LENGTH;
use crate::storage::{Read as _, ReadPoint, decode_key, tree, version};

/// Maximum dead extents per file, whose ranges take 16 MiB. The same limit applies to the extents in filled regions.
const EXTENTS_MAX: usize = 1 << 20;

impl View {
    /// Returns sorted, disjoint byte ranges such that every extent which only one of `base` and `to` sees starts in one.
    /// The cost is proportional to those extents, to the others in each MiB where a hole was filled, and to the number of snapshots in between.
    ///
    /// Returns `None` if they are not known: the file was emptied, lost over a thousand extents in one truncation,
    /// or has no extents.
    ///
    /// # Errors
    /// Fails if a snapshot is missing, covers only a directory or does not see the file, or if the store cannot be read.
    pub fn changed_ranges(
        &self,
        lin: Lin,
        base: SnapshotId,
        to: SnapshotId,
    ) -> Result<Option<Vec<Range<u64>>>, Failure> {
        let [base, to] = [self.at(base)?.revision(), self.at(to)?.revision()];
        let before = tree::file(&*self.rows, ReadPoint::at(base), lin)?;
        let now = tree::file(&*self.rows, ReadPoint::at(to), lin)?;
        let Body::Extents(since) = now.body else { return Ok(None) };
        let content = ContentKey { lin, since };
        // Orphans reach the deadlists only when they are dropped.
        if base > to || before.body != now.body || Truncations::of(&*self.rows, content)?.is_any_between(base, to) {
            return Ok(None);
        }
        let Some(mut ranges) = self.dead_ranges(content, base, to)? else { return Ok(None) };
        let dead = ranges.len();
        let Some(filled) = self.filled_ranges(content, base, to, before.size)? else { return Ok(None) };
        ranges.extend(filled);
        ranges.extend((before.size < now.size).then_some(before.size..now.size));
        let ranges = joined(ranges);
        let mut found = 0;
        for range in &ranges {
            let from = ExtentKey { content, offset: range.start };
            for row in live_extents(&*self.rows, ReadPoint::at(to), from, range.end)? {
                found += i64::from(range.contains(&row?.0.offset));
            }
        }
        let is_complete = usize::try_from(found - (now.extents - before.extents)) == Ok(dead);
        Ok(is_complete.then_some(ranges))
    }

    /// Returns the range of each extent that `base` sees and `to` does not, unless there are too many.
    fn dead_ranges(&self, content: ContentKey, base: Revision, to: Revision) -> Result<Option<Vec<Range<u64>>>> {
        let mut ranges = Vec::new();
        for list in self.deadlists(Family::ExtentHistory, content, base, to) {
            for row in self.rows.rows::<Deadlist>(list?) {
                let (dead, _) = row?;
                if dead.birth > base {
                    continue;
                }
                let key = extent_key(&dead)?;
                let extent = version::<Extents>(&*self.rows, ReadPoint::at(base), &key)?;
                let Some(extent) = extent.filter(|_| ranges.len() < EXTENTS_MAX) else { return Ok(None) };
                ranges.push(key.offset..end_of(key.offset, &extent.row));
            }
        }
        Ok(Some(ranges))
    }

    /// Returns the range of each extent that `to` sees and `base` does not, in the regions before `size` where a hole may have been
    /// filled. Returns `None` if there are too many.
    fn filled_ranges(
        &self,
        content: ContentKey,
        base: Revision,
        to: Revision,
        size: u64,
    ) -> Result<Option<Vec<Range<u64>>>> {
        let mut regions = BTreeSet::from([0]);
        for list in self.deadlists(Family::Extent, content, base, to) {
            for row in self.rows.rows::<Deadlist>(list?) {
                let offset = extent_key(&row?.0)?.offset;
                if offset >= size {
                    break;
                }
                if regions.insert(offset) && regions.len() > EXTENTS_MAX {
                    return Ok(None);
                }
            }
        }
        let mut ranges = Vec::new();
        for offset in regions {
            let end = offset.saturating_add(REGION_LENGTH);
            for row in live_extents(&*self.rows, ReadPoint::at(to), ExtentKey { content, offset }, end)? {
                let (key, extent) = row?;
                ranges.extend((extent.revision > base).then(|| key.offset..end_of(key.offset, &extent.row)));
            }
            if ranges.len() > EXTENTS_MAX {
                return Ok(None);
            }
        }
        Ok(Some(ranges))
    }

    /// Returns the keys of a file's entries of one family, on the deadlist of each snapshot from `base` to just before `to`. That
    /// includes snapshots that are being deleted, whose entries have not all moved yet.
    fn deadlists(
        &self,
        family: Family,
        content: ContentKey,
        base: Revision,
        to: Revision,
    ) -> impl Iterator<Item = Result<KeyRange>> {
        let between = KeyRange::all().from(&SnapshotId(base.0)).until(&SnapshotId(to.0));
        let keys = move |id: SnapshotId| KeyRange::prefix([id.encode(), vec![family.tag()], content.encode()].concat());
        self.rows.rows::<Snapshots>(between).map(move |row| row.map(|(id, _)| keys(id)))
    }
}

fn extent_key(entry: &DeadKey) -> Result<ExtentKey> {
    decode_key(Family::Deadlist, &entry.key)
}

/// Sorts ranges, and joins those that touch or overlap.
fn joined(mut ranges: Vec<Range<u64>>) -> Vec<Range<u64>> {
    ranges.sort_unstable_by_key(|range| range.start);
    ranges.dedup_by(|next, previous| {
        let touches = previous.end >= next.start;
        if touches {
            previous.end = previous.end.max(next.end);
        }
        touches
    });
    ranges
}
