//! Replica queries: repair queues, deletion queues and backfill progress.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use types::{BackfillScan, BlockId, FreedReplica, GroupUsage, NodeId, PgId, PlacementGroup, Timestamp, VolumeId};

use super::View;
use crate::blocks::replicas::queued_repairs;
use crate::blocks::shards::assigned_block;
use crate::error::Result;
use crate::schema::keys::{FreedKey, GroupBlockKey, KeyRange, RepairKey, UnderReplicatedKey};
use crate::schema::tables::{Backlogs, Freed, GroupBlocks, GroupUsages, Pgs, Repairs, UnderReplicated};
use crate::storage::Read as _;
use crate::topology::pools::GROUPS_PER_OPERATION_MAX;

/// A replica that a node must fetch. Ordered by urgency.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Repair {
    /// The number of replicas on other nodes.
    pub replicas_left: u8,
    /// The placement group to fetch from.
    pub pg: PgId,
    /// The block.
    pub block: BlockId,
}

/// A position among the replicas that a volume should have. It is valid across views.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaCursor {
    pg: PgId,
    block: BlockId,
}

/// The size of a node's repair queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backlog {
    /// The node.
    pub node: NodeId,
    /// The number of missing replicas.
    pub replicas: u64,
    /// State time since which the queue has been non-empty; an upper bound on the age of its entries.
    pub since: Timestamp,
}

impl View {
    /// Returns up to `limit` replicas that a node must delete, oldest first, starting after `after`.
    pub fn freed(&self, node: NodeId, after: Option<FreedReplica>, limit: usize) -> Result<Vec<FreedReplica>> {
        let after = after.map(|replica| FreedKey { node, replica });
        let rows = self.rows.rows::<Freed>(KeyRange::of(node).after_cursor(after)).take(limit);
        rows.map(|row| row.map(|(key, _)| key.replica)).collect()
    }

    /// Returns a drained or removed node with a non-empty deletion queue, and up to `limit` of its entries. Such a node may never
    /// acknowledge them; if it returns, it collects the blocks as orphans.
    pub fn freed_on_replaced_node(&self, limit: usize) -> Result<Option<(NodeId, Vec<FreedReplica>)>> {
        // Skip group members: scanning their queues would step over the tombstones of all acknowledged entries.
        let groups = self.placement_groups()?;
        let members: BTreeSet<NodeId> =
            groups.iter().flat_map(|group| &group.replicas).map(|replica| replica.node).collect();
        for node in (1..=self.last_node_id().0).map(NodeId).filter(|node| !members.contains(node)) {
            let replicas = self.freed(node, None, limit)?;
            if !replicas.is_empty() {
                return Ok(Some((node, replicas)));
            }
        }
        Ok(None)
    }

    /// Returns up to `limit` entries of a node's repair queue, most urgent first, starting after `after`.
    pub fn repairs(&self, node: NodeId, after: Option<Repair>, limit: usize) -> Result<Vec<Repair>> {
        let after = after.map(|Repair { replicas_left, pg, block }| RepairKey { node, replicas_left, pg, block });
        let rows = self.rows.rows::<Repairs>(KeyRange::of(node).after_cursor(after)).take(limit);
        let repair = |RepairKey { replicas_left, pg, block, .. }| Repair { replicas_left, pg, block };
        rows.map(|row| row.map(|(key, _)| repair(key))).collect()
    }

    /// Returns the given blocks that the state expects on a node's volume. Replicas on a volume other than the assigned
    /// one are leftovers and do not count.
    pub fn expected_replicas(&self, node: NodeId, volume: VolumeId, blocks: &[BlockId]) -> Result<Vec<BlockId>> {
        let mut used = Vec::new();
        for &block in blocks {
            let live = assigned_block(&*self.rows, block, |replica| replica.node == node)?;
            used.extend(live.map(|live| (live.block, live.pg)));
        }
        self.expected(node, volume, used)
    }

    /// Like [`View::expected_replicas`], for the next `limit` live blocks of the placement groups on the volume. Also returns
    /// the cursor if more may follow.
    pub fn next_expected_replicas(
        &self,
        node: NodeId,
        volume: VolumeId,
        after: Option<ReplicaCursor>,
        limit: usize,
    ) -> Result<(Vec<BlockId>, Option<ReplicaCursor>)> {
        let mut used = Vec::new();
        for row in self.rows.rows::<Pgs>(KeyRange::all().from(&after.map_or(PgId(0), |after| after.pg))) {
            let (pg, group) = row?;
            if group.replica_of(node).is_some_and(|member| member.volume == volume) {
                let after = after.filter(|after| after.pg == pg).map(|after| after.block);
                let blocks = self.group_blocks(pg, after, limit - used.len())?;
                used.extend(blocks.into_iter().map(|(block, _)| (block, pg)));
            }
            if used.len() == limit {
                break;
            }
        }
        let last = used.last().map(|&(block, pg)| ReplicaCursor { pg, block }).filter(|_| used.len() == limit);
        Ok((self.expected(node, volume, used)?, last))
    }

