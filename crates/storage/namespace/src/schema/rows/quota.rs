//! Quota and usage rows.

use serde::{Deserialize, Serialize};
use types::{Account, Limits, Lin, Name, Revision, SessionId, Timestamp};
pub use types::{NAME_CHARGE, xattr_length};

/// The bytes of an inode's metadata that count as the inode, and not as bytes (docs/protocols/storage-data.md#quotas).
pub const INODE_ALLOWANCE: u64 = 4096;
/// The inodes that even the smallest limit on bytes allows.
const INODES_MIN: u64 = 1024;

/// Returns a quota's limit on inodes. One on bytes implies it, or empty files could take any amount of space.
pub fn inodes_max(limits: Limits) -> Option<u64> {
    limits.inodes.or_else(|| Some(INODES_MIN + limits.bytes? / INODE_ALLOWANCE))
}

/// A quota.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaRow {
    pub limits: Limits,
    /// The revision at which the quota was first set.
    pub since: Revision,
    /// The sessions that may have reserved part of it. Their rows have the amounts.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub holders: Vec<SessionId>,
    /// The state time from which it can be reserved again after a recall.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub reservable_from: Timestamp,
}

impl QuotaRow {
    pub fn new(limits: Limits, since: Revision) -> Self {
        Self { limits, since, holders: Vec::new(), reservable_from: Timestamp::default() }
    }

    /// Returns whether the initial recount for this directory quota has finished.
    pub const fn is_counted(&self, counts: QuotaCounts) -> bool {
        counts.recounts == 0 || self.since.0 < counts.recounting_since.0
    }

    /// Returns whether this quota on `account` is enforced, which needs the account's whole usage.
    pub const fn is_enforced(&self, account: Account, counts: QuotaCounts) -> bool {
        match account {
            Account::Directory(_) => self.is_counted(counts),
            Account::User(_) => true,
            Account::Group(_) => matches!(counts.gid_tracking, GidTracking::Complete),
        }
    }
}

/// Quota counters, which let operations skip lookups when there are no quotas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaCounts {
    /// Number of directory quotas.
    pub directories: u64,
    /// Number of user quotas.
    pub users: u64,
    /// Rows in `recount`.
    pub recounts: u64,
    /// The revision since which `recounts` has been nonzero.
    pub recounting_since: Revision,
    /// Inodes without links that still have a scope.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub unlinked: u64,
    /// Number of group quotas.
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub groups: u64,
    #[serde(default, skip_serializing_if = "types::encoding::is_default")]
    pub gid_tracking: GidTracking,
}

impl QuotaCounts {
    /// Returns whether [`QuotaOperation::Count`](types::QuotaOperation::Count) has work to do.
    pub const fn is_counting(&self) -> bool {
        self.recounts > 0 || matches!(self.gid_tracking, GidTracking::Counting { .. } | GidTracking::Clearing)
    }
}

/// Which inodes the usage rows of groups include.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum GidTracking {
    /// None. No group has a quota or a usage row.
    #[default]
    Off,
    /// Those with a LIN below `next`.
    Counting { next: Lin },
    /// All.
    Complete,
    /// None. The rows are stale and being deleted.
    Clearing,
}

impl GidTracking {
    /// The state before the first inode is counted.
    pub const START: Self = Self::Counting { next: Lin(0) };

    pub const fn includes(self, lin: Lin) -> bool {
        match self {
            Self::Off | Self::Clearing => false,
            Self::Counting { next } => lin.0 < next.0,
            Self::Complete => true,
        }
    }
}

/// The usage of one account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountUsage {
    /// Inodes of all kinds.
    pub inodes: u64,
    /// Total of the inodes' [`Charge::bytes`]. Two sparse files can overflow 64 bits.
    pub bytes: u128,
}

impl AccountUsage {
    pub const fn plus(self, other: Self) -> Self {
        Self { inodes: self.inodes.saturating_add(other.inodes), bytes: self.bytes.saturating_add(other.bytes) }
    }

    pub const fn minus(self, other: Self) -> Self {
        Self { inodes: self.inodes.saturating_sub(other.inodes), bytes: self.bytes.saturating_sub(other.bytes) }
    }
}

/// What one inode is charged, and to which user and group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Charge {
    pub uid: u32,
    pub gid: u32,
    /// The size of a regular file, plus the metadata beyond [`INODE_ALLOWANCE`].
    pub bytes: u64,
}

impl Charge {
    pub const fn used(self) -> AccountUsage {
        AccountUsage { inodes: 1, bytes: self.bytes as u128 }
    }
}

/// The cursor of a directory's quota recount.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecountRow {
    /// The last entry counted.
    pub after: Option<Name>,
}
