//! Changes to the replicas of a placement group, and the backfill of new replicas
//! (docs/protocols/storage-data.md#replica-moves).
//!
//! Every change bumps the group's version, so each later publication accounts for the new replica. The older blocks are
//! listed from the group's index in bounded steps and queued as missing on the new node, and ordinary repair copies
//! them. When the scan is complete and the queue is empty, the replica becomes active. If it is the destination of a
//! move, the same operation removes the source, so no block ever has fewer replicas than before.
//!
//! This follows from replicated state alone; progress tracked by the node itself could not be trusted after a disk swap.

use types::{
    Backfill, BackfillScan, BlockId, GroupChange, NodeId, OperationError, Outcome, PgId, PlacementGroup, Quantity,
    RecordKind, Replica, ReplicaChange, ReplicaState,
};

use super::pools::{check_group_count, existing_pool, push_replica, take_replica};
use crate::blocks::replicas::{ReplicaPresence, queued_repairs};
use crate::error::{Failure, Result, no_record, out_of_range};
use crate::schema::keys::GroupBlockKey;
use crate::schema::tables::{GroupBlocks, Pgs};
use crate::storage::{Read as _, Transaction};

/// Maximum blocks scanned per step.
const BLOCKS_MAX: u32 = 10_000;

/// Adds, replaces or removes a replica.
pub fn change_group(tx: &mut Transaction<'_>, planned: &GroupChange) -> Result<(), Failure> {
    let &GroupChange { pg, version, change } = planned;
    let mut group = tx.row::<Pgs>(&pg)?.ok_or_else(|| no_record(RecordKind::PlacementGroup, pg))?;
    if group.version != version {
        return Err(OperationError::StalePlacement { pg, given: version, current: group.version }.into());
    }
    let mut usage = tx.group_usage(pg)?;
    match change {
        ReplicaChange::Add { to, replaces } => {
            let source = |node| group.replica_of(node).ok_or(OperationError::NoReplica { pg, node });
            let source = replaces.map(source).transpose()?.cloned();
            // A coded group has a member for each shard, so it can only move them.
            if let Some(scheme) = group.scheme.filter(|_| source.is_none()) {
                let members = group.replicas.len() + 1;
                return Err(out_of_range(Quantity::ReplicasOfGroup, members, scheme.shards().into()).into());
            }
            let shard = source.as_ref().map_or(0, |source| source.shard);
            push_replica(tx, &mut group, to, ReplicaState::Backfilling, shard)?;
            let replaces = source.map(|source| source.volume);
            usage.backfills.insert(to.node, Backfill::new(replaces));
        }
        ReplicaChange::Replace { from, to } => {
            let old = take_replica(&mut group, from)?;
            // An interrupted move between the volumes of one node has left blocks on its first source.
            let keeps_source = from == to.node || old.state == ReplicaState::Rebuilding;
            let interrupted = usage.backfills.remove(&from).filter(|_| keeps_source);
            let replaces = interrupted.map_or(Some(old.volume), |backfill| backfill.replaces);
            let state = if old.state.counts_towards_quorum() { ReplicaState::Rebuilding } else { old.state };
            push_replica(tx, &mut group, to, state, old.shard)?;
            usage.backfills.insert(to.node, Backfill::new(replaces));
        }
        ReplicaChange::Remove { node } => {
            let removed = take_replica(&mut group, node)?;
            let complete = group.replicas.iter().map(|replica| replica.node).filter(|node| usage.is_complete(*node));
            if removed.state.counts_towards_quorum()
                && !group.is_fully_redundant(&existing_pool(tx, group.pool)?, complete)
            {
                return Err(OperationError::LastActiveReplica { pg, node }.into());
            }
            usage.backfills.remove(&node);
        }
    }
    group.version = group.version.next();
    tx.put::<Pgs>(&pg, &group);
    tx.put_group_usage(pg, &usage);
    if usage.live.blocks == 0 {
        advance(tx, pg, &mut 1)?;
    }
    Ok(())
}

