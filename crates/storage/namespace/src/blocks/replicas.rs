//! Tracks missing replicas: the exact repair queue (docs/protocols/storage-data.md#write-quorum).
//!
//! Each missing replica has two rows. [`UnderReplicated`] is keyed by block, so that its rows can be deleted with the
//! block. [`Repairs`] is keyed by node and orders blocks by fewest remaining replicas. [`Backlogs`] counts each node's
//! rows, and [`GroupUsages`] those of each placement group, whose blocks [`GroupBlocks`] lists.
//!
//! All updates go through [`Transaction::set_missing`], which ignores nodes outside the placement group.

use std::collections::{BTreeMap, BTreeSet};

use types::{BlockId, GroupUsage, NodeId, NodeVolume, OperationError, PgId, PlacementGroup, Quantity};

use super::shards::assigned_block;
use crate::error::{Result, check_at_most};
use crate::schema::keys::{GroupBlockKey, KeyRange, RepairKey, UnderReplicatedKey, repair_prefix};
use crate::schema::rows::{BacklogRow, BlockRow, MissingRow, Present};
use crate::schema::tables::{Backlogs, Blocks, GroupBlocks, GroupUsages, Pgs, Repairs, UnderReplicated};
use crate::storage::{Read as _, Rows, Transaction};
use crate::topology::pools::REPLICAS_MAX;

/// Maximum blocks per operation, to bound apply time.
const BLOCKS_MAX: usize = 1024;

/// Whether a node has its replica of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaPresence {
    Present,
    Missing,
}

/// Rejects an operation that names too many blocks.
pub fn check_count<T>(blocks: &[T]) -> Result<(), OperationError> {
    check_at_most(Quantity::Blocks, blocks.len(), BLOCKS_MAX)
}

/// Returns the blocks of one placement group in a node's repair queue.
pub fn queued_repairs(rows: &dyn Rows, node: NodeId, pg: PgId) -> impl Iterator<Item = Result<BlockId>> {
    let queues = (0..=REPLICAS_MAX).map(move |replicas_left| KeyRange::prefix(repair_prefix(node, replicas_left, pg)));
    queues.flat_map(move |queue| rows.rows::<Repairs>(queue)).map(|row| row.map(|(key, _)| key.block))
}

