//! Gives each placement group the right number of replicas in the right places.

use types::{
    BLOCK_LENGTH_MAX, Backfill, BackfillScan, NodeVolume, Pool, Replica, ReplicaChange, ReplicaState, VolumeId,
    WritePriority,
};

use super::projection::{ProjectedGroup, Projection, ReplicaSlot, capacity};
use crate::Disposition;

/// A rule plans at most one change to a group, and returns `None` if it planned none.
type Rule = fn(&mut Projection<'_>, &ProjectedGroup<'_>) -> Option<()>;

/// The rules by priority. The urgent ones come first for all groups, and so get the free space.
const RULES: [Rule; 8] = [
    cancel_backfill,
    replace_lost,
    replace_excluded,
    add_missing,
    remove_surplus,
    move_misplaced,
    move_to_class,
    spread_locations,
];

/// Applies to each group the first rule that changes it.
pub fn repair_groups(projection: &mut Projection<'_>) {
    let groups = projection.groups.clone();
    for rule in RULES {
        for group in &groups {
            if !projection.is_changed(group) {
                rule(projection, group);
            }
        }
    }
    for group in &groups {
        if !projection.is_changed(group) {
            projection.plan.without_space += blocked_members(projection, group);
        }
    }
}

/// Counts the members that lack blocks, and have no room to repair them.
fn blocked_members(projection: &Projection<'_>, group: &ProjectedGroup<'_>) -> u32 {
    let is_blocked = |member: &Replica| {
        let room = projection.topology.room_on(member.volume, WritePriority::Repair);
        group.usage.missing.contains_key(&member.node) && room.is_some_and(|room| room < u64::from(BLOCK_LENGTH_MAX))
    };
    group.current.replicas.iter().map(|member| u32::from(is_blocked(member))).sum()
}

/// Removes a backfilling replica that is no longer wanted, that would wait forever for an abandoned source, or whose move
/// has run out of room.
fn cancel_backfill(projection: &mut Projection<'_>, group: &ProjectedGroup<'_>) -> Option<()> {
    let is_abandoned = |volume| projection.topology.disposition(volume) == Disposition::Abandoned;
    let mut added = group.current.replicas.iter().filter(|replica| replica.state == ReplicaState::Backfilling);
    let cancelled = added.find(|replica| {
        let source = group.usage.backfills.get(&replica.node).and_then(|backfill| backfill.replaces);
        let is_move = source.is_some_and(|source| projection.topology.is_online(source));
        let is_full = projection.topology.is_online(replica.volume) && projection.room_for_moves(replica.volume) == 0;
        group.replicas.len() > usize::from(group.pool.replicas)
            || source.is_some_and(is_abandoned)
            || (is_move && is_full && group.usage.lacking_bytes(replica.node) > 0)
            || !belongs(projection, group.pool, NodeVolume { node: replica.node, volume: replica.volume })
    })?;
    projection.change(group, ReplicaChange::Remove { node: cancelled.node });
    Some(())
}

/// Rebuilds a lost replica elsewhere. The last lost replica stays while it may have blocks that the others lack.
fn replace_lost(projection: &mut Projection<'_>, group: &ProjectedGroup<'_>) -> Option<()> {
    let topology = projection.topology;
    let with =
        |wanted| group.replicas.iter().copied().filter(move |replica| topology.disposition(replica.volume) == wanted);
    let sources = sources(projection, group);
    let nodes = || sources.iter().map(|source| source.node);
    // One block that cannot be rebuilt keeps a new member from completing, although it has the shards of all others.
    let has_most_shards = |replica: &&Replica| {
        let is_scanned = |backfill: &Backfill| backfill.scan == BackfillScan::Complete;
        group.current.scheme.is_some()
            && topology.is_online(replica.volume)
            && group.usage.backfills.get(&replica.node).is_some_and(is_scanned)
    };
    let incomplete = group.current.replicas.iter().filter(has_most_shards).map(|replica| replica.node);
    let has_sources = group.current.spare_members(nodes().chain(incomplete)).is_some();
    // Another lost replica has the same blocks, but another lost shard has different ones.
    let has_lost_twin = group.current.scheme.is_none() && with(Disposition::Lost).count() > 1;
    let can_rebuild = group.usage.live.blocks == 0
        || group.current.spare_members(nodes().filter(|node| group.usage.is_complete(*node))).is_some()
        || (has_sources && has_lost_twin);
    let lost = with(Disposition::Abandoned).chain(with(Disposition::Lost)).next()?;
    // A move within a node returns to its source, which has the blocks and so needs no room.
    let origin = group.usage.backfills.get(&lost.node).and_then(|backfill| topology.volumes.get(&backfill.replaces?));
    if let Some(origin) = origin.filter(|origin| origin.node == lost.node && origin.is_target()) {
        let to = NodeVolume { node: origin.node, volume: origin.id };
        projection.change(group, ReplicaChange::Replace { from: lost.node, to });
    } else if !can_rebuild && topology.disposition(lost.volume) == Disposition::Lost {
        if !has_sources || group.replicas.len() > usize::from(group.pool.replicas) {
            return None;
        }
        // A move copies the blocks that are available, and removes its source only when it has them all.
        let mut slot = ReplicaSlot::new(group, Some(lost));
        slot.leaving.push(lost.node);
        let to = fill(projection, &slot)?;
        projection.change(group, ReplicaChange::Add { to, replaces: Some(lost.node) });
    } else if has_surplus(projection, group, lost) {
        projection.change(group, ReplicaChange::Remove { node: lost.node });
    } else {
        let to = fill(projection, &ReplicaSlot::new(group, Some(lost)))?;
        projection.change(group, ReplicaChange::Replace { from: lost.node, to });
    }
    Some(())
}

