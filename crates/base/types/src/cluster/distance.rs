//! Network distances between nodes, as published in the replicated state.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Constraint, NodeId, Record};

/// The baseline round trips that one node has measured. The record's name is the node ID.
///
/// A node republishes them only after a large and lasting change, so decisions based on them are stable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoundTrips {
    /// The round trip to each peer, in microseconds.
    pub micros: BTreeMap<NodeId, u64>,
}

impl Record for RoundTrips {
    const KIND: &'static str = "round trips";
}

/// The published round trips of all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Distances(pub BTreeMap<NodeId, RoundTrips>);

impl Distances {
    /// Returns the round trip between two nodes in microseconds, or `None` if neither has published one. If the two
    /// disagree, the longer one counts.
    pub fn between(&self, a: NodeId, b: NodeId) -> Option<u64> {
        let measured = |from, to| self.0.get(&from)?.micros.get(&to).copied();
        if a == b { Some(0) } else { measured(a, b).into_iter().chain(measured(b, a)).max() }
    }

    /// Returns whether two nodes are near enough to hold replicas of the same block. An unmeasured distance satisfies
    /// no limit.
    pub fn allow(&self, constraint: &Constraint, a: NodeId, b: NodeId) -> bool {
        constraint.max_distance_us.is_none_or(|limit| self.between(a, b).is_some_and(|distance| distance <= limit))
    }
}
