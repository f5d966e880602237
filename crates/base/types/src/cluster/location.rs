//! Where a block is stored, and the operation that moves it (docs/protocols/storage-data.md#block-locations).

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{BlockId, Digest, PgId, PgVersion, ReplicaSet, SiteId};

/// The current location of a block that extents use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BlockLocation {
    /// On the volumes of a placement group; as shards, if that is a coded one.
    Replicas {
        /// The placement group.
        pg: PgId,
        /// The ID under which the volumes store it. Each move assigns a new one.
        id: BlockId,
    },
    /// Only in a repository: the block is *tiered*.
    Cloud(CloudCopy),
    /// Nowhere: an administrator has accepted its loss, and reads fail.
    Lost,
}

impl BlockLocation {
    /// Returns the placement group, unless the block is tiered or lost.
    pub const fn pg(&self) -> Option<PgId> {
        match self {
            Self::Replicas { pg, .. } => Some(*pg),
            Self::Cloud(_) | Self::Lost => None,
        }
    }

    /// Returns the copy in a repository, if the block is tiered.
    pub const fn cloud(&self) -> Option<&CloudCopy> {
        match self {
            Self::Replicas { .. } | Self::Lost => None,
            Self::Cloud(copy) => Some(copy),
        }
    }
}

/// A block in a repository. The site and the digest identify it, wherever a prune moves it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CloudCopy {
    /// The site.
    pub site: SiteId,
    /// The digest of the uncompressed block.
    pub digest: Digest,
    /// The uncompressed length, in bytes.
    pub length: u32,
    /// Where the block was last seen, as encoded by the `repo` crate. It saves a lookup in the repository's tables.
    pub address: Bytes,
}

/// The move of one block.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Relocation {
    /// The block, as its extents name it.
    pub block: BlockId,
    /// Its expected location. The move is skipped if the block is dead or elsewhere.
    pub from: BlockLocation,
    /// Its new copy.
    pub to: NewLocation,
}

/// A new copy of a block, with the evidence that it is durable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NewLocation {
    /// Replicas that were stored under a new ID.
    Replicas(NewReplicas),
    /// A copy that was verified in a repository. The move is skipped if a prune may have missed it: the site has a newer
    /// commit, or its maintenance lock is held.
    Cloud {
        /// The copy.
        copy: CloudCopy,
        /// The number of the commit whose tables list the copy.
        commit: u64,
    },
    /// Shards that every counted member of a coded group has stored (docs/protocols/storage-data.md#erasure-coding).
    Shards(NewReplicas),
    /// No copy: the block is given up (docs/protocols/storage-data.md#lost-blocks).
    Lost,
    /// Replicas of a block that was given up, and the digest in its extents.
    Healed(NewReplicas, Digest),
}

/// A block that a quorum of a placement group has stored (docs/protocols/storage-data.md#write-quorum).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewReplicas {
    /// An unpublished ID of a live session.
    pub id: BlockId,
    /// The uncompressed length, in bytes.
    pub length: u32,
    /// The placement group.
    pub pg: PgId,
    /// Its version when the block was stored.
    pub pg_version: PgVersion,
    /// The replicas that acknowledged the write.
    pub acknowledged: ReplicaSet,
}

/// The blocks whose only copy is at one site.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TieredUsage {
    /// The number of blocks.
    pub blocks: u64,
    /// Their uncompressed bytes.
    pub bytes: u64,
}
