//! Reads of the copies of blocks: those that are to be made, and those that are to be deleted. All calls block.

use std::collections::{BTreeMap, BTreeSet};

use types::{BlockId, FreedCopy, NodeId, PgId, Revision, ShortCopy, Timestamp, VolumeId};

use super::View;
use crate::error::StoreError;
use crate::joining::lacks_any;
use crate::keys::{FreedKey, Key as _, KeyRange, RepairKey, ShortKey, repairs_of_group, short_prefix};
use crate::read::Read as _;
use crate::rows::{JoiningRow, Noted};
use crate::tables::{Backlogs, Blocks, Freed, Joinings, Nodes, Pgs, Repairs, Short};

/// A copy that a node is to fetch. They are sorted by what is more urgent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Repair {
    /// How many copies the other holders have.
    pub left: u8,
    /// The placement group, whose other holders have the block.
    pub pg: PgId,
    /// The block.
    pub block: BlockId,
}

/// What a node lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backlog {
    /// The node.
    pub node: NodeId,
    /// How many copies.
    pub copies: u64,
    /// State time since which it has always lacked some: none of them is missing for longer.
    pub since: Timestamp,
}

impl View {
    /// At most so many copies that a node is to delete, after one, those first that were freed first.
    ///
    /// # Errors
    /// The store failed.
    pub fn freed(&self, node: NodeId, after: Option<FreedCopy>, limit: usize) -> Result<Vec<FreedCopy>, StoreError> {
        let after = after.map(|copy| FreedKey { holder: node, copy });
        let rows = self.list::<Freed>(KeyRange::prefix(node.encode()), after.as_ref(), limit)?;
        Ok(rows.into_iter().map(|(key, _)| key.copy).collect())
    }

    /// A node that is to delete copies and has no replica any more, with at most so many of them, if there is one. It was
    /// replaced, and may never come back to say that they are deleted. If it does, it finds them to be orphans.
    ///
    /// # Errors
    /// The store failed.
    pub fn freed_by_replaced(&self, limit: usize) -> Result<Option<(NodeId, Vec<FreedCopy>)>, StoreError> {
        // Few nodes have no replica; to look for the copies of the others is to step over all that they have acknowledged.
        let groups = self.placement_groups()?;
        let seated: BTreeSet<NodeId> =
            groups.iter().flat_map(|group| &group.replicas).map(|replica| replica.node).collect();
        for row in self.rows.rows::<Nodes>(KeyRange::all()) {
            let (node, _) = row?;
            if seated.contains(&node) {
                continue;
            }
            let copies = self.freed(node, None, limit)?;
            if !copies.is_empty() {
                return Ok(Some((node, copies)));
            }
        }
        Ok(None)
    }

    /// At most so many copies that a node lacks, after one: the exact repair queue (rule P12), the most urgent first.
    ///
    /// # Errors
    /// The store failed.
    pub fn repairs(&self, node: NodeId, after: Option<Repair>, limit: usize) -> Result<Vec<Repair>, StoreError> {
        let after = after.map(|Repair { left, pg, block }| RepairKey { node, left, pg, block });
        let rows = self.list::<Repairs>(KeyRange::prefix(node.encode()), after.as_ref(), limit)?;
        Ok(rows.into_iter().map(|(RepairKey { left, pg, block, .. }, _)| Repair { left, pg, block }).collect())
    }

    /// Those of some blocks of which a node counts as having a copy on one of its volumes. Copies that lie on another one
    /// than that of its replica are left from another time: nobody counts on them.
    ///
    /// # Errors
    /// The store failed.
    pub fn counted_copies(
        &self,
        node: NodeId,
        volume: VolumeId,
        blocks: &[BlockId],
    ) -> Result<Vec<BlockId>, StoreError> {
        let mut used = Vec::new();
        for &block in blocks {
            used.extend(self.rows.row::<Blocks>(&block)?.map(|pg| (block, pg)));
        }
        self.counted(node, volume, used)
    }

    /// As [`View::counted_copies`], of the next `limit` blocks in use behind `after`; with the last one that was looked at,
    /// if there may be more.
    ///
    /// # Errors
    /// The store failed.
    pub fn next_counted_copies(
        &self,
        node: NodeId,
        volume: VolumeId,
        after: Option<BlockId>,
        limit: usize,
    ) -> Result<(Vec<BlockId>, Option<BlockId>), StoreError> {
        let used = self.list::<Blocks>(KeyRange::all(), after.as_ref(), limit)?;
        let last = used.last().map(|(block, _)| *block).filter(|_| used.len() == limit);
        Ok((self.counted(node, volume, used)?, last))
    }

    /// Those of some blocks in use, given with their placement groups, of which a node counts as having a copy.
    fn counted(&self, node: NodeId, volume: VolumeId, used: Vec<(BlockId, PgId)>) -> Result<Vec<BlockId>, StoreError> {
        let joining = self.replicas_to_be_noted()?;
        let mut groups = BTreeMap::new();
        let mut counted = Vec::new();
        for (block, pg) in used {
            let is_seated = match groups.get(&pg) {
                Some(&known) => known,
                None => *groups.entry(pg).or_insert(self.has_replica(pg, node, volume)?),
            };
            // What is not noted yet will be, whether or not there is a copy.
            let is_noted = joining.get(&(pg, node)).is_none_or(|noted| noted.is_some_and(|last| block <= last));
            if is_seated && is_noted && self.rows.row::<Short>(&ShortKey { pg, block, holder: node })?.is_none() {
                counted.push(block);
            }
        }
        Ok(counted)
    }

