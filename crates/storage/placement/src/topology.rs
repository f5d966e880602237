//! The input of all placement decisions, and what follows from it directly: eligible nodes and usable space.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use types::{
    Constraint, Distances, GroupUsage, Labels, NodeId, PgId, PlacementGroup, Pool, PoolId, VolumeId, WritePriority,
};

use crate::Classes;

/// What should happen to the replicas on a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disposition {
    /// It keeps its replicas and may receive more.
    Target,
    /// It is expected back soon: it keeps its replicas and receives none.
    Keep,
    /// It is being drained: its replicas are moved away.
    Evacuate,
    /// Its replicas are rebuilt elsewhere. It may return, so it keeps those that cannot be rebuilt.
    Lost,
    /// Its replicas are replaced even if that loses data.
    Abandoned,
}

/// A volume and its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Volume {
    /// The volume ID.
    pub id: VolumeId,
    /// Its node.
    pub node: NodeId,
    /// The labels of the node.
    pub labels: Labels,
    /// What should happen to its replicas.
    pub disposition: Disposition,
    /// Its size and use; `None` if it has failed or its node is unreachable.
    pub space: Option<Space>,
    /// Whether it is known to have the blocks that the state expects on it
    /// (docs/protocols/storage-data.md#reconciliation).
    pub is_reconciled: bool,
}

impl Volume {
    /// Returns whether the volume can receive a replica now.
    pub(crate) fn is_target(&self) -> bool {
        self.disposition == Disposition::Target && self.space.is_some_and(|space| space.capacity_bytes > 0)
    }

    /// Returns whether the volume is meant to hold replicas in the long run.
    pub(crate) const fn stays(&self) -> bool {
        matches!(self.disposition, Disposition::Target | Disposition::Keep)
    }
}

/// The size and use of a volume or a pool.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Space {
    /// The size.
    pub capacity_bytes: u64,
    /// The bytes that can still be written.
    pub free_bytes: u64,
    /// The bytes that blocks occupy, after compression.
    pub block_bytes: u64,
}

impl Space {
    /// Returns the bytes that writes of this priority can still put on a volume.
    pub fn room(self, priority: WritePriority) -> u64 {
        self.free_bytes.saturating_sub(priority.reserve_bytes(self.capacity_bytes))
    }
}

/// The cluster at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topology {
    /// The volumes of all nodes. A replica on any other volume counts as [`Disposition::Abandoned`].
    pub volumes: BTreeMap<VolumeId, Volume>,
    /// The classes of the volumes.
    pub classes: Classes,
    /// The slow volumes. They keep their replicas, and receive one only if redundancy or a rule needs that.
    pub slow: BTreeSet<VolumeId>,
    /// For each volume that is being replaced, the one that should take its replicas.
    pub successors: BTreeMap<VolumeId, VolumeId>,
    /// The round trips between the nodes.
    pub distances: Distances,
    /// All pools.
    pub pools: Vec<Pool>,
    /// All placement groups.
    pub groups: Vec<PlacementGroup>,
    /// The usage of the groups that are not empty.
    pub usage: BTreeMap<PgId, GroupUsage>,
    /// The [`Topology::fingerprint`] with which rebalancing last ran to completion.
    pub balanced: Option<String>,
    /// Whether a hold keeps the sources of moves from being freed. Only nearly full volumes are balanced then.
    pub is_held: bool,
}

/// A pool has more replicas than eligible nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shortfall {
    /// The pool.
    pub pool: Pool,
    /// The number of eligible nodes.
    pub nodes: usize,
}

impl fmt::Display for Shortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { pool, nodes } = self;
        let noun = if pool.replicas == 1 { "node" } else { "nodes" };
        write!(f, "pool {} needs {} {noun}", pool.name(), pool.replicas)?;
        if !pool.constraint.allows_all() {
            write!(f, " ({})", pool.constraint)?;
        }
        let parts = if pool.shards.is_some() { "shards" } else { "replicas" };
        write!(f, " for its {parts}, but has {nodes}")
    }
}

static EMPTY: GroupUsage = GroupUsage {
    live: types::BlockCount { blocks: 0, bytes: 0 },
    missing: BTreeMap::new(),
    backfills: BTreeMap::new(),
};

impl Topology {
    /// Returns the usage of a placement group.
    pub fn usage_of(&self, pg: PgId) -> &GroupUsage {
        self.usage.get(&pg).unwrap_or(&EMPTY)
    }

    /// Returns the pool with this ID.
    pub fn pool(&self, id: PoolId) -> Option<&Pool> {
        self.pools.iter().find(|pool| pool.id == id)
    }

