//! Tracks missing replicas: the exact repair queue (rule P12).
//!
//! Each missing replica has two rows. [`UnderReplicated`] is keyed by block, so that its rows can be deleted with the
//! block. [`Repairs`] is keyed by node and orders blocks by fewest remaining replicas. [`Backlogs`] counts each node's
//! rows.
//!
//! All updates go through [`Transaction::set_missing`], which ignores nodes outside the placement group.

use std::collections::BTreeSet;

use types::{BlockId, NodeId, OperationError, PlacementGroup, Quantity};

use crate::error::{StoreError, out_of_range};
use crate::schema::keys::{KeyRange, RepairKey, UnderReplicatedKey, under_replicated_prefix};
use crate::schema::rows::{BacklogRow, Present};
use crate::schema::tables::{Backlogs, Blocks, Pgs, Repairs, UnderReplicated};
use crate::storage::read::Read as _;
use crate::storage::transaction::Transaction;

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
    if blocks.len() <= BLOCKS_MAX {
        return Ok(());
    }
    Err(out_of_range(Quantity::Blocks, blocks.len(), BLOCKS_MAX))
}

impl Transaction<'_> {
    /// Records whether a node has its replica of a block. Ignores dead blocks.
    pub fn record_replica(&mut self, block: BlockId, node: NodeId, state: ReplicaPresence) -> Result<(), StoreError> {
        let Some(pg) = self.row::<Blocks>(&block)? else { return Ok(()) };
        let Some(group) = self.row::<Pgs>(&pg)? else { return Ok(()) };
        let mut missing = self.nodes_missing(&group, block)?;
        match state {
            ReplicaPresence::Present => missing.remove(&node),
            ReplicaPresence::Missing => missing.insert(node),
        };
        self.set_missing(&group, block, &missing)
    }

    fn nodes_missing(&self, group: &PlacementGroup, block: BlockId) -> Result<BTreeSet<NodeId>, StoreError> {
        let rows = self.rows::<UnderReplicated>(KeyRange::prefix(under_replicated_prefix(group.id, block)));
        rows.map(|row| row.map(|(key, _)| key.node)).collect()
    }

    /// Replaces the set of nodes that are missing a block.
    pub fn set_missing(
        &mut self,
        group: &PlacementGroup,
        block: BlockId,
        missing: &BTreeSet<NodeId>,
    ) -> Result<(), StoreError> {
        let before = self.nodes_missing(group, block)?;
        let is_member = |node: &&NodeId| group.replica_of(**node).is_some();
        let after: BTreeSet<NodeId> = missing.iter().filter(is_member).copied().collect();
        if before == after {
            return Ok(());
        }
        let pg = group.id;
        let key = |missing: &BTreeSet<NodeId>, node| RepairKey {
            node,
            replicas_left: replicas_left(group, missing),
            pg,
            block,
        };
        for &node in &before {
            self.delete::<Repairs>(&key(&before, node));
            if !after.contains(&node) {
                self.delete::<UnderReplicated>(&UnderReplicatedKey { pg, block, node });
                self.adjust_backlog(node, -1)?;
            }
        }
        for &node in &after {
            self.put::<Repairs>(&key(&after, node), &Present);
            if !before.contains(&node) {
                self.put::<UnderReplicated>(&UnderReplicatedKey { pg, block, node }, &Present);
                self.adjust_backlog(node, 1)?;
            }
        }
        Ok(())
    }

    fn adjust_backlog(&mut self, node: NodeId, delta: i64) -> Result<(), StoreError> {
        let backlog = self.row::<Backlogs>(&node)?.unwrap_or(BacklogRow { replicas: 0, since: self.now() });
        match backlog.replicas.saturating_add_signed(delta) {
            0 => self.delete::<Backlogs>(&node),
            replicas => self.put::<Backlogs>(&node, &BacklogRow { replicas, ..backlog }),
        }
        Ok(())
    }
}

/// Returns how many replicas of a block remain if the given nodes are missing it.
pub fn replicas_left(group: &PlacementGroup, missing: &BTreeSet<NodeId>) -> u8 {
    u8::try_from(group.replicas.len().saturating_sub(missing.len())).unwrap_or(u8::MAX)
}
