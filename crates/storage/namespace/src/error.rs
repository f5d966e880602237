//! Error types. Store failures are local to a node; rejections are deterministic results of the replicated state.

use std::path::{Path, PathBuf};

use thiserror::Error;
use types::{ErrorKind, OperationError, Quantity, RecordKind, UseKind};

/// The result of an access to the local store.
pub type Result<T, E = StoreError> = std::result::Result<T, E>;

/// A failure of the local store. If `apply` returns one, the process must exit: the state has fallen behind the log.
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "the messages explain the fields that have no comment")]
pub enum StoreError {
    /// RocksDB failed.
    #[error("the state store {} {} ({step} failed: {cause}){}", dir.display(), fault.summary(), fault.remedy())]
    Database {
        /// The store's directory.
        dir: PathBuf,
        /// The action that failed.
        step: &'static str,
        /// The classified cause.
        fault: DatabaseFault,
        /// The RocksDB error, which names the file. Included in the message rather than as a source, so that it is
        /// printed once.
        cause: rocksdb::Error,
    },
    /// A key or row is invalid.
    #[error("the state store is corrupt: {family} row {key}: {reason}")]
    Corrupt {
        /// The column family.
        family: &'static str,
        /// The key in hexadecimal.
        key: String,
        /// Why the row is invalid.
        reason: String,
    },
    /// The store has an unsupported format version.
    #[error("the state store has format {found}, but this release supports {known}: run the release that wrote it")]
    Unsupported { found: u32, known: u32 },
    /// A log entry was applied out of order.
    #[error("cannot apply log entry {index}: entry {applied} is already applied")]
    OutOfOrder { index: u64, applied: u64 },
    /// An earlier write failed; the store must be reopened.
    #[error("the state store stopped after a failed write: restart the node")]
    Stopped,
    /// The caller cancelled a long-running read.
    #[error("the check was cancelled")]
    Cancelled,
}

/// The cause of a RocksDB failure, classified by what the admin must do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DatabaseFault {
    /// A file is missing or corrupt.
    Corruption,
    /// The disk is full.
    NoSpace,
    /// The disk returned an I/O error.
    Io,
    /// Anything else.
    Other,
}

/// RocksDB errors can only be classified by message prefix. The first match wins.
const PREFIXES: [(&str, DatabaseFault); 4] = [
    ("Corruption: ", DatabaseFault::Corruption),
    // A read-only open has found a truncated list of tables.
    ("Invalid argument: Column family not found", DatabaseFault::Corruption),
    ("IO error: No such file or directory", DatabaseFault::Corruption),
    ("IO error: ", DatabaseFault::Io),
];

/// The texts of `ENOSPC` and `EDQUOT`.
const FULL_DISK: [&str; 2] = ["No space left on device", "Disk quota exceeded"];

impl DatabaseFault {
    fn of(message: &str) -> Self {
        // Where the errno's text stands depends on the call that has failed.
        if message.starts_with("IO error: ") && FULL_DISK.iter().any(|text| message.contains(text)) {
            return Self::NoSpace;
        }
        let found = PREFIXES.into_iter().find(|(prefix, _)| message.starts_with(prefix));
        found.map_or(Self::Other, |(_, fault)| fault)
    }

    const fn summary(self) -> &'static str {
        match self {
            Self::Corruption => "is corrupt",
            Self::NoSpace => "is out of disk space",
            Self::Io => "hit a disk I/O error",
            Self::Other => "failed",
        }
    }

    /// Returns the remedy to append to the error message.
    const fn remedy(self) -> &'static str {
        match self {
            Self::Corruption => ": the node rebuilds it from its Raft log or from another voter, if it can",
            Self::NoSpace => ": free up disk space and restart the node",
            Self::Io => ": repair or replace the disk and restart the node",
            Self::Other => "",
        }
    }
}