/// Rebuilds a replica elsewhere if its node is no longer admitted, because there it would never receive its blocks.
fn replace_excluded(projection: &mut Projection<'_>, group: &ProjectedGroup<'_>) -> Option<()> {
    let mut rebuilding = group.current.replicas.iter().filter(|replica| replica.state == ReplicaState::Rebuilding);
    let &Replica { node, volume, .. } = rebuilding.find(|replica| !projection.topology.admits(group.pool, replica))?;
    let to = fill(projection, &ReplicaSlot::new(group, Some(NodeVolume { node, volume })))?;
    projection.change(group, ReplicaChange::Replace { from: node, to });
    Some(())
}

fn add_missing(projection: &mut Projection<'_>, group: &ProjectedGroup<'_>) -> Option<()> {
    let can_copy = group.usage.live.blocks == 0 || !sources(projection, group).is_empty();
    if group.replicas.len() >= usize::from(group.pool.replicas) || !can_copy {
        return None;
    }
    let to = fill(projection, &ReplicaSlot::new(group, None))?;
    projection.change(group, ReplicaChange::Add { to, replaces: None });
    Some(())
}

/// Removes the least desirable replica of a group that has too many.
fn remove_surplus(projection: &mut Projection<'_>, group: &ProjectedGroup<'_>) -> Option<()> {
    let worst = group.replicas.iter().copied().max_by_key(|&replica| {
        let load = projection.load(replica.volume);
        let volume = projection.topology.volumes.get(&replica.volume);
        let weight = if group.usage.live.bytes == 0 { load.groups } else { load.bytes };
        (
            !belongs(projection, group.pool, replica),
            !projection.topology.is_online(replica.volume),
            !group.usage.is_complete(replica.node),
            !projection.topology.classes.satisfy(&group.pool.constraint, replica.volume),
            projection.colocated(replica.volume, &group.others(replica.volume)),
            volume.map(|volume| (weight as f64 / capacity(volume)).to_bits()),
        )
    })?;
    has_surplus(projection, group, worst).then(|| projection.change(group, ReplicaChange::Remove { node: worst.node }))
}

/// Moves a replica off a volume that is being drained or violates the pool's constraint.
fn move_misplaced(projection: &mut Projection<'_>, group: &ProjectedGroup<'_>) -> Option<()> {
    let topology = projection.topology;
    let pool = group.pool;
    if !is_settled(group) || sources(projection, group).is_empty() {
        return None;
    }
    let is_lost = |replica: &NodeVolume| {
        matches!(topology.disposition(replica.volume), Disposition::Lost | Disposition::Abandoned)
    };
    let present = || group.replicas.iter().copied().filter(|replica| !is_lost(replica));
    let too_far = |replica: &NodeVolume| {
        present().filter(|other| !topology.distances.allow(&pool.constraint, replica.node, other.node)).count()
    };
    let from = present().find(|replica| !belongs(projection, pool, *replica));
    let from = from.or_else(|| present().filter(|replica| too_far(replica) > 0).max_by_key(too_far))?;
    let to = fill(projection, &ReplicaSlot::new(group, Some(from)))?;
    projection.move_replica(group, from, to);
    Some(())
}

