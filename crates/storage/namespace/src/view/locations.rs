//! Block locations, and the blocks that are tiered.

use std::collections::BTreeMap;

use types::{BlockId, BlockLocation, CloudCopy, Lin, SiteId, TieredUsage};

use super::View;
use crate::blocks::location::location_of;
use crate::error::StoreError;
use crate::schema::keys::{Key as _, KeyRange};
use crate::schema::tables::{Locations, References, Tiered};
use crate::storage::read::Read as _;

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
    pub fn block_location(&self, block: BlockId) -> Result<Option<BlockLocation>, StoreError> {
        location_of(&*self.rows, block)
    }

    /// Returns the tiered blocks among the next `limit` moved blocks after `after`.
    pub fn tiered_blocks(&self, after: Option<BlockId>, limit: usize) -> Result<TieredPage, StoreError> {
        let rows = self.list::<Locations>(KeyRange::all(), after.as_ref(), limit)?;
        let next = rows.last().map(|(block, _)| *block).filter(|_| rows.len() == limit);
        let blocks = rows.iter().filter_map(|(block, location)| Some((*block, location.cloud()?.clone()))).collect();
        Ok(TieredPage { blocks, next })
    }

    /// Returns the usage of each site that has tiered blocks.
    pub fn tiered_usage(&self) -> Result<BTreeMap<SiteId, TieredUsage>, StoreError> {
        self.rows.rows::<Tiered>(KeyRange::all()).collect()
    }

    /// Returns up to `limit` files that share a cloned block, in the head or in a snapshot; none if it was never cloned.
    pub fn files_sharing(&self, block: BlockId, limit: usize) -> Result<Vec<Lin>, StoreError> {
        let rows = self.rows.rows::<References>(KeyRange::prefix(block.encode())).take(limit);
        rows.map(|row| row.map(|(mapping, _)| mapping.content.lin)).collect()
    }
}
