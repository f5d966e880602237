//! Rows that no operation wrote, as a bad disk or a faulty program leaves them: for tests of what finds them, and for
//! nobody else.

use std::path::Path;

use rocksdb::WriteBatch;

use crate::database::Database;
use crate::{Family, StoreError};

/// Puts a row into a store that nobody has open.
///
/// # Errors
/// The store cannot be opened or written.
pub fn put_row(dir: &Path, family: Family, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
    let database = Database::open(dir)?;
    let mut batch = WriteBatch::default();
    batch.put_cf(database.family(family), key, value);
    database.write(batch)?;
    database.flush()
}
