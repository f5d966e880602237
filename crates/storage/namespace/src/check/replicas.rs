//! Checks the replica tables: freed replicas, missing replicas, and the index and usage of placement groups.

use std::collections::{BTreeMap, BTreeSet};

use types::{GroupUsage, NodeId, PgId, ReplicaState};

use super::Checker;
use crate::blocks::shards::live_block;
use crate::error::Result;
use crate::schema::family::Family;
use crate::schema::keys::{GroupBlockKey, Key as _, RepairKey, UnderReplicatedKey};
use crate::schema::rows::MissingRow;
use crate::schema::tables::{Backlogs, Blocks, Freed, GroupBlocks, GroupUsages, Pgs, Repairs, UnderReplicated};
use crate::storage::Read as _;

impl Checker<'_> {
    /// Checks that a freed replica belongs to a dead block and is not also queued for repair.
    pub(super) fn freed(&mut self) -> Result<()> {
        for row in self.rows.all::<Freed>() {
            let (key, freed) = row?;
            let block = key.replica.block;
            let missing_replica = UnderReplicatedKey { pg: freed.pg, block, node: key.node };
            let missing_replica = self.rows.row::<UnderReplicated>(&missing_replica)?;
            let reason = "freed replica is also queued for repair";
            self.expect(missing_replica.is_none(), Family::Freed, &key.encode(), reason);
            let in_use = live_block(self.rows, block)?.is_some();
            self.expect(!in_use, Family::Freed, &key.encode(), "freed replica belongs to a live block");
            let is_past = key.replica.since <= self.progress.ticks.max(1);
            self.expect(is_past, Family::Freed, &key.encode(), "freed at a future tick");
        }
        Ok(())
    }

    /// Checks that a missing replica belongs to a live block, and is in its node's repair queue.
    pub(super) fn missing_replicas(&mut self) -> Result<()> {
        for row in self.rows.all::<UnderReplicated>() {
            let (key, MissingRow { replicas_left }) = row?;
            let UnderReplicatedKey { pg, block, node } = key;
            let in_use = self.rows.row::<Blocks>(&block)?.is_some_and(|live| live.pg == pg);
            self.expect(in_use, Family::UnderReplicated, &key.encode(), "missing replica belongs to a dead block");
            let is_queued = self.rows.row::<Repairs>(&RepairKey { node, replicas_left, pg, block })?.is_some();
            let reason = "missing replica is not in the node's repair queue";
            self.expect(is_queued, Family::UnderReplicated, &key.encode(), reason);
        }
        Ok(())
    }

    /// Checks each placement group's counters, and that exactly its inactive replicas have a backfill.
    pub(super) fn group_usage(&mut self) -> Result<()> {
        let mut counted = self.count_groups()?;
        for row in self.rows.all::<Pgs>() {
            let (pg, group) = row?;
            let usage = self.rows.row::<GroupUsages>(&pg)?.unwrap_or_default();
            let GroupUsage { live, missing, .. } = counted.remove(&pg).unwrap_or_default();
            let reason = format!("counters are wrong: the group has {live:?} and lacks {missing:?}");
            self.expect(usage.live == live && usage.missing == missing, Family::GroupUsage, &pg.encode(), reason);
            let inactive = group.replicas.iter().filter(|replica| replica.state != ReplicaState::Active);
            let inactive: BTreeSet<NodeId> = inactive.map(|replica| replica.node).collect();
            let reason = "backfills do not match the inactive replicas";
            self.expect(inactive.iter().eq(usage.backfills.keys()), Family::GroupUsage, &pg.encode(), reason);
        }
        Ok(())
    }

    /// Checks that the index of the placement groups holds exactly the live blocks, and recounts their usage.
    fn count_groups(&mut self) -> Result<BTreeMap<PgId, GroupUsage>> {
        for row in self.rows.all::<Blocks>() {
            let (block, live) = row?;
            let is_indexed = self.rows.row::<GroupBlocks>(&GroupBlockKey { pg: live.pg, block })?.is_some();
            self.expect(is_indexed, Family::Block, &block.encode(), "block is not in its placement group's index");
        }
        let mut counted: BTreeMap<PgId, GroupUsage> = BTreeMap::new();
        for row in self.rows.all::<GroupBlocks>() {
            let (key, length) = row?;
            let is_live = self.rows.row::<Blocks>(&key.block)?.is_some_and(|live| live.pg == key.pg);
            self.expect(is_live, Family::GroupBlock, &key.encode(), "block is dead or in another placement group");
            counted.entry(key.pg).or_default().live.insert(length);
        }
        for row in self.rows.all::<UnderReplicated>() {
            let (UnderReplicatedKey { pg, block, node }, _) = row?;
            let length = self.rows.row::<GroupBlocks>(&GroupBlockKey { pg, block })?.unwrap_or_default();
            counted.entry(pg).or_default().missing.entry(node).or_default().insert(length);
        }
        Ok(counted)
    }

    /// Checks the repair queues against the missing replicas and the backlog counters.
    pub(super) fn repairs(&mut self) -> Result<()> {
        let mut counted: BTreeMap<NodeId, u64> = BTreeMap::new();
        for row in self.rows.all::<Repairs>() {
            let (key, _) = row?;
            *counted.entry(key.node).or_default() += 1;
            let missing = self.rows.row::<UnderReplicated>(&key.reversed())?;
            self.expect(missing.is_some(), Family::Repair, &key.encode(), "queued replica is not missing");
            let is_right = missing.is_none_or(|missing| missing.replicas_left == key.replicas_left);
            self.expect(is_right, Family::Repair, &key.encode(), "wrong count of remaining replicas");
        }
        for row in self.rows.all::<Backlogs>() {
            let (node, backlog) = row?;
            let replicas = counted.remove(&node).unwrap_or_default();
            let right = replicas == backlog.replicas && replicas > 0;
            let reason = format!("backlog is wrong: node is missing {replicas} replicas");
            self.expect(right, Family::Backlog, &node.encode(), reason);
        }
        for (node, replicas) in counted {
            let reason = format!("no backlog row, but node is missing {replicas} replicas");
            self.report(Family::Backlog, &node.encode(), reason);
        }
        Ok(())
    }
}
