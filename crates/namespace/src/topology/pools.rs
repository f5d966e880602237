//! Pools and the creation of their placement groups.

use types::{
    Constraint, NodeId, NodeVolume, OperationError, Outcome, PgId, PgVersion, PlacementGroup, Pool, PoolId,
    PoolOperation, Quantity, RecordKind, Replica, ReplicaState, UseKind,
};

use super::backfill;
use crate::error::{Failure, StoreError, no_record, out_of_range};
use crate::schema::keys::KeyRange;
use crate::schema::tables::{GroupUsages, Nodes, Pgs, Pools};
use crate::storage::read::Read as _;
use crate::storage::transaction::Transaction;

/// Maximum replicas per placement group: the width of a [`types::ReplicaSet`].
pub const REPLICAS_MAX: u8 = 16;
/// Maximum placement groups per pool; keeps the table small enough to load in full.
pub const GROUPS_MAX: usize = 65_536;
/// Maximum placement groups per operation, to bound apply time.
pub const GROUPS_PER_OPERATION_MAX: usize = 1024;

/// Applies a pool operation.
pub fn perform(tx: &mut Transaction<'_>, operation: &PoolOperation) -> Result<Outcome, Failure> {
    match operation {
        PoolOperation::Ensure { constraint } => ensure(tx, constraint),
        PoolOperation::SetReplicas { pool, replicas, fixed } => set_replicas(tx, *pool, *replicas, *fixed),
        PoolOperation::Delete { pool } => delete(tx, *pool),
        PoolOperation::AddGroups { pool, existing, groups } => add_groups(tx, *pool, *existing, groups),
        PoolOperation::Change(change) => backfill::change_group(tx, change),
        PoolOperation::Shrink => shrink(tx),
    }?;
    Ok(Outcome::Done)
}

fn ensure(tx: &mut Transaction<'_>, constraint: &Constraint) -> Result<(), Failure> {
    let replicas = existing_pool(tx, PoolId::DEFAULT)?.replicas;
    if all_pools(tx)?.iter().all(|pool| pool.constraint != *constraint) {
        tx.progress.last_ids.pool += 1;
        let id = PoolId(tx.progress.last_ids.pool);
        tx.put::<Pools>(&id, &Pool { constraint: constraint.clone(), ..Pool::new(id, replicas) });
    }
    Ok(())
}

fn set_replicas(tx: &mut Transaction<'_>, id: PoolId, replicas: u16, fixed: bool) -> Result<(), Failure> {
    if !(1..=Pool::REPLICAS_MAX).contains(&replicas) {
        return Err(out_of_range(Quantity::Replicas, replicas.into(), Pool::REPLICAS_MAX.into()).into());
    }
    let before = existing_pool(tx, id)?;
    let changed = match before.replicas_chosen {
        _ if fixed || !before.replicas_fixed => {
            Pool { replicas, replicas_fixed: fixed, replicas_chosen: None, ..before }
        }
        Some(chosen) if replicas >= chosen => Pool { replicas: chosen, replicas_chosen: None, ..before },
        Some(_) if replicas > before.replicas => Pool { replicas, ..before },
        _ => return Ok(()),
    };
    for pool in all_pools(tx)? {
        if pool.id == id {
            tx.put::<Pools>(&id, &changed);
        } else if id == PoolId::DEFAULT && !pool.replicas_fixed {
            tx.put::<Pools>(&pool.id, &Pool { replicas: changed.replicas, ..pool });
        }
    }
    Ok(())
}

fn shrink(tx: &mut Transaction<'_>) -> Result<(), Failure> {
    for pool in all_pools(tx)? {
        let chosen = pool.replicas_chosen.unwrap_or(pool.replicas);
        let replicas_chosen = (pool.replicas_fixed && chosen > 1).then_some(chosen);
        tx.put::<Pools>(&pool.id, &Pool { replicas: 1, replicas_chosen, ..pool });
    }
    Ok(())
}