    /// Returns the placement groups of a pool.
    pub fn groups_of(&self, pool: &Pool) -> impl Iterator<Item = &PlacementGroup> + use<'_> {
        let id = pool.id;
        self.groups.iter().filter(move |group| group.pool == id)
    }

    pub(crate) fn disposition(&self, volume: VolumeId) -> Disposition {
        self.volumes.get(&volume).map_or(Disposition::Abandoned, |volume| volume.disposition)
    }

    pub(crate) fn is_online(&self, volume: VolumeId) -> bool {
        self.volumes.get(&volume).is_some_and(|volume| volume.space.is_some())
    }

    /// Returns whether the replicas on a volume justify removing others.
    pub(crate) fn is_reliable(&self, volume: VolumeId) -> bool {
        self.volumes.get(&volume).is_some_and(|volume| volume.space.is_some() && volume.is_reconciled)
    }

    /// Returns the size of the largest set of nodes that could hold the replicas of one block under `constraint`.
    pub fn eligible_nodes(&self, constraint: &Constraint) -> usize {
        self.nearby_sets(constraint).iter().map(BTreeSet::len).max().unwrap_or_default()
    }

    /// Like [`Self::eligible_nodes`], but counts only the nodes that have a volume of the required class.
    pub fn eligible_nodes_with_class(&self, constraint: &Constraint) -> usize {
        let volumes =
            self.volumes.values().filter(|volume| volume.stays() && self.classes.satisfy(constraint, volume.id));
        let nodes: BTreeSet<NodeId> = volumes.map(|volume| volume.node).collect();
        self.nearby_sets(constraint).iter().map(|set| set.intersection(&nodes).count()).max().unwrap_or_default()
    }

    /// Returns the reason, if any, why some replicas of a pool cannot be on the class of disk that it requires.
    pub fn class_shortfall(&self, pool: &Pool) -> Option<Shortfall> {
        let nodes = pool.constraint.class.map(|_| self.eligible_nodes_with_class(&pool.constraint))?;
        (nodes < usize::from(pool.replicas)).then(|| Shortfall { pool: pool.clone(), nodes })
    }

    /// Returns the volumes that a pool uses in the long run. If too few nodes have its class, the others contribute all of theirs.
    pub(crate) fn volumes_of(&self, pool: &Pool) -> Vec<&Volume> {
        let nodes = self.nodes_of(pool);
        let eligible = self.volumes.values().filter(|volume| volume.stays() && nodes.contains(&volume.node));
        let (mut volumes, mut others): (Vec<&Volume>, Vec<&Volume>) =
            eligible.partition(|volume| self.classes.satisfy(&pool.constraint, volume.id));
        if self.class_shortfall(pool).is_some() {
            others.retain(|other| volumes.iter().all(|volume| volume.node != other.node));
            volumes.append(&mut others);
        }
        volumes
    }

    /// Returns the reason, if any, why a pool cannot have all its replicas. Nodes that are only briefly down count.
    pub fn shortfall(&self, pool: &Pool) -> Option<Shortfall> {
        let nodes = self.eligible_nodes(&pool.constraint);
        (nodes < usize::from(pool.replicas)).then(|| Shortfall { pool: pool.clone(), nodes })
    }

    /// Returns the nodes that may hold a pool's replicas. A node with too few near neighbours is not one of them.
    pub(crate) fn nodes_of(&self, pool: &Pool) -> BTreeSet<NodeId> {
        let sets = self.nearby_sets(&pool.constraint);
        let enough = sets.iter().map(BTreeSet::len).max().unwrap_or_default().min(pool.replicas.into());
        sets.into_iter().filter(|set| set.len() >= enough).flatten().collect()
    }

    /// Returns sets of admitted nodes that are all near enough to each other, grown greedily from each node.
    fn nearby_sets(&self, constraint: &Constraint) -> Vec<BTreeSet<NodeId>> {
        let admitted = self.volumes.values().filter(|volume| volume.stays() && constraint.admits(&volume.labels));
        let nodes: BTreeSet<NodeId> = admitted.map(|volume| volume.node).collect();
        if constraint.max_distance_us.is_none() {
            return vec![nodes];
        }
        let around = |&first: &NodeId| {
            let mut set = BTreeSet::from([first]);
            for &node in &nodes {
                if set.iter().all(|&member| self.distances.allow(constraint, member, node)) {
                    set.insert(node);
                }
            }
            set
        };
        nodes.iter().map(around).collect()
    }

    /// Returns the space for a pool's data, counting each block once. Nodes that are offline or being drained do not
    /// contribute, nor does the part of a large node that the others cannot match. Pools may share this space.
    pub fn usable_space(&self, pool: &Pool) -> Space {
        Space {
            capacity_bytes: self.usable(pool, |space| space.capacity_bytes),
            free_bytes: self.usable(pool, |space| space.free_bytes),
            block_bytes: self.usable(pool, |space| space.block_bytes),
        }
    }

    /// Returns the free bytes of [`Self::usable_space`] that writes of this priority may use.
    pub fn room_for(&self, pool: &Pool, priority: WritePriority) -> u64 {
        self.usable(pool, |space| space.room(priority))
    }

    /// Returns the most bytes that background work can write to any replicated pool; `None` if there is no pool.
    pub fn background_room(&self) -> Option<u64> {
        let replicated = self.pools.iter().filter(|pool| pool.shards.is_none());
        replicated.map(|pool| self.room_for(pool, WritePriority::Background)).max()
    }

    /// Returns the bytes that writes of this priority may put on the fullest online member of a group that counts.
    pub fn room_in(&self, group: &PlacementGroup, priority: WritePriority) -> u64 {
        let counted = group.replicas.iter().filter(|member| member.state.counts_towards_quorum());
        counted.filter_map(|member| self.room_on(member.volume, priority)).min().unwrap_or_default()
    }

    /// Returns `None` if the volume is offline.
    pub(crate) fn room_on(&self, volume: VolumeId, priority: WritePriority) -> Option<u64> {
        Some(self.volumes.get(&volume)?.space?.room(priority))
    }

    pub(crate) fn usable(&self, pool: &Pool, bytes: impl Fn(Space) -> u64) -> u64 {
        let mut nodes: BTreeMap<NodeId, u64> = BTreeMap::new();
        for volume in self.volumes_of(pool) {
            if let Some(space) = volume.space {
                let total = nodes.entry(volume.node).or_default();
                *total = total.saturating_add(bytes(space));
            }
        }
        replicated_bytes(nodes.into_values().collect(), pool.replicas.into()).saturating_mul(pool.data_shards().into())
    }

    /// Returns [`Self::usable_space`] with a capacity that includes what the pool's coded blocks have saved. The free space
    /// stays that for replicas, which new blocks have at first.
    pub fn effective_space(&self, pool: &Pool) -> Space {
        let space = self.usable_space(pool);
        let mut data = 0;
        let mut raw = 0;
        for part in self.pools.iter().filter(|part| part.owner() == pool.id) {
            let bytes: u128 = self.groups_of(part).map(|group| u128::from(self.usage_of(group.id).live.bytes)).sum();
            data += bytes * u128::from(part.data_shards());
            raw += bytes * u128::from(part.replicas);
        }
        let blocks = u128::from(space.block_bytes);
        let held = (blocks * u128::from(pool.replicas)).saturating_mul(data).checked_div(raw).unwrap_or(blocks);
        let saved = u64::try_from(held.saturating_sub(blocks)).unwrap_or_default();
        Space { capacity_bytes: space.capacity_bytes.saturating_add(saved), ..space }
    }

    /// Summarizes what determines each volume's share of the data. It does not change while a node restarts.
    pub fn fingerprint(&self) -> String {
        let mut hasher = blake3::Hasher::new();
        for pool in &self.pools {
            hasher.update(&pool.replicas.to_be_bytes()).update(&self.groups_of(pool).count().to_be_bytes());
            for volume in self.volumes_of(pool) {
                hasher.update(volume.id.0.as_bytes()).update(volume.labels.location.as_bytes());
            }
        }
        hasher.finalize().to_hex().to_string()
    }
}

/// Returns how many bytes fit on nodes of the given sizes, with `replicas` copies on distinct nodes or as many as there
/// are nodes.
fn replicated_bytes(mut nodes: Vec<u64>, replicas: usize) -> u64 {
    nodes.sort_unstable();
    // The largest nodes hold at most one copy each, so the others must hold the remaining copies.
    let bound = |largest: usize| {
        let others = nodes.iter().take(nodes.len() - largest).copied().fold(0, u64::saturating_add);
        others / (replicas.min(nodes.len()) - largest) as u64
    };
    (0..replicas.min(nodes.len())).map(bound).min().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usable_space_is_limited_by_small_nodes() {
        assert_eq!(replicated_bytes(vec![30, 30, 30, 30], 3), 40);
        assert_eq!(replicated_bytes(vec![10, 900, 900], 3), 10);
        assert_eq!(replicated_bytes(vec![10, 900, 10, 10], 3), 15);
        assert_eq!(replicated_bytes(vec![10, 900], 1), 910);
        assert_eq!(replicated_bytes(vec![20, 30], 3), 20, "writes continue with two replicas");
        assert_eq!(replicated_bytes(Vec::new(), 3), 0);
    }
}
