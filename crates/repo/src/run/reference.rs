//! References to runs.

use serde::{Deserialize, Serialize};

use crate::keys::{Secret, WriterKeys, derive};
use crate::names::{Name, Writer};
use crate::rows::Table;

/// A commit's record of a run.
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
}

impl RunReference {
    /// Returns the run's name.
    #[must_use]
    pub const fn name(&self) -> Name {
        Name::Run { table: self.table, level: self.level, writer: self.writer }
    }

    /// Derives the AES-256 key of the Parquet file from the metadata key and the run's name and salt. DuckDB and Arrow
    /// need only this key to read the file (rule P28).
    #[must_use]
    pub fn key(&self, keys: &WriterKeys) -> Secret {
        derive(&keys.metadata, &self.salt, "holdfast repository run v1", &self.name().to_string())
    }
}
