//! The placement that will result from the moves in progress and those planned so far.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use types::{
    BLOCK_LENGTH_MAX, DiskClass, GroupChange, GroupUsage, NodeId, NodeVolume, PgId, PlacementGroup, Pool, PoolId,
    PoolOperation, ReplicaChange, ReplicaState, VolumeId, WritePriority,
};

use super::Plan;
use crate::{Topology, Volume};

/// A volume starts no further move while this many bytes are on their way to it. Few groups then have an extra replica
/// to write to, and an urgent rebuild finds the disks free.
const INCOMING_BYTES_MAX: u64 = 2 << 30;

/// A placement group with its projected replicas.
#[derive(Clone)]
pub struct ProjectedGroup<'a> {
    pub current: &'a PlacementGroup,
    pub pool: &'a Pool,
    pub usage: &'a GroupUsage,
    /// The replicas that remain after its moves.
    pub replicas: Vec<NodeVolume>,
    pub is_for_small_files: bool,
}

impl ProjectedGroup<'_> {
    /// Returns the projected replicas except the one on `volume`.
    pub fn others(&self, volume: VolumeId) -> Vec<NodeVolume> {
        self.replicas.iter().copied().filter(|replica| replica.volume != volume).collect()
    }
}

/// What a volume will hold. Bytes are counted before compression.
#[derive(Clone, Copy, Debug, Default)]
pub struct Load {
    pub bytes: u64,
    pub groups: u64,
    /// The part of `bytes` that has yet to be copied.
    pub incoming_bytes: u64,
}

/// A replica that needs a volume.
pub struct ReplicaSlot<'v> {
    pub pool: &'v Pool,
    pub bytes: u64,
    /// The volume that it leaves, if any.
    pub from: Option<VolumeId>,
    /// The other replicas of its group.
    pub others: Vec<NodeVolume>,
    /// Nodes that cannot take it, because a move is taking another replica from them.
    pub leaving: Vec<NodeId>,
    /// Breaks ties, so that each volume shares groups with many others.
    pub seed: u64,
    pub prefers_ssd: bool,
}

impl<'v> ReplicaSlot<'v> {
    /// Returns the slot that `from` would leave in a group or, without it, that of an additional replica.
    pub fn new(group: &ProjectedGroup<'v>, from: Option<NodeVolume>) -> Self {
        let others = from.map_or_else(|| group.replicas.clone(), |from| group.others(from.volume));
        let current = group.current.replicas.iter().map(|replica| replica.node);
        let leaving = current.filter(|node| group.replicas.iter().all(|replica| replica.node != *node)).collect();
        let from = from.map(|from| from.volume);
        let ProjectedGroup { pool, usage, is_for_small_files: prefers_ssd, .. } = *group;
        Self { pool, bytes: usage.live.bytes, from, others, leaving, seed: group.current.id.0.into(), prefers_ssd }
    }
}

/// The planner's working state.
pub struct Projection<'a> {
    pub topology: &'a Topology,
    /// All groups, largest first, because small ones are better at filling the gaps.
    pub groups: Vec<ProjectedGroup<'a>>,
    pub plan: Plan,
    changed: BTreeSet<PgId>,
    loads: BTreeMap<VolumeId, Load>,
    eligible: BTreeMap<PoolId, BTreeSet<NodeId>>,
    /// Stored bytes for each byte before compression.
    compression: f64,
}

impl<'a> Projection<'a> {
    pub fn new(topology: &'a Topology) -> Self {
        let mut loads: BTreeMap<VolumeId, Load> = BTreeMap::new();
        let mut groups = Vec::new();
        let mut plain_bytes = 0;
        let small_file_groups = topology.classes.small_file_groups(&topology.pools, &topology.groups);
        for pool in &topology.pools {
            for group in topology.groups_of(pool) {
                let usage = topology.usage_of(group.id);
                let replicas = remaining_replicas(group, usage);
                for replica in &replicas {
                    let load = loads.entry(replica.volume).or_default();
                    let lacking = usage.lacking_bytes(replica.node);
                    load.bytes += usage.live.bytes;
                    load.groups += 1;
                    load.incoming_bytes += lacking;
                    plain_bytes += if topology.is_online(replica.volume) { usage.live.bytes - lacking } else { 0 };
                }
                let is_for_small_files = small_file_groups.contains(&group.id);
                groups.push(ProjectedGroup { current: group, pool, usage, replicas, is_for_small_files });
            }
        }
        groups.sort_by_key(|group| std::cmp::Reverse(group.usage.live.bytes));
        let spaces = topology.volumes.values().filter_map(|volume| volume.space);
        let stored_bytes: u64 = spaces.map(|space| space.block_bytes).sum();
        let compression = if stored_bytes < plain_bytes { stored_bytes as f64 / plain_bytes as f64 } else { 1.0 };
        let eligible = topology.pools.iter().map(|pool| (pool.id, topology.nodes_of(pool))).collect();
        Self { topology, groups, plan: Plan::default(), changed: BTreeSet::new(), loads, eligible, compression }
    }

