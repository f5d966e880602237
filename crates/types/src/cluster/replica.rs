//! Bookkeeping for missing and freed block replicas.

use serde::{Deserialize, Serialize};

use crate::{BlockId, NodeId, PgId, Revision};

/// A block that is missing from one of its replica nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnderReplicatedBlock {
    /// The placement group.
    pub pg: PgId,
    /// The block.
    pub block: BlockId,
    /// The node that lacks the block.
    pub node: NodeId,
}

/// A replica of a block that is no longer referenced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FreedReplica {
    /// The tick at which the block was freed and its quarantine began.
    pub since: u64,
    /// The block.
    pub block: BlockId,
}

/// An idempotent update to the set of missing replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaOperation {
    /// Records that a node has stored blocks that it was missing. Blocks freed in the meantime are ignored. Returns
    /// [`crate::Outcome::Done`].
    Repaired {
        /// The node.
        node: NodeId,
        /// The blocks.
        blocks: Vec<BlockId>,
    },
    /// Records that a node cannot read its replicas of these blocks. Unreferenced blocks, and blocks of placement
    /// groups to which the node does not belong, are ignored. Returns [`crate::Outcome::Done`].
    Lost {
        /// The node.
        node: NodeId,
        /// The blocks.
        blocks: Vec<BlockId>,
    },
    /// Advances the backfill of reassigned replicas: marks a batch of blocks as missing on the new nodes and, once all
    /// are marked, activates the replicas that lack none. Returns [`crate::Outcome::Remaining`] with the number of
    /// replicas still backfilling.
    Backfill {
        /// The revision of the reassignment.
        since: Revision,
        /// The number of blocks to scan, at most 10,000.
        blocks_max: u32,
    },
}