impl StoreError {
    /// Returns the error category.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            // The failure is local, so another node can serve the request.
            Self::Database { .. } | Self::Stopped | Self::Cancelled => ErrorKind::Unavailable,
            Self::Corrupt { .. } => ErrorKind::Corrupt,
            Self::Unsupported { .. } => ErrorKind::Unsupported,
            Self::OutOfOrder { .. } => ErrorKind::Internal,
        }
    }

    /// Describes the damage, if the error shows that a file of the store is corrupt, missing or has an unreadable sector.
    pub fn damage(&self) -> Option<String> {
        let Self::Database { fault, cause, .. } = self else { return None };
        let message = cause.to_string();
        let is_unreadable = message.starts_with("IO error: While pread") && message.ends_with("Input/output error");
        let is_missing = message.starts_with("IO error: No such file") && message.contains("for random read");
        (*fault == DatabaseFault::Corruption || is_unreadable || is_missing).then_some(message)
    }

    /// Returns whether a message quotes an error with [`Self::damage`]. Raft and failed tasks keep only the text of their causes.
    pub fn is_damage_quoted_in(message: &str) -> bool {
        let mut prefixes = PREFIXES.into_iter().filter(|(_, fault)| *fault == DatabaseFault::Corruption);
        prefixes.any(|(prefix, _)| message.contains(prefix)) || message.contains("IO error: While pread")
    }

    /// Wraps and classifies a RocksDB error.
    pub(crate) fn database(dir: &Path, step: &'static str, cause: rocksdb::Error) -> Self {
        let fault = match DatabaseFault::of(cause.as_ref()) {
            // A Raft snapshot replaced this store while a reader still had it open.
            DatabaseFault::Corruption if !dir.exists() => DatabaseFault::Other,
            fault => fault,
        };
        Self::Database { dir: dir.to_owned(), step, fault, cause }
    }

    /// Returns the error for an invalid row.
    pub(crate) fn corrupt(family: &'static str, key: &[u8], reason: impl ToString) -> Self {
        let key = hex::encode(key);
        Self::Corrupt { family, key, reason: reason.to_string() }
    }
}

/// The error of a read or an operation.
#[derive(Debug, Error)]
pub enum Failure {
    /// The state rejected the request.
    #[error(transparent)]
    Rejected(#[from] OperationError),
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl Failure {
    /// Returns the error category.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::Rejected(error) => error.kind(),
            Self::Store(error) => error.kind(),
        }
    }
}

/// Turns a rejection into `None`.
pub fn unless_rejected<T>(result: Result<T, Failure>) -> Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(Failure::Rejected(_)) => Ok(None),
        Err(Failure::Store(error)) => Err(error),
    }
}

/// Returns the error for a missing record.
pub fn no_record(what: RecordKind, name: impl ToString) -> OperationError {
    OperationError::NoRecord { what, name: name.to_string() }
}

/// Returns the error for a duplicate record name.
pub fn record_exists(what: RecordKind, name: &str) -> OperationError {
    OperationError::RecordExists { what, name: name.to_owned() }
}

/// Returns the rejection of a change to something that is in use, without naming its user.
pub fn in_use(what: RecordKind, name: impl ToString, by: UseKind) -> OperationError {
    OperationError::InUse { what, name: name.to_string(), by, user: String::new() }
}

/// Returns the rejection of an update that is based on outdated settings.
pub fn record_modified(what: RecordKind, name: &str) -> OperationError {
    let fault = types::ConditionFault::Modified;
    OperationError::ConditionFailed { kind: what.to_string(), name: name.to_owned(), fault }
}

/// Rejects a value above its limit.
pub const fn check_at_most(what: Quantity, value: usize, limit: usize) -> Result<(), OperationError> {
    if value <= limit { Ok(()) } else { Err(out_of_range(what, value, limit)) }
}

/// Returns the error for a value above its limit.
pub const fn out_of_range(what: Quantity, value: usize, limit: usize) -> OperationError {
    OperationError::OutOfRange { what, value: value as u64, limit: limit as u64 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classifies_rocksdb_errors() {
        for (message, fault) in [
            (
                "Corruption: block checksum mismatch: stored = 1, computed = 2  in /s/000012.sst",
                DatabaseFault::Corruption,
            ),
            (
                "IO error: No such file or directory: While open a file for random read: /s/000012.sst",
                DatabaseFault::Corruption,
            ),
            ("IO error: No space left on device: While appending to file: /s/000012.sst", DatabaseFault::NoSpace),
            ("IO error: While pread offset 0 len 4096: /s/000012.sst: Input/output error", DatabaseFault::Io),
            (
                "IO error: While fallocate offset 0 len 9: /s/000012.log: No space left on device",
                DatabaseFault::NoSpace,
            ),
            ("IO error: While appending to file: /s/000012.log: Disk quota exceeded", DatabaseFault::NoSpace),
            ("Resource busy: ", DatabaseFault::Other),
        ] {
            assert_eq!(DatabaseFault::of(message), fault, "{message}");
        }
    }
}
