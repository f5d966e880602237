//! Block locations, and the blocks that are tiered.

use std::collections::{BTreeMap, BTreeSet};

use types::{BlockId, BlockLocation, CloudCopy, Lin, PublishedExtent, SiteId, TieredUsage};

use super::View;
use crate::blocks::location::location_of;
use crate::blocks::mappings::decoded;
use crate::error::{Failure, Result};
use crate::schema::keys::KeyRange;
use crate::schema::tables::{Extents, Locations, References, Table as _, Tiered, Versioned as _};
use crate::storage::{Read as _, Rows as _};

/// The extents of the head, and of the history, that one [`CandidatePage`] covers.
const PAGE_EXTENTS: usize = 20_000;

/// The files that may use certain blocks, in the head or in a snapshot.
#[derive(Debug, Default)]
pub struct CandidatePage {
    /// The files; may be empty even if more follow. Some may use no such block, or no longer exist.
    pub files: BTreeSet<Lin>,
    /// The cursor of the next page, if more may follow.
    pub next: Option<Lin>,
}

/// Tiered blocks, in the order of their IDs.
#[derive(Debug)]
pub struct TieredPage {
    /// The blocks; may be empty even if more follow.
    pub blocks: Vec<(BlockId, CloudCopy)>,
    /// The cursor of the next page, if more may follow.
    pub next: Option<BlockId>,
}

impl View {
    /// Returns the location of a block that extents name, or `None` if it is dead or unpublished.
    pub fn block_location(&self, block: BlockId) -> Result<Option<BlockLocation>> {
        location_of(&*self.rows, block)
    }

    /// Returns the next page of files after `after` that may use a block whose location `is_wanted`.
    pub fn files_with_blocks(
        &self,
        after: Option<Lin>,
        is_wanted: impl Fn(&BlockLocation) -> Result<bool>,
    ) -> Result<CandidatePage> {
        let range = KeyRange::all().after_cursor(after);
        let mut files = BTreeSet::new();
        let mut next: Option<Lin> = None;
        for family in [Extents::FAMILY, Extents::HISTORY] {
            let extents = self.rows.scan(family, range.clone()).filter_map(|pair| decoded(family, pair).transpose());
            for (index, extent) in extents.enumerate() {
                let mapping = extent?.mapping;
                let lin = mapping.content.lin;
                if next.is_some_and(|last| lin > last) {
                    break;
                }
                if index == PAGE_EXTENTS {
                    // Its remaining extents are not read, so it is a candidate.
                    files.insert(lin);
                    next = Some(lin);
                    break;
                }
                if let Some(location) = self.block_location(mapping.block)?
                    && is_wanted(&location)?
                {
                    files.insert(lin);
                }
            }
        }
        files.retain(|lin| next.is_none_or(|last| *lin <= last));
        Ok(CandidatePage { files, next })
    }

    /// Calls `visit` with each block extent of a file, in the order of their offsets.
    pub fn visit_extents(
        &self,
        lin: Lin,
        mut visit: impl FnMut(PublishedExtent) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut offset = 0;
        loop {
            let page = self.extents(lin, offset, PAGE_EXTENTS)?;
            let Some(last) = page.last() else { return Ok(()) };
            offset = last.extent.offset.saturating_add(last.extent.length.into());
            page.into_iter().try_for_each(&mut visit)?;
        }
    }

    /// Returns the tiered blocks among the next `limit` moved blocks after `after`.
    pub fn tiered_blocks(&self, after: Option<BlockId>, limit: usize) -> Result<TieredPage> {
        let rows = self.moved(after, limit)?;
        let next = rows.last().map(|(block, _)| *block).filter(|_| rows.len() == limit);
        let blocks = rows.iter().filter_map(|(block, location)| Some((*block, location.cloud()?.clone()))).collect();
        Ok(TieredPage { blocks, next })
    }

    /// Returns the locations of the next `limit` moved blocks after `after`.
    pub(super) fn moved(&self, after: Option<BlockId>, limit: usize) -> Result<Vec<(BlockId, BlockLocation)>> {
        self.rows.rows::<Locations>(KeyRange::all().after_cursor(after)).take(limit).collect()
    }

    /// Returns the usage of each site that has tiered blocks.
    pub fn tiered_usage(&self) -> Result<BTreeMap<SiteId, TieredUsage>> {
        self.rows.all::<Tiered>().collect()
    }

    /// Returns up to `limit` files that share a cloned block, in the head or in a snapshot; none if it was never cloned.
    pub fn files_sharing(&self, block: BlockId, limit: usize) -> Result<Vec<Lin>> {
        let rows = self.rows.rows_of::<References>(block).take(limit);
        rows.map(|row| row.map(|(mapping, _)| mapping.content.lin)).collect()
    }
}