impl Transaction<'_> {
    pub fn group_usage(&self, pg: PgId) -> Result<GroupUsage> {
        Ok(self.row::<GroupUsages>(&pg)?.unwrap_or_default())
    }

    pub fn put_group_usage(&mut self, pg: PgId, usage: &GroupUsage) {
        self.set::<GroupUsages>(&pg, (*usage != GroupUsage::default()).then_some(usage));
    }

    /// Registers a block of `length` uncompressed bytes as live, and adds it to the index of its placement group.
    pub fn add_block(&mut self, block: BlockId, row @ BlockRow { pg, .. }: BlockRow, length: u32) -> Result<()> {
        self.put::<Blocks>(&block, &row);
        self.put::<GroupBlocks>(&GroupBlockKey { pg, block }, &length);
        let mut usage = self.group_usage(pg)?;
        usage.live.insert(length);
        self.put_group_usage(pg, &usage);
        Ok(())
    }

    /// Removes a dead block from the index of its placement group, and cancels its repairs.
    /// Returns the block's length.
    pub fn leave_group(&mut self, block: BlockId, group: &PlacementGroup) -> Result<u32> {
        self.set_missing(group, block, &BTreeSet::new())?;
        let key = GroupBlockKey { pg: group.id, block };
        let Some(length) = self.row::<GroupBlocks>(&key)? else { return Ok(0) };
        self.delete::<GroupBlocks>(&key);
        let mut usage = self.group_usage(group.id)?;
        usage.live.remove(length);
        self.put_group_usage(group.id, &usage);
        Ok(length)
    }

    /// Records that a volume has received a block, unless the node's replica is now on another volume, or is
    /// another shard.
    pub fn record_repair(&mut self, stored: BlockId, on: NodeVolume) -> Result<()> {
        let live = assigned_block(&*self, stored, |replica| replica.node == on.node && replica.volume == on.volume)?;
        live.map_or(Ok(()), |live| self.record_replica(live.block, on.node, ReplicaPresence::Present))
    }

    /// Records that a node has lost a replica or a shard, unless it need not store that.
    pub fn record_loss(&mut self, stored: BlockId, node: NodeId) -> Result<()> {
        let live = assigned_block(&*self, stored, |replica| replica.node == node)?;
        live.map_or(Ok(()), |live| self.record_replica(live.block, node, ReplicaPresence::Missing))
    }

    /// Records whether a node has its replica of a block. Ignores dead blocks.
    pub fn record_replica(&mut self, block: BlockId, node: NodeId, state: ReplicaPresence) -> Result<()> {
        let Some(BlockRow { pg, .. }) = self.row::<Blocks>(&block)? else { return Ok(()) };
        let Some(group) = self.row::<Pgs>(&pg)? else { return Ok(()) };
        let mut missing: BTreeSet<NodeId> = self.missing_rows(pg, block)?.into_keys().collect();
        match state {
            ReplicaPresence::Present => missing.remove(&node),
            ReplicaPresence::Missing => missing.insert(node),
        };
        self.set_missing(&group, block, &missing)
    }

    fn missing_rows(&self, pg: PgId, block: BlockId) -> Result<BTreeMap<NodeId, MissingRow>> {
        let rows = self.rows_of::<UnderReplicated>(GroupBlockKey { pg, block });
        rows.map(|row| row.map(|(key, missing)| (key.node, missing))).collect()
    }

    /// Replaces the set of nodes that are missing a block.
    pub fn set_missing(&mut self, group: &PlacementGroup, block: BlockId, missing: &BTreeSet<NodeId>) -> Result<()> {
        let pg = group.id;
        let members: Vec<NodeId> = missing.iter().copied().filter(|node| group.replica_of(*node).is_some()).collect();
        let present = group.replicas.iter().map(|replica| replica.node).filter(|node| !members.contains(node));
        // For a coded block too, this is the number of further losses that would destroy it.
        let left = group.spare_members(present).map_or(0, |spare| spare + 1);
        let row = MissingRow { replicas_left: u8::try_from(left).unwrap_or(u8::MAX) };
        let after: BTreeMap<NodeId, MissingRow> = members.into_iter().map(|node| (node, row)).collect();
        let before = self.missing_rows(pg, block)?;
        if before == after {
            return Ok(());
        }
        let length = self.row::<GroupBlocks>(&GroupBlockKey { pg, block })?.unwrap_or_default();
        let mut usage = self.group_usage(pg)?;
        for (&node, &MissingRow { replicas_left }) in &before {
            self.delete::<Repairs>(&RepairKey { node, replicas_left, pg, block });
            if !after.contains_key(&node) {
                self.delete::<UnderReplicated>(&UnderReplicatedKey { pg, block, node });
                self.adjust_backlog(node, -1)?;
                usage.missing.entry(node).or_default().remove(length);
            }
        }
        for &node in after.keys() {
            self.put::<Repairs>(&RepairKey { node, replicas_left: row.replicas_left, pg, block }, &Present);
            self.put::<UnderReplicated>(&UnderReplicatedKey { pg, block, node }, &row);
            if !before.contains_key(&node) {
                self.adjust_backlog(node, 1)?;
                usage.missing.entry(node).or_default().insert(length);
            }
        }
        usage.missing.retain(|_, missing| missing.blocks > 0);
        self.put_group_usage(pg, &usage);
        Ok(())
    }

    /// Records that a node's repair queue includes replicas that it once had.
    pub fn mark_losses(&mut self, node: NodeId) -> Result<()> {
        if let Some(backlog) = self.row::<Backlogs>(&node)?.filter(|backlog| !backlog.has_losses) {
            self.put::<Backlogs>(&node, &BacklogRow { has_losses: true, ..backlog });
        }
        Ok(())
    }

    fn adjust_backlog(&mut self, node: NodeId, delta: i64) -> Result<()> {
        let backlog =
            self.row::<Backlogs>(&node)?.unwrap_or(BacklogRow { replicas: 0, since: self.now(), has_losses: false });
        let replicas = backlog.replicas.saturating_add_signed(delta);
        self.set::<Backlogs>(&node, (replicas > 0).then_some(&BacklogRow { replicas, ..backlog }));
        Ok(())
    }
}
