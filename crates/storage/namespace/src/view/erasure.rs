//! The search for blocks to convert to shards, and back (docs/protocols/storage-data.md#erasure-coding).

use std::collections::BTreeMap;

use types::{BlockId, BlockLocation, Digest, ErasurePolicy, Lin, PgId, PoolId};

use super::View;
use crate::blocks::mappings::{Use, decoded};
use crate::error::Result;
use crate::schema::family::Family;
use crate::schema::keys::{KeyRange, next_key};
use crate::schema::rows::BlockExtentRow;
use crate::schema::tables::Pgs;
use crate::storage::{Read as _, Rows as _};

/// The rows that one page reads.
const PAGE_ROWS: usize = 1024;

/// A large, replicated block in a pool with erasure coding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UncodedBlock {
    /// A file that uses it.
    pub lin: Lin,
    /// The block, as its extents name it.
    pub block: BlockId,
    /// Its digest.
    pub digest: Digest,
    /// Its uncompressed length, in bytes.
    pub length: u32,
    /// Its placement group.
    pub pg: PgId,
    /// Its pool.
    pub pool: PoolId,
    /// That pool's setting.
    pub policy: ErasurePolicy,
}

/// The position of a search of the extents at the head. It is valid across views.
#[derive(Clone, Debug)]
pub struct ExtentSearch(KeyRange);

impl ExtentSearch {
    /// Starts a search of one file, or of all.
    pub fn new(lin: Option<Lin>) -> Self {
        Self(lin.map_or_else(KeyRange::all, KeyRange::of))
    }
}

/// Blocks that have moved to some placement groups.
#[derive(Debug, Default)]
pub struct MovedPage {
    /// Each block as its extents name it, with its group and the bytes that each member holds, before compression.
    pub blocks: Vec<(BlockId, PgId, u32)>,
    /// The cursor of the next page, if more may follow.
    pub next: Option<BlockId>,
}

impl View {
    /// Returns the uncoded blocks in the next page of a search, possibly repeated, and the rest of the search.
    pub fn uncoded_blocks(&self, search: ExtentSearch) -> Result<(Vec<UncodedBlock>, Option<ExtentSearch>)> {
        let policies: BTreeMap<_, _> =
            self.pools()?.into_iter().filter_map(|pool| Some((pool.id, pool.erasure?))).collect();
        if policies.is_empty() {
            return Ok((Vec::new(), None));
        }
        let ExtentSearch(range) = search;
        let page: Vec<_> = self.rows.scan(Family::Extent, range.clone()).take(PAGE_ROWS).collect::<Result<_, _>>()?;
        let rest = page.get(PAGE_ROWS - 1).map(|(last, _)| ExtentSearch(KeyRange { start: next_key(last), ..range }));
        let mut found = Vec::new();
        for pair in page {
            if let Some(Use { mapping, row, .. }) = decoded(Family::Extent, Ok(pair))?
                && row.block_length >= ErasurePolicy::BLOCK_LENGTH_MIN
                && let Some(pg) = self.block_location(row.block)?.and_then(|location| location.pg())
                && let Some(group) = self.rows.row::<Pgs>(&pg)?
                && let Some(&policy) = policies.get(&group.pool)
            {
                let BlockExtentRow { block, digest, block_length: length, .. } = row;
                let lin = mapping.content.lin;
                found.push(UncodedBlock { lin, block, digest, length, pg, pool: group.pool, policy });
            }
        }
        Ok((found, rest))
    }

    /// Returns the blocks in the groups that `is_wanted` selects, among the next page of moved blocks after `after`.
    pub fn moved_blocks(&self, after: Option<BlockId>, is_wanted: impl Fn(PgId) -> bool) -> Result<MovedPage> {
        let rows = self.moved(after, PAGE_ROWS)?;
        let mut page = MovedPage { blocks: Vec::new(), next: rows.get(PAGE_ROWS - 1).map(|(block, _)| *block) };
        for (block, location) in rows {
            if let BlockLocation::Replicas { pg, id } = location
                && is_wanted(pg)
            {
                page.blocks.push((block, pg, self.block_length(pg, id)?.unwrap_or_default()));
            }
        }
        Ok(page)
    }
}
