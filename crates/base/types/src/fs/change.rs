//! File system mutations.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::range::{Append, Clearing, CloneRange, Rewrite};
use crate::{
    AttributeChanges, Device, FileKind, FreedReplica, LeaseMode, Lin, Lock, LockKind, LockRange, Name, NewExtent,
    NodeId, Recall, SnapshotId, Tail, Timestamp,
};

/// A file system mutation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "a field without a comment is what its name says")]
pub enum Change {
    /// Creates an inode with its attributes and content. Returns [`crate::Outcome::Inode`].
    Create(Create),
    /// Creates a hard link to a non-directory. Returns [`crate::Outcome::Inode`].
    Link {
        lin: Lin,
        /// The directory of the new name.
        parent: Lin,
        /// The new name.
        name: Name,
    },
    /// Removes a directory entry, and the inode with its last link. Returns [`crate::Outcome::Done`].
    Remove {
        /// The directory.
        parent: Lin,
        name: Name,
        /// The expected file type.
        expect: Removal,
    },
    /// Renames a directory entry. Returns [`crate::Outcome::Done`].
    Rename(Rename),
    /// Sets attributes; a smaller size truncates, a larger one leaves a hole. Returns [`crate::Outcome::Inode`].
    SetAttributes {
        lin: Lin,
        /// The attributes to set.
        changes: AttributeChanges,
    },
    /// Sets an extended attribute. Returns [`crate::Outcome::Done`].
    SetXattr {
        lin: Lin,
        /// Its name, with the namespace prefix (`user.`, `trusted.`, …).
        name: Bytes,
        value: Bytes,
        /// Whether the attribute must or must not exist already.
        mode: XattrMode,
    },
    /// Removes an extended attribute. Returns [`crate::Outcome::Done`].
    RemoveXattr { lin: Lin, name: Bytes },
    /// Replaces ranges of a file by published extents, or its whole content by inline bytes. Returns
    /// [`crate::Outcome::Written`] if it has replaced ranges, and otherwise [`crate::Outcome::Inode`].
    Write {
        /// The file.
        lin: Lin,
        /// The new content. Extents replace what they cover and leave the rest; inline bytes replace everything.
        content: Content,
        /// The new modification time; defaults to state time.
        mtime: Option<Timestamp>,
    },
    /// Creates a snapshot. Returns [`crate::Outcome::Snapshot`].
    CreateSnapshot {
        name: String,
        /// The directory that it covers; the root for the whole cluster. Symbolic links are not followed.
        #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
        directory: crate::RelativePath,
    },
    /// Marks a snapshot for deletion, even if it is the base of a policy. Rejected while a job or session pins it. Returns
    /// [`crate::Outcome::Done`].
    DeleteSnapshot { snapshot: SnapshotId },
    /// Drops a batch of rows of a deleted snapshot. Returns [`crate::Outcome::Remaining`], which is 0 once the snapshot
    /// is gone.
    DropStep {
        snapshot: SnapshotId,
        /// The batch size, at most 10,000.
        rows_max: u32,
    },
    /// Records that a node has removed its replicas of freed blocks, which stay queued until then
    /// (docs/protocols/storage-data.md#freed-blocks). Returns [`crate::Outcome::Done`].
    AcknowledgeFreed {
        node: NodeId,
        /// The removed replicas.
        replicas: Vec<FreedReplica>,
    },
    /// Punches a hole. A large range may be cleared only in part: [`crate::Outcome::Remaining`] returns the number of
    /// bytes at its end that need another operation.
    ClearRange {
        /// The file.
        lin: Lin,
        /// The first byte.
        offset: u64,
        /// The length in bytes; the range may extend past the end of the file.
        length: u64,
        /// The effect on the file's length.
        clearing: Clearing,
        /// The new modification time; defaults to state time.
        mtime: Option<Timestamp>,
    },
    /// Shares the blocks of one range with another. A large range may be cloned only in part:
    /// [`crate::Outcome::Remaining`] returns the number of bytes at its end that need another operation.
    Clone(CloneRange),
    /// Opens a handle for the requesting session, which keeps the inode alive after its last link is removed. A removed
    /// directory is empty and accepts no new entries. Returns [`crate::Outcome::Inode`].
    OpenHandle { lin: Lin },
    /// Closes the session's handle, if it has one. An unlinked inode is deleted with its last handle. Returns
    /// [`crate::Outcome::Done`].
    CloseHandle { lin: Lin },
    /// Appends atomically: concurrent appends never overlap. Returns [`crate::Outcome::Inode`], whose size is the end
    /// of the appended content.
    Append(Append),
    /// Moves data to new blocks with the same bytes, except what has changed since it was read. Readers see no
    /// difference. Returns [`crate::Outcome::Inode`].
    Rewrite(Rewrite),
    /// Acquires a lock, replacing the owner's locks on that range. A conflict is an error; the operation never blocks.
    /// Returns [`crate::Outcome::Done`].
    Lock {
        /// The file.
        lin: Lin,
        lock: Lock,
    },
    /// Releases the owner's locks on a range, if any. Returns [`crate::Outcome::Done`].
    Unlock {
        /// The file.
        lin: Lin,
        /// The lock type.
        kind: LockKind,
        /// The lock owner within the session.
        owner: u64,
        /// The range to unlock.
        range: LockRange,
    },
    /// Prevents deletion of a snapshot until the session unpins it or ends. Returns [`crate::Outcome::Snapshot`].
    PinSnapshot {
        snapshot: SnapshotId,
        /// A human-readable reason for the pin.
        label: String,
    },
    /// Removes the session's pin, if it has one. Returns [`crate::Outcome::Done`].
    UnpinSnapshot { snapshot: SnapshotId },
    /// Writes at offset 0 and stores the bytes in the inode. Rejected if the file is longer than they are, because its
    /// remainder would be lost. Returns [`crate::Outcome::Inode`].
    WriteInline {
        /// The file.
        lin: Lin,
        /// At most [`crate::INLINE_LENGTH_MAX`] bytes.
        bytes: Bytes,
        /// The new modification time; defaults to state time.
        mtime: Option<Timestamp>,
    },
    /// Writes a few bytes without a block. They are stored as tails, or in the inode if the whole file fits there.
    /// Rejected if the file's tails would exceed [`crate::FILE_TAILS_LENGTH_MAX`]. Returns [`crate::Outcome::Written`].
    Patch {
        /// The file.
        lin: Lin,
        /// Sorted, disjoint and non-empty ranges, of at most [`crate::TAIL_LENGTH_MAX`] bytes in total.
        pieces: Vec<Tail>,
        /// The new modification time; defaults to state time.
        mtime: Option<Timestamp>,
    },
    /// Reserves consecutive LINs for [`Create::lin`]. A session keeps the last four of its epoch. Returns
    /// [`crate::Outcome::Lin`] with the first LIN.
    ReserveLins {
        /// The number of LINs, from 1 to 65,536.
        count: u32,
    },
    /// Acquires or upgrades those leases that are available without a recall. Returns [`crate::Outcome::Leases`], and is
    /// never rejected.
    AcquireLeases {
        /// The directories. Only the first [`crate::ACQUIRED_LEASES_MAX`] are considered.
        directories: Vec<Lin>,
        mode: LeaseMode,
    },
    /// Releases or downgrades leases, and clears the recalls that this satisfies. Returns [`crate::Outcome::Done`], and is
    /// never rejected.
    ReleaseLeases {
        /// The leases, whether or not they have been recalled.
        recalls: Vec<Recall>,
    },
    /// Records the time of a file's last read, without changing its attributes. Returns [`crate::Outcome::Done`].
    MarkRead {
        /// The file.
        lin: Lin,
    },
}

