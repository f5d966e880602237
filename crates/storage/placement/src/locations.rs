//! Measures how many locations the data can lose.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

use types::{NodeId, PlacementGroup, Pool};

use crate::Topology;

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
