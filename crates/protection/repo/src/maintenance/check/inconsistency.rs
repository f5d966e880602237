//! Inconsistencies between table rows.

use bytes::Bytes;
use thiserror::Error;
use types::{Epoch, FileKind, Lin, Name};

use crate::tables::rows::{ObjectNumber, Table};

/// An inconsistency between the rows of a backup. Messages are printed after the affected path. An `offset` is
/// that of an extent in its file, in bytes.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(super) enum Inconsistency {
    /// A directory entry references a missing inode.
    #[error("entry references missing inode {lin}")]
    NoInode { lin: Lin },
    /// An entry and its inode have different file types.
    #[error("entry type is {}, but inode type is {}", kind_name(.recorded), kind_name(.actual))]
    KindMismatch { recorded: FileKind, actual: FileKind },
    /// Entries have a parent whose inode is missing.
    #[error("directory inode is missing (entries: {entries})")]
    NoDirectory { entries: i64 },
    /// Entries have a parent that is not a directory.
    #[error("parent is not a directory (entries: {entries})")]
    NotDirectory { entries: i64 },
    /// The root directory is missing.
    #[error("root inode is missing")]
    NoRoot,
    /// No entry references a non-root inode.
    #[error("orphaned inode")]
    Orphaned,
    /// A directory's ancestors form a cycle.
    #[error("directory cycle")]
    Cycle,
    /// A directory has more than one parent entry.
    #[error("directory has {links} hard links")]
    DirectoryHardLinks { links: i64 },
    /// The link count does not match the entries in the backup.
    #[error("link count is {recorded}, should be {actual}")]
    LinkCount { recorded: u32, actual: i64 },
    /// A directory's size does not match its number of entries.
    #[error("entry count is {recorded}, should be {actual}")]
    EntryCount { recorded: u64, actual: i64 },
    /// A symbolic link's size is not the length of its target.
    #[error("symbolic link size is {recorded}, should be {actual}")]
    TargetLength { recorded: u64, actual: u64 },
    /// An extent belongs to an inode that never existed in the set.
    #[error("extent at {offset} has no inode")]
    NoFile { offset: u64 },
    /// An extent belongs to an inode that is not a regular file.
    #[error("extent at {offset} does not belong to a regular file")]
    NotFile { offset: u64 },
    /// Two extents of a file overlap.
    #[error("extent at {offset} overlaps the previous extent")]
    Overlap { offset: u64 },
    /// An extent ends past the end of its file.
    #[error("extent at {offset} ends past the end of the file")]
    BeyondFile { offset: u64 },
    /// An extent ends past the end of its block.
    #[error("extent at {offset} ends past the end of its block")]
    BeyondBlock { offset: u64 },
    /// A block or its slot exceeds the format's size limit.
    #[error("extent at {offset} references a block larger than the format allows")]
    OversizedBlock { offset: u64 },
    /// An extent references an unknown object.
    #[error("extent at {offset} references unknown object {object}")]
    NoObject { offset: u64, object: ObjectNumber },
    /// An extent references a range outside an object's slots.
    #[error("extent at {offset} is outside the slots of object {object}")]
    BeyondObject { offset: u64, object: ObjectNumber },
    /// An extent's block has no row in `blocks`.
    #[error("extent at {offset} references a block that is not in the blocks table")]
    NoBlock { offset: u64 },
    /// `blocks` records another location for an extent's block. Blocks are never moved, and restores use the extent's
    /// location.
    #[error("extent at {offset} has a stale location: the blocks table has slot {slot} of object {object}")]
    StaleLocation { offset: u64, object: ObjectNumber, slot: u32 },
    /// An extent and `blocks` disagree about the slot range or lengths of a block.
    #[error("extent at {offset} disagrees with the blocks table about the block's slot or lengths")]
    LocationMismatch { offset: u64 },
}

fn kind_name(kind: &FileKind) -> String {
    match kind {
        FileKind::File => "file".to_owned(),
        FileKind::Pipe => "pipe".to_owned(),
        _ => kind.to_string(),
    }
}

/// An inconsistency, with the backups and path that it affects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowFinding {
    /// The commit of the first affected backup.
    pub commit: String,
    /// The first affected backup.
    pub first: Epoch,
    /// The last affected backup.
    pub last: Epoch,
    /// The table with the inconsistent row.
    pub table: Table,
    /// The affected inode or, for an entry, its parent directory.
    pub lin: Lin,
    /// The affected entry's name.
    pub name: Option<Name>,
    /// The path in the first affected backup, if it is reachable from a root.
    pub path: Option<Bytes>,
    pub(super) inconsistency: Inconsistency,
}
