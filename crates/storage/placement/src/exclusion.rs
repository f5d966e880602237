//! The members of a placement group that its pool's constraint excludes
//! (docs/protocols/storage-data.md#pool-assignment).
//!
//! A member becomes excluded when labels or distances change. It keeps its blocks until a move replaces it, and receives none.

use std::collections::BTreeSet;

use types::{Constraint, Distances, NodeId, PlacementGroup, Pool, Replica, ReplicaState};

use crate::Topology;

/// Returns the members that `is_admitted` rejects for their labels, and then as many active members as it takes for the rest
/// to be near each other. The planner has chosen the other members for their distance to those that stay.
pub fn excluded_members(
    group: &PlacementGroup,
    constraint: &Constraint,
    distances: &Distances,
    is_admitted: impl Fn(&Replica) -> bool,
) -> BTreeSet<NodeId> {
    let mut excluded: BTreeSet<NodeId> =
        group.replicas.iter().filter(|member| !is_admitted(member)).map(|member| member.node).collect();
    loop {
        let active = group.replicas.iter().filter(|member| member.state == ReplicaState::Active);
        let nodes: Vec<NodeId> = active.map(|member| member.node).filter(|node| !excluded.contains(node)).collect();
        let too_far = |node: &NodeId| nodes.iter().filter(|other| !distances.allow(constraint, *node, **other)).count();
        let Some(farthest) = nodes.iter().copied().filter(|node| too_far(node) > 0).max_by_key(too_far) else {
            return excluded;
        };
        excluded.insert(farthest);
    }
}

impl Topology {
    /// Returns whether a write quorum of a group's members is online and not excluded.
    pub fn is_writable(&self, pool: &Pool, group: &PlacementGroup) -> bool {
        let excluded = excluded_members(group, &pool.constraint, &self.distances, |member| self.admits(pool, member));
        let counted = group.replicas.iter().filter(|member| member.state.counts_towards_quorum());
        let available = counted.filter(|member| self.is_online(member.volume) && !excluded.contains(&member.node));
        available.count() >= group.write_quorum(pool).into()
    }

    /// Returns whether the labels of a member satisfy a pool's constraint.
    pub(crate) fn admits(&self, pool: &Pool, member: &Replica) -> bool {
        self.volumes.get(&member.volume).is_none_or(|volume| pool.constraint.admits(&volume.labels))
    }
}