    fn has_replica(&self, pg: PgId, node: NodeId, volume: VolumeId) -> Result<bool, StoreError> {
        let group = self.rows.row::<Pgs>(&pg)?;
        Ok(group.is_some_and(|group| group.replica_of(node).is_some_and(|replica| replica.volume == volume)))
    }

    /// How many blocks have their only copy on a node; counted up to `limit`. A holder that joins counts as one that has
    /// nothing until all that it lacks is noted.
    ///
    /// # Errors
    /// The store failed.
    pub fn only_copies(&self, node: NodeId, limit: usize) -> Result<u64, StoreError> {
        let unknown = self.replicas_to_be_noted()?;
        let mut count = 0;
        for group in self.placement_groups()?.into_iter().filter(|group| group.replica_of(node).is_some()) {
            let others = group.replicas.iter().map(|replica| replica.node).filter(|other| *other != node);
            let (empty, others): (Vec<_>, Vec<_>) = others.partition(|other| unknown.contains_key(&(group.id, *other)));
            // What all others lack is what each of them lacks.
            let Some(first) = others.first() else { continue };
            for left in (1..).take(empty.len() + 1) {
                for row in self.rows.rows::<Repairs>(KeyRange::prefix(repairs_of_group(*first, left, group.id))) {
                    count += u64::from(self.is_only_copy(row?.0.reversed(), node, &others)?);
                    if count >= limit as u64 {
                        return Ok(count);
                    }
                }
            }
        }
        Ok(count)
    }

    fn is_only_copy(&self, short: ShortKey, node: NodeId, others: &[NodeId]) -> Result<bool, StoreError> {
        let lacks = |holder| Ok::<_, StoreError>(self.rows.row::<Short>(&ShortKey { holder, ..short })?.is_some());
        for other in others {
            if !lacks(*other)? {
                return Ok(false);
            }
        }
        Ok(!lacks(node)?)
    }

    /// The replicas of which it is not known yet what their nodes lack, and up to which block it is.
    fn replicas_to_be_noted(&self) -> Result<BTreeMap<(PgId, NodeId), Option<BlockId>>, StoreError> {
        let mut replicas = BTreeMap::new();
        for row in self.rows.rows::<Joinings>(KeyRange::all()) {
            let (_, joining) = row?;
            if let Noted::UpTo(last) = joining.noted {
                replicas.extend(joining.replicas.into_iter().map(|replica| (replica, last)));
            }
        }
        Ok(replicas)
    }

    /// What each node lacks that lacks something.
    ///
    /// # Errors
    /// The store failed.
    pub fn backlogs(&self) -> Result<Vec<Backlog>, StoreError> {
        let rows = self.rows.rows::<Backlogs>(KeyRange::all());
        rows.map(|row| row.map(|(node, row)| Backlog { node, copies: row.copies, since: row.since })).collect()
    }

    /// How many copies a node lacks.
    ///
    /// # Errors
    /// The store failed.
    pub fn lacking(&self, node: NodeId) -> Result<u64, StoreError> {
        Ok(self.rows.row::<Backlogs>(&node)?.map_or(0, |backlog| backlog.copies))
    }

    /// An operation that gave replicas to other nodes, if some step goes on with them now: more of what those nodes lack
    /// can be noted, since they lack fewer than `copies_max` copies that are; or a replica can be made full.
    ///
    /// # Errors
    /// The store failed.
    pub fn next_joining(&self, copies_max: u64) -> Result<Option<Revision>, StoreError> {
        for row in self.rows.rows::<Joinings>(KeyRange::all()) {
            let (since, joining) = row?;
            if self.goes_on(&joining, copies_max)? {
                return Ok(Some(since));
            }
        }
        Ok(None)
    }

    fn goes_on(&self, joining: &JoiningRow, copies_max: u64) -> Result<bool, StoreError> {
        for (pg, node) in &joining.replicas {
            let goes_on = match joining.noted {
                // One that fetches nothing holds up no other.
                Noted::UpTo(_) => self.lacking(*node)? < copies_max,
                Noted::All => {
                    let group = self.rows.row::<Pgs>(pg)?;
                    let lacks = group.map(|group| lacks_any(&*self.rows, &group, *node)).transpose()?;
                    lacks == Some(false)
                }
            };
            if goes_on {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// At most so many copies that holders of a placement group lack, after one.
    ///
    /// # Errors
    /// The store failed.
    pub fn short(&self, pg: PgId, after: Option<ShortCopy>, limit: usize) -> Result<Vec<ShortCopy>, StoreError> {
        let after = after.map(|copy| ShortKey { pg: copy.pg, block: copy.block, holder: copy.holder });
        let rows = self.list::<Short>(KeyRange::prefix(pg.encode()), after.as_ref(), limit)?;
        let copy = |key: ShortKey| ShortCopy { pg: key.pg, block: key.block, holder: key.holder };
        Ok(rows.into_iter().map(|(key, _)| copy(key)).collect())
    }

    /// Who lacks a copy of a block.
    ///
    /// # Errors
    /// The store failed.
    pub fn short_of(&self, pg: PgId, block: BlockId) -> Result<Vec<NodeId>, StoreError> {
        let rows = self.rows.rows::<Short>(KeyRange::prefix(short_prefix(pg, block)));
        rows.map(|row| row.map(|(key, _)| key.holder)).collect()
    }
}
