//! Gives each placement group the right number of replicas in the right places.

use types::{NodeVolume, Pool, ReplicaChange, ReplicaState, VolumeId};

use super::projection::{ProjectedGroup, Projection, Vacancy, capacity};
use crate::Disposition;

/// A rule plans at most one change to a group, and returns `None` if it planned none.
type Rule = fn(&mut Projection<'_>, &ProjectedGroup<'_>) -> Option<()>;

/// The rules by priority. The urgent ones come first for all groups, and so get the free space.
const RULES: [Rule; 6] = [cancel_backfill, replace_lost, add_missing, remove_surplus, move_misplaced, spread_locations];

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
}

/// Removes a backfilling replica that is no longer wanted, or that would wait forever for an abandoned source.
fn cancel_backfill(projection: &mut Projection<'_>, group: &ProjectedGroup<'_>) -> Option<()> {
    let is_abandoned = |volume| projection.topology.disposition(volume) == Disposition::Abandoned;
    let mut added = group.current.replicas.iter().filter(|replica| replica.state == ReplicaState::Backfilling);
    let cancelled = added.find(|replica| {
        let source = group.usage.backfills.get(&replica.node).and_then(|backfill| backfill.replaces);
        group.replicas.len() > usize::from(group.pool.replicas)
            || source.is_some_and(is_abandoned)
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
    let can_rebuild = group.usage.live.blocks == 0
        || sources.iter().any(|source| group.usage.is_complete(source.node))
        || (!sources.is_empty() && with(Disposition::Lost).count() > 1);
    let lost =
        with(Disposition::Abandoned).next().or_else(|| with(Disposition::Lost).next().filter(|_| can_rebuild))?;
    if has_surplus(projection, group, lost) {
        projection.change(group, ReplicaChange::Remove { node: lost.node });
    } else {
        let to = fill(projection, &Vacancy::new(group, Some(lost)))?;
        projection.change(group, ReplicaChange::Replace { from: lost.node, to });
    }
    Some(())
}

fn add_missing(projection: &mut Projection<'_>, group: &ProjectedGroup<'_>) -> Option<()> {
    let can_copy = group.usage.live.blocks == 0 || !sources(projection, group).is_empty();
    if group.replicas.len() >= usize::from(group.pool.replicas) || !can_copy {
        return None;
    }
    let to = fill(projection, &Vacancy::new(group, None))?;
    projection.change(group, ReplicaChange::Add { to, replaces: None });
    Some(())
}

/// Removes the least desirable replica of a group that has too many.
fn remove_surplus(projection: &mut Projection<'_>, group: &ProjectedGroup<'_>) -> Option<()> {
    let worst = group.replicas.iter().copied().max_by_key(|&replica| {
        let (load, volume) = (projection.load(replica.volume), projection.topology.volumes.get(&replica.volume));
        let weight = if group.usage.live.bytes == 0 { load.groups } else { load.bytes };
        (
            !belongs(projection, group.pool, replica),
            !projection.topology.is_online(replica.volume),
            !group.usage.is_complete(replica.node),
            projection.crowding(replica.volume, &group.others(replica.volume)),
            volume.map(|volume| (weight as f64 / capacity(volume)).to_bits()),
        )
    })?;
    has_surplus(projection, group, worst).then(|| projection.change(group, ReplicaChange::Remove { node: worst.node }))
}

/// Moves a replica off a volume that is being drained or violates the pool's constraint.
fn move_misplaced(projection: &mut Projection<'_>, group: &ProjectedGroup<'_>) -> Option<()> {
    let (topology, pool) = (projection.topology, group.pool);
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
    let to = fill(projection, &Vacancy::new(group, Some(from)))?;
    projection.relocate(group, from, to);
    Some(())
}

/// Moves a replica from a location that has several to one that has fewer.
fn spread_locations(projection: &mut Projection<'_>, group: &ProjectedGroup<'_>) -> Option<()> {
    if !is_movable(projection, group) {
        return None;
    }
    let crowding = |replica: &NodeVolume| projection.crowding(replica.volume, &group.others(replica.volume));
    let crowded = group.replicas.iter().copied().filter(|replica| crowding(replica) > 0);
    let from = crowded.max_by_key(|replica| (crowding(replica), projection.load(replica.volume).bytes))?;
    let vacancy = Vacancy::new(group, Some(from));
    let to = projection.best_volume(&vacancy)?;
    let is_better = projection.crowding(to.volume, &vacancy.others) < crowding(&from);
    is_better.then(|| projection.relocate(group, from, to))
}

/// Finds a place for every replica on `volumes`. Returns the pool of one that has none.
pub fn evacuate_all<'a>(projection: &mut Projection<'a>, volumes: &[VolumeId]) -> Option<&'a Pool> {
    for mut group in projection.groups.clone() {
        while let Some(from) = group.replicas.iter().copied().find(|replica| volumes.contains(&replica.volume)) {
            let vacancy = Vacancy { leaving: Vec::new(), ..Vacancy::new(&group, Some(from)) };
            group.replicas = vacancy.others.clone();
            if group.replicas.len() < usize::from(group.pool.replicas) {
                let Some(to) = projection.best_volume(&vacancy) else { return Some(group.pool) };
                projection.transfer(vacancy.bytes, Some(from), Some(to));
                group.replicas.push(to);
            }
        }
    }
    None
}

/// Returns whether an optional move may change the group: it is healthy, and nothing else is changing it.
pub fn is_movable(projection: &Projection<'_>, group: &ProjectedGroup<'_>) -> bool {
    let is_working = |replica: &NodeVolume| {
        projection.topology.volumes.get(&replica.volume).is_some_and(|volume| volume.is_target())
    };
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

/// Returns the online replicas that have been backfilled.
fn sources(projection: &Projection<'_>, group: &ProjectedGroup<'_>) -> Vec<NodeVolume> {
    let active = group.current.replicas.iter().filter(|replica| replica.state == ReplicaState::Active);
    let online = active.filter(|replica| projection.topology.is_online(replica.volume));
    online.map(|replica| NodeVolume { node: replica.node, volume: replica.volume }).collect()
}

/// Returns whether the pool's number of online, complete replicas would remain without `removed`.
fn has_surplus(projection: &Projection<'_>, group: &ProjectedGroup<'_>, removed: NodeVolume) -> bool {
    let is_complete =
        |other: &&NodeVolume| projection.topology.is_online(other.volume) && group.usage.is_complete(other.node);
    group.others(removed.volume).iter().filter(is_complete).count() >= usize::from(group.pool.replicas)
}

/// Returns the best volume for a vacancy, and records if only a lack of space prevents filling it.
fn fill(projection: &mut Projection<'_>, vacancy: &Vacancy<'_>) -> Option<NodeVolume> {
    let best = projection.best_volume(vacancy);
    if best.is_none() && projection.topology.volumes.values().any(|volume| projection.admits(volume, vacancy)) {
        projection.plan.without_space += 1;
    }
    best
}
