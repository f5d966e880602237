//! Checks the replica tables: freed replicas, missing replicas and backfills.

use std::collections::{BTreeMap, BTreeSet};

use types::{NodeId, PlacementGroup, ReplicaState};

use super::Checker;
use crate::blocks::replicas::replicas_left;
use crate::error::StoreError;
use crate::schema::family::Family;
use crate::schema::keys::{Key as _, KeyRange, RepairKey, UnderReplicatedKey, under_replicated_prefix};
use crate::schema::rows::{BackfillRow, BackfillScan};
use crate::schema::tables::{Backfills, Backlogs, Blocks, Freed, Pgs, Repairs, UnderReplicated};
use crate::storage::database::Rows;
use crate::storage::meta;
use crate::storage::read::Read as _;

impl<R: Rows> Checker<'_, R> {
    /// Checks that a freed replica belongs to a dead block and is not also queued for repair.
    pub(super) fn freed(&mut self) -> Result<(), StoreError> {
        let ticks = meta::progress(self.rows)?.ticks;
        for row in self.rows.rows::<Freed>(KeyRange::all()) {
            let (key, freed) = row?;
            let block = key.replica.block;
            let missing_replica = UnderReplicatedKey { pg: freed.pg, block, node: key.node };
            let missing_replica = self.rows.row::<UnderReplicated>(&missing_replica)?;
            self.expect(
                missing_replica.is_none(),
                Family::Freed,
                &key.encode(),
                "freed replica is also queued for repair",
            );
            let in_use = self.rows.row::<Blocks>(&block)?.is_some();
            self.expect(!in_use, Family::Freed, &key.encode(), "freed replica belongs to a live block");
            let is_past = key.replica.since <= ticks;
            self.expect(is_past, Family::Freed, &key.encode(), "freed at a future tick");
        }
        Ok(())
    }

    /// Checks that a missing replica belongs to a live block and a group member, and is in that node's repair queue.
    pub(super) fn missing_replicas(&mut self) -> Result<(), StoreError> {
        let backfills = self.backfills()?;
        for row in self.rows.rows::<UnderReplicated>(KeyRange::all()) {
            let (key, _) = row?;
            let in_use = self.rows.row::<Blocks>(&key.block)? == Some(key.pg);
            self.expect(in_use, Family::UnderReplicated, &key.encode(), "missing replica belongs to a dead block");
            let group = self.rows.row::<Pgs>(&key.pg)?;
            let is_member = group.as_ref().is_some_and(|group| group.replica_of(key.node).is_some());
            self.expect(
                is_member || awaits_backfill_scan(&backfills, key),
                Family::UnderReplicated,
                &key.encode(),
                "node is not a member of the placement group",
            );
            if let Some(group) = group {
                let repair = self.rows.row::<Repairs>(&self.repair_key(&group, key)?)?.is_some();
                self.expect(
                    repair,
                    Family::UnderReplicated,
                    &key.encode(),
                    "missing replica is not in the node's repair queue",
                );
            }
        }
        Ok(())
    }

    fn repair_key(&self, group: &PlacementGroup, key: UnderReplicatedKey) -> Result<RepairKey, StoreError> {
        let UnderReplicatedKey { pg, block, node } = key;
        let missing = self.rows.rows::<UnderReplicated>(KeyRange::prefix(under_replicated_prefix(pg, block)));
        let missing = missing.map(|row| row.map(|(key, _)| key.node)).collect::<Result<BTreeSet<_>, _>>()?;
        Ok(RepairKey { node, replicas_left: replicas_left(group, &missing), pg, block })
    }

    fn backfills(&self) -> Result<Vec<BackfillRow>, StoreError> {
        self.rows.rows::<Backfills>(KeyRange::all()).map(|row| row.map(|(_, row)| row)).collect()
    }

    /// Checks that backfilling replicas and backfill rows correspond one to one.
    pub(super) fn backfilling(&mut self) -> Result<(), StoreError> {
        let backfills = self.backfills()?;
        let mut replicas: Vec<_> =
            backfills.iter().flat_map(|backfill| &backfill.replicas).map(|(pg, node)| (*pg, *node)).collect();
        for row in self.rows.rows::<Pgs>(KeyRange::all()) {
            let (pg, group) = row?;
            for replica in group.replicas.iter().filter(|replica| replica.state == ReplicaState::Backfilling) {
                let known = replicas.iter().position(|known| *known == (pg, replica.node));
                self.expect(known.is_some(), Family::Pg, &pg.encode(), "backfilling replica has no backfill row");
                if let Some(known) = known {
                    replicas.swap_remove(known);
                }
            }
        }
        for (pg, node) in replicas {
            self.report(
                Family::Backfill,
                &pg.encode(),
                format!("node {node} has no backfilling replica in this group"),
            );
        }
        Ok(())
    }

    /// Checks the repair queues against the missing replicas and the backlog counters.
    pub(super) fn repairs(&mut self) -> Result<(), StoreError> {
        let mut counted: BTreeMap<NodeId, u64> = BTreeMap::new();
        for row in self.rows.rows::<Repairs>(KeyRange::all()) {
            let (key, _) = row?;
            *counted.entry(key.node).or_default() += 1;
            let missing_replica = key.reversed();
            let is_missing = self.rows.row::<UnderReplicated>(&missing_replica)?.is_some();
            self.expect(is_missing, Family::Repair, &key.encode(), "queued replica is not missing");
            if is_missing && let Some(group) = self.rows.row::<Pgs>(&key.pg)? {
                let is_right = self.repair_key(&group, missing_replica)? == key;
                self.expect(is_right, Family::Repair, &key.encode(), "wrong count of remaining replicas");
            }
        }
        for row in self.rows.rows::<Backlogs>(KeyRange::all()) {
            let (node, backlog) = row?;
            let replicas = counted.remove(&node).unwrap_or_default();
            let right = replicas == backlog.replicas && replicas > 0;
            self.expect(
                right,
                Family::Backlog,
                &node.encode(),
                format!("backlog is wrong: node is missing {replicas} replicas"),
            );
        }
        for (node, replicas) in counted {
            self.report(
                Family::Backlog,
                &node.encode(),
                format!("no backlog row, but node is missing {replicas} replicas"),
            );
        }
        Ok(())
    }
}

/// Returns whether a backfill scan has yet to reach this block, so that the row may still name the replaced node.
fn awaits_backfill_scan(backfills: &[BackfillRow], key: UnderReplicatedKey) -> bool {
    let ahead = |scan: BackfillScan| match scan {
        BackfillScan::UpTo(last) => last.is_none_or(|last| key.block > last),
        BackfillScan::Complete => false,
    };
    backfills.iter().any(|backfill| backfill.replicas.contains_key(&key.pg) && ahead(backfill.scan))
}
