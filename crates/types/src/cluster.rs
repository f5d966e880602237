//! Nodes, placement groups and snapshots as the cluster's state knows them.

use serde::{Deserialize, Serialize};

use crate::{Incarnation, NodeId, PgId, PgVersion, PoolId, Revision, SnapshotId, Timestamp, VolumeId};

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Its number.
    pub id: NodeId,
    /// `host:port` at which its peers and clients reach it.
    pub address: String,
    /// The volumes on which it keeps blocks.
    pub volumes: Vec<VolumeId>,
    /// The number of its last start.
    pub incarnation: Incarnation,
    /// SHA-256 of its certificate's public key, in hex: who may speak as this node.
    pub key_fingerprint: String,
}

/// Placement groups of one replica count.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pool {
    /// Its number.
    pub id: PoolId,
    /// Copies of every block; a quorum is `replicas / 2 + 1`.
    pub replicas: u16,
}

/// A set of replicas that hold the same blocks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementGroup {
    /// Its number.
    pub id: PgId,
    /// Its pool.
    pub pool: PoolId,
    /// The number of this membership.
    pub version: PgVersion,
    /// The replicas; the index of a replica is its bit in [`crate::ReplicaSet`].
    pub replicas: Vec<Replica>,
}

/// One holder of a placement group's blocks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// The node.
    pub node: NodeId,
    /// The volume of that node.
    pub volume: VolumeId,
    /// Whether it counts towards a quorum.
    pub state: ReplicaState,
}

impl PlacementGroup {
    /// The replica of a node, if it has one.
    #[must_use]
    pub fn replica_of(&self, node: NodeId) -> Option<&Replica> {
        self.replicas.iter().find(|replica| replica.node == node)
    }
}

/// A replica that passes to a node without one in the placement group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaChange {
    /// The placement group.
    pub pg: PgId,
    /// The membership for which this was decided.
    pub version: PgVersion,
    /// Who has the replica.
    pub from: NodeId,
    /// Who gets it.
    pub to: NodeId,
    /// Its volume.
    pub volume: VolumeId,
}

/// Whether a replica counts towards a quorum (rule P13).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaState {
    /// It gets puts and does not count: what was published before it joined is still being copied to it.
    Joining,
    /// It has everything and counts.
    Full,
}

/// A name for a revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// Its number.
    pub id: SnapshotId,
    /// Its name, unique among those that live.
    pub name: String,
    /// The last operation that it sees.
    pub revision: Revision,
    /// State time of its creation.
    pub created: Timestamp,
    /// Whether it can be read.
    pub state: SnapshotState,
    /// How many jobs and readers hold it against deletion.
    pub pins: u32,
}

/// The life of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotState {
    /// It can be read.
    Live,
    /// It is being dropped in bounded steps and cannot be read.
    Dying,
}
