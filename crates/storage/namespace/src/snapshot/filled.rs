//! Lists the regions of a file in which holes were filled since a snapshot (docs/protocols/protection-backups.md#changed-ranges).
//!
//! An overwrite leaves its old extent on a deadlist, but a write into a hole has none. So it adds an entry for its region, with the
//! family of the head's extents and the birth of the content generation. The entry moves and ends like any other. It is only a
//! hint: without it, a backup compares the whole file.

use types::SnapshotId;

use crate::error::Result;
use crate::schema::family::Family;
use crate::schema::keys::{ContentKey, DeadKey, ExtentKey, Key as _};
use crate::schema::rows::Present;
use crate::schema::tables::Deadlist;
use crate::storage::Transaction;

/// The bytes of a region. The first one is never listed, so that small files cause no entries.
pub const REGION_LENGTH: u64 = 1 << 20;

impl Transaction<'_> {
    /// Notes that the operation has dropped the extent from `key` to `end`, so that writing there fills no hole.
    pub fn note_dropped(&mut self, key: ExtentKey, end: u64) -> Result<()> {
        if self.snapshot_of(key.content, end)?.is_some() {
            let known = self.dropped_ranges.entry(key).or_default();
            *known = end.max(*known);
        }
        Ok(())
    }

    /// Lists the regions of a new extent from `key` to `end`, unless it only replaces other extents.
    pub fn note_added(&mut self, key: ExtentKey, end: u64) -> Result<()> {
        let Some(snapshot) = self.snapshot_of(key.content, end)? else { return Ok(()) };
        if self.has_dropped(key, end) || !self.has_level_4()? {
            return Ok(());
        }
        for region in (key.offset / REGION_LENGTH).max(1)..end.div_ceil(REGION_LENGTH) {
            let start = ExtentKey { offset: region * REGION_LENGTH, ..key };
            let entry = DeadKey { snapshot, family: Family::Extent, key: start.encode(), birth: key.content.since };
            self.put::<Deadlist>(&entry, &Present);
        }
        Ok(())
    }

    /// Returns the newest snapshot of the cluster, if it sees `content` and `end` is beyond the first region.
    fn snapshot_of(&mut self, content: ContentKey, end: u64) -> Result<Option<SnapshotId>> {
        if end <= REGION_LENGTH {
            return Ok(None);
        }
        // Only those are the bases of backups.
        Ok(self.live_snapshots()?.of_cluster().last().copied().filter(|newest| content.since.0 <= newest.0))
    }

    /// Returns whether the extents that the operation has dropped cover a range. Nested ones can make it miss that.
    fn has_dropped(&self, mut from: ExtentKey, end: u64) -> bool {
        while from.offset < end {
            match self.dropped_ranges.range(..=from).next_back() {
                Some((start, &until)) if start.content == from.content && until > from.offset => from.offset = until,
                _ => return false,
            }
        }
        true
    }
}
