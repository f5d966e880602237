//! Bookkeeping for missing and freed block replicas.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{BlockId, NodeId, PgId, PlacementGroup, VolumeId};

/// A replica of a block that is no longer referenced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FreedReplica {
    /// The tick at which the block was freed and its quarantine began, at least 1; or [`Self::NO_QUARANTINE`].
    pub since: u64,
    /// The ID of the replica or shard on the volume.
    pub block: BlockId,
}

impl FreedReplica {
    /// The `since` of a replica that is deleted at once. Such replicas come first in a node's queue.
    pub const NO_QUARANTINE: u64 = 0;
}

/// An idempotent update to the set of missing replicas. Blocks are named as on the volumes, so a shard by its own ID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "a field without a comment is what its name says")]
pub enum ReplicaOperation {
    /// Records that a node has stored blocks that it was missing. Blocks that have been freed or assigned to another
    /// volume in the meantime are ignored. Returns [`crate::Outcome::Done`].
    Repaired {
        node: NodeId,
        /// The volume that stores them.
        volume: VolumeId,
        blocks: Vec<BlockId>,
    },
    /// Records that a node cannot read its replicas of these blocks. Unreferenced blocks, and blocks of placement
    /// groups to which the node does not belong, are ignored. Returns [`crate::Outcome::Done`].
    Lost { node: NodeId, blocks: Vec<BlockId> },
    /// Advances backfills: marks a batch of blocks as missing on the new replicas and, once all are marked, activates the
    /// replicas that lack none. Also removes the rows of former members. Returns [`crate::Outcome::Remaining`] with the
    /// number of unfinished backfills in these groups.
    Backfill {
        /// The placement groups, at most 1,024.
        groups: Vec<PgId>,
        /// The number of blocks to scan, at most 10,000.
        blocks_max: u32,
    },
    /// Advances the pass that copies digests from the extents into the rows of older blocks. Only older logs have it. Returns
    /// [`crate::Outcome::Remaining`] with 0 once the pass is complete, and with 1 before.
    CopyDigests {
        /// The number of extents to read, at most 10,000.
        extents_max: u32,
    },
}

/// A number of blocks and their total length before compression.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockCount {
    /// The number of blocks.
    pub blocks: u64,
    /// Their length in bytes.
    pub bytes: u64,
}

impl BlockCount {
    /// Counts a block of `length` bytes.
    pub fn insert(&mut self, length: u32) {
        *self = Self { blocks: self.blocks + 1, bytes: self.bytes + u64::from(length) };
    }

    /// Stops counting a block of `length` bytes.
    pub fn remove(&mut self, length: u32) {
        *self = Self { blocks: self.blocks.saturating_sub(1), bytes: self.bytes.saturating_sub(length.into()) };
    }
}

/// What a placement group holds, and what its replicas lack.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupUsage {
    /// Its live blocks. In a coded group, their lengths are divided by the number of data shards.
    pub live: BlockCount,
    /// Its blocks in the repair queue of each node that has any.
    pub missing: BTreeMap<NodeId, BlockCount>,
    /// The progress of each replica that is not active.
    pub backfills: BTreeMap<NodeId, Backfill>,
}

impl GroupUsage {
    /// Returns whether a member of the group has every block.
    pub fn is_complete(&self, node: NodeId) -> bool {
        !self.missing.contains_key(&node) && !self.backfills.contains_key(&node)
    }

    /// Returns whether a node has finished its backfill.
    pub fn can_activate(&self, node: NodeId) -> bool {
        let is_scanned = self.backfills.get(&node).is_some_and(|backfill| backfill.scan == BackfillScan::Complete);
        is_scanned && !self.missing.contains_key(&node)
    }

    /// Returns the bytes that a member of the group lacks; an estimate while its backfill scan runs.
    pub fn lacking_bytes(&self, node: NodeId) -> u64 {
        let scanning = self.backfills.get(&node).filter(|backfill| backfill.scan != BackfillScan::Complete);
        let unscanned = scanning.map_or(0, |backfill| self.live.bytes.saturating_sub(backfill.scanned_bytes));
        (unscanned + self.missing.get(&node).map_or(0, |missing| missing.bytes)).min(self.live.bytes)
    }

    /// Returns the nodes that have left `group` but still have its blocks in their repair queues.
    pub fn former_members(&self, group: &PlacementGroup) -> Vec<NodeId> {
        self.missing.keys().copied().filter(|node| group.replica_of(*node).is_none()).collect()
    }
}

/// The progress of a new replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backfill {
    /// The volume whose replica it replaces, if any.
    pub replaces: Option<VolumeId>,
    /// How far the group's blocks have been queued for repair.
    pub scan: BackfillScan,
    /// The length of those blocks.
    pub scanned_bytes: u64,
}

impl Backfill {
    /// Returns a backfill that has not started.
    pub const fn new(replaces: Option<VolumeId>) -> Self {
        Self { replaces, scan: BackfillScan::UpTo(None), scanned_bytes: 0 }
    }

    /// Returns whether the scan has passed `block`.
    pub fn has_scanned(&self, block: BlockId) -> bool {
        match self.scan {
            BackfillScan::UpTo(last) => last.is_some_and(|last| block <= last),
            BackfillScan::Complete => true,
        }
    }
}

/// The cursor of a backfill.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackfillScan {
    /// The last block scanned, if any.
    UpTo(Option<BlockId>),
    /// All blocks have been scanned.
    Complete,
}
