//! Which holders lack their copy of a block (rules P12 and P16).
//!
//! What is missing has a row from each side. `short` leads from a block to the nodes that lack it, so that the rows go
//! with the block. `repair` leads from a node to the blocks that it is to fetch, those first of which the fewest copies
//! are left. `backlog` counts the rows of each node, so that nobody has to, and says since when there have been some.
//!
//! All changes go through one function, which replaces what is said of one block. It takes in nobody but those who have
//! a replica now.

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

/// Blocks that one operation names: more would hold up everything behind it in the log.
const BLOCKS_MAX: usize = 1024;

/// Whether a node has its copy of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyState {
    /// It has.
    Made,
    /// It lacks it.
    Missing,
}

/// Carries an operation on copies out.
pub fn perform(tx: &mut Transaction<'_>, operation: &CopyOperation) -> Result<Outcome, Failure> {
    match operation {
        CopyOperation::Made { node, blocks } => {
            check_count(blocks)?;
            for &block in blocks {
                tx.note_copy(block, *node, CopyState::Made)?;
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
    /// Notes whether a node has its copy of a block, if that is in use.
    pub fn note_copy(&mut self, block: BlockId, node: NodeId, state: CopyState) -> Result<(), StoreError> {
        let Some(pg) = self.row::<Blocks>(&block)? else { return Ok(()) };
        let Some(group) = self.row::<Pgs>(&pg)? else { return Ok(()) };
        let mut lacking = self.lacking(&group, block)?;
        match state {
            CopyState::Made => lacking.remove(&node),
            CopyState::Missing => lacking.insert(node),
        };
        self.set_lacking(&group, block, &lacking)
    }

    fn lacking(&self, group: &PlacementGroup, block: BlockId) -> Result<BTreeSet<NodeId>, StoreError> {
        let rows = self.rows::<Short>(KeyRange::prefix(short_prefix(group.id, block)));
        rows.map(|row| row.map(|(key, _)| key.holder)).collect()
    }

    /// Says who lacks a block, in the place of what was said before.
    pub fn set_lacking(
        &mut self,
        group: &PlacementGroup,
        block: BlockId,
        lacking: &BTreeSet<NodeId>,
    ) -> Result<(), StoreError> {
        let before = self.lacking(group, block)?;
        let seated = |node: &&NodeId| group.replica_of(**node).is_some();
        let after: BTreeSet<NodeId> = lacking.iter().filter(seated).copied().collect();
        if before == after {
            return Ok(());
        }
        let pg = group.id;
        let key = |lacking: &BTreeSet<NodeId>, node| RepairKey { node, left: copies_left(group, lacking), pg, block };
        for &node in &before {
            self.delete::<Repairs>(&key(&before, node));
            if !after.contains(&node) {
                self.delete::<Short>(&ShortKey { pg, block, holder: node });
                self.count_lacking(node, -1)?;
            }
        }
        for &node in &after {
            self.put::<Repairs>(&key(&after, node), &Present);
            if !before.contains(&node) {
                self.put::<Short>(&ShortKey { pg, block, holder: node }, &Present);
                self.count_lacking(node, 1)?;
            }
        }
        Ok(())
    }

    fn count_lacking(&mut self, node: NodeId, by: i64) -> Result<(), StoreError> {
        let backlog = self.row::<Backlogs>(&node)?.unwrap_or(BacklogRow { copies: 0, since: self.now() });
        match backlog.copies.saturating_add_signed(by) {
            0 => self.delete::<Backlogs>(&node),
            copies => self.put::<Backlogs>(&node, &BacklogRow { copies, ..backlog }),
        }
        Ok(())
    }
}

/// How many copies of a block there are, if these holders lack it.
pub fn copies_left(group: &PlacementGroup, lacking: &BTreeSet<NodeId>) -> u8 {
    u8::try_from(group.replicas.len().saturating_sub(lacking.len())).unwrap_or(u8::MAX)
}
