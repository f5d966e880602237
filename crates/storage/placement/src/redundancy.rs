//! Measures how far the data is from having all its replicas, and how many nodes and locations it can lose.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

use types::{GroupUsage, NodeId, PgId, PlacementGroup, Pool, Replica};

use crate::Topology;

/// The state of a pool's placement groups. Bytes are counted before compression, once for each replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Redundancy {
    /// Groups with enough replicas online to accept clients' writes.
    pub writable_groups: u32,
    /// Groups whose online replicas are too small to hold all blocks. See also [`Topology::incomplete_groups`].
    pub unreadable_groups: u32,
    /// Groups with fewer online, backfilled replicas than the pool's count.
    pub degraded_groups: u32,
    /// Groups with a replica that is being copied.
    pub moving_groups: u32,
    /// The bytes to copy until every block has the pool's number of online replicas.
    pub under_replicated_bytes: u64,
    /// The bytes to copy for moves that have started and whose source is online.
    pub misplaced_bytes: u64,
}

/// A pool spans several locations, but no layout of its blocks survives the loss of each of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocationRisk {
    /// The pool.
    pub pool: Pool,
    /// The number of locations of its nodes.
    pub locations: usize,
}

impl fmt::Display for LocationRisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { pool, locations } = self;
        let parts = if pool.shards.is_some() { "shards" } else { "replicas" };
        write!(f, "pool {} does not survive the loss of a location: ", pool.name())?;
        write!(f, "a block can lose {} of its {} {parts}, ", redundant_members(pool), pool.replicas)?;
        write!(f, "and one of the {locations} locations must hold more")
    }
}

impl Topology {
    /// Returns the state of the placement groups of `pools`.
    pub fn redundancy(&self, pools: &[Pool]) -> Redundancy {
        let mut total = Redundancy::default();
        for pool in pools {
            self.groups_of(pool).for_each(|group| self.assess(pool, group, &mut total));
        }
        total
    }

    /// Returns the groups whose complete online members do not suffice for a read, each with its online nodes. Only the
    /// repair queues tell whether they lack the same one.
    pub fn incomplete_groups(&self) -> Vec<(PgId, Vec<NodeId>)> {
        let incomplete = |group: &PlacementGroup| {
            let usage = self.usage_of(group.id);
            let online = || group.replicas.iter().filter(|replica| self.is_online(replica.volume));
            let lacks =
                |replica: &Replica| usage.lacking_bytes(replica.node) > 0 && !self.is_local_move(usage, replica);
            let complete = online().filter(|replica| !lacks(replica)).map(|replica| replica.node);
            let is_incomplete = usage.live.blocks > 0 && group.spare_members(complete).is_none();
            is_incomplete.then(|| (group.id, online().map(|replica| replica.node).collect()))
        };
        self.groups.iter().filter_map(incomplete).collect()
    }

    /// Returns how many more nodes a pool can lose, at least, before a block is unreadable; `None` if one may be already.
    /// A volume that has not been reconciled may be an older copy, and adds no redundancy.
    pub fn survivable_losses(&self, pool: &Pool) -> Option<usize> {
        let spare = |group: &PlacementGroup| {
            let complete = self.complete_members(group);
            group.spare_members(complete.iter().map(|replica| replica.node))?;
            let reliable = complete.iter().filter(|replica| self.is_reliable(replica.volume));
            Some(group.spare_members(reliable.map(|replica| replica.node)).unwrap_or(0))
        };
        let used = self.groups_of(pool).filter(|group| self.usage_of(group.id).live.blocks > 0);
        used.map(spare).min().unwrap_or(usize::from(pool.replicas).checked_sub(pool.data_shards().into()))
    }

