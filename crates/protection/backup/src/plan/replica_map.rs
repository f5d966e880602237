//! Maps files to the nodes that store their blocks.

use std::collections::BTreeMap;

use namespace::{Failure, View};
use types::{Lin, NodeId, PgId, ReplicaState};

/// The active replica nodes of each placement group. Loaded once per plan; staleness only affects locality.
#[derive(Clone, Debug)]
pub struct ReplicaMap {
    by_group: BTreeMap<PgId, Vec<NodeId>>,
    /// Set if all groups have the same nodes, which avoids extent lookups.
    uniform: Option<Vec<NodeId>>,
}

impl ReplicaMap {
    /// Reads the table of placement groups.
    pub fn load(view: &View) -> Result<Self, Failure> {
        let groups = view.placement_groups()?.into_iter().map(|group| {
            let active = group.replicas.iter().filter(|replica| replica.state == ReplicaState::Active);
            let mut nodes: Vec<_> = active.map(|replica| replica.node).collect();
            nodes.sort_unstable();
            (group.id, nodes)
        });
        let by_group: BTreeMap<PgId, Vec<NodeId>> = groups.collect();
        let first = by_group.values().next().cloned();
        let uniform = first.filter(|first| by_group.values().all(|nodes| nodes == first));
        Ok(Self { by_group, uniform })
    }

    /// Returns the replica nodes of a file's first block, or none if it has no blocks.
    pub fn of(&self, view: &View, lin: Lin) -> Result<Vec<NodeId>, Failure> {
        if let Some(nodes) = &self.uniform {
            return Ok(nodes.clone());
        }
        let extents = view.extents(lin, 0, 1)?;
        let nodes = extents.first().and_then(|published| self.by_group.get(&published.extent.pg));
        Ok(nodes.cloned().unwrap_or_default())
    }
}
