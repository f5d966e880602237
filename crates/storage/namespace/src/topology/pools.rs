//! Pools and the creation of their placement groups.

use types::{
    Constraint, ErasurePolicy, ErasureScheme, NodeId, NodeVolume, OperationError, Outcome, PgId, PgVersion,
    PlacementGroup, Pool, PoolId, PoolOperation, Quantity, RecordKind, Replica, ReplicaState, UseKind,
};

use super::backfill;
use crate::error::{Failure, Result, check_at_most, in_use, no_record, out_of_range};
use crate::schema::tables::{GroupUsages, Nodes, Pgs, Pools};
use crate::storage::{Read as _, Transaction};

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
        PoolOperation::SetErasure { pool, erasure } => set_erasure(tx, *pool, *erasure),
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
    let before = replicated_pool(tx, id)?;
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

fn set_erasure(tx: &mut Transaction<'_>, id: PoolId, erasure: Option<ErasurePolicy>) -> Result<(), Failure> {
    if let Some(ErasurePolicy { scheme, .. }) = erasure.filter(|policy| !policy.scheme.is_valid()) {
        return Err(out_of_range(Quantity::Replicas, scheme.shards().into(), ErasureScheme::SHARDS_MAX.into()).into());
    }
    let pool = Pool { erasure, ..replicated_pool(tx, id)? };
    tx.put::<Pools>(&id, &pool);
    let Some(target) = pool.conversion_target() else { return Ok(()) };
    if all_pools(tx)?.iter().all(|other| other.shards != Some(target)) {
        tx.progress.last_ids.pool += 1;
        let new = Pool::new(PoolId(tx.progress.last_ids.pool), target.scheme.shards().into());
        let new = Pool { replicas_fixed: true, constraint: pool.constraint, shards: Some(target), ..new };
        tx.put::<Pools>(&new.id, &new);
    }
    tx.convert_later(None);
    Ok(())
}

fn shrink(tx: &mut Transaction<'_>) -> Result<(), Failure> {
    for pool in all_pools(tx)?.into_iter().filter(|pool| pool.shards.is_none()) {
        let chosen = pool.replicas_chosen.unwrap_or(pool.replicas);
        let replicas_chosen = (pool.replicas_fixed && chosen > 1).then_some(chosen);
        tx.put::<Pools>(&pool.id, &Pool { replicas: 1, replicas_chosen, ..pool });
    }
    Ok(())
}

fn delete(tx: &mut Transaction<'_>, id: PoolId) -> Result<(), Failure> {
    let pool = existing_pool(tx, id)?;
    let in_use = in_use(RecordKind::Pool, pool.name(), UseKind::Data);
    let is_target = pool.shards.is_some() && existing_pool(tx, pool.owner())?.conversion_target() == pool.shards;
    if id == PoolId::DEFAULT || is_target || crate::rules::names_pool(&*tx, id)? {
        return Err(in_use.into());
    }
    for part in all_pools(tx)?.into_iter().filter(|part| part.id == id || part.owner() == id) {
        for pg in groups_of(tx, part.id)? {
            if tx.group_usage(pg)?.live.blocks > 0 {
                return Err(in_use.into());
            }
            tx.delete::<Pgs>(&pg);
            tx.delete::<GroupUsages>(&pg);
        }
        tx.delete::<Pools>(&part.id);
    }
    Ok(())
}

fn add_groups(tx: &mut Transaction<'_>, pool: PoolId, seen: u32, groups: &[Vec<NodeVolume>]) -> Result<(), Failure> {
    check_group_count(groups.len())?;
    let scheme = existing_pool(tx, pool)?.shards.map(|shards| shards.scheme);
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
        if let Some(shards) =
            scheme.map(|scheme| usize::from(scheme.shards())).filter(|shards| *shards != volumes.len())
        {
            return Err(out_of_range(Quantity::ReplicasOfGroup, volumes.len(), shards).into());
        }
        tx.progress.last_ids.group += 1;
        let id = PgId(tx.progress.last_ids.group);
        let mut group = PlacementGroup { id, pool, version: PgVersion(1), replicas: Vec::new(), scheme };
        for (index, &volume) in (0..=u8::MAX).zip(volumes) {
            push_replica(tx, &mut group, volume, ReplicaState::Active, scheme.map_or(0, |_| index))?;
        }
        tx.put::<Pgs>(&id, &group);
    }
    Ok(())
}

/// Rejects an operation that names too many placement groups.
pub const fn check_group_count(groups: usize) -> Result<(), OperationError> {
    check_at_most(Quantity::Groups, groups, GROUPS_PER_OPERATION_MAX)
}

/// Appends a replica on an existing volume of a node outside the group.
pub fn push_replica(
    tx: &Transaction<'_>,
    group: &mut PlacementGroup,
    NodeVolume { node, volume }: NodeVolume,
    state: ReplicaState,
    shard: u8,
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
    group.replicas.push(Replica { node, volume, state, shard });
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

/// The settings of a shard pool follow from its scheme, so operations that change settings do not find it.
fn replicated_pool(tx: &Transaction<'_>, id: PoolId) -> Result<Pool, Failure> {
    Ok(tx.row::<Pools>(&id)?.filter(|pool| pool.shards.is_none()).ok_or_else(|| no_record(RecordKind::Pool, id))?)
}

pub fn all_pools(tx: &Transaction<'_>) -> Result<Vec<Pool>> {
    tx.all::<Pools>().map(|row| row.map(|(_, pool)| pool)).collect()
}

fn groups_of(tx: &Transaction<'_>, pool: PoolId) -> Result<Vec<PgId>> {
    let groups = tx.all::<Pgs>().collect::<Result<Vec<_>, _>>()?;
    Ok(groups.into_iter().filter(|(_, group)| group.pool == pool).map(|(id, _)| id).collect())
}
