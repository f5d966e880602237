//! Fault injection for tests of corruption detection.

use std::path::Path;

use crate::storage::database::Database;
use crate::{Family, StoreError};

/// Writes a raw row into a closed store.
pub fn put_row(dir: &Path, family: Family, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
    let database = Database::open(dir)?;
    database.put(family, key, value)?;
    database.flush()
}
