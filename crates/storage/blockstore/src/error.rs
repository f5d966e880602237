//! Block store errors.

use std::path::PathBuf;

use block::BlockError;
use runtime::{FileError, LockError};
use thiserror::Error;
use types::{BlockId, Digest, ErrorKind, VolumeId, rounded_bytes};

/// An error from a volume operation.
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "the messages explain the fields that have no comment")]
pub enum BlockStoreError {
    /// A file operation failed.
    #[error(transparent)]
    File(#[from] FileError),
    /// The volume could not be locked, usually because another process has it open.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// A RocksDB operation on the index failed.
    #[error("cannot {operation} the index {}: {source}", path.display())]
    Index { path: PathBuf, operation: &'static str, source: rocksdb::Error },
    /// The index was closed after a disk error and could not be reopened.
    #[error("index {} is closed after a disk error", path.display())]
    IndexClosed { path: PathBuf },
    /// The index is corrupt. No blocks are lost: it is rebuilt from the segments.
    #[error("index {} is damaged and will be rebuilt from the segments: {reason}", path.display())]
    IndexDamaged { path: PathBuf, reason: String },
    /// An index row could not be parsed.
    #[error("index {} has a malformed row: remove the directory to rebuild it", path.display())]
    IndexRow { path: PathBuf },
    /// The directory has segments but no identity file (volumes are identified by UUID; see
    /// docs/protocols/storage-cluster.md#node-identity).
    #[error("{} has segments but no volume identity file and cannot be used", dir.display())]
    NoIdentity { dir: PathBuf },
    /// The identity file is malformed.
    #[error("invalid volume identity file {}: {reason}", path.display())]
    BadIdentity { path: PathBuf, reason: &'static str },
    /// The directory does not contain the expected volume (volumes are identified by UUID; see
    /// docs/protocols/storage-cluster.md#node-identity).
    #[error("{} contains {found}, where this node's volume should be", dir.display())]
    VolumeMismatch { dir: PathBuf, expected: VolumeId, found: FoundVolume },
    /// A put supplied bytes that are not a valid encoded block.
    #[error("invalid block {id}")]
    BadBlock { id: BlockId, source: BlockError },
    /// The ID is in use for different content (a block ID has one digest; see
    /// docs/protocols/storage-data.md#group-versions).
    #[error("block {id} already exists with digest {stored}; rejected a put with digest {given}")]
    DigestMismatch {
        id: BlockId,
        /// The digest of the existing block.
        stored: Digest,
        /// The digest in the put.
        given: Digest,
    },
    /// The volume is out of space.
    #[error("volume {volume} is full: {}", shortage(*needed, *free, *reserve))]
    NoSpace {
        volume: VolumeId,
        /// Free bytes.
        free: u64,
        /// Bytes that the write needs.
        needed: u64,
        /// Reserved bytes, which the write may not use.
        reserve: u64,
    },
    /// The block failed verification.
    #[error("block {id} in segment {segment} at offset {offset} is damaged")]
    Damaged {
        id: BlockId,
        /// The segment number.
        segment: u64,
        /// The record's offset in the segment.
        offset: u64,
        /// The check that failed.
        source: Damage,
    },
    /// The block is quarantined and still fails verification.
    #[error("block {id} is damaged and quarantined")]
    Quarantined { id: BlockId },
    /// Reading the block failed with an I/O error, which may be transient.
    #[error("cannot read block {id}")]
    Unreadable { id: BlockId, source: FileError },
    /// The requested range is not within the block.
    #[error("cannot read a range of block {id}")]
    Range { id: BlockId, source: BlockError },
    /// The writer thread could not be started.
    #[error("cannot start the writer thread of volume {volume}")]
    Thread { volume: VolumeId, source: std::io::Error },
    /// A write or sync failed, so the on-disk state is unknown until the volume is reopened.
    #[error(
        "volume {volume} is read-only after a write error ({reason}): the node will try to reopen it; \
         if that fails, check the disk and restart the node"
    )]
    Unwritable {
        volume: VolumeId,
        /// The original error message.
        reason: String,
    },
    /// The volume's directory no longer has its files. Only a restart opens it again.
    #[error("{reason}")]
    Unmounted {
        volume: VolumeId,
        /// Names the directory.
        reason: String,
    },
    /// The volume was closed.
    #[error("volume {volume} is closed")]
    Closed { volume: VolumeId },
}

/// The check that a damaged block failed.
#[derive(Debug, Error)]
pub enum Damage {
    /// The record header is corrupt, or was written for another location.
    #[error("invalid record header")]
    Header,
    /// The record belongs to another block.
    #[error("record belongs to block {found}")]
    OtherBlock {
        /// The block in the record.
        found: BlockId,
    },
    /// The payload fails its CRC-32.
    #[error("checksum mismatch: expected {expected:08x}, found {found:08x}")]
    Payload {
        /// The CRC-32 in the header.
        expected: u32,
        /// The CRC-32 of the payload as read.
        found: u32,
    },
    /// The segment file is missing or truncated.
    #[error("segment is missing or truncated")]
    Missing(#[source] FileError),
    /// The payload is not a valid encoded block.
    #[error("invalid block encoding")]
    Block(#[from] BlockError),
}

/// The contents of a directory that was expected to contain another volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum FoundVolume {
    /// No volume.
    #[display("no volume")]
    Nothing,
    /// A different volume.
    #[display("volume {_0}")]
    Volume(VolumeId),
}

impl BlockStoreError {
    /// Returns whether the disk or its contents caused the error, so that other volumes remain usable. Returns `false`
    /// for invalid requests, lack of space, misconfiguration and process-level failures.
    pub const fn is_disk_fault(&self) -> bool {
        match self {
            Self::File(_) | Self::Lock(LockError::File(_)) | Self::Index { .. } | Self::IndexRow { .. } => true,
            Self::NoIdentity { .. } | Self::BadIdentity { .. } => true,
            Self::IndexClosed { .. } | Self::IndexDamaged { .. } => true,
            Self::VolumeMismatch { found, .. } => matches!(found, FoundVolume::Nothing),
            Self::Damaged { .. }
            | Self::Quarantined { .. }
            | Self::Unreadable { .. }
            | Self::Unwritable { .. }
            | Self::Unmounted { .. } => true,
            Self::Lock(LockError::Held { .. }) | Self::Thread { .. } | Self::Closed { .. } => false,
            Self::BadBlock { .. } | Self::DigestMismatch { .. } | Self::NoSpace { .. } | Self::Range { .. } => false,
        }
    }

