//! Advisory locks on files.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::SessionId;

/// A session that holds locks must execute a change at least this often, or the cluster closes it.
pub const LOCK_LEASE: Duration = Duration::from_secs(40);

/// The type of an advisory lock. Locks of different types do not conflict, except with an NFS or SMB client's lock of a whole file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum LockKind {
    /// A byte-range lock (`fcntl(2)`, `F_SETLK`).
    Range,
    /// A whole-file lock (`flock(2)`).
    Whole,
}

/// The mode of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, derive_more::Display)]
pub enum LockMode {
    /// Compatible with other shared locks (`F_RDLCK`, `LOCK_SH`).
    #[display("shared")]
    Shared,
    /// Conflicts with every other lock (`F_WRLCK`, `LOCK_EX`).
    #[display("exclusive")]
    Exclusive,
}

impl LockMode {
    /// Returns whether two owners may hold overlapping locks in these modes.
    pub const fn is_compatible_with(self, other: Self) -> bool {
        matches!((self, other), (Self::Shared, Self::Shared))
    }
}

/// The byte range of a lock, which may extend past the end of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LockRange {
    /// The first byte.
    pub start: u64,
    /// The exclusive end; `u64::MAX` means unbounded (`l_len` 0).
    pub end: u64,
}

impl LockRange {
    /// The range of a whole-file lock.
    pub const ALL: Self = Self { start: 0, end: u64::MAX };

    /// Returns whether the ranges share a byte.
    pub const fn overlaps(self, other: Self) -> bool {
        self.start < other.end && other.start < self.end
    }
}

/// An advisory lock, held or requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lock {
    /// The lock type.
    pub kind: LockKind,
    /// The owner within the session: a process or an open file description.
    pub owner: u64,
    /// The locked range.
    pub range: LockRange,
    /// The lock mode.
    pub mode: LockMode,
}

/// A lock and the session that holds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldLock {
    /// The session.
    pub session: SessionId,
    /// Its lock.
    pub lock: Lock,
}

impl fmt::Display for HeldLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Lock { owner, range: LockRange { start, end }, mode, .. } = self.lock;
        write!(f, "{mode} lock on bytes {start}..{end} held by owner {owner} of session {}", self.session)
    }
}
