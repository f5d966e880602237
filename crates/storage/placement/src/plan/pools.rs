//! Grows pools with the cluster. Extents name their placement group, so groups are added empty.

use types::{DiskClass, NodeVolume, Pool, PoolId, PoolOperation};

use super::balance::is_nearly_full;
use super::projection::{Projection, ReplicaSlot};

/// The replica count that the default pool reaches by itself.
const DEFAULT_REPLICAS: usize = 3;
/// Replicas per volume: moving one then changes a volume's share by about 4 %.
const REPLICAS_PER_VOLUME: usize = 24;
/// The number of groups that a pool grows by.
const GROUPS_STEP: usize = 64;
/// Every client loads all groups.
const GROUPS_MAX: usize = 4096;

/// Plans a higher replica count for the default pool and for those that were shrunk, and more placement groups.
pub fn grow(projection: &mut Projection<'_>) {
    let topology = projection.topology;
    for pool in &topology.pools {
        let wanted = match pool.replicas_chosen {
            Some(chosen) => chosen.into(),
            None if pool.id == PoolId::DEFAULT && !pool.replicas_fixed => DEFAULT_REPLICAS,
            None => pool.replicas.into(),
        };
        let replicas = topology.eligible_nodes(&pool.constraint).min(wanted);
        let operation = if replicas > usize::from(pool.replicas) {
            let replicas = u16::try_from(replicas).ok();
            replicas.map(|replicas| PoolOperation::SetReplicas { pool: pool.id, replicas, fixed: false })
        } else {
            new_groups(projection, pool)
        };
        projection.plan.operations.extend(operation);
    }
}

/// Returns the next groups to add to a pool. Each needs at least a write quorum of volumes.
pub fn new_groups(projection: &mut Projection<'_>, pool: &Pool) -> Option<PoolOperation> {
    let topology = projection.topology;
    let replicas = usize::from(pool.replicas);
    let wanted = (topology.volumes_of(pool).len() * REPLICAS_PER_VOLUME / replicas.max(1)).min(GROUPS_MAX);
    let existing = topology.groups_of(pool).count();
    if existing >= wanted {
        // Groups for small files are added again after they have moved to hard disks, so their number needs a limit.
        let limit = (2 * wanted.max(GROUPS_STEP)).min(GROUPS_MAX);
        return if existing < limit { new_small_file_group(projection, pool, existing) } else { None };
    }
    let groups: Vec<_> = (existing..GROUPS_MAX.min(existing + GROUPS_STEP))
        .map(|seed| new_group(projection, empty_slot(pool, seed)))
        .collect();
    let existing = u32::try_from(existing).ok()?;
    let needed = if pool.shards.is_some() { replicas } else { replicas / 2 + 1 };
    let are_writable = groups.iter().all(|group| group.len() >= needed);
    if !are_writable {
        groups.into_iter().flatten().for_each(|volume| projection.transfer(0, Some(volume), None));
        return None;
    }
    Some(PoolOperation::AddGroups { pool: pool.id, existing, groups })
}

/// Returns a further group for small files, if the pool has too few, and enough nodes have an SSD with room.
fn new_small_file_group(projection: &mut Projection<'_>, pool: &Pool, existing: usize) -> Option<PoolOperation> {
    let topology = projection.topology;
    let present = projection.groups.iter().filter(|group| group.pool.id == pool.id && group.is_for_small_files).count();
    if present >= topology.classes.small_file_groups_wanted(pool, &topology.groups) {
        return None;
    }
    let group = new_group(projection, ReplicaSlot { prefers_ssd: true, ..empty_slot(pool, existing) });
    let volumes = group.iter().filter_map(|member| topology.volumes.get(&member.volume));
    let suitable = volumes.filter(|volume| topology.classes.is(volume.id, DiskClass::Ssd) && !is_nearly_full(volume));
    if suitable.count() < usize::from(pool.replicas) {
        group.into_iter().for_each(|volume| projection.transfer(0, Some(volume), None));
        return None;
    }
    Some(PoolOperation::AddGroups { pool: pool.id, existing: existing.try_into().ok()?, groups: vec![group] })
}

const fn empty_slot(pool: &Pool, seed: usize) -> ReplicaSlot<'_> {
    let seed = seed as u64;
    ReplicaSlot { pool, bytes: 0, from: None, others: Vec::new(), leaving: Vec::new(), seed, prefers_ssd: false }
}

fn new_group(projection: &mut Projection<'_>, mut slot: ReplicaSlot<'_>) -> Vec<NodeVolume> {
    while slot.others.len() < usize::from(slot.pool.replicas)
        && let Some(volume) = projection.best_volume(&slot)
    {
        projection.transfer(0, None, Some(volume));
        slot.others.push(volume);
    }
    slot.others
}
