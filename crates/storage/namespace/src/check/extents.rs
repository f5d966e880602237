//! Checks extent bounds and overlap.

use types::BLOCK_LENGTH_MAX;

use super::{Checker, INODE_NOT_UPDATED};
use crate::error::Result;
use crate::fs::tails::ROW_LENGTH_MAX;
use crate::fs::truncate::Truncations;
use crate::schema::family::Family;
use crate::schema::keys::{ContentKey, Key as _, KeyRange};
use crate::schema::rows::{Allocation, Body, ExtentRow, end_of};
use crate::schema::tables::{Extents, Inodes, Orphans, TailLengths};
use crate::storage::{Read as _, ReadPoint, Rows, Version, count, version, versions};

/// State cached while scanning the extents of one content generation.
struct ContentState {
    content: ContentKey,
    truncations: Truncations,
    /// The inode, if this is its current content.
    inode: Option<Version<Inodes>>,
    /// The total length of the tails so far.
    tail_length: u64,
    /// The totals of the extents so far.
    allocation: Allocation,
}

impl ContentState {
    fn of(rows: &dyn Rows, content: ContentKey) -> Result<Self> {
        let inode = version::<Inodes>(rows, ReadPoint::Head, &content.lin)?;
        let inode = inode.filter(|inode| inode.row.body == Body::Extents(content.since));
        Ok(Self {
            content,
            truncations: Truncations::of(rows, content)?,
            inode,
            tail_length: 0,
            allocation: Allocation::default(),
        })
    }
}

impl Checker<'_> {
    /// Checks that extents lie within their file and do not overlap, and that any extent without a file is an orphan.
    pub(super) fn extents(&mut self) -> Result<()> {
        let mut before: Option<(ContentState, u64)> = None;
        for row in versions::<Extents>(self.rows, ReadPoint::Head, KeyRange::all()) {
            let (key, extent) = row?;
            let bytes = key.encode();
            let end = end_of(key.offset, &extent.row);
            if let Some((finished, _)) = before.take_if(|(state, _)| state.content != key.content) {
                self.totals(&finished)?;
            }
            let (mut state, reached) = match before {
                Some(before) => before,
                None => (ContentState::of(self.rows, key.content)?, 0),
            };
            if let ExtentRow::Tail(_) = extent.row {
                state.tail_length += extent.row.length();
            }
            state.allocation.add(&extent.row);
            match &state.inode {
                _ if state.truncations.death(key.offset, extent.revision).is_some() => {}
                Some(inode) => {
                    let reason = "extent reaches past the end of the file";
                    self.expect(end <= inode.row.size, Family::Extent, &bytes, reason);
                    self.expect(extent.revision <= inode.revision, Family::Extent, &bytes, INODE_NOT_UPDATED);
                }
                None => self.report(Family::Extent, &bytes, "extent belongs to no file and is not an orphan"),
            }
            self.expect(reached <= key.offset, Family::Extent, &bytes, "extent overlaps its predecessor");
            if let Some(reason) = validate(&extent.row) {
                self.report(Family::Extent, &bytes, reason);
            }
            before = Some((state, end));
        }
        if let Some((finished, _)) = before {
            self.totals(&finished)?;
        }
        self.tail_lengths_have_extents()?;
        let orphans = count(self.rows.all::<Orphans>())?;
        self.expect_count("orphan ranges", orphans, self.progress.orphans);
        Ok(())
    }

    fn totals(&mut self, state: &ContentState) -> Result<()> {
        let found = state.allocation;
        if let Some(counted) = state.inode.as_ref().and_then(|inode| inode.row.allocation) {
            let is_covered = counted.bytes >= found.bytes && counted.extents >= found.extents;
            self.expect(is_covered, Family::Inode, &state.content.lin.encode(), "allocation is less than the extents");
        }
        let counted = self.rows.row::<TailLengths>(&state.content)?.unwrap_or(0);
        if counted != state.tail_length {
            let reason = format!("found {} bytes of tails, counter says {counted}", state.tail_length);
            self.report(Family::TailLength, &state.content.encode(), reason);
        }
        Ok(())
    }

    fn tail_lengths_have_extents(&mut self) -> Result<()> {
        let rows = self.rows;
        for row in rows.all::<TailLengths>() {
            let key = row?.0.encode();
            let has_extents = rows.scan(Family::Extent, KeyRange::prefix(key.clone())).next().transpose()?.is_some();
            self.expect(has_extents, Family::TailLength, &key, "content has no extents");
        }
        Ok(())
    }
}

/// Returns the error, if any, in a single extent: it must fit its block, or the row limit if it is a tail.
pub(super) fn validate(extent_row: &ExtentRow) -> Option<&'static str> {
    match extent_row {
        ExtentRow::Block(row) => {
            let end = u64::from(row.block_offset) + u64::from(row.length);
            let fits = row.length > 0 && end <= u64::from(row.block_length) && row.block_length <= BLOCK_LENGTH_MAX;
            (!fits).then_some("extent does not fit its block")
        }
        ExtentRow::Tail(tail) => {
            let fits = (1..=ROW_LENGTH_MAX).contains(&tail.len());
            (!fits).then_some("tail is empty or exceeds the row limit")
        }
    }
}
