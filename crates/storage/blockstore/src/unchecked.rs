//! Remembers which blocks may be garbage, so that orphan collection need not list the whole volume
//! (docs/protocols/storage-data.md#orphans).
//!
//! A block is *unchecked* once it has been written, or its removal has failed. The set is in memory, so all blocks are
//! unchecked after the volume is opened or recovered.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use types::{BlockId, PgId, SessionId};

use crate::Result;
use crate::store::BlockStore;

/// A range spans at most this many sequence numbers, which bounds the blocks that it includes needlessly.
const RANGE_LENGTH_MAX: u64 = 1024;
/// Bounds a set to a few MiB of memory.
const RANGES_MAX: usize = 65_536;
pub(crate) const ALL: RangeInclusive<BlockId> =
    BlockId { session: SessionId(0), sequence: 0 }..=BlockId { session: SessionId(u64::MAX), sequence: u64::MAX };

/// A superset of the block IDs that were added to it. It includes all IDs once it would be too large.
#[derive(Debug, Default)]
pub struct BlockRanges {
    /// The first and last ID, by session and multiple of [`RANGE_LENGTH_MAX`].
    ranges: BTreeMap<(SessionId, u64), (BlockId, BlockId)>,
    is_all: bool,
}

/// Some of the blocks of a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selection {
    /// The blocks with these IDs, including bad ones.
    Range(RangeInclusive<BlockId>),
    /// The intact blocks that were written for a placement group.
    Group(PgId),
}

impl BlockRanges {
    /// The most blocks in one of the ranges of a set that does not have all IDs.
    pub const RANGE_BLOCKS_MAX: usize = RANGE_LENGTH_MAX as usize;

    /// Returns the set of all IDs.
    pub const fn all() -> Self {
        Self { ranges: BTreeMap::new(), is_all: true }
    }

    /// Returns whether the set has all IDs.
    pub const fn is_all(&self) -> bool {
        self.is_all
    }

    /// Adds all IDs of another set.
    pub fn merge(&mut self, other: Self) {
        if other.is_all {
            *self = Self::all();
        }
        self.extend(other.ranges.into_values().flat_map(<[BlockId; 2]>::from));
    }

    /// Returns the set as disjoint ranges, in order.
    pub fn selections(&self) -> impl Iterator<Item = Selection> {
        let ranges = self.ranges.values().map(|&(first, last)| first..=last);
        ranges.chain(self.is_all.then_some(ALL)).map(Selection::Range)
    }
}

impl Extend<BlockId> for BlockRanges {
    fn extend<T: IntoIterator<Item = BlockId>>(&mut self, ids: T) {
        for id in ids {
            if self.is_all {
                return;
            }
            let (first, last) = self.ranges.entry((id.session, id.sequence / RANGE_LENGTH_MAX)).or_insert((id, id));
            *first = id.min(*first);
            *last = id.max(*last);
            if self.ranges.len() > RANGES_MAX {
                *self = Self::all();
            }
        }
    }
}

impl BlockStore {
    /// Lists up to `limit` of the selected blocks after `after`, in order.
    pub async fn select(&self, selection: Selection, after: Option<BlockId>, limit: usize) -> Result<Vec<BlockId>> {
        let ids = match selection {
            Selection::Range(range) => self.read(move |reader| reader.index.ids_within(&range, after, limit)).await?,
            Selection::Group(pg) => self.ids(pg, after, limit).await?,
        };
        self.inner.metrics.listed_blocks.inc_by(ids.len() as u64);
        Ok(ids)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(session: u64, sequence: u64) -> BlockId {
        BlockId { session: SessionId(session), sequence }
    }

    #[test]
    fn distant_blocks_have_their_own_ranges() {
        let mut ranges = BlockRanges::default();
        ranges.extend([id(1, 9), id(2, 9), id(1, 5000)]);
        let mut more = BlockRanges::default();
        more.extend([id(1, 3), id(1, 20)]);
        ranges.merge(more);
        let expected = [id(1, 3)..=id(1, 20), id(1, 5000)..=id(1, 5000), id(2, 9)..=id(2, 9)];
        assert_eq!(Vec::from_iter(ranges.selections()), expected.map(Selection::Range));
    }

    #[test]
    fn too_many_ranges_become_all_blocks() {
        let mut ranges = BlockRanges::default();
        ranges.extend((0..RANGES_MAX as u64 + 2).map(|session| id(session, 1)));
        assert_eq!(Vec::from_iter(ranges.selections()), [Selection::Range(ALL)]);
    }
}
