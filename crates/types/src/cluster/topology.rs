//! Cluster topology: nodes, placement groups and their replicas.

use serde::{Deserialize, Serialize};

use crate::{Incarnation, NodeId, PgId, PgVersion, Pool, PoolId, VolumeId};

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// The node ID.
    pub id: NodeId,
    /// The name shown to users; unique in the cluster.
    pub name: String,
    /// The `host:port` advertised to peers and clients.
    pub address: String,
    /// The volumes on which it stores blocks.
    pub volumes: Vec<VolumeId>,
    /// The incarnation of its most recent process.
    pub incarnation: Incarnation,
    /// The hex SHA-256 of its certificate's public key, which authenticates the node.
    pub key_fingerprint: String,
}

impl Node {
    /// Returns whether a node may request `name`: 1 to 63 ASCII letters, digits, `.`, `-` or `_`, starting with a
    /// letter or digit, and not a number, which could be mistaken for a node ID.
    pub fn is_valid_name(name: &str) -> bool {
        name.len() <= 63
            && name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
            && !name.bytes().all(|byte| byte.is_ascii_digit())
    }
}

/// A set of replicas that hold the same blocks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementGroup {
    /// The placement group ID.
    pub id: PgId,
    /// Its pool.
    pub pool: PoolId,
    /// Incremented by every membership change.
    pub version: PgVersion,
    /// The replicas; the index of a replica is its bit in [`crate::ReplicaSet`].
    pub replicas: Vec<Replica>,
}

/// A member of a placement group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// The node.
    pub node: NodeId,
    /// The volume on that node.
    pub volume: VolumeId,
    /// Whether it counts towards a quorum.
    pub state: ReplicaState,
}

impl PlacementGroup {
    /// Returns the replica on `node`, if there is one.
    pub fn replica_of(&self, node: NodeId) -> Option<&Replica> {
        self.replicas.iter().find(|replica| replica.node == node)
    }

    /// Returns how many replicas must acknowledge a write (docs/protocols.md#write-quorum): a majority of the pool's
    /// replica count or, while the group is still growing towards that count, of the replicas that it has.
    pub fn write_quorum(&self, pool: &Pool) -> u16 {
        let counted = self.replicas.iter().filter(|replica| replica.state.counts_towards_quorum()).count();
        pool.replicas.min(u16::try_from(counted).unwrap_or(u16::MAX)) / 2 + 1
    }
}

/// The role of a replica in its placement group (docs/protocols.md#replica-moves).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaState {
    /// Added to the group. It receives writes, but does not count until all older blocks have been copied to it.
    Backfilling,
    /// Has been backfilled.
    Active,
    /// Has taken the place of another replica. It counts for new writes while older blocks are copied to it.
    Rebuilding,
}

impl ReplicaState {
    /// Returns whether the replica's acknowledgement counts towards a write quorum.
    pub const fn counts_towards_quorum(self) -> bool {
        !matches!(self, Self::Backfilling)
    }
}
