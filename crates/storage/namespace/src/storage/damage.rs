//! Fault injection for tests of corruption detection.

use std::path::Path;

use crate::Family;
use crate::error::Result;
use crate::storage::database::Database;

/// Writes a raw row into a closed store.
pub fn put_row(dir: &Path, family: Family, key: &[u8], value: &[u8]) -> Result<()> {
    let database = Database::open(dir)?;
    database.put(family, key, value)?;
    database.flush()
}