impl Change {
    /// Returns the change that takes a snapshot of the whole cluster.
    pub fn cluster_snapshot(name: impl Into<String>) -> Self {
        Self::CreateSnapshot { name: name.into(), directory: crate::RelativePath::root() }
    }

    /// Returns whether the change alters the names, data or attributes of files.
    pub const fn modifies_files(&self) -> bool {
        match self {
            Self::Create(_)
            | Self::Link { .. }
            | Self::Remove { .. }
            | Self::Rename(_)
            | Self::SetAttributes { .. }
            | Self::SetXattr { .. }
            | Self::RemoveXattr { .. }
            | Self::Write { .. }
            | Self::WriteInline { .. }
            | Self::Patch { .. }
            | Self::ClearRange { .. }
            | Self::Clone(_)
            | Self::Append(_)
            | Self::Rewrite(_) => true,
            Self::CreateSnapshot { .. }
            | Self::DeleteSnapshot { .. }
            | Self::DropStep { .. }
            | Self::AcknowledgeFreed { .. }
            | Self::OpenHandle { .. }
            | Self::CloseHandle { .. }
            | Self::Lock { .. }
            | Self::Unlock { .. }
            | Self::PinSnapshot { .. }
            | Self::UnpinSnapshot { .. }
            | Self::ReserveLins { .. }
            | Self::AcquireLeases { .. }
            | Self::ReleaseLeases { .. }
            | Self::MarkRead { .. } => false,
        }
    }