/// Advances the backfills of `groups`, and returns how many are unfinished.
pub fn backfill_step(tx: &mut Transaction<'_>, groups: &[PgId], blocks_max: u32) -> Result<Outcome, Failure> {
    if blocks_max > BLOCKS_MAX {
        return Err(out_of_range(Quantity::Blocks, blocks_max as usize, BLOCKS_MAX as usize).into());
    }
    check_group_count(groups.len())?;
    let mut budget = blocks_max.max(1) as usize;
    let mut unfinished = 0;
    for &pg in groups {
        advance(tx, pg, &mut budget)?;
        unfinished += tx.group_usage(pg)?.backfills.len() as u64;
    }
    Ok(Outcome::Remaining(unfinished))
}

/// Does a group's pending work, decrementing `budget` for each block.
fn advance(tx: &mut Transaction<'_>, pg: PgId, budget: &mut usize) -> Result<()> {
    let Some(mut group) = tx.row::<Pgs>(&pg)? else { return Ok(()) };
    let usage = tx.group_usage(pg)?;
    for node in usage.former_members(&group) {
        forget_repairs(tx, pg, node, budget)?;
    }
    for node in usage.backfills.into_keys() {
        // An activation removes the source of its move, which may have had a backfill of its own.
        let Some(backfill) = tx.group_usage(pg)?.backfills.remove(&node) else { continue };
        queue_missing(tx, pg, node, backfill, budget)?;
        activate_if_complete(tx, &mut group, node)?;
    }
    Ok(())
}

/// Removes the repair rows of a node that has left the group.
fn forget_repairs(tx: &mut Transaction<'_>, pg: PgId, node: NodeId, budget: &mut usize) -> Result<()> {
    let blocks = queued_repairs(&*tx, node, pg).take(*budget).collect::<Result<Vec<BlockId>, _>>()?;
    *budget -= blocks.len();
    blocks.into_iter().try_for_each(|block| tx.record_replica(block, node, ReplicaPresence::Present))
}

/// Queues the group's next blocks for repair on a new replica.
fn queue_missing(
    tx: &mut Transaction<'_>,
    pg: PgId,
    node: NodeId,
    mut backfill: Backfill,
    budget: &mut usize,
) -> Result<()> {
    let (BackfillScan::UpTo(after), 1..) = (backfill.scan, *budget) else { return Ok(()) };
    let rest = GroupBlockKey::range(pg, after);
    let blocks = tx.rows::<GroupBlocks>(rest).take(*budget).collect::<Result<Vec<_>, _>>()?;
    *budget -= blocks.len();
    for (key, length) in &blocks {
        tx.record_replica(key.block, node, ReplicaPresence::Missing)?;
        backfill.scanned_bytes += u64::from(*length);
    }
    let last = blocks.last().map(|(key, _)| key.block);
    backfill.scan = if *budget == 0 { BackfillScan::UpTo(last) } else { BackfillScan::Complete };
    let mut usage = tx.group_usage(pg)?;
    usage.backfills.insert(node, backfill);
    tx.put_group_usage(pg, &usage);
    Ok(())
}

/// Activates a new replica that has every block, and removes the source of its move.
fn activate_if_complete(tx: &mut Transaction<'_>, group: &mut PlacementGroup, node: NodeId) -> Result<()> {
    let mut usage = tx.group_usage(group.id)?;
    if !usage.can_activate(node) {
        return Ok(());
    }
    let source = usage.backfills.remove(&node).and_then(|backfill| backfill.replaces);
    let Some(replica) = group.replicas.iter_mut().find(|replica| replica.node == node) else { return Ok(()) };
    let was_added = std::mem::replace(&mut replica.state, ReplicaState::Active) == ReplicaState::Backfilling;
    let shard = replica.shard;
    let is_source = |replica: &Replica| {
        was_added && replica.shard == shard && replica.node != node && Some(replica.volume) == source
    };
    if let Some(index) = group.replicas.iter().position(is_source) {
        usage.backfills.remove(&group.replicas.remove(index).node);
        group.version = group.version.next();
    }
    tx.put::<Pgs>(&group.id, group);
    tx.put_group_usage(group.id, &usage);
    Ok(())
}
