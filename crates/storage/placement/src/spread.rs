//! The initial layout of a pool. The state machine calls this, so changing the result changes replicated state.

use types::{Node, PgId, PgVersion, PlacementGroup, Pool, Replica, ReplicaState};

/// Places each group on consecutive nodes of a ring, advancing one node per group to balance the load. Each group uses the
/// nodes' next volumes, and the nodes shift against each other. A stream then uses all volumes in turn, and a rebuild has many
/// sources.
///
/// # Panics
/// If `members` is empty or a member has no volume.
pub fn spread(pool: &Pool, groups: u32, members: &[Node]) -> Vec<PlacementGroup> {
    let mut counts = vec![0_usize; members.len()];
    let group = |number: u32| {
        let start = number as usize;
        let replica = |index: usize| {
            let position = (start + index) % members.len();
            let (node, count) = members.get(position).zip(counts.get_mut(position))?;
            let turn = *count + position * (*count / node.volumes.len());
            *count += 1;
            let volume = *node.volumes.get(turn % node.volumes.len())?;
            Some(Replica { node: node.id, volume, state: ReplicaState::Active, shard: 0 })
        };
        let replicas = (0..usize::from(pool.replicas)).filter_map(replica).collect();
        PlacementGroup { id: PgId(number + 1), pool: pool.id, version: PgVersion(1), replicas, scheme: None }
    };
    (0..groups).map(group).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use types::{Incarnation, NodeId, PoolId, VolumeId};
    use uuid::Uuid;

    use super::*;

    fn node(id: u64, volumes: u128) -> Node {
        let volumes = (0..volumes).map(|volume| VolumeId(Uuid::from_u128(u128::from(id) * 100 + volume))).collect();
        let address = String::new();
        let key_fingerprint = String::new();
        Node { id: NodeId(id), name: "node".to_owned(), address, volumes, incarnation: Incarnation(0), key_fingerprint }
    }

    #[test]
    fn volume_shares_groups_with_many_others() {
        let members = [node(1, 8), node(2, 8), node(3, 8)];
        let mut groups = spread(&Pool::new(PoolId(1), 3), 64, &members);
        groups.retain(|group| group.replicas.iter().any(|replica| replica.volume == members[0].volumes[0]));
        let volumes = groups.iter().flat_map(|group| &group.replicas).map(|replica| replica.volume);
        assert_eq!(volumes.collect::<BTreeSet<_>>().len() - 1, 12);
    }

    #[test]
    fn spread_uses_distinct_nodes_and_balances_volumes() {
        let members = [node(1, 2), node(4, 2), node(9, 2), node(12, 2), node(20, 2)];
        let groups = spread(&Pool::new(PoolId(1), 3), 60, &members);
        let mut replicas: BTreeMap<(NodeId, VolumeId), usize> = BTreeMap::new();
        for group in &groups {
            let nodes: BTreeSet<_> = group.replicas.iter().map(|replica| replica.node).collect();
            assert_eq!(nodes.len(), 3, "{group:?}");
            for replica in &group.replicas {
                *replicas.entry((replica.node, replica.volume)).or_default() += 1;
            }
        }
        assert_eq!(replicas.len(), 10);
        assert!(replicas.values().all(|&count| count == 18), "{replicas:?}");
    }
}
