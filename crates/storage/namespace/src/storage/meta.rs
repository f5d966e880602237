//! The `meta` family: format version, apply progress and the last consistency check.

use std::path::Path;

use crate::error::{Result, StoreError};
use crate::schema::family::Family;
use crate::schema::rows::{LastConsistencyCheck, ProgressRow};
use crate::storage::database::{ForeignStore, Rows};
use crate::storage::read::decode_row;

/// The store's format version; see FORMAT.md. Other versions are rejected, since missing rows could make live blocks
/// look unreferenced.
pub const FORMAT: u32 = 19;
/// Key of the format version, stored as a big-endian `u32` independent of the row encoding.
pub const FORMAT_KEY: &[u8] = b"format";
/// Key of the [`ProgressRow`].
pub const PROGRESS_KEY: &[u8] = b"progress";
/// Key of the [`LastConsistencyCheck`].
pub const CONSISTENCY_CHECK_KEY: &[u8] = b"consistency_check";

/// Returns the validated format version, or `None` for a new store.
pub fn format(rows: &dyn Rows) -> Result<Option<u32>> {
    checked(rows.get(Family::Meta, FORMAT_KEY)?)
}

/// Rejects a store of another format without modifying it.
pub fn reject_other_format(dir: &Path) -> Result<()> {
    ForeignStore::open(dir)?.map_or(Ok(()), |store| checked(store.meta(FORMAT_KEY)?).map(drop))
}

fn checked(value: Option<Vec<u8>>) -> Result<Option<u32>> {
    let Some(value) = value else { return Ok(None) };
    let corrupt = |_| StoreError::corrupt(Family::Meta.name(), FORMAT_KEY, "format version is not 4 bytes long");
    match u32::from_be_bytes(value.try_into().map_err(corrupt)?) {
        FORMAT => Ok(Some(FORMAT)),
        found => Err(StoreError::Unsupported { found, known: FORMAT }),
    }
}

/// Reads the progress row.
pub fn progress(rows: &dyn Rows) -> Result<ProgressRow> {
    let missing = || StoreError::corrupt(Family::Meta.name(), PROGRESS_KEY, "row is missing");
    decode_row(Family::Meta, PROGRESS_KEY, &rows.get(Family::Meta, PROGRESS_KEY)?.ok_or_else(missing)?)
}

/// Reads the last consistency check, or the default if there has been none.
pub fn last_consistency_check(rows: &dyn Rows) -> Result<LastConsistencyCheck> {
    let Some(value) = rows.get(Family::Meta, CONSISTENCY_CHECK_KEY)? else { return Ok(Default::default()) };
    decode_row(Family::Meta, CONSISTENCY_CHECK_KEY, &value)
}

#[cfg(test)]
mod tests {
    use rocksdb::{DB, Options, WriteBatch};
    use types::ErrorKind;

    use super::*;
    use crate::Store;
    use crate::storage::database::Database;

    #[test]
    fn rejects_old_format() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        drop(Store::open(&path).unwrap());
        let database = Database::open(&path).unwrap();
        let mut batch = WriteBatch::default();
        batch.put_cf(database.family(Family::Meta), FORMAT_KEY, 1_u32.to_be_bytes());
        database.write(batch).unwrap();
        database.flush().unwrap();
        drop(database);
        let error = Store::open(&path).err().map(|error| error.kind());
        assert_eq!(error, Some(ErrorKind::Unsupported));
    }

    /// Adding our column families would lock out the release that wrote the store.
    #[test]
    fn rejects_other_format_without_modifying_store() {
        let dir = tempfile::tempdir().unwrap();
        let mut options = Options::default();
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        for (format, family) in [(FORMAT - 1, "inode"), (FORMAT + 1, "of_a_newer_program")] {
            let path = dir.path().join(format!("state-{format}"));
            let families = [Family::Meta.name(), family];
            let database = DB::open_cf(&options, &path, families).unwrap();
            database.put_cf(database.cf_handle(families[0]).unwrap(), FORMAT_KEY, format.to_be_bytes()).unwrap();
            drop(database);
            let before = DB::list_cf(&options, &path).unwrap();
            let error = Store::open(&path).err().map(|error| error.kind());
            assert_eq!(error, Some(ErrorKind::Unsupported), "{format}");
            assert_eq!(DB::list_cf(&options, &path).unwrap(), before);
        }
    }
}
