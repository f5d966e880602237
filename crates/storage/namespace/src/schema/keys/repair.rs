//! Keys for repair and backfill.

use types::{BlockId, NodeId, PgId};

use super::{Field, Key, KeyRange, KeyReader, UnderReplicatedKey, composite_key};

/// A live block in the index of its placement group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct GroupBlockKey {
    pub pg: PgId,
    pub block: BlockId,
}

impl GroupBlockKey {
    /// Returns the range of a group's blocks, starting after `after`.
    pub fn range(pg: PgId, after: Option<BlockId>) -> KeyRange {
        KeyRange::prefix(pg.encode()).after_cursor(after.map(|block| Self { pg, block }))
    }
}

composite_key!(GroupBlockKey { pg, block });

/// A missing replica in a node's repair queue, most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RepairKey {
    pub node: NodeId,
    /// The number of replicas on other nodes.
    pub replicas_left: u8,
    pub pg: PgId,
    pub block: BlockId,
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

composite_key!(RepairKey { node, replicas_left, pg, block });

#[cfg(test)]
mod tests {
    use types::SessionId;

    use super::*;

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
