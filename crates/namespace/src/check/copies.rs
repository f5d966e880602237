//! Copies of blocks: those that are to be deleted, and those that are to be made.

use std::collections::{BTreeMap, BTreeSet};

use types::{NodeId, PlacementGroup, ReplicaState};

use super::Checker;
use crate::copies::copies_left;
use crate::database::Rows;
use crate::error::StoreError;
use crate::family::Family;
use crate::keys::{Key as _, KeyRange, RepairKey, ShortKey, short_prefix};
use crate::meta;
use crate::read::Read as _;
use crate::rows::{JoiningRow, Noted};
use crate::tables::{Backlogs, Blocks, Freed, Joinings, Pgs, Repairs, Short};

impl<R: Rows> Checker<'_, R> {
    /// A copy to be deleted is not also to be made, and of no block in use.
    pub(super) fn freed(&mut self) -> Result<(), StoreError> {
        let ticks = meta::progress(self.rows)?.ticks;
        for row in self.rows.rows::<Freed>(KeyRange::all()) {
            let (key, freed) = row?;
            let block = key.copy.block;
            let short = ShortKey { pg: freed.pg, block, holder: key.holder };
            let short = self.rows.row::<Short>(&short)?;
            self.expect(short.is_none(), Family::Freed, &key.encode(), "the copy is also missing");
            let in_use = self.rows.row::<Blocks>(&block)?.is_some();
            self.expect(!in_use, Family::Freed, &key.encode(), "its block is in use");
            let heard = key.copy.since <= ticks;
            self.expect(heard, Family::Freed, &key.encode(), "it was freed in a tick that is to come");
        }
        Ok(())
    }

    /// A copy to be made is one of a block in use, whoever lacks it has a replica, and finds it where it is looked for.
    pub(super) fn short(&mut self) -> Result<(), StoreError> {
        let joinings = self.joinings()?;
        for row in self.rows.rows::<Short>(KeyRange::all()) {
            let (key, _) = row?;
            let in_use = self.rows.row::<Blocks>(&key.block)? == Some(key.pg);
            self.expect(in_use, Family::Short, &key.encode(), "its block is not in use");
            let group = self.rows.row::<Pgs>(&key.pg)?;
            let seated = group.as_ref().is_some_and(|group| group.replica_of(key.holder).is_some());
            self.expect(
                seated || is_to_be_noted(&joinings, key),
                Family::Short,
                &key.encode(),
                "the node has no replica in the placement group",
            );
            if let Some(group) = group {
                let repair = self.rows.row::<Repairs>(&self.repair_key(&group, key)?)?.is_some();
                self.expect(repair, Family::Short, &key.encode(), "the node does not know that it lacks the copy");
            }
        }
        Ok(())
    }

    fn repair_key(&self, group: &PlacementGroup, key: ShortKey) -> Result<RepairKey, StoreError> {
        let ShortKey { pg, block, holder: node } = key;
        let lacking = self.rows.rows::<Short>(KeyRange::prefix(short_prefix(pg, block)));
        let lacking = lacking.map(|row| row.map(|(key, _)| key.holder)).collect::<Result<BTreeSet<_>, _>>()?;
        Ok(RepairKey { node, left: copies_left(group, &lacking), pg, block })
    }

    fn joinings(&self) -> Result<Vec<JoiningRow>, StoreError> {
        self.rows.rows::<Joinings>(KeyRange::all()).map(|row| row.map(|(_, row)| row)).collect()
    }

    /// Each replica that is joining is gone on with, by one operation, and no other is.
    pub(super) fn joining(&mut self) -> Result<(), StoreError> {
        let joinings = self.joinings()?;
        let mut replicas: Vec<_> =
            joinings.iter().flat_map(|joining| &joining.replicas).map(|(pg, node)| (*pg, *node)).collect();
        for row in self.rows.rows::<Pgs>(KeyRange::all()) {
            let (pg, group) = row?;
            for replica in group.replicas.iter().filter(|replica| replica.state == ReplicaState::Joining) {
                let known = replicas.iter().position(|known| *known == (pg, replica.node));
                self.expect(known.is_some(), Family::Pg, &pg.encode(), "nobody fills a replica that is joining");
                if let Some(known) = known {
                    replicas.swap_remove(known);
                }
            }
        }
        for (pg, node) in replicas {
            self.fault(Family::Joining, &pg.encode(), format!("node {node} has no replica there that is joining"));
        }
        Ok(())
    }

    /// What a node is to fetch is missing, and counted.
    pub(super) fn repairs(&mut self) -> Result<(), StoreError> {
        let mut counted: BTreeMap<NodeId, u64> = BTreeMap::new();
        for row in self.rows.rows::<Repairs>(KeyRange::all()) {
            let (key, _) = row?;
            *counted.entry(key.node).or_default() += 1;
            let short = key.reversed();
            let is_missing = self.rows.row::<Short>(&short)?.is_some();
            self.expect(is_missing, Family::Repair, &key.encode(), "the copy is not missing");
            if is_missing && let Some(group) = self.rows.row::<Pgs>(&key.pg)? {
                let is_right = self.repair_key(&group, short)? == key;
                self.expect(is_right, Family::Repair, &key.encode(), "another number of copies is left");
            }
        }
        for row in self.rows.rows::<Backlogs>(KeyRange::all()) {
            let (node, backlog) = row?;
            let copies = counted.remove(&node).unwrap_or_default();
            let right = copies == backlog.copies && copies > 0;
            self.expect(right, Family::Backlog, &node.encode(), format!("the node lacks {copies} copies"));
        }
        for (node, copies) in counted {
            self.fault(Family::Backlog, &node.encode(), format!("there is none, and the node lacks {copies} copies"));
        }
        Ok(())
    }
}

/// Whether a missing copy may be one of a node that had a replica before, because its block has not been looked at since.
fn is_to_be_noted(joinings: &[JoiningRow], key: ShortKey) -> bool {
    let ahead = |noted: Noted| match noted {
        Noted::UpTo(last) => last.is_none_or(|last| key.block > last),
        Noted::All => false,
    };
    joinings.iter().any(|joining| joining.replicas.contains_key(&key.pg) && ahead(joining.noted))
}
