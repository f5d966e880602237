//! Rows of the table `inodes`.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use types::{Attributes, Device, Epoch, FileKind, Lin, Revision, SetId, Timestamp};

use super::{ObjectNumber, Row, Table, Version};

/// A version of an inode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InodeRow {
    /// The backup set.
    pub set: SetId,
    /// The inode.
    pub lin: Lin,
    /// The first backup that contains this version.
    pub from: Epoch,
    /// The object whose footer supplied the row; set by coalescing.
    pub seq: ObjectNumber,
    /// The attributes; `None` in a tombstone, which implicitly deletes the inode's extents too.
    pub inode: Option<InodeRecord>,
}

/// The attributes of a backed-up inode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InodeRecord {
    /// File type.
    pub kind: FileKind,
    /// Permission, set-id and sticky bits.
    pub mode: u32,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// Number of links within the backup set. For a directory, 2 plus its subdirectories, or
    /// [`InodeRecord::UNCOUNTED`].
    pub nlink: u32,
    /// Length in bytes.
    pub size: u64,
    /// Access time.
    pub atime: Timestamp,
    /// Modification time.
    pub mtime: Timestamp,
    /// Status change time.
    pub ctime: Timestamp,
    /// A symbolic link's target, or a device's number as formatted by [`types::Device`]. Otherwise empty.
    pub target: Bytes,
    /// Extended attributes as (name, value), sorted by name.
    pub xattrs: Vec<(Bytes, Bytes)>,
}

impl InodeRecord {
    /// The `nlink` of a directory that may have entries outside the backup set. Its `size` counts those too.
    pub const UNCOUNTED: u32 = 1;

    /// Returns the attributes that `stat` shows. Backups do not record revisions.
    pub fn attributes(&self, lin: Lin) -> Attributes {
        let Self { kind, mode, uid, gid, nlink, size, atime, mtime, ctime, ref xattrs, target: _ } = *self;
        let revision = Revision::default();
        let xattrs = u32::try_from(xattrs.len()).unwrap_or(u32::MAX);
        Attributes { lin, kind, mode, uid, gid, nlink, size, allocated: size, atime, mtime, ctime, revision, xattrs }
    }

    /// Returns the number of a device; `None` for other types, or if it is malformed.
    pub fn device(&self) -> Option<Device> {
        std::str::from_utf8(&self.target).ok().filter(|_| self.kind.is_device())?.parse().ok()
    }

    /// Returns the memory used by the target and extended attributes, in bytes. It can far exceed the fixed fields.
    pub fn variable_length(&self) -> usize {
        let xattrs = self.xattrs.iter().map(|(name, value)| size_of::<(Bytes, Bytes)>() + name.len() + value.len());
        self.target.len() + xattrs.sum::<usize>()
    }
}

impl Row for InodeRow {
    type Key = (SetId, Lin);

    const TABLE: Table = Table::Inodes;

    fn key(&self) -> Self::Key {
        (self.set, self.lin)
    }

    fn version(&self) -> (Epoch, ObjectNumber) {
        (self.from, self.seq)
    }

    fn key_numbers(&self) -> [u64; 3] {
        [self.set.0, self.lin.0, 0]
    }

    fn memory_size(&self) -> usize {
        size_of::<Self>() + self.inode.as_ref().map_or(0, InodeRecord::variable_length)
    }

    fn version_mut(&mut self) -> Option<(&mut Epoch, &mut ObjectNumber)> {
        Some((&mut self.from, &mut self.seq))
    }
}

impl Version for InodeRow {
    fn is_removal(&self) -> bool {
        self.inode.is_none()
    }
}
