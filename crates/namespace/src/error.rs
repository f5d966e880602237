//! What can go wrong in the store, kept apart from what the replicated state refuses.

use std::path::{Path, PathBuf};

use thiserror::Error;
use types::{ErrorKind, OperationError};

/// A failure of the store itself. After one in `apply` the process must stop: the state is behind its log.
#[derive(Debug, Error)]
pub enum StoreError {
    /// RocksDB failed.
    #[error("the state store {} {} ({step} failed: {cause}){}", dir.display(), trouble.told(), trouble.way_out())]
    Database {
        /// The directory of the store.
        dir: PathBuf,
        /// What was being done.
        step: &'static str,
        /// What is wrong, as far as it is known.
        trouble: Trouble,
        /// What RocksDB says; it names the file. The text has it; it is no source, so that nobody tells it again.
        cause: rocksdb::Error,
    },
    /// A key or a row is not what this program writes.
    #[error("the state store is damaged: {family} row {key}: {reason}")]
    Corrupt {
        /// The column family.
        family: &'static str,
        /// The key in hexadecimal digits.
        key: String,
        /// What is wrong.
        reason: String,
    },
    /// The store was written in a format that this program does not know.
    #[error("the state store has format {found}; this program knows {known}: run the release that wrote it")]
    Unsupported {
        /// The store's format.
        found: u32,
        /// The newest format that is known.
        known: u32,
    },
    /// A log entry was applied before.
    #[error("log entry {index} comes after entry {applied} was applied")]
    OutOfOrder {
        /// The entry's index.
        index: u64,
        /// The last index that was applied.
        applied: u64,
    },
    /// A write failed before, so nothing is applied until the store is opened again.
    #[error("the state store stopped after a failed write: open it again")]
    Stopped,
}

/// What keeps RocksDB from its work. Each needs something else from an admin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// A file is missing, or its bytes are not those that were written.
    Damage,
    /// The disk is full.
    NoSpace,
    /// The disk does not give or take bytes.
    Disk,
    /// Anything else.
    Other,
}

/// What RocksDB's errors begin with, which is all that there is to tell them apart; the first that fits holds.
const BEGINNINGS: [(&str, Trouble); 4] = [
    ("Corruption: ", Trouble::Damage),
    ("IO error: No such file or directory", Trouble::Damage),
    ("IO error: No space left on device", Trouble::NoSpace),
    ("IO error: ", Trouble::Disk),
];

impl Trouble {
    fn of(said: &str) -> Self {
        let found = BEGINNINGS.into_iter().find(|(beginning, _)| said.starts_with(beginning));
        found.map_or(Self::Other, |(_, trouble)| trouble)
    }

    const fn told(self) -> &'static str {
        match self {
            Self::Damage => "is damaged",
            Self::NoSpace => "has no room on its disk",
            Self::Disk => "cannot use its disk",
            Self::Other => "failed",
        }
    }

    /// What an admin can do.
    const fn way_out(self) -> &'static str {
        match self {
            Self::Damage => {
                ": stop the node, move that directory away and start the node again; it makes the store anew if its log has \
                 all of it, and else says how another node takes its place (`holdfast cluster replace`)"
            }
            Self::NoSpace => ": give it room, and start the node again",
            Self::Disk => ": put the disk right, and start the node again",
            Self::Other => "",
        }
    }
}

impl StoreError {
    /// What the caller can do about it.
    #[must_use]
    pub const fn kind(&self) -> ErrorKind {
        match self {
            // Whatever is wrong with the files of this node, another one can answer.
            Self::Database { .. } | Self::Stopped => ErrorKind::Unavailable,
            Self::Corrupt { .. } => ErrorKind::Corrupt,
            Self::Unsupported { .. } => ErrorKind::Unsupported,
            Self::OutOfOrder { .. } => ErrorKind::Internal,
        }
    }

    /// Says what RocksDB was doing in which directory.
    pub(crate) fn database(dir: &Path, step: &'static str, cause: rocksdb::Error) -> Self {
        let trouble = match Trouble::of(cause.as_ref()) {
            // Another store has taken its place, and somebody still reads this one.
            Trouble::Damage if !dir.exists() => Trouble::Other,
            trouble => trouble,
        };
        Self::Database { dir: dir.to_owned(), step, trouble, cause }
    }

    /// Names the row whose bytes are wrong.
    pub(crate) fn corrupt(family: &'static str, key: &[u8], reason: impl ToString) -> Self {
        let key = key.iter().map(|byte| format!("{byte:02x}")).collect();
        Self::Corrupt { family, key, reason: reason.to_string() }
    }
}

/// Why a read or an operation gave no result.
#[derive(Debug, Error)]
pub enum Failure {
    /// The state does not have or does not allow it.
    #[error(transparent)]
    Refused(#[from] OperationError),
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl Failure {
    /// What the caller can do about it.
    #[must_use]
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::Refused(error) => error.kind(),
            Self::Store(error) => error.kind(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_and_one_that_fails_are_no_damage() {
        for (said, trouble) in [
            ("Corruption: block checksum mismatch: stored = 1, computed = 2  in /s/000012.sst", Trouble::Damage),
            ("IO error: No such file or directory: While open a file for random read: /s/000012.sst", Trouble::Damage),
            ("IO error: No space left on device: While appending to file: /s/000012.sst", Trouble::NoSpace),
            ("IO error: While pread offset 0 len 4096: /s/000012.sst: Input/output error", Trouble::Disk),
            ("Resource busy: ", Trouble::Other),
        ] {
            assert_eq!(Trouble::of(said), trouble, "{said}");
        }
    }
}