    /// Returns whether one block is damaged or unreadable.
    pub(crate) const fn is_bad_block(&self) -> bool {
        matches!(self, Self::Damaged { .. } | Self::Quarantined { .. } | Self::Unreadable { .. })
    }

    /// Returns the error's category.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::File(error) | Self::Lock(LockError::File(error)) if error.is_no_space() => ErrorKind::NoSpace,
            Self::File(_) | Self::Lock(LockError::File(_)) => ErrorKind::Internal,
            Self::Index { .. } | Self::Thread { .. } => ErrorKind::Internal,
            Self::Lock(LockError::Held { .. }) | Self::DigestMismatch { .. } => ErrorKind::Conflict,
            Self::NoIdentity { .. } | Self::VolumeMismatch { .. } => ErrorKind::Conflict,
            Self::BadIdentity { .. } | Self::IndexRow { .. } => ErrorKind::Corrupt,
            Self::Damaged { .. } | Self::Quarantined { .. } => ErrorKind::Corrupt,
            Self::BadBlock { source, .. } | Self::Range { source, .. } => source.kind(),
            Self::NoSpace { .. } => ErrorKind::NoSpace,
            Self::Unreadable { .. } | Self::Unwritable { .. } | Self::Unmounted { .. } => ErrorKind::Unavailable,
            Self::Closed { .. } | Self::IndexClosed { .. } | Self::IndexDamaged { .. } => ErrorKind::Unavailable,
        }
    }
}

/// Says why a write does not fit.
fn shortage(needed: u64, free: u64, reserve: u64) -> String {
    let amounts = format!("the write needs {}, and {} is free", rounded_bytes(needed), rounded_bytes(free));
    if free < needed {
        return amounts;
    }
    format!("{amounts}, but {} must stay free as a reserve", rounded_bytes(reserve))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserve_is_named_only_if_it_is_in_the_way() {
        assert_eq!(
            shortage(1 << 20, 400 << 20, 1 << 30),
            "the write needs 1.00 MiB, and 400.00 MiB is free, but 1.00 GiB must stay free as a reserve"
        );
        assert_eq!(shortage(1 << 20, 0, 1 << 30), "the write needs 1.00 MiB, and 0 B is free");
    }
}
