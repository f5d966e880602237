//! Replica reassignment and backfill.
//!
//! Reassigning a replica bumps the placement group's version and marks the new replica as backfilling: it receives
//! writes but does not count toward quorums (rule P13). There is no per-group block list, so all live blocks are
//! scanned in bounded steps, and those of the group are queued as missing on the new node. Ordinary repair then copies
//! them. The scan also removes the repair rows of the replaced node.
//!
//! The replica becomes active when the scan is complete and its queue is empty. This follows from replicated state
//! alone; progress tracked by the node itself could not be trusted after a disk swap.

use std::collections::{BTreeMap, BTreeSet};

use types::{
    BlockId, NodeId, OperationError, Outcome, PgId, PlacementGroup, Quantity, RecordKind, Replica, ReplicaChange,
    ReplicaState, Revision,
};

use crate::blocks::replicas::ReplicaPresence;
use crate::error::{Failure, StoreError, no_record, out_of_range};
use crate::schema::keys::{KeyRange, repair_prefix};
use crate::schema::rows::{BackfillRow, BackfillScan};
use crate::schema::tables::{Backfills, Blocks, Nodes, Pgs, Repairs};
use crate::storage::database::Rows;
use crate::storage::read::Read as _;
use crate::storage::transaction::Transaction;

/// Maximum replicas per reassignment; they share one row.
const REPLICAS_MAX: usize = 1024;
/// Maximum blocks scanned per step.
const BLOCKS_MAX: u32 = 10_000;

/// Atomically reassigns replicas to other nodes.
pub fn reassign_replicas(tx: &mut Transaction<'_>, changes: &[ReplicaChange]) -> Result<Outcome, Failure> {
    if changes.len() > REPLICAS_MAX {
        return Err(out_of_range(Quantity::Reassignments, changes.len(), REPLICAS_MAX).into());
    }
    reject_duplicate_groups(changes)?;
    for change in changes {
        replace_replica(tx, change)?;
    }
    if !changes.is_empty() {
        cancel_backfills(tx, changes)?;
        let replicas = changes.iter().map(|change| (change.pg, change.to)).collect();
        tx.put::<Backfills>(&tx.revision(), &BackfillRow { replicas, scan: BackfillScan::UpTo(None) });
    }
    Ok(Outcome::Done)
}

/// Rejects two changes to one placement group: a backfill row tracks one node per group, so the other would never
/// finish.
fn reject_duplicate_groups(changes: &[ReplicaChange]) -> Result<(), OperationError> {
    let mut groups = BTreeSet::new();
    if changes.iter().all(|change| groups.insert(change.pg)) {
        return Ok(());
    }
    Err(out_of_range(Quantity::ReplicasOfGroup, 2, 1))
}

/// Cancels the backfills of replicas that are reassigned again; a node that later regains one starts over. There is at
/// most one row per backfilling replica.
fn cancel_backfills(tx: &mut Transaction<'_>, changes: &[ReplicaChange]) -> Result<(), StoreError> {
    let rows = tx.rows::<Backfills>(KeyRange::all()).collect::<Result<Vec<_>, _>>()?;
    for (since, mut backfill) in rows {
        let before = backfill.replicas.len();
        backfill.replicas.retain(|pg, node| !changes.iter().any(|change| (change.pg, change.from) == (*pg, *node)));
        if backfill.replicas.len() < before {
            put_backfill(tx, since, &backfill);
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
    if !group.replicas.iter().any(|replica| replica.node != from && replica.state == ReplicaState::Active) {
        return Err(OperationError::LastActiveReplica { pg, node: from }.into());
    }
    let replica = group.replicas.iter_mut().find(|replica| replica.node == from);
    let replica = replica.ok_or(OperationError::NoReplica { pg, node: from })?;
    *replica = Replica { node: to, volume, state: ReplicaState::Backfilling };
    group.version = group.version.next();
    tx.put::<Pgs>(&pg, &group);
    Ok(())
}

/// Advances the backfill started at revision `since`, and returns how many of its replicas are still backfilling.
pub fn backfill_step(tx: &mut Transaction<'_>, since: Revision, blocks_max: u32) -> Result<Outcome, Failure> {
    if blocks_max > BLOCKS_MAX {
        return Err(out_of_range(Quantity::Blocks, blocks_max as usize, BLOCKS_MAX as usize).into());
    }
    let Some(mut backfill) = tx.row::<Backfills>(&since)? else { return Ok(Outcome::Remaining(0)) };
    match backfill.scan {
        BackfillScan::UpTo(after) => {
            backfill.scan = queue_missing(tx, &backfill.replicas, after, blocks_max.max(1) as usize)?
        }
        BackfillScan::Complete => activate_replicas(tx, &mut backfill.replicas)?,
    }
    put_backfill(tx, since, &backfill);
    Ok(Outcome::Remaining(backfill.replicas.len() as u64))
}

fn put_backfill(tx: &mut Transaction<'_>, since: Revision, backfill: &BackfillRow) {
    if backfill.replicas.is_empty() { tx.delete::<Backfills>(&since) } else { tx.put::<Backfills>(&since, backfill) }
}

/// Queues the next blocks of the backfilling groups for repair.
fn queue_missing(
    tx: &mut Transaction<'_>,
    replicas: &BTreeMap<PgId, NodeId>,
    after: Option<BlockId>,
    blocks_max: usize,
) -> Result<BackfillScan, StoreError> {
    let rest = after.map_or(KeyRange::all(), |block| KeyRange::all().after(&block));
    let blocks = tx.rows::<Blocks>(rest).take(blocks_max).collect::<Result<Vec<_>, _>>()?;
    for (block, pg) in &blocks {
        if let Some(&node) = replicas.get(pg) {
            tx.record_replica(*block, node, ReplicaPresence::Missing)?;
        }
    }
    let last = blocks.last().map(|(block, _)| *block).filter(|_| blocks.len() == blocks_max);
    Ok(last.map_or(BackfillScan::Complete, |last| BackfillScan::UpTo(Some(last))))
}

/// Activates the replicas that are no longer missing any block.
fn activate_replicas(tx: &mut Transaction<'_>, replicas: &mut BTreeMap<PgId, NodeId>) -> Result<(), StoreError> {
    for (pg, node) in replicas.clone() {
        let Some(mut group) = tx.row::<Pgs>(&pg)? else { continue };
        if has_pending_repairs(tx, &group, node)? {
            continue;
        }
        if let Some(replica) = group.replicas.iter_mut().find(|replica| replica.node == node) {
            replica.state = ReplicaState::Active;
        }
        tx.put::<Pgs>(&pg, &group);
        replicas.remove(&pg);
    }
    Ok(())
}

/// Returns whether a node has a block of this group in its repair queue.
pub fn has_pending_repairs(rows: &impl Rows, group: &PlacementGroup, node: NodeId) -> Result<bool, StoreError> {
    for replicas_left in 0..=u8::try_from(group.replicas.len()).unwrap_or(u8::MAX) {
        let missing = rows.rows::<Repairs>(KeyRange::prefix(repair_prefix(node, replicas_left, group.id))).next();
        if missing.transpose()?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}