    pub fn load(&self, volume: VolumeId) -> Load {
        self.loads.get(&volume).copied().unwrap_or_default()
    }

    /// Returns the space that `bytes` occupy after compression.
    pub fn stored(&self, bytes: f64) -> f64 {
        bytes * self.compression
    }

    /// Returns whether a move is in progress or planned.
    pub fn is_moving(&self) -> bool {
        !self.changed.is_empty() || self.groups.iter().any(|group| !group.usage.backfills.is_empty())
    }

    pub fn is_changed(&self, group: &ProjectedGroup<'_>) -> bool {
        self.changed.contains(&group.current.id)
    }

    pub fn is_eligible(&self, pool: &Pool, node: NodeId) -> bool {
        self.eligible.get(&pool.id).is_some_and(|nodes| nodes.contains(&node))
    }

    /// Returns how many of `others` are in the location of `volume`. Unknown locations count as distinct.
    pub fn colocated(&self, volume: VolumeId, others: &[NodeVolume]) -> usize {
        let location = |volume| self.topology.volumes.get(&volume).map(|volume| volume.labels.location.as_str());
        let Some(own) = location(volume).filter(|location| !location.is_empty()) else { return 0 };
        others.iter().filter(|other| location(other.volume) == Some(own)).count()
    }

    /// Returns whether a volume may fill a slot, space permitting.
    pub fn admits(&self, volume: &Volume, slot: &ReplicaSlot<'_>) -> bool {
        let ReplicaSlot { pool, others, leaving, .. } = slot;
        // Replicas on ineligible nodes will move too, so their distance does not matter.
        let is_compatible = |other: &NodeVolume| {
            let is_near = || self.topology.distances.allow(&pool.constraint, volume.node, other.node);
            other.node != volume.node && (!self.is_eligible(pool, other.node) || is_near())
        };
        volume.is_target()
            && self.is_eligible(pool, volume.node)
            && !leaving.contains(&volume.node)
            && others.iter().all(is_compatible)
    }

    /// A group's compression is unknown. A move can wait, so it must fit even if it does not compress at all. A rebuild
    /// is tried if it fits with the average compression.
    pub fn has_room(&self, volume: &Volume, slot: &ReplicaSlot<'_>) -> bool {
        let Some(space) = volume.space else { return false };
        let incoming = self.stored(self.load(volume.id).incoming_bytes as f64);
        if slot.bytes == 0 {
            true
        } else if slot.from.is_some_and(|from| self.topology.is_online(from)) {
            incoming + slot.bytes as f64 <= self.room_for_moves(volume.id) as f64
        } else {
            incoming + self.stored(slot.bytes as f64) <= space.room(WritePriority::Repair) as f64
        }
    }

    /// Repair fetches a block only if the longest one would fit.
    pub fn room_for_moves(&self, volume: VolumeId) -> u64 {
        let room = self.topology.room_on(volume, WritePriority::Background).unwrap_or_default();
        room.saturating_sub(BLOCK_LENGTH_MAX.into())
    }

    /// Returns whether a move would take a replica off the class of disk that its pool requires.
    pub fn leaves_class(&self, pool: &Pool, from: VolumeId, to: VolumeId) -> bool {
        let classes = &self.topology.classes;
        classes.satisfy(&pool.constraint, from) && !classes.satisfy(&pool.constraint, to)
    }

