//! Rows of the table `blocks`.

use serde::{Deserialize, Serialize};
use types::Epoch;

use super::{KeyedDigest, Location, ObjectNumber, Row, Table};

/// The location of a block in an upload object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockRow {
    /// Keyed digest of the block's plaintext.
    pub digest: KeyedDigest,
    /// Location of the block.
    pub location: Location,
}

impl Row for BlockRow {
    /// Several objects may hold the same block.
    type Key = (KeyedDigest, ObjectNumber, u32, u32);

    const TABLE: Table = Table::Blocks;

    fn key(&self) -> Self::Key {
        (self.digest, self.location.object, self.location.slot, self.location.offset)
    }

    fn version(&self) -> (Epoch, ObjectNumber) {
        (self.location.object.epoch(), self.location.object)
    }

    fn key_numbers(&self) -> [u64; 3] {
        [0; 3]
    }

    fn location_mut(&mut self) -> Option<&mut Location> {
        Some(&mut self.location)
    }
}

impl From<&super::ExtentRecord> for BlockRow {
    fn from(extent: &super::ExtentRecord) -> Self {
        Self { digest: extent.digest, location: extent.location }
    }
}
