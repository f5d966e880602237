//! A cluster that carries out plans, and checks each change as it does.

use placement::{Disposition, Space, Topology, Volume};
use runtime::Seed;
use types::{
    Backfill, BlockCount, GroupChange, Labels, NodeId, NodeVolume, PgId, PgVersion, PlacementGroup, Pool, PoolId,
    PoolOperation, Replica, ReplicaChange, ReplicaState, VolumeId,
};
use uuid::Uuid;

pub const GIB: u64 = 1 << 30;
/// Plans after which a cluster must have settled.
const ROUNDS_MAX: usize = 500;

pub struct Simulation {
    pub topology: Topology,
    pub seed: Seed,
    /// The bytes of all new replicas so far.
    pub copied_bytes: u64,
}

impl Simulation {
    /// Creates a settled, empty cluster with one volume of each size, in GiB, on its own node.
    pub fn new(seed: Seed, sizes: &[u64]) -> Self {
        let topology = Topology { pools: vec![Pool::new(PoolId::DEFAULT, 1)], ..Topology::default() };
        let mut simulation = Self { topology, seed, copied_bytes: 0 };
        for &size in sizes {
            simulation.add_node(size, "");
        }
        simulation.settle();
        simulation
    }

    pub fn add_node(&mut self, gibibytes: u64, location: &str) -> VolumeId {
        let node = NodeId(self.topology.volumes.len() as u64 + 1);
        self.add_volume(node, gibibytes, Labels { location: location.to_owned(), ..Labels::default() })
    }

    pub fn add_volume(&mut self, node: NodeId, gibibytes: u64, labels: Labels) -> VolumeId {
        let id = volume(self.topology.volumes.len() as u64 + 1);
        let space = Some(Space { capacity_bytes: gibibytes * GIB, free_bytes: gibibytes * GIB, block_bytes: 0 });
        self.topology
            .volumes
            .insert(id, Volume { id, node, labels, disposition: Disposition::Target, space, is_reconciled: true });
        id
    }

    pub fn set(&mut self, id: VolumeId, disposition: Disposition) {
        let volume = self.topology.volumes.get_mut(&id).expect("the volume exists");
        volume.disposition = disposition;
        if !matches!(disposition, Disposition::Target | Disposition::Evacuate) {
            volume.space = None;
        }
    }

    /// Writes between a half and one and a half times `mean_bytes` to each placement group.
    pub fn write(&mut self, mean_bytes: u64) {
        for group in &self.topology.groups {
            let live = &mut self.topology.usage.entry(group.id).or_default().live;
            *live = BlockCount { blocks: 1, bytes: live.bytes + mean_bytes / 2 + self.seed.below(mean_bytes) };
        }
        self.measure_space();
    }

    /// Returns the bytes of the replicas on a volume.
    pub fn bytes_on(&self, id: VolumeId) -> u64 {
        let is_there = |group: &&PlacementGroup| group.replicas.iter().any(|replica| replica.volume == id);
        self.topology.groups.iter().filter(is_there).map(|group| self.topology.usage_of(group.id).live.bytes).sum()
    }

    /// Runs rounds until nothing is left to do, and returns the bytes that they copied.
    pub fn settle(&mut self) -> u64 {
        let before = self.copied_bytes;
        assert!((0..ROUNDS_MAX).any(|_| !self.round()), "the planner never settles: {:?}", self.topology.plan());
        self.copied_bytes - before
    }

    /// Applies a plan and finishes some backfills. Returns whether there was work.
    pub fn round(&mut self) -> bool {
        self.measure_space();
        let plan = self.topology.plan();
        if plan.is_complete {
            self.topology.balanced = Some(self.topology.fingerprint());
        }
        let has_changes = !plan.operations.is_empty();
        plan.operations.into_iter().for_each(|operation| self.apply(operation));
        self.advance_backfills() || has_changes
    }

    pub fn measure_space(&mut self) {
        let used: Vec<u64> = self.topology.volumes.keys().map(|id| self.bytes_on(*id)).collect();
        for (volume, used) in self.topology.volumes.values_mut().zip(used) {
            if let Some(space) = &mut volume.space {
                (space.block_bytes, space.free_bytes) = (used, space.capacity_bytes.saturating_sub(used));
            }
        }
    }