    /// Returns the online members that have every block of their group.
    fn complete_members<'a>(&self, group: &'a PlacementGroup) -> Vec<&'a Replica> {
        let usage = self.usage_of(group.id);
        let has_all = |replica: &&Replica| {
            self.is_online(replica.volume) && (usage.is_complete(replica.node) || self.is_local_move(usage, replica))
        };
        group.replicas.iter().filter(has_all).collect()
    }

    /// Returns whether a replica is moving from a working volume of its own node, which therefore still has the blocks.
    /// A volume that has been taken back replaces itself, and lacks what was written while it was away.
    fn is_local_move(&self, usage: &GroupUsage, replica: &Replica) -> bool {
        let source = usage.backfills.get(&replica.node).and_then(|backfill| self.volumes.get(&backfill.replaces?));
        source
            .is_some_and(|source| source.space.is_some() && source.node == replica.node && source.id != replica.volume)
    }

    fn assess(&self, pool: &Pool, group: &PlacementGroup, total: &mut Redundancy) {
        let usage = self.usage_of(group.id);
        let wanted = usize::from(pool.replicas);
        let online: Vec<&Replica> = group.replicas.iter().filter(|replica| self.is_online(replica.volume)).collect();
        let source = |replica: &Replica| self.volumes.get(&usage.backfills.get(&replica.node)?.replaces?);
        let online_source =
            |replica: &Replica| source(replica).filter(|source| source.space.is_some() && source.id != replica.volume);
        let is_local_move = |replica: &Replica| self.is_local_move(usage, replica);

        let counted = online.iter().filter(|replica| replica.state.counts_towards_quorum()).count();
        total.writable_groups += u32::from(group.scheme.is_none() && counted >= usize::from(group.write_quorum(pool)));
        let backfilled = |replica: &Replica| !usage.backfills.contains_key(&replica.node) || is_local_move(replica);
        let serving = online.iter().filter(|replica| backfilled(replica)).map(|replica| replica.node);
        total.degraded_groups += u32::from(!group.is_fully_redundant(pool, serving));
        total.moving_groups += u32::from(!usage.backfills.is_empty());

        let lacks = |replica: &Replica| if is_local_move(replica) { 0 } else { usage.lacking_bytes(replica.node) };
        let mut lacking: Vec<u64> = online.iter().map(|replica| lacks(replica)).collect();
        let present: u64 = lacking.iter().map(|lacking| usage.live.bytes - lacking).sum();
        total.unreadable_groups += u32::from(present < usage.live.bytes * u64::from(pool.data_shards()));
        lacking.sort_unstable();
        lacking.resize(wanted, usage.live.bytes);
        total.under_replicated_bytes += lacking.iter().sum::<u64>();

        let is_in_group =
            |replica: &Replica| online_source(replica).is_some_and(|source| group.replica_of(source.node).is_some());
        let moving = online.iter().filter(|replica| is_in_group(replica));
        total.misplaced_bytes += moving.map(|replica| usage.lacking_bytes(replica.node)).sum::<u64>();
    }

    /// Returns how many more locations a pool can lose, at least, before a block is unreadable; `None` if the location of
    /// a node is unknown.
    pub fn survivable_locations(&self, pool: &Pool) -> Option<usize> {
        let has_blocks = |group: &PlacementGroup| self.usage_of(group.id).live.blocks > 0;
        let is_empty = !self.groups_of(pool).any(has_blocks);
        let used = self.groups_of(pool).filter(|group| is_empty || has_blocks(group));
        used.map(|group| self.spare_locations(group)).min().flatten()
    }

    /// Returns the risk, if a pool that survives the loss of a node cannot be spread so that it survives that of a
    /// location. It depends only on the eligible nodes, so it is known before any block is stored.
    pub fn location_risk(&self, pool: &Pool) -> Option<LocationRisk> {
        let nodes = self.nodes_of(pool);
        let mut sizes = BTreeMap::<&str, usize>::new();
        for node in &nodes {
            let volume = self.volumes.values().find(|volume| volume.node == *node)?;
            *sizes.entry(volume.labels.location.as_str()).or_default() += 1;
        }
        // As in the planner, unknown locations count as distinct.
        let unknown = sizes.remove("").unwrap_or_default();
        let spare = redundant_members(pool);
        let room = unknown + sizes.values().map(|size| spare.min(*size)).sum::<usize>();
        let members = usize::from(pool.replicas);
        let is_at_risk = sizes.len() > 1 && spare > 0 && nodes.len() >= members && room < members;
        is_at_risk.then(|| LocationRisk { pool: pool.clone(), locations: sizes.len() })
    }

    fn spare_locations(&self, group: &PlacementGroup) -> Option<usize> {
        let mut locations = BTreeMap::<&str, Vec<NodeId>>::new();
        for member in self.complete_members(group).into_iter().filter(|member| self.is_reliable(member.volume)) {
            let location = self.volumes.get(&member.volume)?.labels.location.as_str();
            locations.entry(location).or_default().push(member.node);
        }
        if locations.is_empty() || locations.contains_key("") {
            return None;
        }
        let mut members: Vec<_> = locations.into_values().collect();
        members.sort_by_key(|nodes| Reverse(nodes.len()));
        let is_readable = |lost: &usize| group.spare_members(members.iter().skip(*lost).flatten().copied()).is_some();
        Some((1..members.len()).take_while(is_readable).count())
    }
}

fn redundant_members(pool: &Pool) -> usize {
    usize::from(pool.replicas).saturating_sub(pool.data_shards().into())
}
