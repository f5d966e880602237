//! Holders that take the replicas of others (rule P13).
//!
//! A replica passes to another node under a new version of its placement group, and is *joining* from then on: it gets
//! what is put, and does not count. What was published before, its node lacks. There is no list of a group's blocks, so
//! the blocks in use are walked in bounded steps, and each one of the group is noted as missing there. From then on it
//! is a missing copy like any other: it is fetched in the order of what is most endangered, counted, and forgotten when
//! its block is freed. Once all are noted and none is missing any more, the replica is full.
//!
//! The walk takes away, too, what was noted as missing on the node that had the replica before.

use std::collections::{BTreeMap, BTreeSet};

use types::{
    BlockId, NodeId, OperationError, Outcome, PgId, PlacementGroup, Quantity, RecordKind, Replica, ReplicaChange,
    ReplicaState, Revision,
};

use crate::copies::CopyState;
use crate::database::Rows;
use crate::error::{Failure, StoreError};
use crate::keys::{KeyRange, repairs_of_group};
use crate::ops::{no_record, out_of_range};
use crate::read::Read as _;
use crate::rows::{JoiningRow, Noted};
use crate::tables::{Blocks, Joinings, Nodes, Pgs, Repairs};
use crate::transaction::Transaction;

/// Replicas that one operation gives to others: they are in one row.
const REPLICAS_MAX: usize = 1024;
/// Blocks that one step looks at.
const BLOCKS_MAX: u32 = 10_000;

/// Gives replicas to other nodes, all or none.
pub fn reassign_replicas(tx: &mut Transaction<'_>, changes: &[ReplicaChange]) -> Result<Outcome, Failure> {
    if changes.len() > REPLICAS_MAX {
        return Err(out_of_range(Quantity::Reassignments, changes.len(), REPLICAS_MAX).into());
    }
    refuse_two_of_a_group(changes)?;
    for change in changes {
        replace_replica(tx, change)?;
    }
    if !changes.is_empty() {
        forget_joining(tx, changes)?;
        let replicas = changes.iter().map(|change| (change.pg, change.to)).collect();
        tx.put::<Joinings>(&tx.revision(), &JoiningRow { replicas, noted: Noted::UpTo(None) });
    }
    Ok(Outcome::Done)
}

/// Refuses two replicas of one placement group at once: what is noted of an operation has one new holder for each group, and
/// another one would join for ever.
fn refuse_two_of_a_group(changes: &[ReplicaChange]) -> Result<(), OperationError> {
    let mut groups = BTreeSet::new();
    if changes.iter().all(|change| groups.insert(change.pg)) {
        return Ok(());
    }
    Err(out_of_range(Quantity::ReplicasOfGroup, 2, 1))
}

/// Forgets nodes that lose a replica before it was full: one that gets it back later lacks everything anew. There are
/// fewer rows than replicas that are not full.
fn forget_joining(tx: &mut Transaction<'_>, changes: &[ReplicaChange]) -> Result<(), StoreError> {
    let rows = tx.rows::<Joinings>(KeyRange::all()).collect::<Result<Vec<_>, _>>()?;
    for (since, mut joining) in rows {
        let before = joining.replicas.len();
        joining.replicas.retain(|pg, node| !changes.iter().any(|change| (change.pg, change.from) == (*pg, *node)));
        if joining.replicas.len() < before {
            put_joining(tx, since, &joining);
        }
    }
    Ok(())
}

