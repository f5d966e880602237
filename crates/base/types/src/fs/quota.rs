//! User, group and directory quotas.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{Attributes, Lin};

/// An entity whose usage is tracked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, derive_more::Display)]
pub enum Account {
    /// Everything below a directory, excluding the directory itself.
    #[display("directory {_0}")]
    Directory(Lin),
    /// Everything owned by a UID.
    #[display("user {_0}")]
    User(u32),
    /// Everything whose group is a GID.
    #[display("group {_0}")]
    Group(u32),
}

/// The user and the group that an inode is charged to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FileOwner {
    /// The user ID.
    pub uid: u32,
    /// The group ID.
    pub gid: u32,
}

impl Attributes {
    /// Returns the inode's user and group.
    pub const fn owner(&self) -> FileOwner {
        FileOwner { uid: self.uid, gid: self.gid }
    }
}

/// A resource that a quota limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, derive_more::Display)]
pub enum Resource {
    /// The sum of file lengths.
    #[display("bytes")]
    Bytes,
    /// The number of inodes.
    #[display("inodes")]
    Inodes,
}

/// The hard limits of a quota. A quota without limits only tracks usage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// The maximum sum of file lengths, including holes.
    pub bytes: Option<u64>,
    /// The maximum number of inodes.
    pub inodes: Option<u64>,
}

impl fmt::Display for Limits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.bytes, self.inodes) {
            (Some(bytes), Some(inodes)) => write!(f, "{bytes} bytes, {inodes} inodes"),
            (Some(bytes), None) => write!(f, "{bytes} bytes"),
            (None, Some(inodes)) => write!(f, "{inodes} inodes"),
            (None, None) => f.write_str("no limit"),
        }
    }
}

/// Whether a quota is enforced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum QuotaState {
    /// Existing usage is still being counted; limits are not enforced yet.
    Counting,
    /// Operations that would exceed a limit are rejected.
    Enforced,
}

/// A quota and its current usage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quota {
    /// The account that it applies to.
    pub account: Account,
    /// The limits.
    pub limits: Limits,
    /// The sum of file lengths, including holes; saturates at `u64::MAX`.
    pub used_bytes: u64,
    /// The number of inodes.
    pub used_inodes: u64,
    /// Whether it is enforced.
    pub state: QuotaState,
}

impl Quota {
    /// Returns the bytes left under the limit, or `None` if there is no limit.
    pub fn free_bytes(&self) -> Option<u64> {
        self.limits.bytes.map(|limit| limit.saturating_sub(self.used_bytes))
    }
}

/// An operation on quotas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "a field without a comment is what its name says")]
pub enum QuotaOperation {
    /// Creates a quota or changes its limits. A new quota on a non-empty directory, and the first one on a group, are
    /// enforced only once the existing usage has been counted. Returns [`Outcome::Done`](crate::Outcome::Done).
    Set { account: Account, limits: Limits },
    /// Removes a quota. Returns [`Outcome::Done`](crate::Outcome::Done).
    Remove { account: Account },
    /// Counts a batch of entries below directories whose quota was set or removed, and of inodes for group quotas. Returns
    /// [`Outcome::Remaining`](crate::Outcome::Remaining), which is 0 once counting is complete.
    Count {
        /// The batch size, at most 10,000.
        entries_max: u32,
    },
    /// Lets a session's changes exceed quotas, for a job that has checked the usage at its end. Returns
    /// [`Outcome::Done`](crate::Outcome::Done).
    Exempt { session: crate::SessionId },
}