    /// Returns the change that renames one directory entry to another. Each is given as its directory and its name.
    pub fn rename(from: (Lin, Name), to: (Lin, Name), mode: RenameMode) -> Self {
        Self::Rename(Rename { from_parent: from.0, from_name: from.1, to_parent: to.0, to_name: to.1, mode })
    }

    /// Returns the extents that the change publishes.
    pub fn new_extents(&mut self) -> &mut [NewExtent] {
        match self {
            Self::Create(Create { inode: NewInode { content: Content::Extents(extents), .. }, .. })
            | Self::Write { content: Content::Extents(extents), .. }
            | Self::Append(Append { content: Content::Extents(extents), .. })
            | Self::Rewrite(Rewrite { extents, .. }) => extents,
            _ => &mut [],
        }
    }
}

/// The arguments of [`Change::Create`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Create {
    /// The directory.
    pub parent: Lin,
    /// The name of the new entry.
    pub name: Name,
    /// The inode to create.
    pub inode: NewInode,
    /// Whether to replace an existing non-directory atomically instead of failing.
    pub replace: bool,
    /// Whether to open a handle in the same operation; see [`Change::OpenHandle`].
    pub open: bool,
    /// A LIN that the session has reserved, above all that it has used. With one, the session also gets an exclusive lease
    /// on a new directory. By default the LIN is the revision of the operation.
    pub lin: Option<Lin>,
}

impl Create {
    /// Returns an exclusive create that opens no handle.
    pub const fn new(parent: Lin, name: Name, inode: NewInode) -> Self {
        Self { parent, name, inode, replace: false, open: false, lin: None }
    }
}

/// The attributes and content of a new inode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewInode {
    /// The file type.
    pub kind: FileKind,
    /// Permission, set-id and sticky bits.
    pub mode: u32,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// The access time; defaults to state time.
    pub atime: Option<Timestamp>,
    /// The modification time; defaults to state time.
    pub mtime: Option<Timestamp>,
    /// The target of a symbolic link; empty for other types.
    pub target: Bytes,
    /// Extended attributes, as name-value pairs.
    pub xattrs: Vec<(Bytes, Bytes)>,
    /// The content of a regular file or the number of a device; [`Content::Empty`] for other types.
    pub content: Content,
    /// The file length in bytes. Ranges that no extent covers are holes.
    pub size: u64,
}

impl NewInode {
    /// Returns an empty inode owned by root, with default timestamps.
    pub const fn new(kind: FileKind, mode: u32) -> Self {
        Self {
            kind,
            mode,
            uid: 0,
            gid: 0,
            atime: None,
            mtime: None,
            target: Bytes::new(),
            xattrs: Vec::new(),
            content: Content::Empty,
            size: 0,
        }
    }
}

/// The content of a file, or of ranges within it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Content {
    /// No data.
    Empty,
    /// At most [`crate::INLINE_LENGTH_MAX`] bytes, stored in the inode.
    Inline(Bytes),
    /// Ranges of blocks, sorted by offset, without overlap.
    Extents(Vec<NewExtent>),
    /// The device number of a device file.
    Device(Device),
}

/// The file type that a removal expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Removal {
    /// Anything but a directory, as `unlink` does.
    NotDirectory,
    /// An empty directory, as `rmdir` does.
    Directory,
}

/// The arguments of [`Change::Rename`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rename {
    /// The source directory.
    pub from_parent: Lin,
    /// The old name.
    pub from_name: Name,
    /// The destination directory.
    pub to_parent: Lin,
    /// The new name.
    pub to_name: Name,
    /// What to do if the destination exists.
    pub mode: RenameMode,
}

/// What a rename does if the destination exists; see `renameat2(2)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RenameMode {
    /// Replace it, as `rename(2)` does.
    Replace,
    /// Fail (`RENAME_NOREPLACE`).
    NoReplace,
    /// Swap the two entries, both of which must exist (`RENAME_EXCHANGE`).
    Exchange,
}

/// The flags of `setxattr(2)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum XattrMode {
    /// Create or replace the attribute.
    Any,
    /// Fail if it exists (`XATTR_CREATE`).
    Create,
    /// Fail unless it exists (`XATTR_REPLACE`).
    Replace,
}
