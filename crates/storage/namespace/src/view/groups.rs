//! The search for the blocks of some placement groups (docs/protocols/storage-data.md#oversized-groups).
//!
//! A group's own index has the IDs under which volumes store its blocks. A block that has moved there is relocated by another ID,
//! which only its extents name. So the search reads all extents.

use std::collections::BTreeSet;

use types::{BlockId, BlockLocation, Digest, PgId};

use super::View;
use crate::blocks::mappings::{Use, decoded};
use crate::error::Result;
use crate::schema::family::Family;
use crate::schema::keys::{KeyRange, next_key};
use crate::storage::{Pair, Rows as _};

/// The rows that one page reads.
const PAGE_ROWS: usize = 1024;

/// A live block in a placement group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlacedBlock {
    /// The block, as its extents name it.
    pub block: BlockId,
    /// Its digest.
    pub digest: Digest,
    /// Its placement group.
    pub pg: PgId,
    /// The bytes that each member holds, before compression.
    pub bytes: u32,
}

/// The position of a search of the head and then the history, in the order in which the files were created. It is valid across
/// views.
#[derive(Clone, Debug)]
pub struct GroupSearch {
    family: Family,
    range: KeyRange,
}

impl Default for GroupSearch {
    fn default() -> Self {
        Self { family: Family::Extent, range: KeyRange::all() }
    }
}

impl View {
    /// Returns the blocks of `groups` in the next page of a search, possibly repeated, and the rest of the search.
    pub fn blocks_in(
        &self,
        groups: &BTreeSet<PgId>,
        search: GroupSearch,
    ) -> Result<(Vec<PlacedBlock>, Option<GroupSearch>)> {
        let GroupSearch { family, range } = search;
        let page: Vec<Pair> = self.rows.scan(family, range).take(PAGE_ROWS).collect::<Result<_, _>>()?;
        let rest = match page.get(PAGE_ROWS - 1) {
            Some((last, _)) => Some(GroupSearch { family, range: KeyRange { start: next_key(last), end: None } }),
            None if family == Family::Extent => {
                Some(GroupSearch { family: Family::ExtentHistory, range: KeyRange::all() })
            }
            None => None,
        };
        let mut found = Vec::new();
        for pair in page {
            if let Some(Use { row, .. }) = decoded(family, Ok(pair))?
                && let Some(BlockLocation::Replicas { pg, id }) = self.block_location(row.block)?
                && groups.contains(&pg)
                && let Some(bytes) = self.block_length(pg, id)?
            {
                found.push(PlacedBlock { block: row.block, digest: row.digest, pg, bytes });
            }
        }
        Ok((found, rest))
    }
}
