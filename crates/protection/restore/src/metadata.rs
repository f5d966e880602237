//! File metadata to restore.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use types::{FileKind, Timestamp};

/// The metadata that a restore applies to an inode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Metadata {
    /// File type.
    pub kind: FileKind,
    /// Permission, set-id and sticky bits.
    pub mode: u32,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// Access time.
    pub atime: Timestamp,
    /// Modification time.
    pub mtime: Timestamp,
    /// Extended attributes as (name, value).
    pub xattrs: Vec<(Bytes, Bytes)>,
}

/// Counts of metadata that could not be applied. These do not fail the restore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Warnings {
    /// Owners or groups that only a privileged user may set.
    pub owners: u64,
    /// Extended attributes that the user may not set or the file system does not support.
    pub xattrs: u64,
    /// Set-ID bits dropped because the owner could not be set; they would grant the wrong user's privileges.
    pub set_id_bits: u64,
}

impl Warnings {
    /// Adds `other` to these counts.
    pub fn add(&mut self, other: Self) {
        self.owners += other.owners;
        self.xattrs += other.xattrs;
        self.set_id_bits += other.set_id_bits;
    }
}
