//! Rows of the table `extents`.

use serde::{Deserialize, Serialize};
use types::{Epoch, Lin, SetId};

use super::{KeyedDigest, Location, ObjectNumber, Row, Table, Version};

/// A version of an extent. Within one backup a file's extents do not overlap, and gaps between them are holes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExtentRow {
    /// The backup set.
    pub set: SetId,
    /// The file.
    pub lin: Lin,
    /// Offset in the file, in bytes.
    pub offset: u64,
    /// The first backup that contains this version.
    pub from: Epoch,
    /// The object whose footer supplied the row; set by coalescing.
    pub seq: ObjectNumber,
    /// The extent; `None` in a tombstone.
    pub extent: Option<ExtentRecord>,
}

/// Maps a range of a file to a range of a block.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExtentRecord {
    /// The length of the range, in bytes.
    pub length: u32,
    /// Keyed digest of the entire block's plaintext.
    pub digest: KeyedDigest,
    /// Offset of the range in the block's plaintext, in bytes.
    pub block_offset: u32,
    /// Location of the block when the row was written. If blocks are ever moved, the `blocks` table is authoritative.
    pub location: Location,
}

impl Row for ExtentRow {
    type Key = (SetId, Lin, u64);

    const TABLE: Table = Table::Extents;

    fn key(&self) -> Self::Key {
        (self.set, self.lin, self.offset)
    }

    fn version(&self) -> (Epoch, ObjectNumber) {
        (self.from, self.seq)
    }

    fn key_numbers(&self) -> [u64; 3] {
        [self.set.0, self.lin.0, self.offset]
    }

    fn version_mut(&mut self) -> Option<(&mut Epoch, &mut ObjectNumber)> {
        Some((&mut self.from, &mut self.seq))
    }

    fn location_mut(&mut self) -> Option<&mut Location> {
        self.extent.as_mut().map(|extent| &mut extent.location)
    }
}

impl Version for ExtentRow {
    fn is_removal(&self) -> bool {
        self.extent.is_none()
    }
}
