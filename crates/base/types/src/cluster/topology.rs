//! Cluster topology: nodes, placement groups and their replicas.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{BlockId, ErasureScheme, Incarnation, NodeId, PgId, PgVersion, Pool, PoolId, VolumeId};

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
    /// Set for a *coded* group, whose members each hold one shard of every block.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub scheme: Option<ErasureScheme>,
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
    /// The index of the shards that it holds; 0 unless the group is coded.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub shard: u8,
}

impl PlacementGroup {
    /// Returns the replica on `node`, if there is one.
    pub fn replica_of(&self, node: NodeId) -> Option<&Replica> {
        self.replicas.iter().find(|replica| replica.node == node)
    }

    /// Returns the ID under which a member's volume stores its part of a block.
    pub fn stored_id(&self, replica: &Replica, block: BlockId) -> BlockId {
        if self.scheme.is_some() { block.shard(replica.shard) } else { block }
    }

    /// Returns how many of the members on `nodes` could be lost while the others still suffice to read a block, or `None`
    /// if they do not suffice now. The source and the destination of a shard's move count once.
    pub fn spare_members(&self, nodes: impl IntoIterator<Item = NodeId>) -> Option<usize> {
        let members = nodes.into_iter().filter_map(|node| self.replica_of(node));
        let Some(scheme) = self.scheme else { return members.count().checked_sub(1) };
        members.map(|member| member.shard).collect::<BTreeSet<_>>().len().checked_sub(scheme.data.into())
    }

    /// Returns whether the members on `nodes` provide all the redundancy of the pool.
    pub fn is_fully_redundant(&self, pool: &Pool, nodes: impl IntoIterator<Item = NodeId>) -> bool {
        let wanted = usize::from(pool.replicas);
        self.spare_members(nodes).is_some_and(|spare| spare + usize::from(pool.data_shards()) >= wanted)
    }

    /// Returns how many replicas must acknowledge a write (docs/protocols/storage-data.md#write-quorum): a majority of
    /// the pool's replica count or, while the group is still growing towards that count, of the replicas that it has. A
    /// coded group needs all members that count.
    pub fn write_quorum(&self, pool: &Pool) -> u16 {
        let counted = self.replicas.iter().filter(|replica| replica.state.counts_towards_quorum()).count();
        let counted = u16::try_from(counted).unwrap_or(u16::MAX);
        if self.scheme.is_some() { counted } else { pool.replicas.min(counted) / 2 + 1 }
    }
}

/// The role of a replica in its placement group (docs/protocols/storage-data.md#replica-moves).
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