/// Moves a replica to the class of disk that its pool requires.
fn move_to_class(projection: &mut Projection<'_>, group: &ProjectedGroup<'_>) -> Option<()> {
    let topology = projection.topology;
    let has_class = |volume| topology.classes.satisfy(&group.pool.constraint, volume);
    if !is_movable(projection, group) {
        return None;
    }
    for &from in group.replicas.iter().filter(|replica| !has_class(replica.volume)) {
        let slot = ReplicaSlot::new(group, Some(from));
        if let Some(to) = projection.best_volume(&slot).filter(|to| has_class(to.volume)) {
            projection.move_replica(group, from, to);
            return Some(());
        }
        let lacks_space = topology.volumes.values().any(|to| has_class(to.id) && projection.admits(to, &slot));
        projection.plan.without_space += u32::from(lacks_space);
    }
    None
}

/// Moves a replica from a location that has several to one that has fewer.
fn spread_locations(projection: &mut Projection<'_>, group: &ProjectedGroup<'_>) -> Option<()> {
    if !is_movable(projection, group) {
        return None;
    }
    let colocated = |replica: &NodeVolume| projection.colocated(replica.volume, &group.others(replica.volume));
    let sharing = group.replicas.iter().copied().filter(|replica| colocated(replica) > 0);
    let from = sharing.max_by_key(|replica| (colocated(replica), projection.load(replica.volume).bytes))?;
    let slot = ReplicaSlot::new(group, Some(from));
    let to = projection.best_volume(&slot)?;
    let is_better = projection.colocated(to.volume, &slot.others) < colocated(&from)
        && !projection.leaves_class(group.pool, from.volume, to.volume);
    is_better.then(|| projection.move_replica(group, from, to))
}

/// Finds a place for every replica on `volumes`. Returns the pool of one that has none.
pub fn evacuate_all<'a>(projection: &mut Projection<'a>, volumes: &[VolumeId]) -> Option<&'a Pool> {
    for mut group in projection.groups.clone() {
        while let Some(from) = group.replicas.iter().copied().find(|replica| volumes.contains(&replica.volume)) {
            let slot = ReplicaSlot { leaving: Vec::new(), ..ReplicaSlot::new(&group, Some(from)) };
            group.replicas = slot.others.clone();
            if group.replicas.len() < usize::from(group.pool.replicas) {
                let Some(to) = projection.best_volume(&slot) else { return Some(group.pool) };
                projection.transfer(slot.bytes, Some(from), Some(to));
                group.replicas.push(to);
            }
        }
    }
    None
}

/// Returns whether an optional move may change the group: it is healthy, and nothing else is changing it.
pub fn is_movable(projection: &Projection<'_>, group: &ProjectedGroup<'_>) -> bool {
    let volumes = &projection.topology.volumes;
    let is_working = |replica: &NodeVolume| volumes.get(&replica.volume).is_some_and(|volume| volume.is_target());
    is_settled(group) && !projection.is_changed(group) && group.replicas.iter().all(is_working)
}

fn is_settled(group: &ProjectedGroup<'_>) -> bool {
    group.usage.backfills.is_empty() && group.replicas.len() <= usize::from(group.pool.replicas)
}

/// Returns whether a replica may stay where it is, apart from its distance to the others.
fn belongs(projection: &Projection<'_>, pool: &Pool, replica: NodeVolume) -> bool {
    let stays = projection.topology.volumes.get(&replica.volume).is_some_and(|volume| volume.stays());
    stays && projection.is_eligible(pool, replica.node)
}

/// Returns the replicas to copy from: those that are online and backfilled, and those that replace an online volume.
fn sources(projection: &Projection<'_>, group: &ProjectedGroup<'_>) -> Vec<NodeVolume> {
    let source = |replica: &Replica| {
        let volume = match replica.state {
            ReplicaState::Active => replica.volume,
            ReplicaState::Rebuilding => group.usage.backfills.get(&replica.node)?.replaces?,
            ReplicaState::Backfilling => return None,
        };
        projection.topology.is_online(volume).then_some(NodeVolume { node: replica.node, volume })
    };
    group.current.replicas.iter().filter_map(source).collect()
}

/// Returns whether the pool's number of reliable, complete replicas would remain without `removed`.
fn has_surplus(projection: &Projection<'_>, group: &ProjectedGroup<'_>, removed: NodeVolume) -> bool {
    let is_complete =
        |other: &&NodeVolume| projection.topology.is_reliable(other.volume) && group.usage.is_complete(other.node);
    let others = group.others(removed.volume);
    group.current.is_fully_redundant(group.pool, others.iter().filter(is_complete).map(|other| other.node))
}

/// Returns the best volume for a slot, and records if only a lack of space prevents filling it.
fn fill(projection: &mut Projection<'_>, slot: &ReplicaSlot<'_>) -> Option<NodeVolume> {
    let best = projection.best_volume(slot);
    if best.is_none() && projection.topology.volumes.values().any(|volume| projection.admits(volume, slot)) {
        projection.plan.without_space += 1;
    }
    best
}
