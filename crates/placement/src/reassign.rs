//! Chooses new volumes for lost replicas.

use std::collections::BTreeMap;

use types::{NodeId, PgId, PlacementGroup, Replica, ReplicaChange, ReplicaState, VolumeId};

/// A node that can receive replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// The node's ID.
    pub node: NodeId,
    /// Its working volumes.
    pub volumes: Vec<VolumeId>,
}

/// The result of [`reassign()`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Reassignment {
    /// The replicas to move.
    pub changes: Vec<ReplicaChange>,
    /// Placement groups with no eligible candidate, or with no other active replica to backfill from.
    pub unassigned: Vec<PgId>,
}

/// Moves one lost replica of each placement group to the volume with the fewest replicas, among the candidates that
/// are not yet part of that group.
pub fn reassign(
    groups: &[PlacementGroup],
    is_lost: impl Fn(&Replica) -> bool,
    candidates: &[Candidate],
) -> Reassignment {
    let mut load = BTreeMap::<VolumeId, usize>::new();
    for replica in groups.iter().flat_map(|group| &group.replicas) {
        *load.entry(replica.volume).or_default() += 1;
    }
    let mut plan = Reassignment::default();
    for group in groups {
        let Some(lost) = group.replicas.iter().find(|replica| is_lost(replica)) else { continue };
        let has_source =
            group.replicas.iter().any(|replica| replica.node != lost.node && replica.state == ReplicaState::Active);
        let target = candidates
            .iter()
            .filter(|candidate| has_source && group.replica_of(candidate.node).is_none())
            .flat_map(|candidate| candidate.volumes.iter().map(|volume| (candidate.node, *volume)))
            .min_by_key(|(node, volume)| (load.get(volume).copied().unwrap_or_default(), *node, *volume));
        match target {
            Some((to, volume)) => {
                *load.entry(volume).or_default() += 1;
                plan.changes.push(ReplicaChange { pg: group.id, version: group.version, from: lost.node, to, volume });
            }
            None => plan.unassigned.push(group.id),
        }
    }
    plan
}

#[cfg(test)]
mod tests {
    use types::{PgVersion, PoolId};
    use uuid::Uuid;

    use super::*;

    fn volume(node: u64) -> VolumeId {
        VolumeId(Uuid::from_u128(node.into()))
    }

    fn group(id: u32, nodes: [u64; 3]) -> PlacementGroup {
        let replica = |node| Replica { node: NodeId(node), volume: volume(node), state: ReplicaState::Active };
        let (id, pool, version) = (PgId(id), PoolId(1), PgVersion(7));
        PlacementGroup { id, pool, version, replicas: nodes.map(replica).to_vec() }
    }

    fn candidates(nodes: &[u64]) -> Vec<Candidate> {
        nodes.iter().map(|&node| Candidate { node: NodeId(node), volumes: vec![volume(node)] }).collect()
    }

    fn is_lost(replica: &Replica) -> bool {
        replica.node == NodeId(3)
    }

    #[test]
    fn lost_replicas_go_to_least_loaded_node_outside_group() {
        let groups = [group(1, [1, 2, 3]), group(2, [3, 1, 2]), group(3, [1, 2, 4]), group(4, [3, 4, 5])];
        let plan = reassign(&groups, is_lost, &candidates(&[1, 2, 4, 5]));
        let moves: Vec<_> = plan.changes.iter().map(|change| (change.pg.0, change.from.0, change.to.0)).collect();
        assert_eq!(moves, [(1, 3, 5), (2, 3, 4), (4, 3, 1)]);
        assert!(
            plan.changes.iter().all(|change| change.volume == volume(change.to.0) && change.version == PgVersion(7))
        );
        assert_eq!(plan.unassigned, []);
    }

    #[test]
    fn replica_without_target_or_source_is_unassigned() {
        let mut last = group(2, [3, 1, 2]);
        last.replicas[1].state = ReplicaState::Backfilling;
        last.replicas[2].state = ReplicaState::Backfilling;
        let groups = [group(1, [1, 2, 3]), last];
        assert_eq!(reassign(&groups, is_lost, &candidates(&[1, 2])).unassigned, [1, 2].map(PgId));
        assert_eq!(reassign(&groups, is_lost, &candidates(&[1, 2, 4])).unassigned, [PgId(2)], "no active source");
    }
}
