//! Replica queries: repair queues, deletion queues and backfill progress.

use std::collections::{BTreeMap, BTreeSet};

use types::{BlockId, FreedReplica, NodeId, PgId, Revision, Timestamp, UnderReplicatedBlock, VolumeId};

use super::View;
use crate::error::StoreError;
use crate::schema::keys::{
    FreedKey, Key as _, KeyRange, RepairKey, UnderReplicatedKey, repair_prefix, under_replicated_prefix,
};
use crate::schema::rows::{BackfillRow, BackfillScan};
use crate::schema::tables::{Backfills, Backlogs, Blocks, Freed, Pgs, Repairs, UnderReplicated};
use crate::storage::read::Read as _;
use crate::topology::backfill::has_pending_repairs;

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
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn freed(
        &self,
        node: NodeId,
        after: Option<FreedReplica>,
        limit: usize,
    ) -> Result<Vec<FreedReplica>, StoreError> {
        let after = after.map(|replica| FreedKey { node, replica });
        let rows = self.list::<Freed>(KeyRange::prefix(node.encode()), after.as_ref(), limit)?;
        Ok(rows.into_iter().map(|(key, _)| key.replica).collect())
    }

    /// Returns a drained or removed node with a non-empty deletion queue, and up to `limit` of its entries. Such a node may never
    /// acknowledge them; if it returns, it collects the blocks as orphans.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn freed_on_replaced_node(&self, limit: usize) -> Result<Option<(NodeId, Vec<FreedReplica>)>, StoreError> {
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
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn repairs(&self, node: NodeId, after: Option<Repair>, limit: usize) -> Result<Vec<Repair>, StoreError> {
        let after = after.map(|Repair { replicas_left, pg, block }| RepairKey { node, replicas_left, pg, block });
        let rows = self.list::<Repairs>(KeyRange::prefix(node.encode()), after.as_ref(), limit)?;
        Ok(rows
            .into_iter()
            .map(|(RepairKey { replicas_left, pg, block, .. }, _)| Repair { replicas_left, pg, block })
            .collect())
    }

    /// Returns the given blocks that the state expects on a node's volume. Replicas on a volume other than the assigned
    /// one are leftovers and do not count.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn expected_replicas(
        &self,
        node: NodeId,
        volume: VolumeId,
        blocks: &[BlockId],
    ) -> Result<Vec<BlockId>, StoreError> {
        let mut used = Vec::new();
        for &block in blocks {
            used.extend(self.rows.row::<Blocks>(&block)?.map(|pg| (block, pg)));
        }
        self.expected(node, volume, used)
    }

    /// Like [`View::expected_replicas`], for the next `limit` live blocks after `after`. Also returns the cursor if
    /// more may follow.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn next_expected_replicas(
        &self,
        node: NodeId,
        volume: VolumeId,
        after: Option<BlockId>,
        limit: usize,
    ) -> Result<(Vec<BlockId>, Option<BlockId>), StoreError> {
        let used = self.list::<Blocks>(KeyRange::all(), after.as_ref(), limit)?;
        let last = used.last().map(|(block, _)| *block).filter(|_| used.len() == limit);
        Ok((self.expected(node, volume, used)?, last))
    }

    /// Filters live blocks down to those expected on a node's volume.
    fn expected(&self, node: NodeId, volume: VolumeId, used: Vec<(BlockId, PgId)>) -> Result<Vec<BlockId>, StoreError> {
        let backfill = self.unscanned_replicas()?;
        let mut groups = BTreeMap::new();
        let mut expected = Vec::new();
        for (block, pg) in used {
            let is_member = match groups.get(&pg) {
                Some(&known) => known,
                None => *groups.entry(pg).or_insert(self.has_replica(pg, node, volume)?),
            };
            // A block that the backfill scan has not reached will be queued for repair regardless.
            let is_scanned = backfill.get(&(pg, node)).is_none_or(|scan| scan.is_some_and(|last| block <= last));
            if is_member
                && is_scanned
                && self.rows.row::<UnderReplicated>(&UnderReplicatedKey { pg, block, node })?.is_none()
            {
                expected.push(block);
            }
        }
        Ok(expected)
    }

    fn has_replica(&self, pg: PgId, node: NodeId, volume: VolumeId) -> Result<bool, StoreError> {
        let group = self.rows.row::<Pgs>(&pg)?;
        Ok(group.is_some_and(|group| group.replica_of(node).is_some_and(|replica| replica.volume == volume)))
    }

    /// Counts, up to `limit`, the blocks whose only replica is on `node`. A backfilling replica counts as empty until
    /// its scan completes.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn sole_replicas(&self, node: NodeId, limit: usize) -> Result<u64, StoreError> {
        let unknown = self.unscanned_replicas()?;
        let mut count = 0;
        for group in self.placement_groups()?.into_iter().filter(|group| group.replica_of(node).is_some()) {
            let others = group.replicas.iter().map(|replica| replica.node).filter(|other| *other != node);
            let (empty, others): (Vec<_>, Vec<_>) = others.partition(|other| unknown.contains_key(&(group.id, *other)));
            // A block missing on all other nodes is in the first one's repair queue.
            let Some(first) = others.first() else { continue };
            for replicas_left in (1..).take(empty.len() + 1) {
                for row in self.rows.rows::<Repairs>(KeyRange::prefix(repair_prefix(*first, replicas_left, group.id))) {
                    count += u64::from(self.is_sole_replica(row?.0.reversed(), node, &others)?);
                    if count >= limit as u64 {
                        return Ok(count);
                    }
                }
            }
        }
        Ok(count)
    }

    fn is_sole_replica(&self, key: UnderReplicatedKey, node: NodeId, others: &[NodeId]) -> Result<bool, StoreError> {
        let is_missing = |node| {
            Ok::<_, StoreError>(self.rows.row::<UnderReplicated>(&UnderReplicatedKey { node, ..key })?.is_some())
        };
        for other in others {
            if !is_missing(*other)? {
                return Ok(false);
            }
        }
        Ok(!is_missing(node)?)
    }

    /// Returns the backfilling replicas whose scan is incomplete, with the scan's cursor.
    fn unscanned_replicas(&self) -> Result<BTreeMap<(PgId, NodeId), Option<BlockId>>, StoreError> {
        let mut replicas = BTreeMap::new();
        for row in self.rows.rows::<Backfills>(KeyRange::all()) {
            let (_, backfill) = row?;
            if let BackfillScan::UpTo(last) = backfill.scan {
                replicas.extend(backfill.replicas.into_iter().map(|replica| (replica, last)));
            }
        }
        Ok(replicas)
    }

    /// Returns the backlog of each node that has missing replicas.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn backlogs(&self) -> Result<Vec<Backlog>, StoreError> {
        let rows = self.rows.rows::<Backlogs>(KeyRange::all());
        rows.map(|row| row.map(|(node, row)| Backlog { node, replicas: row.replicas, since: row.since })).collect()
    }

    /// Returns the number of replicas missing on a node.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn missing_replicas(&self, node: NodeId) -> Result<u64, StoreError> {
        Ok(self.rows.row::<Backlogs>(&node)?.map_or(0, |backlog| backlog.replicas))
    }

    /// Returns the revision of a backfill that can advance: either its scan can continue because a target node has
    /// fewer than `backlog_max` repairs queued, or a replica can be activated.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn next_backfill(&self, backlog_max: u64) -> Result<Option<Revision>, StoreError> {
        for row in self.rows.rows::<Backfills>(KeyRange::all()) {
            let (since, backfill) = row?;
            if self.can_advance(&backfill, backlog_max)? {
                return Ok(Some(since));
            }
        }
        Ok(None)
    }

    fn can_advance(&self, backfill: &BackfillRow, backlog_max: u64) -> Result<bool, StoreError> {
        for (pg, node) in &backfill.replicas {
            let can_advance = match backfill.scan {
                // One stalled node must not block the others.
                BackfillScan::UpTo(_) => self.missing_replicas(*node)? < backlog_max,
                BackfillScan::Complete => {
                    let group = self.rows.row::<Pgs>(pg)?;
                    let is_missing = group.map(|group| has_pending_repairs(&*self.rows, &group, *node)).transpose()?;
                    is_missing == Some(false)
                }
            };
            if can_advance {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns up to `limit` missing replicas of a placement group, starting after `after`.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn under_replicated(
        &self,
        pg: PgId,
        after: Option<UnderReplicatedBlock>,
        limit: usize,
    ) -> Result<Vec<UnderReplicatedBlock>, StoreError> {
        let after =
            after.map(|replica| UnderReplicatedKey { pg: replica.pg, block: replica.block, node: replica.node });
        let rows = self.list::<UnderReplicated>(KeyRange::prefix(pg.encode()), after.as_ref(), limit)?;
        let replica = |key: UnderReplicatedKey| UnderReplicatedBlock { pg: key.pg, block: key.block, node: key.node };
        Ok(rows.into_iter().map(|(key, _)| replica(key)).collect())
    }

    /// Returns the nodes that are missing their replica of a block.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn nodes_missing(&self, pg: PgId, block: BlockId) -> Result<Vec<NodeId>, StoreError> {
        let rows = self.rows.rows::<UnderReplicated>(KeyRange::prefix(under_replicated_prefix(pg, block)));
        rows.map(|row| row.map(|(key, _)| key.node)).collect()
    }
}
