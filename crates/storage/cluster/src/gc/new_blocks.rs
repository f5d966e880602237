//! Tells the blocks of failed writes from the other new blocks of a volume (docs/protocols/storage-data.md#orphans).

use std::collections::BTreeSet;

use namespace::View;
use types::{BlockId, NodeId, VolumeId};

use crate::Result;

/// The freed replicas that are searched. If a node has more, any orphan may be one of them.
const FREED_MAX: usize = 16_384;

/// The new blocks of a volume that are not assigned to it.
#[derive(Default)]
pub struct NewBlocks {
    /// Blocks that can no longer be published, and that no reader needs.
    pub abandoned: Vec<BlockId>,
    /// Unused blocks that a reader may have listed before they were freed.
    pub maybe_freed: Vec<BlockId>,
    /// Blocks that may still be published.
    pub unpublished: Vec<BlockId>,
    /// Live blocks that belong on other volumes.
    pub elsewhere: Vec<BlockId>,
}

impl NewBlocks {
    /// Classifies some blocks of a volume of `node`. Blocks.
    pub fn read(view: &View, node: NodeId, volume: VolumeId, blocks: &[BlockId]) -> Result<Self> {
        let unassigned = view.unassigned_blocks(volume, blocks)?;
        let orphans = BTreeSet::from_iter(view.orphaned_blocks(&unassigned)?);
        let freed = if orphans.is_empty() { Vec::new() } else { view.freed(node, None, FREED_MAX)? };
        let is_complete = freed.len() < FREED_MAX;
        let freed: BTreeSet<_> = freed.into_iter().map(|replica| replica.block).collect();
        let mut found = Self::default();
        for block in unassigned {
            let is_orphan = orphans.contains(&block);
            if is_orphan && is_complete && !freed.contains(&block) {
                found.abandoned.push(block);
            } else if is_orphan {
                found.maybe_freed.push(block);
            } else if view.is_id_in_use(block)? {
                found.elsewhere.push(block);
            } else {
                found.unpublished.push(block);
            }
        }
        Ok(found)
    }
}
