//! Keeps blocks off the members of a placement group that its pool's constraint excludes.

use std::collections::BTreeSet;

use namespace::View;
use placement::Topology;
use types::problem::{Remedy, Span};
use types::{Distances, ErrorKind, Labels, NodeId, PlacementGroup, PlacementRule, Pool, text};
use wire::{ErrorCode, Failure};

use crate::balance::read_topology;
use crate::{ClusterError, Result};

/// Returns the members that may not receive blocks. Reads nothing for a pool without a constraint.
pub(crate) fn excluded_members(view: &View, pool: &Pool, group: &PlacementGroup) -> Result<BTreeSet<NodeId>> {
    let constraint = &pool.constraint;
    if constraint.allows_all() {
        return Ok(BTreeSet::new());
    }
    let mut admitted = BTreeSet::new();
    for member in &group.replicas {
        let labels = view.record::<Labels>(&member.node.to_string())?.map(|stored| stored.value);
        admitted.extend(constraint.admits(&labels.unwrap_or_default()).then_some(member.node));
    }
    let distances = if constraint.max_distance_us.is_some() { view.distances()? } else { Distances::default() };
    Ok(placement::excluded_members(group, constraint, &distances, |member| admitted.contains(&member.node)))
}

/// Returns the error for a write to a group with fewer than `needed` allowed members. It is transient while there are enough
/// allowed nodes to move the group to, or a rule of the pool is about to be suspended.
pub(crate) fn refusal(view: &View, pool: &Pool, needed: u16) -> Result<Failure> {
    let Pool { constraint, .. } = pool;
    let allowed = read_topology(view)?.eligible_nodes(constraint);
    let rule = text!("the placement rule ({}) of pool {}", Span::value(constraint), Span::pool(pool.name()));
    if allowed >= usize::from(needed) {
        let text = text!("{} excludes nodes whose replicas are still being moved", rule);
        return Ok(
            Failure::new(ErrorKind::Unavailable, ErrorCode::RuleNotMet, text).remedy(Remedy::list_placement_rules())
        );
    }
    let rules = view.records::<PlacementRule>()?;
    let mut rules = rules.iter().map(|stored| stored.value).filter(|rule| rule.pool == pool.id);
    let will_yield = rules.any(|rule| rule.best_effort && !rule.is_suspended);
    let kind = if will_yield { ErrorKind::Unavailable } else { ErrorKind::Conflict };
    let allowed = types::plural(allowed as u64, "node");
    let text = text!("{} allows {}, but a write needs {}", rule, Span::value(allowed), Span::value(needed));
    let remedies = [Remedy::list_placement_rules(), Remedy::add_matching_nodes(), Remedy::allow_best_effort()];
    Ok(Failure::new(kind, ErrorCode::RuleNotMet, text).with_remedies(remedies))
}

/// Returns whether a pool's constraint allows too few nodes for a write to one of its groups.
pub(crate) fn refuses_writes(topology: &Topology, pool: &Pool) -> bool {
    if pool.constraint.allows_all() {
        return false;
    }
    let allowed = topology.eligible_nodes(&pool.constraint);
    topology.groups_of(pool).any(|group| allowed < usize::from(group.write_quorum(pool)))
}

/// Names the rule in the error of a write that too few replicas acknowledged.
pub(crate) fn with_rule(error: ClusterError, pool: &Pool) -> ClusterError {
    if pool.constraint.allows_all() {
        return error;
    }
    let failure = Failure::from(error);
    let message =
        text!("{}; only nodes within the placement rule ({}) count", failure.message, Span::value(&pool.constraint));
    Failure { message, ..failure }.into()
}
