//! Tracks missing replicas: the exact repair queue (rule P12).
//!
//! Each missing replica has two rows. [`Short`] is keyed by block, so that its rows can be deleted with the block.
//! [`Repairs`] is keyed by node and orders blocks by fewest remaining replicas. [`Backlogs`] counts each node's rows.
//!
//! All updates go through [`Transaction::set_lacking`], which ignores nodes outside the placement group.

use std::collections::BTreeSet;

use types::{BlockId, CopyOperation, NodeId, OperationError, Outcome, PlacementGroup, Quantity};

use crate::error::{Failure, StoreError};
use crate::joining::join_step;
use crate::keys::{KeyRange, RepairKey, ShortKey, short_prefix};
use crate::ops::out_of_range;
use crate::read::Read as _;
use crate::rows::{BacklogRow, Present};
use crate::tables::{Backlogs, Blocks, Pgs, Repairs, Short};
use crate::transaction::Transaction;

/// Maximum blocks per operation, to bound apply time.
const BLOCKS_MAX: usize = 1024;

/// Whether a node has its replica of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyState {
    Present,
    Missing,
}

pub fn perform(tx: &mut Transaction<'_>, operation: &CopyOperation) -> Result<Outcome, Failure> {
    match operation {
        CopyOperation::Made { node, blocks } => {
            check_count(blocks)?;
            for &block in blocks {
                tx.note_copy(block, *node, CopyState::Present)?;
            }
        }
        CopyOperation::Lost { node, blocks } => {
            check_count(blocks)?;
            for &block in blocks {
                tx.note_copy(block, *node, CopyState::Missing)?;
            }
        }
        CopyOperation::Join { since, blocks_max } => return join_step(tx, *since, *blocks_max),
    }
    Ok(Outcome::Done)
}

fn check_count(blocks: &[BlockId]) -> Result<(), OperationError> {
    if blocks.len() <= BLOCKS_MAX {
        return Ok(());
    }
    Err(out_of_range(Quantity::Blocks, blocks.len(), BLOCKS_MAX))
}

impl Transaction<'_> {
    /// Records whether a node has its replica of a block. Ignores dead blocks.
    pub fn note_copy(&mut self, block: BlockId, node: NodeId, state: CopyState) -> Result<(), StoreError> {
        let Some(pg) = self.row::<Blocks>(&block)? else { return Ok(()) };
        let Some(group) = self.row::<Pgs>(&pg)? else { return Ok(()) };
        let mut missing = self.missing(&group, block)?;
        match state {
            CopyState::Present => missing.remove(&node),
            CopyState::Missing => missing.insert(node),
        };
        self.set_lacking(&group, block, &missing)
    }

    fn missing(&self, group: &PlacementGroup, block: BlockId) -> Result<BTreeSet<NodeId>, StoreError> {
        let rows = self.rows::<Short>(KeyRange::prefix(short_prefix(group.id, block)));
        rows.map(|row| row.map(|(key, _)| key.node)).collect()
    }

    /// Replaces the set of nodes that are missing a block.
    pub fn set_lacking(
        &mut self,
        group: &PlacementGroup,
        block: BlockId,
        missing: &BTreeSet<NodeId>,
    ) -> Result<(), StoreError> {
        let before = self.missing(group, block)?;
        let is_member = |node: &&NodeId| group.replica_of(**node).is_some();
        let after: BTreeSet<NodeId> = missing.iter().filter(is_member).copied().collect();
        if before == after {
            return Ok(());
        }
        let pg = group.id;
        let key = |missing: &BTreeSet<NodeId>, node| RepairKey { node, replicas_left: copies_left(group, missing), pg, block };
        for &node in &before {
            self.delete::<Repairs>(&key(&before, node));
            if !after.contains(&node) {
                self.delete::<Short>(&ShortKey { pg, block, node });
                self.adjust_backlog(node, -1)?;
            }
        }
        for &node in &after {
            self.put::<Repairs>(&key(&after, node), &Present);
            if !before.contains(&node) {
                self.put::<Short>(&ShortKey { pg, block, node }, &Present);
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
pub fn copies_left(group: &PlacementGroup, missing: &BTreeSet<NodeId>) -> u8 {
    u8::try_from(group.replicas.len().saturating_sub(missing.len())).unwrap_or(u8::MAX)
}
