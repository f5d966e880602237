//! Quota and usage rows.

use serde::{Deserialize, Serialize};
use types::{Limits, Name, Revision};

/// A quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaRow {
    pub limits: Limits,
    /// The revision at which the quota was first set.
    pub since: Revision,
}

impl QuotaRow {
    /// Returns whether the initial recount for this directory quota has finished.
    pub const fn is_counted(&self, counts: QuotaCounts) -> bool {
        counts.recounts == 0 || self.since.0 < counts.recounting_since.0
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
}

/// The usage of one account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountUsage {
    /// Inodes of all kinds.
    pub inodes: u64,
    /// Total file size, holes included. Two sparse files can overflow 64 bits.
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

/// What one inode is charged, and to which user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Charge {
    pub uid: u32,
    /// The size of a regular file; 0 for other kinds.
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