    /// Returns the number of replicas and shards that a volume should have, without reading any. It is too high during a backfill.
    pub fn expected_replica_count(&self, node: NodeId, volume: VolumeId) -> Result<u64> {
        let usage = self.group_usage()?;
        let mut groups = self.placement_groups()?;
        groups.retain(|group| group.replicas.iter().any(|replica| replica.volume == volume));
        let usages = groups.iter().filter_map(|group| usage.get(&group.id));
        Ok(usages.map(|of| of.live.blocks.saturating_sub(of.missing.get(&node).map_or(0, |count| count.blocks))).sum())
    }

    /// Filters live blocks down to those expected on a node's volume, and returns the IDs that they have there.
    fn expected(&self, node: NodeId, volume: VolumeId, used: Vec<(BlockId, PgId)>) -> Result<Vec<BlockId>> {
        let mut groups = BTreeMap::new();
        let mut expected = Vec::new();
        for (block, pg) in used {
            let (group, usage) = match groups.entry(pg) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(unknown) => {
                    unknown.insert((self.rows.row::<Pgs>(&pg)?, self.rows.row::<GroupUsages>(&pg)?))
                }
            };
            let Some(group) = group.as_ref() else { continue };
            let Some(member) = group.replica_of(node).filter(|member| member.volume == volume) else { continue };
            // A block that the backfill scan has not reached will be queued for repair regardless.
            let backfill = usage.as_ref().and_then(|usage| usage.backfills.get(&node));
            let is_scanned = backfill.is_none_or(|backfill| backfill.has_scanned(block));
            let is_queued = usage.as_ref().is_some_and(|usage| usage.missing.contains_key(&node))
                && self.rows.has_row::<UnderReplicated>(&UnderReplicatedKey { pg, block, node })?;
            if is_scanned && !is_queued {
                expected.push(group.stored_id(member, block));
            }
        }
        Ok(expected)
    }

    /// Counts, up to `limit`, the blocks whose only replica is on `node`. A backfilling replica counts as empty until
    /// its scan completes.
    pub fn sole_replicas(&self, node: NodeId, limit: usize) -> Result<u64> {
        let mut all = self.group_usage()?;
        let mut count = 0;
        for group in self.placement_groups()?.into_iter().filter(|group| group.replica_of(node).is_some()) {
            let usage = all.remove(&group.id).unwrap_or_default();
            let is_scanned = |node: &NodeId| {
                usage.backfills.get(node).is_none_or(|backfill| backfill.scan == BackfillScan::Complete)
            };
            let others = group.replicas.iter().map(|replica| replica.node).filter(|other| *other != node);
            let others: Vec<NodeId> = others.filter(is_scanned).collect();
            match others.first() {
                None => count += usage.live.blocks,
                Some(_) if others.iter().any(|other| !usage.missing.contains_key(other)) => {}
                // A block missing on all other nodes is in the first one's repair queue.
                Some(&first) => {
                    for block in queued_repairs(&*self.rows, first, group.id) {
                        let missing = self.nodes_missing(group.id, block?)?;
                        let is_sole = !missing.contains(&node) && others.iter().all(|other| missing.contains(other));
                        count += u64::from(is_sole);
                        if count >= limit as u64 {
                            break;
                        }
                    }
                }
            }
        }
        Ok(count.min(limit as u64))
    }

    /// Returns whether some block of a placement group cannot be read from `nodes`, judging by at most `limit` of the
    /// most urgent repairs. A backfilling replica counts as empty until its scan completes.
    pub fn all_lack_a_block(&self, pg: PgId, nodes: &[NodeId], limit: usize) -> Result<bool> {
        let usage = self.rows.row::<GroupUsages>(&pg)?.unwrap_or_default();
        let mut scanned = nodes.to_vec();
        scanned.retain(|node| usage.backfills.get(node).is_none_or(|backfill| backfill.scan == BackfillScan::Complete));
        let Some(group) = self.rows.row::<Pgs>(&pg)? else { return Ok(false) };
        if group.spare_members(scanned.iter().copied()).is_none() {
            return Ok(usage.live.blocks > 0);
        }
        // Fewer members than a read needs have an unreadable block, so one of any that many has it in its queue.
        scanned.sort_by_key(|node| usage.missing.get(node).map_or(0, |missing| missing.blocks));
        for &node in scanned.iter().take(group.scheme.map_or(1, |scheme| scheme.data.into())) {
            for block in queued_repairs(&*self.rows, node, pg).take(limit) {
                let missing = self.nodes_missing(pg, block?)?;
                if group.spare_members(scanned.iter().copied().filter(|node| !missing.contains(node))).is_none() {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Returns the usage of each placement group that has blocks or a backfill.
    pub fn group_usage(&self) -> Result<BTreeMap<PgId, GroupUsage>> {
        self.rows.all::<GroupUsages>().collect()
    }

    /// Returns up to `limit` live blocks of a placement group with their lengths in bytes, starting after `after`.
    pub fn group_blocks(&self, pg: PgId, after: Option<BlockId>, limit: usize) -> Result<Vec<(BlockId, u32)>> {
        let rows = self.rows.rows::<GroupBlocks>(GroupBlockKey::range(pg, after)).take(limit);
        rows.map(|row| row.map(|(key, length)| (key.block, length))).collect()
    }

    /// Returns the length in bytes of a block before compression, or `None` if it is not a live block of the group.
    pub fn block_length(&self, pg: PgId, block: BlockId) -> Result<Option<u32>> {
        self.rows.row::<GroupBlocks>(&GroupBlockKey { pg, block })
    }

    /// Returns the volumes that hold a replica, or whose replica is still being copied to another volume.
    pub fn volumes_in_use(&self) -> Result<BTreeSet<VolumeId>> {
        let groups = self.placement_groups()?;
        let usage = self.group_usage()?;
        let assigned = groups.iter().flat_map(|group| &group.replicas).map(|replica| replica.volume);
        let backfills = usage.values().flat_map(|usage| usage.backfills.values());
        Ok(assigned.chain(backfills.filter_map(|backfill| backfill.replaces)).collect())
    }

    /// Returns the backlog of each node that has missing replicas.
    pub fn backlogs(&self) -> Result<Vec<Backlog>> {
        let rows = self.rows.all::<Backlogs>();
        rows.map(|row| row.map(|(node, row)| Backlog { node, replicas: row.replicas, since: row.since })).collect()
    }

    /// Returns whether some node has lost replicas, and has not finished its repairs since.
    pub fn has_lost_replicas(&self) -> Result<bool> {
        Ok(self.all::<Backlogs>()?.iter().any(|backlog| backlog.has_losses))
    }

    /// Returns the number of replicas missing on a node.
    pub fn missing_replicas(&self, node: NodeId) -> Result<u64> {
        Ok(self.rows.row::<Backlogs>(&node)?.map_or(0, |backlog| backlog.replicas))
    }

    /// Returns placement groups whose backfill can advance: a scan can continue because its node has fewer than
    /// `backlog_max` repairs queued, a replica can be activated, or a former member has rows left.
    ///
    /// Those with the fewest queued repairs come first. One large group would otherwise fill a queue, and keep only one disk busy.
    pub fn next_backfills(&self, backlog_max: u64) -> Result<Vec<PgId>> {
        let mut ready = Vec::new();
        for (pg, usage) in self.group_usage()? {
            if (!usage.backfills.is_empty() || !usage.missing.is_empty())
                && let Some(group) = self.rows.row::<Pgs>(&pg)?
                && self.can_advance(&group, &usage, backlog_max)?
            {
                let queued =
                    usage.backfills.keys().filter_map(|node| usage.missing.get(node)).map(|missing| missing.blocks);
                ready.push((queued.sum::<u64>(), std::cmp::Reverse(usage.backfills.len()), pg));
            }
        }
        ready.sort_unstable();
        Ok(ready.into_iter().map(|(.., pg)| pg).take(GROUPS_PER_OPERATION_MAX).collect())
    }

    fn can_advance(&self, group: &PlacementGroup, usage: &GroupUsage, backlog_max: u64) -> Result<bool> {
        for (&node, backfill) in &usage.backfills {
            let can_scan = backfill.scan != BackfillScan::Complete && self.missing_replicas(node)? < backlog_max;
            if can_scan || usage.can_activate(node) {
                return Ok(true);
            }
        }
        Ok(!usage.former_members(group).is_empty())
    }

    /// Returns the nodes that are missing their replica of a block.
    pub fn nodes_missing(&self, pg: PgId, block: BlockId) -> Result<Vec<NodeId>> {
        let rows = self.rows.rows_of::<UnderReplicated>(GroupBlockKey { pg, block });
        rows.map(|row| row.map(|(key, _)| key.node)).collect()
    }
}
