//! Cluster topology: nodes, pools, placement groups and their replicas.

use serde::{Deserialize, Serialize};

use crate::{Incarnation, NodeId, PgId, PgVersion, PoolId, VolumeId};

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
    #[must_use]
    pub fn is_valid_name(name: &str) -> bool {
        name.len() <= 63
            && name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
            && !name.bytes().all(|byte| byte.is_ascii_digit())
    }
}

/// A set of placement groups with the same replica count.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pool {
    /// The pool ID.
    pub id: PoolId,
    /// The number of replicas of each block; a quorum is `replicas / 2 + 1`.
    pub replicas: u16,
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
    #[must_use]
    pub fn replica_of(&self, node: NodeId) -> Option<&Replica> {
        self.replicas.iter().find(|replica| replica.node == node)
    }
}

/// The reassignment of a replica to a node outside its placement group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaChange {
    /// The placement group.
    pub pg: PgId,
    /// The version of the group for which the change was planned.
    pub version: PgVersion,
    /// The node that has the replica.
    pub from: NodeId,
    /// The node that receives it.
    pub to: NodeId,
    /// The destination volume.
    pub volume: VolumeId,
}

/// Whether a replica counts towards a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaState {
    /// Receives writes, but does not count until all older blocks have been copied to it (rule P13).
    Backfilling,
    /// Has been backfilled and counts towards a quorum.
    Active,
}
