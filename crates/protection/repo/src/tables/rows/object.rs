//! Rows of the table `objects`.

use serde::{Deserialize, Serialize};
use types::Epoch;

use super::{ObjectNumber, Row, Table};
use crate::format::keys::WrappedKey;
use crate::names::{Name, Writer};

/// An upload object. Salt and wrapped key duplicate its trailer, which saves a request when reading a block.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectRow {
    /// Object number.
    pub number: ObjectNumber,
    /// The writer. The object is named `objects/<writer>`.
    pub writer: Writer,
    /// Size in bytes.
    pub size: u64,
    /// BLAKE3 of the entire object.
    pub hash: [u8; 32],
    /// The salt of its keys.
    pub salt: [u8; 16],
    /// The object key, wrapped to the repository's public data key.
    pub wrapped_key: WrappedKey,
}

impl ObjectRow {
    /// Returns the object's name at the site.
    pub fn name(&self) -> String {
        Name::Object(self.writer).to_string()
    }
}

impl Row for ObjectRow {
    type Key = ObjectNumber;

    const TABLE: Table = Table::Objects;

    fn key(&self) -> Self::Key {
        self.number
    }

    fn version(&self) -> (Epoch, ObjectNumber) {
        (self.number.epoch(), self.number)
    }

    fn key_numbers(&self) -> [u64; 3] {
        [self.number.0, 0, 0]
    }
}
