//! Pools, and the operations that change them and their placement groups.

use serde::{Deserialize, Serialize};

use crate::{Constraint, ErasurePolicy, NodeId, PgId, PgVersion, PoolId, Record, ShardPool, VolumeId};

impl PoolId {
    /// The pool that bootstrap creates. It holds all data that no placement rule covers.
    pub const DEFAULT: Self = Self(1);

    /// Returns the name of a replicated pool.
    pub fn name(self) -> String {
        if self == Self::DEFAULT { "default".to_owned() } else { format!("rule-{self}") }
    }
}

/// A set of placement groups with the same replica count and constraint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pool {
    /// The pool ID; never reused.
    pub id: PoolId,
    /// The number of replicas that each block should have.
    pub replicas: u16,
    /// Whether an administrator chose `replicas`. Otherwise the default pool grows to three replicas as nodes join, and
    /// other pools follow it.
    pub replicas_fixed: bool,
    /// The nodes that may hold its replicas. No two replicated pools have the same.
    pub constraint: Constraint,
    /// The count that an administrator chose, while `replicas` is lower because of [`PoolOperation::Shrink`].
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub replicas_chosen: Option<u16>,
    /// Which of its blocks are converted to shards.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub erasure: Option<ErasurePolicy>,
    /// Set for a shard pool, whose `replicas` is the number of shards.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub shards: Option<ShardPool>,
}

impl Pool {
    /// The largest replica count. It leaves room in a [`crate::ReplicaSet`] for the destination of a move.
    pub const REPLICAS_MAX: u16 = 15;

    /// Returns a pool without a constraint.
    pub fn new(id: PoolId, replicas: u16) -> Self {
        Self { id, replicas, ..Self::default() }
    }

    /// Returns the name shown to users.
    pub fn name(&self) -> String {
        let name = self.owner().name();
        self.shards.map_or_else(|| name.clone(), |shards| format!("{name}:{}", shards.scheme))
    }

    /// Returns the pool that placement rules name for its blocks: the parent of a shard pool, or else itself.
    pub fn owner(&self) -> PoolId {
        self.shards.map_or(self.id, |shards| shards.parent)
    }

    /// Returns whether it holds blocks with a single parity shard, and its parent among `pools` has not waived their backup.
    pub fn needs_backup(&self, pools: &[Self]) -> bool {
        let policy = pools.iter().find(|pool| pool.id == self.owner()).and_then(|parent| parent.erasure);
        self.shards.is_some_and(|shards| shards.scheme.parity == 1)
            && policy.is_none_or(|policy| !policy.without_backup)
    }

    /// Returns the number of members of a placement group that a read needs.
    pub fn data_shards(&self) -> u8 {
        self.shards.map_or(1, |shards| shards.scheme.data)
    }

    /// Returns the description of the shard pool to which its blocks are converted, if any.
    pub fn conversion_target(&self) -> Option<ShardPool> {
        self.erasure.map(|policy| ShardPool { parent: self.id, scheme: policy.scheme })
    }
}

/// How the cluster recovers from failures. One record covers all pools.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RecoverySettings {
    /// How long a node or volume may be down before its replicas are rebuilt elsewhere.
    pub down_timeout_seconds: u64,
    /// The percentage of a disk's time that background work gets while clients keep that disk busy; 1 to 100.
    pub share_percent: u32,
}

impl RecoverySettings {
    /// The name of the only record.
    pub const NAME: &'static str = "cluster";
}

impl Default for RecoverySettings {
    fn default() -> Self {
        Self { down_timeout_seconds: 600, share_percent: 30 }
    }
}

impl Record for RecoverySettings {
    const KIND: &'static str = "recovery settings";
}

/// A change to a pool or its placement groups. Returns [`crate::Outcome::Done`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PoolOperation {
    /// Creates a pool without placement groups, unless one has this constraint.
    Ensure {
        /// The nodes that may hold its replicas.
        constraint: Constraint,
    },
    /// Sets the replica count. The placement groups follow gradually.
    SetReplicas {
        /// The pool.
        pool: PoolId,
        /// From 1 to [`Pool::REPLICAS_MAX`].
        replicas: u16,
        /// Whether an administrator chose the count. A count that is not fixed never overrides one that is, and only raises
        /// a pool towards its [`Pool::replicas_chosen`].
        fixed: bool,
    },
    /// Deletes a pool and its placement groups. Rejected for the default pool, and while the pool holds a block.
    /// Its shard pools go with it; one that it converts to cannot be deleted alone.
    Delete {
        /// The pool.
        pool: PoolId,
    },
    /// Adds empty placement groups.
    AddGroups {
        /// The pool.
        pool: PoolId,
        /// The number of groups that the proposer saw in the pool. The operation is ignored if it has changed.
        existing: u32,
        /// The replicas of each new group.
        groups: Vec<Vec<NodeVolume>>,
    },
    /// Changes the replicas of a placement group.
    Change(GroupChange),
    /// Lowers all replicated pools to one replica, and remembers the counts that administrators chose.
    Shrink,
    /// Sets which blocks of a replicated pool are converted to shards, and creates the shard pool if necessary.
    SetErasure {
        /// The pool.
        pool: PoolId,
        /// `None` converts all blocks back.
        erasure: Option<ErasurePolicy>,
    },
}

/// A volume and the node that has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NodeVolume {
    /// The node.
    pub node: NodeId,
    /// The volume.
    pub volume: VolumeId,
}

/// A conditional change to a placement group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupChange {
    /// The placement group.
    pub pg: PgId,
    /// The version of the group for which the change was planned.
    pub version: PgVersion,
    /// The change.
    pub change: ReplicaChange,
}

/// A change to the replicas of a placement group (docs/protocols/storage-data.md#replica-moves).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaChange {
    /// Adds a backfilling replica on a node outside the group.
    Add {
        /// Its volume.
        to: NodeVolume,
        /// The node whose replica is removed once the new one has every block. This makes the change a move.
        replaces: Option<NodeId>,
    },
    /// Puts a rebuilding replica in the place of a lost one, or moves a replica to another volume of its node.
    Replace {
        /// The node of the old replica.
        from: NodeId,
        /// The new volume.
        to: NodeVolume,
    },
    /// Removes a replica. Unless it is backfilling, the pool's number of complete replicas must remain.
    Remove {
        /// Its node.
        node: NodeId,
    },
}