fn delete(tx: &mut Transaction<'_>, id: PoolId) -> Result<(), Failure> {
    let name = existing_pool(tx, id)?.name();
    let in_use = OperationError::InUse { what: RecordKind::Pool, name, by: UseKind::Data, user: String::new() };
    if id == PoolId::DEFAULT || crate::rules::names_pool(&*tx, id)? {
        return Err(in_use.into());
    }
    for pg in groups_of(tx, id)? {
        if tx.group_usage(pg)?.live.blocks > 0 {
            return Err(in_use.into());
        }
        tx.delete::<Pgs>(&pg);
        tx.delete::<GroupUsages>(&pg);
    }
    tx.delete::<Pools>(&id);
    Ok(())
}

fn add_groups(tx: &mut Transaction<'_>, pool: PoolId, seen: u32, groups: &[Vec<NodeVolume>]) -> Result<(), Failure> {
    check_group_count(groups.len())?;
    existing_pool(tx, pool)?;
    let existing = groups_of(tx, pool)?.len();
    if existing != seen as usize {
        return Ok(());
    }
    if existing + groups.len() > GROUPS_MAX {
        return Err(out_of_range(Quantity::PlacementGroups, existing + groups.len(), GROUPS_MAX).into());
    }
    for volumes in groups {
        if volumes.is_empty() {
            return Err(out_of_range(Quantity::Replicas, 0, Pool::REPLICAS_MAX.into()).into());
        }
        tx.progress.last_ids.group += 1;
        let id = PgId(tx.progress.last_ids.group);
        let mut group = PlacementGroup { id, pool, version: PgVersion(1), replicas: Vec::new() };
        for &volume in volumes {
            push_replica(tx, &mut group, volume, ReplicaState::Active)?;
        }
        tx.put::<Pgs>(&id, &group);
    }
    Ok(())
}

/// Rejects an operation that names too many placement groups.
pub const fn check_group_count(groups: usize) -> Result<(), OperationError> {
    if groups <= GROUPS_PER_OPERATION_MAX {
        return Ok(());
    }
    Err(out_of_range(Quantity::Groups, groups, GROUPS_PER_OPERATION_MAX))
}

/// Appends a replica on an existing volume of a node outside the group.
pub fn push_replica(
    tx: &Transaction<'_>,
    group: &mut PlacementGroup,
    NodeVolume { node, volume }: NodeVolume,
    state: ReplicaState,
) -> Result<(), Failure> {
    if !tx.row::<Nodes>(&node)?.ok_or(OperationError::NoNode { node })?.volumes.contains(&volume) {
        return Err(no_record(RecordKind::Volume, volume).into());
    }
    if group.replica_of(node).is_some() {
        return Err(OperationError::HasReplica { pg: group.id, node }.into());
    }
    if group.replicas.len() >= usize::from(REPLICAS_MAX) {
        return Err(out_of_range(Quantity::ReplicasOfGroup, group.replicas.len() + 1, REPLICAS_MAX.into()).into());
    }
    group.replicas.push(Replica { node, volume, state });
    Ok(())
}

/// Removes and returns the replica on `node`.
pub fn take_replica(group: &mut PlacementGroup, node: NodeId) -> Result<Replica, OperationError> {
    let index = group.replicas.iter().position(|replica| replica.node == node);
    Ok(group.replicas.remove(index.ok_or(OperationError::NoReplica { pg: group.id, node })?))
}

pub fn existing_pool(tx: &Transaction<'_>, id: PoolId) -> Result<Pool, Failure> {
    Ok(tx.row::<Pools>(&id)?.ok_or_else(|| no_record(RecordKind::Pool, id))?)
}

fn all_pools(tx: &Transaction<'_>) -> Result<Vec<Pool>, StoreError> {
    tx.rows::<Pools>(KeyRange::all()).map(|row| row.map(|(_, pool)| pool)).collect()
}

fn groups_of(tx: &Transaction<'_>, pool: PoolId) -> Result<Vec<PgId>, StoreError> {
    let groups = tx.rows::<Pgs>(KeyRange::all()).collect::<Result<Vec<_>, _>>()?;
    Ok(groups.into_iter().filter(|(_, group)| group.pool == pool).map(|(id, _)| id).collect())
}
