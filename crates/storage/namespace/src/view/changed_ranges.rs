//! Finds the ranges of a file that differ between two snapshots, without reading its other extents.
//!
//! The deadlists name the extents that were replaced or removed. New extents start in their ranges, beyond the old end of
//! the file, or in a hole. Filling a hole leaves no row, so the extents in the first two places are counted, and compared
//! with the count in the inode (docs/protocols/protection-backups.md#changed-ranges).

use std::ops::Range;

use types::{Lin, Revision, SnapshotId};

use super::View;
use super::tree::live_extents;
use crate::error::{Failure, Result};
use crate::fs::truncate::Truncations;
use crate::schema::family::Family;
use crate::schema::keys::{ContentKey, ExtentKey, Key as _, KeyRange};
use crate::schema::rows::{Body, end_of};
use crate::schema::tables::{Deadlist, Extents, Snapshots};
use crate::storage::{Read as _, ReadPoint, decode_key, tree, version};

/// Maximum dead extents per file, whose ranges take 16 MiB.
const DEAD_EXTENTS_MAX: usize = 1 << 20;

impl View {
    /// Returns sorted, disjoint byte ranges such that every extent which only one of `base` and `to` sees starts in one.
    /// The cost is proportional to those extents, and to the number of snapshots in between.
    ///
    /// Returns `None` if they are not known: the file was emptied, lost over a thousand extents in one truncation, had a
    /// hole filled, or has no extents.
    ///
    /// # Errors
    /// Fails if a snapshot is missing or does not see the file, or if the store cannot be read.
    pub fn changed_ranges(
        &self,
        lin: Lin,
        base: SnapshotId,
        to: SnapshotId,
    ) -> Result<Option<Vec<Range<u64>>>, Failure> {
        let [base, to] = [self.live_snapshot(base)?.revision, self.live_snapshot(to)?.revision];
        let before = tree::file(&*self.rows, ReadPoint::At(base), lin)?;
        let now = tree::file(&*self.rows, ReadPoint::At(to), lin)?;
        let Body::Extents(since) = now.body else { return Ok(None) };
        let content = ContentKey { lin, since };
        // Orphans reach the deadlists only when they are dropped.
        if base > to || before.body != now.body || Truncations::of(&*self.rows, content)?.is_any_between(base, to) {
            return Ok(None);
        }
        let Some(mut ranges) = self.dead_ranges(content, base, to)? else { return Ok(None) };
        let dead = ranges.len();
        ranges.extend((before.size < now.size).then_some(before.size..now.size));
        let ranges = joined(ranges);
        let mut found = 0;
        for range in &ranges {
            let from = ExtentKey { content, offset: range.start };
            for row in live_extents(&*self.rows, ReadPoint::At(to), from, range.end)? {
                found += i64::from(range.contains(&row?.0.offset));
            }
        }
        let is_complete = usize::try_from(found - (now.extents - before.extents)) == Ok(dead);
        Ok(is_complete.then_some(ranges))
    }

    /// Returns the range of each extent that `base` sees and `to` does not, unless there are too many.
    fn dead_ranges(&self, content: ContentKey, base: Revision, to: Revision) -> Result<Option<Vec<Range<u64>>>> {
        let mut ranges = Vec::new();
        // This includes snapshots that are being deleted, whose entries have not all moved yet.
        for snapshot in self.rows.rows::<Snapshots>(KeyRange::all().from(&SnapshotId(base.0)).until(&SnapshotId(to.0)))
        {
            let prefix = [snapshot?.0.encode(), vec![Family::ExtentHistory.tag()], content.encode()].concat();
            for row in self.rows.rows::<Deadlist>(KeyRange::prefix(prefix)) {
                let (dead, _) = row?;
                if dead.birth > base {
                    continue;
                }
                let key: ExtentKey = decode_key(Family::Deadlist, &dead.key)?;
                let extent = version::<Extents>(&*self.rows, ReadPoint::At(base), &key)?;
                let Some(extent) = extent.filter(|_| ranges.len() < DEAD_EXTENTS_MAX) else { return Ok(None) };
                ranges.push(key.offset..end_of(key.offset, &extent.row));
            }
        }
        Ok(Some(ranges))
    }
}

/// Sorts disjoint ranges, and joins those that are adjacent.
fn joined(mut ranges: Vec<Range<u64>>) -> Vec<Range<u64>> {
    ranges.sort_unstable_by_key(|range| range.start);
    ranges.dedup_by(|next, previous| {
        let is_adjacent = previous.end == next.start;
        if is_adjacent {
            previous.end = next.end;
        }
        is_adjacent
    });
    ranges
}
