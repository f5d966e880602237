//! The initial layout of a pool. The state machine calls this, so changing the result changes replicated state.

use types::{Node, PgId, PgVersion, PlacementGroup, Pool, Replica, ReplicaState};

/// Places each group on consecutive nodes of a ring, advancing one node per group to balance the load. Each trip around
/// the ring uses the nodes' next volumes.
///
/// # Panics
/// If `members` is empty or a member has no volume.
pub fn spread(pool: &Pool, groups: u32, members: &[Node]) -> Vec<PlacementGroup> {
    let group = |number: u32| {
        let start = number as usize;
        let round = start / members.len();
        let replica = |index: usize| {
            let node = members.iter().cycle().nth((start + index) % members.len())?;
            let volume = *node.volumes.iter().cycle().nth(round % node.volumes.len())?;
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
