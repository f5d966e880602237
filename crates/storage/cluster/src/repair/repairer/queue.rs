//! Divides one volume's part of a node's repair queue into batches.

use namespace::{Repair, View};
use types::{BlockId, NodeId, PlacementGroup, ReplicaState, SessionId, VolumeId};

use crate::{Result, rules};

/// Queue entries per batch.
const BATCH_SIZE: usize = 256;
/// The bytes of a batch before compression. A hard disk takes several times as long for them as for a seek and a sync.
pub const BATCH_BYTES: u32 = 8 << 20;
const LAST_BLOCK: BlockId = BlockId { session: SessionId(u64::MAX), sequence: u64::MAX };

/// The place of an entry in the order of repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// Whether the block would survive one more failure.
    pub can_wait: bool,
    pub repair: Repair,
}

/// Consecutive queue entries of one placement group.
pub struct Batch {
    pub group: PlacementGroup,
    /// Each entry, with the length of its block or shard before compression.
    pub repairs: Vec<(Repair, u32)>,
    pub last: Position,
}

/// Returns up to `limit` batches that follow `after`. Leaves out the groups from which a placement rule excludes the node.
pub fn read_batches(
    view: &View,
    node: NodeId,
    volume: VolumeId,
    after: Option<Position>,
    limit: usize,
) -> Result<Vec<Batch>> {
    let mut batches = Vec::new();
    for can_wait in [false, true].into_iter().skip(after.map_or(0, |after| after.can_wait.into())) {
        let mut cursor = after.filter(|after| after.can_wait == can_wait).map(|after| after.repair);
        while batches.len() < limit
            && let Some(&first) = view.repairs(node, cursor, 1)?.first()
        {
            let group = view.placement_group(first.pg)?;
            if group.replica_of(node).is_none_or(|own| own.volume != volume)
                || survives_a_failure(&group, first) != can_wait
                || rules::excluded_members(view, &view.pool(group.pool)?, &group)?.contains(&node)
            {
                cursor = Some(Repair { block: LAST_BLOCK, ..first });
                continue;
            }
            let mut batch = Batch { group, repairs: Vec::new(), last: Position { can_wait, repair: first } };
            batch.fill(view, view.repairs(node, cursor, BATCH_SIZE)?)?;
            cursor = Some(batch.last.repair);
            batches.push(batch);
        }
    }
    Ok(batches)
}

/// The entry's own count includes new members whose backfill has not reached the block yet.
fn survives_a_failure(group: &PlacementGroup, repair: Repair) -> bool {
    let active = group.replicas.iter().filter(|member| member.state == ReplicaState::Active);
    repair.replicas_left > 1 && group.spare_members(active.map(|member| member.node)) > Some(0)
}

impl Batch {
    /// Returns the most bytes of blocks and shards that its repair has in memory.
    pub fn memory_bytes(&self) -> u64 {
        let copies = 1 + self.group.scheme.map_or(0, |scheme| u64::from(scheme.data));
        self.repairs.iter().map(|(_, length)| u64::from(*length) * copies).sum()
    }

    fn fill(&mut self, view: &View, queued: Vec<Repair>) -> Result<()> {
        let end = Repair { block: LAST_BLOCK, ..self.last.repair };
        // Computing a shard takes as many others into memory as there are data shards.
        let bytes_max = self.group.scheme.map_or(BATCH_BYTES, |scheme| 2 * BATCH_BYTES / u32::from(scheme.data));
        let mut bytes = 0;
        for repair in queued.into_iter().take_while(|repair| *repair <= end) {
            let length = view.block_length(repair.pg, repair.block)?.unwrap_or_default();
            bytes += length;
            if bytes > bytes_max && !self.repairs.is_empty() {
                break;
            }
            self.repairs.push((repair, length));
            self.last.repair = repair;
        }
        Ok(())
    }
}
