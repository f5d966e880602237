//! Identifiers, as distinct newtypes so that they cannot be mixed up.

use std::fmt;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

macro_rules! numbers {
    ($($(#[$doc:meta])* $name:ident($inner:ty);)+) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[derive(derive_more::Display, derive_more::FromStr)]
        pub struct $name(pub $inner);

        impl $name {
            /// Returns the raw value.
            pub const fn get(self) -> $inner {
                self.0
            }

            /// Returns the next value, saturating at the maximum.
            #[must_use]
            pub const fn next(self) -> Self {
                Self(self.0.saturating_add(1))
            }
        }
    )+};
}

macro_rules! uuids {
    ($($(#[$doc:meta])* $name:ident;)+) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[derive(derive_more::Display, derive_more::FromStr)]
        pub struct $name(pub Uuid);
    )+};
}

numbers! {
    /// A logical inode number; never reused. The top eight bits are the Raft group.
    Lin(u64);
    /// The position of an operation in the Raft log's total order. One log entry holds many operations.
    Revision(u64);
    /// A client session; never reused within a cluster.
    SessionId(u64);
    /// A cluster member, numbered from 1 and never reused. Zero means none.
    NodeId(u64);
    /// A placement group: a set of replicas that hold the same blocks.
    PgId(u32);
    /// The version of a placement group's membership.
    PgVersion(u64);
    /// A pool: placement groups with the same replica count and constraint.
    PoolId(u32);
    /// A snapshot of the file system.
    SnapshotId(u64);
    /// A backup destination.
    SiteId(u64);
    /// A backup policy.
    PolicyId(u64);
    /// A snapshot schedule, or the schedule of the policy with the same ID.
    ScheduleId(u64);
    /// A backup set. Its ID survives changes to its definition.
    SetId(u64);
    /// A backup job, numbered from 1 and never reused.
    JobId(u64);
    /// The number of a backup within its repository, assigned when its job starts.
    Epoch(u64);
    /// A fencing token that distinguishes a job's coordinator from its predecessors.
    Fence(u64);
    /// Distinguishes the successive clusters that own a repository.
    Generation(u64);
    /// Distinguishes the successive processes of a node; assigned through Raft at each start.
    Incarnation(u64);
}

uuids! {
    /// A cluster, assigned by `cluster init`.
    ClusterId;
    /// A repository at a site.
    RepositoryId;
    /// A volume: a disk or directory that stores blocks.
    VolumeId;
}

impl Generation {
    /// The generation of a cluster that uses a repository without having adopted it, and so may only read.
    pub const READ_ONLY: Self = Self(0);
}

impl Lin {
    /// The root directory of group 0.
    pub const ROOT: Self = Self(1);
}

/// The unique ID of a block.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, derive_more::Display,
)]
#[display("{:x}-{sequence:x}", session.0)]
pub struct BlockId {
    /// The session that created the block.
    pub session: SessionId,
    /// The block's number within its session.
    pub sequence: u64,
}

impl BlockId {
    /// Encodes the ID big-endian, so that byte order matches the order of IDs.
    pub fn to_bytes(self) -> [u8; 16] {
        ((u128::from(self.session.0) << 64) | u128::from(self.sequence)).to_be_bytes()
    }

    /// Decodes the output of [`BlockId::to_bytes`].
    #[expect(clippy::cast_possible_truncation, reason = "splits the number into its two halves")]
    pub fn from_bytes(bytes: [u8; 16]) -> Self {
        let number = u128::from_be_bytes(bytes);
        Self { session: SessionId((number >> 64) as u64), sequence: number as u64 }
    }
}

/// A BLAKE3 digest of uncompressed bytes.
#[derive(Clone, Copy, derive_more::Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[debug("{self}")]
pub struct Digest(pub [u8; 32]);

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_id_encoding_preserves_order_and_round_trips() {
        let ids = [(0, 1), (0, u64::MAX), (1, 0), (u64::MAX, 7)]
            .map(|(session, sequence)| BlockId { session: SessionId(session), sequence });
        assert!(ids.windows(2).all(|pair| pair[0].to_bytes() < pair[1].to_bytes()));
        assert!(ids.iter().all(|id| BlockId::from_bytes(id.to_bytes()) == *id));
    }
}
