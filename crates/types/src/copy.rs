//! What nodes tell of their copies of blocks.

use serde::{Deserialize, Serialize};

use crate::{BlockId, NodeId, PgId, Revision};

/// A copy that a holder should have and lacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShortCopy {
    /// The placement group.
    pub pg: PgId,
    /// The block.
    pub block: BlockId,
    /// Who lacks it.
    pub holder: NodeId,
}

/// A copy of a block that nothing uses any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FreedCopy {
    /// The count of ticks when the block was freed, from which its quarantine runs.
    pub since: u64,
    /// The block.
    pub block: BlockId,
}

/// A change of what is known of copies. To say the same again does no harm.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyOperation {
    /// A node has blocks on its disk that it lacked (rule P12). Those that were freed meanwhile are passed over. Gives
    /// [`crate::Outcome::Done`].
    Made {
        /// The node.
        node: NodeId,
        /// The blocks.
        blocks: Vec<BlockId>,
    },
    /// A node cannot read its copies of blocks (rule P16), and lacks them from now on. Those that are not in use, and
    /// those of groups in which it has no replica, are passed over. Gives [`crate::Outcome::Done`].
    Lost {
        /// The node.
        node: NodeId,
        /// The blocks.
        blocks: Vec<BlockId>,
    },
    /// Goes on with the replicas that an operation gave to other nodes (rule P13): notes some of the copies that they
    /// lack, and once all are noted, makes those replicas full that lack none. Gives [`crate::Outcome::Remaining`]: how
    /// many are not.
    Join {
        /// The operation.
        since: Revision,
        /// How many blocks are looked at, at most 10⁴.
        blocks_max: u32,
    },
}
