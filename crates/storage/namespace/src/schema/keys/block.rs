//! The keys of block mappings, repair and backfill.

use std::ops::Range;

use types::{BLOCK_LENGTH_MAX, BlockId, NodeId, PgId};

use super::{ContentKey, ExtentKey, Field, KeyRange, KeyReader, UnderReplicatedKey, composite_key, composite_keys};
use crate::schema::rows::BlockExtentRow;

composite_keys! {
    /// A mapping of a block into a file.
    #[derive(Copy)]
    pub struct MappingKey {
        pub block: BlockId,
        pub content: ContentKey,
        /// The file offset of the block's first byte plus `BLOCK_LENGTH_MAX`. The bias keeps it non-negative when a file
        /// starts with the end of a block.
        pub start: u64,
    }

    /// A live block in the index of its placement group.
    #[derive(Copy)]
    pub struct GroupBlockKey {
        pub pg: PgId,
        pub block: BlockId,
    }

    /// A missing replica in a node's repair queue, most urgent first.
    #[derive(Copy)]
    pub struct RepairKey {
        pub node: NodeId,
        /// The number of replicas on other nodes.
        pub replicas_left: u8,
        pub pg: PgId,
        pub block: BlockId,
    }
}

impl MappingKey {
    /// Returns the mapping that an extent uses.
    pub fn of(key: ExtentKey, row: &BlockExtentRow) -> Self {
        let start = key.offset.saturating_add(u64::from(BLOCK_LENGTH_MAX.saturating_sub(row.block_offset)));
        Self { block: row.block, content: key.content, start }
    }

    /// Returns the key range of all extents that can use this mapping.
    pub fn range(&self, block_length: u32) -> KeyRange {
        self.range_of_part(0..block_length)
    }

    /// Returns the key range of the extents that can use this mapping for some of the block's bytes.
    pub fn range_of_part(&self, part: Range<u32>) -> KeyRange {
        let key = |block_offset: u32| {
            let offset = self.start.saturating_add(block_offset.into()).saturating_sub(BLOCK_LENGTH_MAX.into());
            ExtentKey { content: self.content, offset }
        };
        KeyRange::of(self.content).from(&key(part.start)).until(&key(part.end))
    }
}

impl GroupBlockKey {
    /// Returns the range of a group's blocks, starting after `after`.
    pub fn range(pg: PgId, after: Option<BlockId>) -> KeyRange {
        KeyRange::of(pg).after_cursor(after.map(|block| Self { pg, block }))
    }
}

impl RepairKey {
    /// Returns the key in the by-block index.
    pub const fn reversed(self) -> UnderReplicatedKey {
        UnderReplicatedKey { pg: self.pg, block: self.block, node: self.node }
    }
}

/// Returns the key prefix of a node's repairs in one group with a given number of replicas left.
pub fn repair_prefix(node: NodeId, replicas_left: u8, pg: PgId) -> Vec<u8> {
    [&node.0.to_be_bytes()[..], &[replicas_left], &pg.0.to_be_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use types::{Digest, Lin, PgId, Revision, SessionId};

    use super::*;
    use crate::schema::keys::Key as _;

    const LENGTH: u32 = 100;

    fn extent(offset: u64, block_offset: u32) -> (ExtentKey, BlockExtentRow) {
        let block = BlockId { session: SessionId(2), sequence: 3 };
        let digest = Digest::default();
        let pg = PgId(1);
        let block_born = Revision(3);
        let row = BlockExtentRow { length: 10, block, block_offset, block_length: LENGTH, digest, pg, block_born };
        (ExtentKey { content: ContentKey { lin: Lin(5), since: Revision(6) }, offset }, row)
    }

    #[test]
    fn mapping_key_round_trips() {
        let (key, row) = extent(0, 40);
        let mapping = MappingKey::of(key, &row);
        assert_eq!(MappingKey::decode(&mapping.encode()), Some(mapping));
        assert_eq!(MappingKey::decode(&mapping.encode()[1..]), None);
    }

    #[test]
    fn extents_with_same_block_origin_share_mapping() {
        let mapping = |offset, block_offset| {
            let (key, row) = extent(offset, block_offset);
            MappingKey::of(key, &row)
        };
        assert_eq!(mapping(1000, 0), mapping(1070, 70));
        assert_ne!(mapping(1000, 0), mapping(1001, 0));
        assert_ne!(mapping(0, 0), mapping(0, 1), "a block may start before the file");
        assert_ne!(mapping(1000, 0).content.since, Revision(7));
    }

    #[test]
    fn range_covers_exactly_the_block() {
        for (offset, block_offset) in [(1000, 0), (1090, 90), (0, 40), (59, 99), (u64::MAX >> 1, 0)] {
            let (key, row) = extent(offset, block_offset);
            let range = MappingKey::of(key, &row).range(LENGTH);
            let contains = |offset| {
                let key = ExtentKey { offset, ..key }.encode();
                key >= range.start && range.end.as_ref().is_some_and(|end| key < *end)
            };
            assert!(contains(offset), "{offset} {block_offset}");
            let last = offset + u64::from(LENGTH - 1 - block_offset);
            assert!(contains(last) && !contains(last + 1), "{offset} {block_offset}");
            if let Some(start) = offset.checked_sub(block_offset.into()) {
                assert!(contains(start) && start.checked_sub(1).is_none_or(|before| !contains(before)));
            }
        }
    }

    #[test]
    fn keys_sort_by_fewest_replicas_and_round_trip() {
        let block = |sequence| BlockId { session: SessionId(7), sequence };
        let key =
            |replicas_left, sequence| RepairKey { node: NodeId(3), replicas_left, pg: PgId(9), block: block(sequence) };
        assert!(key(1, 5).encode() < key(2, 4).encode());
        assert_eq!(RepairKey::decode(&key(1, 5).encode()), Some(key(1, 5)));
        assert_eq!(RepairKey::decode(&key(1, 5).encode()[1..]), None);
    }
}
