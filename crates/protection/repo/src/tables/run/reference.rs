//! References to runs.

use serde::{Deserialize, Serialize};
use types::{Epoch, SetId};

use crate::format::keys::{Secret, WriterKeys, derive};
use crate::names::{Name, Writer};
use crate::tables::rows::Table;

/// A manifest's record of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunReference {
    /// The table that the run belongs to.
    pub table: Table,
    /// Merge level; 0 for runs written by a single backup.
    pub level: u8,
    /// The writer.
    pub writer: Writer,
    /// Size in bytes.
    pub size: u64,
    /// BLAKE3 of the file.
    pub hash: [u8; 32],
    /// The salt of its key.
    pub salt: [u8; 16],
    /// Number of rows.
    pub rows: u64,
    /// The leading integer columns of its first and last key, padded with zeros.
    pub keys: ([u64; 3], [u64; 3]),
    /// The smallest and largest epoch of its rows.
    pub epochs: (Epoch, Epoch),
}

impl RunReference {
    /// Returns the run's name.
    pub const fn name(&self) -> Name {
        Name::Run { table: self.table, level: self.level, writer: self.writer }
    }

    /// Returns whether the run's key range includes a key that starts with these integer columns.
    pub fn may_contain(&self, prefix: &[u64]) -> bool {
        let (first, last) = &self.keys;
        first.iter().take(prefix.len()).le(prefix) && last.iter().take(prefix.len()).ge(prefix)
    }

    /// Returns whether the run may contain rows of a backup. Blocks and objects are shared by all backups.
    pub fn is_needed_by(&self, set: SetId, epoch: Epoch) -> bool {
        matches!(self.table, Table::Blocks | Table::Objects) || (self.epochs.0 <= epoch && self.may_contain(&[set.0]))
    }

    /// Derives the AES-256 key of the Parquet file from the metadata key and the run's name and salt. DuckDB and Arrow
    /// need only this key to read the file (docs/protocols/protection-repository.md#write-only-nodes).
    pub fn key(&self, keys: &WriterKeys) -> Secret {
        derive(&keys.metadata, &self.salt, "holdfast repository run v1", &self.name().to_string())
    }
}