    fn apply(&mut self, operation: PoolOperation) {
        match operation {
            PoolOperation::SetReplicas { replicas, .. } => {
                self.topology.pools.iter_mut().for_each(|pool| pool.replicas = replicas);
            }
            PoolOperation::AddGroups { pool, groups, .. } => {
                for volumes in groups {
                    let id = PgId(self.topology.groups.len() as u32 + 1);
                    let mut group =
                        PlacementGroup { id, pool, version: PgVersion(1), replicas: Vec::new(), scheme: None };
                    volumes.into_iter().for_each(|to| self.push(&mut group, to, ReplicaState::Active));
                    self.topology.groups.push(group);
                }
            }
            PoolOperation::Change(change) => self.change(change),
            PoolOperation::SetErasure { .. }
            | PoolOperation::Ensure { .. }
            | PoolOperation::Delete { .. }
            | PoolOperation::Shrink => {
                unreachable!("{operation:?}")
            }
        }
    }

    fn change(&mut self, GroupChange { pg, version, change }: GroupChange) {
        let mut group = self.topology.groups.iter().find(|group| group.id == pg).expect("the group exists").clone();
        assert_eq!(group.version, version, "a plan changes a group only once");
        let before = self.copies(&group);
        let volume_of = |node| group.replica_of(node).expect("the node is a member").volume;
        let (from, to, replaces, state) = match change {
            ReplicaChange::Add { to, replaces } => (None, Some(to), replaces.map(volume_of), ReplicaState::Backfilling),
            ReplicaChange::Replace { from, to } => {
                (Some(from), Some(to), Some(volume_of(from)), ReplicaState::Rebuilding)
            }
            ReplicaChange::Remove { node } => (Some(node), None, None, ReplicaState::Active),
        };
        group.replicas.retain(|replica| Some(replica.node) != from);
        let usage = self.topology.usage.entry(pg).or_default();
        usage.backfills.retain(|node, _| Some(*node) != from);
        if let Some(to) = to {
            usage.backfills.insert(to.node, Backfill::new(replaces));
            self.copied_bytes += usage.live.bytes;
            self.push(&mut group, to, state);
        }
        let is_local_move = from.is_some() && from == to.map(|to| to.node);
        let floor = before.min(self.pool(&group).replicas.into());
        assert!(is_local_move || self.copies(&group) >= floor, "{change:?} lowers the redundancy of {group:?}");
        group.version = version.next();
        *self.topology.groups.iter_mut().find(|group| group.id == pg).expect("the group exists") = group;
    }

    fn push(&self, group: &mut PlacementGroup, NodeVolume { node, volume }: NodeVolume, state: ReplicaState) {
        let target = self.topology.volumes.get(&volume).expect("the volume exists");
        assert!(target.disposition == Disposition::Target && target.space.is_some(), "{target:?}");
        assert!(self.pool(group).constraint.admits(&target.labels), "{target:?}");
        assert!(group.replica_of(node).is_none(), "{group:?} already has a replica on node {node}");
        group.replicas.push(Replica { node, volume, state, shard: 0 });
    }

    pub fn pool(&self, group: &PlacementGroup) -> &Pool {
        self.topology.pools.iter().find(|pool| pool.id == group.pool).expect("the pool exists")
    }

    /// Returns the number of complete replicas that are online.
    pub fn copies(&self, group: &PlacementGroup) -> usize {
        let is_online = |id| self.topology.volumes.get(&id).is_some_and(|volume| volume.space.is_some());
        group
            .replicas
            .iter()
            .filter(|replica| replica.state == ReplicaState::Active && is_online(replica.volume))
            .count()
    }

    /// Finishes each backfill on an online volume with a probability of one half. Returns whether there was one.
    fn advance_backfills(&mut self) -> bool {
        let Topology { groups, usage, volumes, .. } = &mut self.topology;
        let mut has_work = false;
        for group in groups {
            let backfills = &mut usage.entry(group.id).or_default().backfills;
            let is_online = |id| volumes.get(&id).is_some_and(|volume| volume.space.is_some());
            let mut new = group.replicas.iter_mut().filter(|replica| replica.state != ReplicaState::Active);
            let Some(replica) = new.find(|replica| is_online(replica.volume)) else { continue };
            has_work = true;
            if self.seed.below(2) == 0 {
                let source = backfills.remove(&replica.node).and_then(|backfill| backfill.replaces);
                if std::mem::replace(&mut replica.state, ReplicaState::Active) == ReplicaState::Backfilling {
                    group.replicas.retain(|replica| Some(replica.volume) != source);
                }
            }
        }
        has_work
    }
}

/// Returns the ID of the volume that was added as the `number`th.
pub fn volume(number: u64) -> VolumeId {
    VolumeId(Uuid::from_u128(number.into()))
}