    /// Returns the best volume for a slot. In order of importance, it has the pool's class, replaces the slot's former volume, is
    /// in the location with the fewest replicas, is not slow, is an SSD if the slot prefers one, and is the least used.
    /// A rebuild is instead divided in proportion to free space, because it lasts as long as its busiest disk needs.
    pub fn best_volume(&self, slot: &ReplicaSlot<'_>) -> Option<NodeVolume> {
        let volumes = self.topology.volumes.values();
        let candidates = volumes.filter(|volume| self.admits(volume, slot) && self.has_room(volume, slot));
        let Topology { classes, slow, successors, .. } = self.topology;
        let successor = slot.from.and_then(|from| successors.get(&from));
        let is_rebuild = slot.bytes > 0 && slot.from.is_some_and(|from| !self.topology.is_online(from));
        let best = candidates.min_by_key(|volume| {
            let load = self.load(volume.id);
            let weight = if slot.bytes == 0 { load.groups + 1 } else { load.bytes + slot.bytes };
            let usage = match volume.space.filter(|_| is_rebuild) {
                Some(space) => (load.incoming_bytes + slot.bytes) as f64 / space.room(WritePriority::Repair) as f64,
                None => weight as f64 / capacity(volume),
            };
            (
                !classes.satisfy(&slot.pool.constraint, volume.id),
                successor != Some(&volume.id),
                self.colocated(volume.id, &slot.others),
                slow.contains(&volume.id),
                slot.prefers_ssd && !classes.is(volume.id, DiskClass::Ssd),
                // Positive floats are ordered like their bits.
                usage.to_bits(),
                shuffle((slot.seed, volume.id.0)),
            )
        });
        best.map(|volume| NodeVolume { node: volume.node, volume: volume.id })
    }

    /// Accounts for a replica of `bytes` that leaves `from` and arrives on `to`.
    pub fn transfer(&mut self, bytes: u64, from: Option<NodeVolume>, to: Option<NodeVolume>) {
        if let Some(from) = from {
            let load = self.loads.entry(from.volume).or_default();
            (load.bytes, load.groups) = (load.bytes.saturating_sub(bytes), load.groups.saturating_sub(1));
        }
        if let Some(to) = to {
            let load = self.loads.entry(to.volume).or_default();
            load.bytes += bytes;
            load.groups += 1;
            load.incoming_bytes += bytes;
        }
    }

    /// Plans a change that cannot wait.
    pub fn change(&mut self, group: &ProjectedGroup<'_>, change: ReplicaChange) {
        self.project(group, change);
        let planned = GroupChange { pg: group.current.id, version: group.current.version, change };
        self.plan.operations.push(PoolOperation::Change(planned));
    }

    /// Plans the move of a working replica. It starts only if the destination is not busy, and has room for all its moves
    /// even if they do not compress.
    pub fn move_replica(&mut self, group: &ProjectedGroup<'_>, from: NodeVolume, to: NodeVolume) {
        let change = if from.node == to.node {
            ReplicaChange::Replace { from: from.node, to }
        } else {
            ReplicaChange::Add { to, replaces: Some(from.node) }
        };
        let bytes = group.usage.live.bytes;
        self.plan.move_bytes += bytes;
        let incoming = self.load(to.volume).incoming_bytes;
        if incoming < INCOMING_BYTES_MAX && (bytes == 0 || incoming + bytes <= self.room_for_moves(to.volume)) {
            self.change(group, change);
        } else {
            self.project(group, change);
        }
    }

    fn project(&mut self, group: &ProjectedGroup<'_>, change: ReplicaChange) {
        let (from, to) = match change {
            ReplicaChange::Add { to, replaces } => (replaces, Some(to)),
            ReplicaChange::Replace { from, to } => (Some(from), Some(to)),
            ReplicaChange::Remove { node } => (Some(node), None),
        };
        let from = group.replicas.iter().copied().find(|replica| Some(replica.node) == from);
        self.transfer(group.usage.live.bytes, from, to);
        self.changed.insert(group.current.id);
        self.plan.changing_groups += 1;
    }
}

/// Returns the replicas of a group that are not the source of a move.
fn remaining_replicas(group: &PlacementGroup, usage: &GroupUsage) -> Vec<NodeVolume> {
    let added = group.replicas.iter().filter(|replica| replica.state == ReplicaState::Backfilling);
    let sources: Vec<VolumeId> = added.filter_map(|replica| usage.backfills.get(&replica.node)?.replaces).collect();
    let remaining = group.replicas.iter().filter(|replica| !sources.contains(&replica.volume));
    remaining.map(|replica| NodeVolume { node: replica.node, volume: replica.volume }).collect()
}

/// Returns the capacity in bytes, as a divisor.
pub fn capacity(volume: &Volume) -> f64 {
    volume.space.map_or(0, |space| space.capacity_bytes).max(1) as f64
}

/// Returns an arbitrary but repeatable sort key.
pub fn shuffle(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
