//! Divides oversized placement groups, by moving some of their blocks to other groups of the pool
//! (docs/protocols/storage-data.md#oversized-groups).
//!
//! A replica moves only as a whole, so balancing and rebuilding need groups that are small beside a volume. Each pool has a
//! *nominal size* for its groups, which is never below their mean. A group of more than twice that size gives up blocks until it
//! has that size. Only smaller groups receive them, up to one and a half times that size. So no step makes a group oversized,
//! and moves of replicas change no group's size: the division ends, and nothing moves back.

use types::{NodeVolume, PgId, Pool, WritePriority};

use super::balance::is_nearly_full;
use super::projection::{ProjectedGroup, Projection, capacity};
use super::repair::is_movable;
use crate::map::STRIPE_LENGTH;
use crate::{Topology, Volume, excluded_members};

/// A step may always put this much on a volume that it also takes the blocks from, even if that is full.
const EXCHANGED_BYTES_MIN: u64 = 1 << 20;

/// The least nominal size of a group, however little the others hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SizeFloor {
    /// A stripe, or a 32nd of the pool's average volume. A group of twice that size is still easy to move.
    Movable,
    /// None. A simulation thus divides groups without writing much.
    Absent,
}

/// The next step in the division of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Division {
    /// The group that receives the blocks.
    pub to: PgId,
    /// The most that each member should receive, before compression. A single block may be longer.
    pub bytes: u64,
    /// How far the blocks may fill its volumes.
    pub priority: WritePriority,
}

impl Topology {
    /// Returns the groups to divide. If no volume's space is known, it may return others too.
    pub fn oversized_groups(&self, floor: SizeFloor) -> Vec<PgId> {
        let mut oversized = Vec::new();
        for pool in self.pools.iter().filter(|pool| self.is_divisible(pool)) {
            let limit = 2 * self.nominal_size(pool, floor);
            oversized
                .extend(self.groups_of(pool).map(|group| group.id).filter(|pg| self.usage_of(*pg).live.bytes > limit));
        }
        oversized
    }

    /// Returns the next step for a group that has been found oversized, or `None` if it is small enough now or has to wait.
    pub fn division(&self, pg: PgId, floor: SizeFloor) -> Option<Division> {
        let projection = Projection::new(self);
        let source = projection.groups.iter().find(|group| group.current.id == pg)?;
        let size = self.nominal_size(source.pool, floor);
        let excess = source.usage.live.bytes.saturating_sub(size);
        if excess == 0 || !self.is_divisible(source.pool) || stays_on_ssds(self, source) {
            return None;
        }
        let smaller =
            projection.groups.iter().filter(|group| group.pool.id == source.pool.id && group.usage.live.bytes < size);
        let steps = smaller.filter(|target| may_receive(&projection, source, target)).filter_map(|target| {
            let wanted = excess.min(size + size / 2 - target.usage.live.bytes).min(STRIPE_LENGTH);
            Some((step(self, source, target, wanted)?, fill(&projection, target)))
        });
        // The emptiest volumes receive the blocks, so the balancer has little left to do.
        let best = steps.min_by_key(|(step, fill)| (step.priority != WritePriority::Background, fill.to_bits()));
        best.map(|(step, _)| step)
    }

    /// During a hold a move frees nothing. A pool without a spare volume has all its blocks on each, and a shard pool that
    /// nothing converts to is being emptied.
    fn is_divisible(&self, pool: &Pool) -> bool {
        let is_wanted =
            pool.shards.is_none() || self.pool(pool.owner()).and_then(Pool::conversion_target) == pool.shards;
        is_wanted && !self.is_held && self.volumes_of(pool).len() > usize::from(pool.replicas)
    }

    /// Returns the nominal size of a pool's groups, in bytes on each member before compression.
    fn nominal_size(&self, pool: &Pool, floor: SizeFloor) -> u64 {
        let size = mean(self.groups_of(pool).map(|group| self.usage_of(group.id).live.bytes));
        let volume = mean(self.volumes_of(pool).into_iter().filter_map(|volume| Some(volume.space?.capacity_bytes)));
        match floor {
            SizeFloor::Movable => size.max(volume / 32).max(STRIPE_LENGTH),
            SizeFloor::Absent => size,
        }
    }
}

/// Rounds up, and returns 0 for no values.
fn mean(values: impl Iterator<Item = u64>) -> u64 {
    let (sum, count) = values.fold((0_u64, 0_u64), |(sum, count), value| (sum.saturating_add(value), count + 1));
    sum.div_ceil(count.max(1))
}

/// The groups that are set aside for small files are meant to be large, until an SSD is nearly full or has to be replaced.
fn stays_on_ssds(topology: &Topology, group: &ProjectedGroup<'_>) -> bool {
    let is_usable = |volume: &Volume| volume.stays() && !is_nearly_full(volume);
    group.is_for_small_files
        && group.replicas.iter().all(|member| topology.volumes.get(&member.volume).is_some_and(is_usable))
}

/// Returns whether `target` is healthy, and meets the pool's constraint and separates the locations as well as `source`.
fn may_receive(projection: &Projection<'_>, source: &ProjectedGroup<'_>, target: &ProjectedGroup<'_>) -> bool {
    let topology = projection.topology;
    let pool = target.pool;
    let with_class = |group: &ProjectedGroup<'_>| {
        group.replicas.iter().filter(|member| topology.classes.satisfy(&pool.constraint, member.volume)).count()
    };
    let colocated = |group: &ProjectedGroup<'_>| -> usize {
        group.replicas.iter().map(|member| projection.colocated(member.volume, &group.others(member.volume))).sum()
    };
    let excluded =
        excluded_members(target.current, &pool.constraint, &topology.distances, |member| topology.admits(pool, member));
    is_movable(projection, target)
        && target.replicas.len() == usize::from(pool.replicas)
        && target.usage.missing.is_empty()
        && !target.is_for_small_files
        && excluded.is_empty()
        && target.replicas.iter().all(|member| !topology.slow.contains(&member.volume))
        && with_class(target) >= with_class(source)
        && colocated(target) <= colocated(source)
}

/// Returns the step that moves up to `wanted` bytes, if there is room. A volume that is in both groups gets its space back, so it
/// may use its reserve. Otherwise a group that has filled its volumes could not be divided in a small cluster.
fn step(
    topology: &Topology,
    source: &ProjectedGroup<'_>,
    target: &ProjectedGroup<'_>,
    wanted: u64,
) -> Option<Division> {
    let to = target.current.id;
    let room = |member: &NodeVolume, priority| topology.room_on(member.volume, priority).unwrap_or_default();
    let mut tight = target.replicas.iter().filter(|member| room(member, WritePriority::Background) < wanted).peekable();
    if tight.peek().is_none() {
        return Some(Division { to, bytes: wanted, priority: WritePriority::Background });
    }
    let mut bytes = wanted;
    for member in tight {
        if !source.replicas.contains(member) || !source.usage.is_complete(member.node) {
            return None;
        }
        bytes = bytes.min((room(member, WritePriority::Client) / 2).max(EXCHANGED_BYTES_MIN));
    }
    Some(Division { to, bytes, priority: WritePriority::Replacement })
}

/// Returns the sum of the fractions to which the volumes of a group are filled.
fn fill(projection: &Projection<'_>, group: &ProjectedGroup<'_>) -> f64 {
    let volumes = group.replicas.iter().filter_map(|member| projection.topology.volumes.get(&member.volume));
    volumes.map(|volume| projection.load(volume.id).bytes as f64 / capacity(volume)).sum()
}
