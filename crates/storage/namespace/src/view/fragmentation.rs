//! What the defragmenter reads, and what others need to know of it (docs/protocols/storage-data.md#defragmentation).

use std::ops::Range;

use types::{BLOCK_LENGTH_MAX, BlockId, FileExtent, Lin, Record as _, Revision};

use super::View;
use super::tree::live_extents;
use crate::error::{Failure, Result, unless_rejected};
use crate::fs::fragmentation::{FragmentedRegion, WINDOW_LENGTH};
use crate::schema::keys::{ContentKey, ExtentKey, KeyRange, RecordKey};
use crate::schema::rows::Body;
use crate::schema::tables::{Inodes, Records, References, TailLengths};
use crate::storage::write_feed::RecentWrites;
use crate::storage::{Direction, Read as _, Rows as _, tree, version};

/// Bounds a listing to 64 MiB of memory. A region of 4 KiB extents has half this weight.
const LISTED_WEIGHT_MAX: usize = 1 << 18;

/// The extents that overlap a range of a file.
#[derive(Debug, Default)]
pub struct RangeExtents {
    /// The extents and tails, unclipped and in order.
    pub extents: Vec<FileExtent>,
    /// The offset of the first one that was left out, if there are too many.
    pub next: Option<u64>,
}

impl View {
    /// Returns the windows that this node has seen written since the last call, up to the revision of this view. Does not block.
    pub fn take_writes(&self) -> RecentWrites {
        self.rows.caches().map(|caches| caches.writes.take_through(self.revision())).unwrap_or_default()
    }

    /// Returns the extents that overlap a range of a file.
    pub fn extents_in(&self, lin: Lin, range: Range<u64>) -> Result<RangeExtents, Failure> {
        let mut found = RangeExtents::default();
        let inode = tree::file(&*self.rows, self.point, lin)?;
        let Body::Extents(since) = inode.body else { return Ok(found) };
        if range.start >= inode.size {
            return Ok(found);
        }
        let from = ExtentKey { content: ContentKey { lin, since }, offset: range.start };
        let mut weight = 0;
        for row in live_extents(&*self.rows, self.point, from, range.end.min(inode.size))? {
            let (key, version) = row?;
            weight += version.row.weight();
            if weight > LISTED_WEIGHT_MAX {
                found.next = Some(key.offset);
                break;
            }
            found.extents.push(version.row.at(key.offset));
        }
        Ok(found)
    }

    /// Returns the bytes of a file's tails at the head.
    pub fn tail_length(&self, lin: Lin) -> Result<u64, Failure> {
        let Body::Extents(since) = tree::file(&*self.rows, self.point, lin)?.body else { return Ok(0) };
        Ok(self.rows.row::<TailLengths>(&ContentKey { lin, since })?.unwrap_or(0))
    }

    /// Returns the bytes of a file that the defragmenter may still rewrite.
    pub fn rewrite_budget(&self, lin: Lin) -> Result<u64, Failure> {
        Ok(tree::file(&*self.rows, self.point, lin)?.rewrite_budget)
    }

    /// Returns whether a block that a range of a file uses is shared with another file, or a distant part of the same.
    pub fn is_used_beyond(&self, block: BlockId, lin: Lin, range: &Range<u64>) -> Result<bool> {
        let starts = range.start..=range.end.saturating_add(BLOCK_LENGTH_MAX.into());
        // A block's mappings are sorted by file and offset, so the first and the last tell.
        for direction in [Direction::Forward, Direction::Reverse] {
            let outermost = self.rows.walk_rows::<References>(KeyRange::of(block), direction).next().transpose()?;
            let Some((mapping, _)) = outermost else { break };
            if mapping.content.lin != lin || !starts.contains(&mapping.start) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether the defragmenter is likely to replace blocks of a file soon, so that other work on them would be wasted.
    pub fn awaits_defragmentation(&self, lin: Lin) -> Result<bool> {
        let inode = version::<Inodes>(&*self.rows, self.point, &lin)?;
        if inode.is_none_or(|inode| inode.row.rewrite_budget < WINDOW_LENGTH) || self.is_recovering()? {
            return Ok(false);
        }
        let regions = RecordKey::range(FragmentedRegion::KIND, &format!("{lin}/"));
        Ok(self.rows.rows::<Records>(regions).next().transpose()?.is_some())
    }

    /// Returns the revision of an inode's last change other than a rewrite, or `None` if it does not exist.
    pub fn last_modification(&self, lin: Lin) -> Result<Option<Revision>> {
        let inode = unless_rejected(tree::inode(&*self.rows, self.point, lin))?;
        Ok(inode.map(|inode| inode.row.rewritten_from.unwrap_or(inode.revision)))
    }

    /// Returns whether an inode exists, and at most rewrites have changed it after a revision.
    pub fn is_unmodified_since(&self, lin: Lin, revision: Revision) -> Result<bool> {
        Ok(self.last_modification(lin)?.is_some_and(|modified| modified <= revision))
    }
}
