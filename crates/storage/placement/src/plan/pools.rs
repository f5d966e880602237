//! Grows pools with the cluster. Extents name their placement group, so groups are added and never split.

use types::{NodeVolume, Pool, PoolId, PoolOperation};

use super::projection::{Projection, ReplicaSlot};

/// The replica count that the default pool reaches by itself.
const DEFAULT_REPLICAS: usize = 3;
/// Replicas per volume: moving one then changes a volume's share by about 4 %.
const REPLICAS_PER_VOLUME: usize = 24;
/// The number of groups in a pool is a multiple of this.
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
            u16::try_from(replicas).ok().map(|replicas| PoolOperation::SetReplicas {
                pool: pool.id,
                replicas,
                fixed: false,
            })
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
    let volumes =
        topology.volumes.values().filter(|volume| volume.stays() && projection.is_eligible(pool, volume.node));
    let wanted = (volumes.count() * REPLICAS_PER_VOLUME / replicas.max(1)).min(GROUPS_MAX);
    let existing = topology.groups_of(pool).count();
    if existing >= wanted {
        return None;
    }
    let groups: Vec<_> =
        (existing..existing + GROUPS_STEP).map(|seed| new_group(projection, pool, seed as u64)).collect();
    let existing = u32::try_from(existing).ok()?;
    let needed = if pool.shards.is_some() { replicas } else { replicas / 2 + 1 };
    let are_writable = groups.iter().all(|group| group.len() >= needed);
    if !are_writable {
        groups.into_iter().flatten().for_each(|volume| projection.transfer(0, Some(volume), None));
        return None;
    }
    Some(PoolOperation::AddGroups { pool: pool.id, existing, groups })
}

fn new_group(projection: &mut Projection<'_>, pool: &Pool, seed: u64) -> Vec<NodeVolume> {
    let mut slot = ReplicaSlot { pool, bytes: 0, from: None, others: Vec::new(), leaving: Vec::new(), seed };
    while slot.others.len() < usize::from(pool.replicas)
        && let Some(volume) = projection.best_volume(&slot)
    {
        projection.transfer(0, None, Some(volume));
        slot.others.push(volume);
    }
    slot.others
}
