//! Reports the blocks that a move between two volumes of this node cannot copy (docs/protocols/storage-data.md#lost-blocks).

use std::collections::BTreeSet;

use namespace::View;
use serde::{Deserialize, Serialize};
use types::{BlockId, Condition, Record, RecordUpdate};

use super::{Batch, RepairContext, STEP_BATCHES, read_batches};
use crate::Result;

/// Further blocks are listed once these have been healed or given up.
const BLOCKS_MAX: usize = 500;

/// Queued blocks that the source of the move lacks. The record's name is the receiving volume.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub struct Uncopied {
    pub blocks: BTreeSet<BlockId>,
}

impl Record for Uncopied {
    const KIND: &'static str = "uncopied blocks";
}

impl RepairContext {
    /// Updates the record after a pass, and returns whether it exists.
    pub(super) async fn report_uncopied(&self) -> Result<bool> {
        let name = self.volume.to_string();
        let stored = self.state.peek(|view| view.record::<Uncopied>(&name))?.map(|stored| stored.value);
        let found = Some(self.find_uncopied().await?).filter(|found| !found.blocks.is_empty());
        if found != stored {
            let update = match &found {
                Some(found) => RecordUpdate::default().put(&name, found, Condition::Any),
                None => RecordUpdate::default().delete::<Uncopied>(&name, Condition::Any),
            };
            self.state.propose(update).await?;
        }
        Ok(found.is_some())
    }

    async fn find_uncopied(&self) -> Result<Uncopied> {
        let node = self.state.node;
        let volume = self.volume;
        let usage = self.state.read_local(|view| view.group_usage()).await?;
        let read = move |view: View| read_batches(&view, node, volume, None, STEP_BATCHES);
        let mut blocks = BTreeSet::new();
        for Batch { group, repairs, .. } in self.state.read_local(read).await? {
            let source = usage.get(&group.id).and_then(|usage| usage.backfills.get(&node)?.replaces);
            let Some((source, own)) = source.filter(|id| *id != volume).zip(group.replica_of(node)) else { continue };
            let ids = repairs.iter().map(|(repair, _)| group.stored_id(own, repair.block)).collect();
            // A source that has failed, or is on another node, proves nothing.
            let absent = self.volumes.absent_from(source, ids).await.unwrap_or_default();
            let queued = repairs.iter().map(|(repair, _)| repair.block);
            blocks.extend(queued.filter(|block| absent.contains(&group.stored_id(own, *block))));
        }
        Ok(Uncopied { blocks: blocks.into_iter().take(BLOCKS_MAX).collect() })
    }
}
