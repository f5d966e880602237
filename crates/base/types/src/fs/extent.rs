//! Extents, which map ranges of files to blocks.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{BlockId, Digest, PgId, PgVersion, Revision};

/// The maximum uncompressed length of a block, in bytes.
pub const BLOCK_LENGTH_MAX: u32 = 4 << 20;
/// A block that packs scattered writes stays within an aligned part of its file of this many bytes. A restore works through a large
/// file in such parts, and downloads a block once for each that uses it.
pub const PACKED_SPAN: u64 = 512 << 20;
/// The maximum length of content stored in the inode itself, in bytes.
pub const INLINE_LENGTH_MAX: usize = 4096;
/// The maximum length of a file's [`Tail`], in bytes.
pub const TAIL_LENGTH_MAX: usize = 64 << 10;
/// The total length of a file's tails beyond which patches are rejected, in bytes.
pub const FILE_TAILS_LENGTH_MAX: u64 = 4 << 20;

/// A range of a file mapped to a range of a block.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extent {
    /// Offset in the file, in bytes.
    pub offset: u64,
    /// Length of the range, in bytes; never zero.
    pub length: u32,
    /// The block that holds the bytes.
    pub block: BlockId,
    /// The offset within the block's uncompressed bytes.
    pub block_offset: u32,
    /// The uncompressed length of the whole block, in bytes.
    pub block_length: u32,
    /// The digest of the whole block's uncompressed bytes.
    pub digest: Digest,
    /// The placement group that the block was published in. Only a hint, because blocks move; see
    /// [`BlockLocation`](crate::BlockLocation).
    pub pg: PgId,
}

/// A bitmap of the replicas of one placement group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReplicaSet(pub u16);

impl ReplicaSet {
    /// Returns the set with the given replica index added. Indices above 15 are ignored.
    #[must_use]
    pub const fn with(self, replica: usize) -> Self {
        if replica < 16 { Self(self.0 | (1 << replica)) } else { self }
    }

    /// Returns whether the set contains the given replica index.
    pub const fn contains(self, replica: usize) -> bool {
        replica < 16 && self.0 & (1 << replica) != 0
    }
}

/// An extent to publish, with evidence that a quorum has stored its block
/// (docs/protocols/storage-data.md#write-quorum).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewExtent {
    /// The extent.
    pub extent: Extent,
    /// The version of the placement group when the block was stored.
    pub pg_version: PgVersion,
    /// The replicas that acknowledged the write.
    pub acknowledged: ReplicaSet,
}

impl NewExtent {
    /// Returns the replicas of the extent's block.
    pub const fn replicas(&self) -> crate::NewReplicas {
        let &Self { extent: Extent { block, block_length, pg, .. }, pg_version, acknowledged } = self;
        crate::NewReplicas { id: block, length: block_length, pg, pg_version, acknowledged }
    }
}

/// An extent as recorded in the state store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishedExtent {
    /// The mapping.
    pub extent: Extent,
    /// The revision that first published the block, which alone determines the snapshots that reference it
    /// (docs/protocols/storage-data.md#birth-revisions).
    pub block_born: Revision,
}

/// Small appends or overwrites, buffered in the replicated state until a node flushes them to a block.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tail {
    /// Offset in the file, in bytes.
    pub offset: u64,
    /// Between 1 and [`TAIL_LENGTH_MAX`] bytes.
    pub bytes: Bytes,
}

/// A range of a file that contains data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileExtent {
    /// Data stored in a block.
    Block(Extent),
    /// Data stored in the replicated state.
    Tail(Tail),
}

impl FileExtent {
    /// Returns the file offset of the first byte.
    pub const fn offset(&self) -> u64 {
        match self {
            Self::Block(extent) => extent.offset,
            Self::Tail(tail) => tail.offset,
        }
    }

    /// Returns the file offset just past the last byte.
    pub const fn end(&self) -> u64 {
        let length = match self {
            Self::Block(extent) => extent.length as u64,
            Self::Tail(tail) => tail.bytes.len() as u64,
        };
        self.offset().saturating_add(length)
    }

    /// Returns the part within the file range `start..end`, or `None` if it is empty.
    pub fn clip(&self, start: u64, end: u64) -> Option<Self> {
        let start = start.max(self.offset());
        let end = end.min(self.end());
        let skipped = u32::try_from(start - self.offset()).ok()?;
        let length = u32::try_from(end.checked_sub(start)?).ok().filter(|&length| length > 0)?;
        Some(match self {
            Self::Block(extent) => {
                let block_offset = extent.block_offset.checked_add(skipped)?;
                Self::Block(Extent { offset: start, length, block_offset, ..extent.clone() })
            }
            Self::Tail(tail) => {
                let begin = skipped as usize;
                Self::Tail(Tail { offset: start, bytes: tail.bytes.slice(begin..begin + length as usize) })
            }
        })
    }
}

/// A range of a block's uncompressed bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockRange {
    /// The offset within the block, in bytes.
    pub offset: u32,
    /// The length in bytes.
    pub length: u32,
}

/// A request for a whole block, or for the compression frames that cover a range of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockPart {
    /// The block.
    pub id: BlockId,
    /// The range to read; `None` reads the whole block.
    pub range: Option<BlockRange>,
}

impl From<BlockId> for BlockPart {
    fn from(id: BlockId) -> Self {
        Self { id, range: None }
    }
}

/// What `lseek(2)` searches for in a sparse file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seek {
    /// The next byte of data (`SEEK_DATA`).
    Data,
    /// The next hole; every file ends with an implicit one (`SEEK_HOLE`).
    Hole,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SessionId;

    #[test]
    fn clip_preserves_mapping() {
        let block = BlockId { session: SessionId(1), sequence: 2 };
        let extent = Extent {
            offset: 100,
            length: 10,
            block,
            block_offset: 7,
            block_length: 20,
            digest: Digest::default(),
            pg: PgId(1),
        };
        let block = FileExtent::Block(extent.clone());
        let tail = FileExtent::Tail(Tail { offset: 100, bytes: "0123456789".into() });
        let inside = Extent { offset: 103, length: 4, block_offset: 10, ..extent };
        assert_eq!(block.clip(103, 107), Some(FileExtent::Block(inside)));
        assert_eq!(tail.clip(103, 107), Some(FileExtent::Tail(Tail { offset: 103, bytes: "3456".into() })));
        for file_extent in [block, tail] {
            assert_eq!(file_extent.clip(0, u64::MAX), Some(file_extent.clone()));
            assert_eq!(
                [file_extent.clip(0, 100), file_extent.clip(110, 200), file_extent.clip(105, 105)],
                [None, None, None]
            );
        }
    }
}
