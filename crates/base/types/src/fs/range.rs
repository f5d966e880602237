//! The arguments of mutations that affect a range of a file.

use serde::{Deserialize, Serialize};

use crate::{Content, Lin, NewExtent, Revision, SnapshotId, Timestamp};

/// How clearing a range affects the file's length; see `fallocate(2)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Clearing {
    /// The length is unchanged (`FALLOC_FL_PUNCH_HOLE`, or `FALLOC_FL_ZERO_RANGE` with `FALLOC_FL_KEEP_SIZE`).
    KeepLength,
    /// The file is extended to the end of the range if necessary (`FALLOC_FL_ZERO_RANGE`).
    Extend,
}

/// The required alignment of a clone's offsets and length, in bytes.
pub const CLONE_ALIGNMENT: u64 = 4096;

/// The arguments of a range clone (Linux's `FICLONERANGE`).
///
/// Both offsets must be multiples of [`CLONE_ALIGNMENT`]. So must the length, unless the source range ends at the end
/// of its file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CloneRange {
    /// The source file.
    pub from: Lin,
    /// The snapshot to read the source from; `None` reads the live file.
    pub snapshot: Option<SnapshotId>,
    /// The offset in the source file.
    pub from_offset: u64,
    /// The destination file. It may be the source if the ranges do not overlap.
    pub to: Lin,
    /// The offset in the destination file.
    pub to_offset: u64,
    /// The length in bytes. The range must be within the source file.
    pub length: u64,
    /// The destination's new modification time; defaults to state time.
    pub mtime: Option<Timestamp>,
}

/// The arguments of an append.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Append {
    /// The file.
    pub lin: Lin,
    /// At most [`crate::TAIL_LENGTH_MAX`] inline bytes, or extents with offsets relative to the end of the file.
    pub content: Content,
    /// The new modification time; defaults to state time.
    pub mtime: Option<Timestamp>,
}

/// The arguments of a rewrite, which moves data to new blocks. Only nodes may propose one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rewrite {
    /// The file.
    pub lin: Lin,
    /// The start of the range.
    pub offset: u64,
    /// The length in bytes.
    pub length: u64,
    /// The file's revision when the range was read. A new extent is skipped if it would replace a newer one or a hole,
    /// and the rewrite is rejected if all are skipped.
    pub as_of: Revision,
    /// The new extents, which must start and end with the range. Data in the gaps between them stays where it is.
    pub extents: Vec<NewExtent>,
}