fn replace_replica(tx: &mut Transaction<'_>, change: &ReplicaChange) -> Result<(), Failure> {
    let &ReplicaChange { pg, version, from, to, volume } = change;
    let mut group = tx.row::<Pgs>(&pg)?.ok_or_else(|| no_record(RecordKind::PlacementGroup, pg))?;
    if group.version != version {
        return Err(OperationError::StalePlacement { pg, given: version, current: group.version }.into());
    }
    let node = tx.row::<Nodes>(&to)?.ok_or(OperationError::NoNode { node: to })?;
    if !node.volumes.contains(&volume) {
        return Err(no_record(RecordKind::Volume, volume).into());
    }
    if group.replica_of(to).is_some() {
        return Err(OperationError::HasReplica { pg, node: to }.into());
    }
    if !group.replicas.iter().any(|replica| replica.node != from && replica.state == ReplicaState::Full) {
        return Err(OperationError::LastFullReplica { pg, node: from }.into());
    }
    let replica = group.replicas.iter_mut().find(|replica| replica.node == from);
    let replica = replica.ok_or(OperationError::NoReplica { pg, node: from })?;
    *replica = Replica { node: to, volume, state: ReplicaState::Joining };
    group.version = group.version.next();
    tx.put::<Pgs>(&pg, &group);
    Ok(())
}

/// Goes on with the replicas that an operation gave to others; gives how many are not full yet.
pub fn join_step(tx: &mut Transaction<'_>, since: Revision, blocks_max: u32) -> Result<Outcome, Failure> {
    if blocks_max > BLOCKS_MAX {
        return Err(out_of_range(Quantity::Blocks, blocks_max as usize, BLOCKS_MAX as usize).into());
    }
    let Some(mut joining) = tx.row::<Joinings>(&since)? else { return Ok(Outcome::Remaining(0)) };
    match joining.noted {
        Noted::UpTo(after) => joining.noted = note_missing(tx, &joining.replicas, after, blocks_max.max(1) as usize)?,
        Noted::All => fill_replicas(tx, &mut joining.replicas)?,
    }
    put_joining(tx, since, &joining);
    Ok(Outcome::Remaining(joining.replicas.len() as u64))
}

fn put_joining(tx: &mut Transaction<'_>, since: Revision, joining: &JoiningRow) {
    if joining.replicas.is_empty() { tx.delete::<Joinings>(&since) } else { tx.put::<Joinings>(&since, joining) }
}

/// Notes the next blocks of the groups as missing at who joins them.
fn note_missing(
    tx: &mut Transaction<'_>,
    replicas: &BTreeMap<PgId, NodeId>,
    after: Option<BlockId>,
    blocks_max: usize,
) -> Result<Noted, StoreError> {
    let rest = after.map_or(KeyRange::all(), |block| KeyRange::all().after(&block));
    let blocks = tx.rows::<Blocks>(rest).take(blocks_max).collect::<Result<Vec<_>, _>>()?;
    for (block, pg) in &blocks {
        if let Some(&node) = replicas.get(pg) {
            tx.note_copy(*block, node, CopyState::Missing)?;
        }
    }
    let last = blocks.last().map(|(block, _)| *block).filter(|_| blocks.len() == blocks_max);
    Ok(last.map_or(Noted::All, |last| Noted::UpTo(Some(last))))
}

/// Makes those replicas full whose nodes lack nothing any more.
fn fill_replicas(tx: &mut Transaction<'_>, replicas: &mut BTreeMap<PgId, NodeId>) -> Result<(), StoreError> {
    for (pg, node) in replicas.clone() {
        let Some(mut group) = tx.row::<Pgs>(&pg)? else { continue };
        if lacks_any(tx, &group, node)? {
            continue;
        }
        if let Some(replica) = group.replicas.iter_mut().find(|replica| replica.node == node) {
            replica.state = ReplicaState::Full;
        }
        tx.put::<Pgs>(&pg, &group);
        replicas.remove(&pg);
    }
    Ok(())
}

/// Whether a node is known to lack a block of a group.
pub fn lacks_any(rows: &impl Rows, group: &PlacementGroup, node: NodeId) -> Result<bool, StoreError> {
    for left in 0..=u8::try_from(group.replicas.len()).unwrap_or(u8::MAX) {
        let lacking = rows.rows::<Repairs>(KeyRange::prefix(repairs_of_group(node, left, group.id))).next();
        if lacking.transpose()?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}
