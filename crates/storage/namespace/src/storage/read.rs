//! Typed reads on top of [`Rows`].

use crate::error::{Result, StoreError};
use crate::schema::family::Family;
use crate::schema::keys::{Key, KeyRange};
use crate::schema::rows;
use crate::schema::tables::Table;
use crate::storage::database::{Direction, Rows};

type Keyed<T> = (<T as Table>::Key, <T as Table>::Row);

/// Typed access to unversioned tables.
pub trait Read: Rows {
    /// Looks up a row, and returns what `parse` makes of its value.
    fn get_with<T>(&self, family: Family, key: &[u8], parse: impl Fn(&[u8]) -> T) -> Result<Option<T>> {
        let mut parsed = None;
        self.visit(family, key, &mut |value| parsed = Some(parse(value)))?;
        Ok(parsed)
    }

    /// Looks up one row.
    fn row<T: Table>(&self, key: &T::Key) -> Result<Option<T::Row>> {
        let key = key.encode();
        self.get_with(T::FAMILY, &key, |value| decode_row(T::FAMILY, &key, value))?.transpose()
    }

    /// Returns whether a row exists, without decoding it.
    fn has_row<T: Table>(&self, key: &T::Key) -> Result<bool> {
        Ok(self.get_with(T::FAMILY, &key.encode(), |_| ())?.is_some())
    }

    /// Iterates over a key range.
    fn rows<T: Table>(&self, range: KeyRange) -> impl Iterator<Item = Result<Keyed<T>>> {
        self.walk_rows::<T>(range, Direction::Forward)
    }

    /// Iterates over a whole table.
    fn all<T: Table>(&self) -> impl Iterator<Item = Result<Keyed<T>>> {
        self.walk_rows::<T>(KeyRange::all(), Direction::Forward)
    }

    /// Iterates over the rows whose keys start with `prefix`.
    fn rows_of<T: Table>(&self, prefix: impl Key) -> impl Iterator<Item = Result<Keyed<T>>> {
        self.walk_rows::<T>(KeyRange::of(prefix), Direction::Forward)
    }

    /// Iterates over a key range in either direction.
    fn walk_rows<T: Table>(&self, range: KeyRange, direction: Direction) -> impl Iterator<Item = Result<Keyed<T>>> {
        self.walk(T::FAMILY, range, direction).map(|pair| {
            let (key, value) = pair?;
            Ok((decode_key(T::FAMILY, &key)?, decode_row(T::FAMILY, &key, &value)?))
        })
    }
}

impl<R: Rows + ?Sized> Read for R {}

/// Counts rows, stopping at the first error. A failed iterator may repeat its error forever.
pub fn count<T>(mut rows: impl Iterator<Item = Result<T>>) -> Result<u64> {
    rows.try_fold(0, |count, row| row.map(|_| count + 1))
}

/// Decodes a stored key, reporting failure as corruption.
pub fn decode_key<K: Key>(family: Family, key: &[u8]) -> Result<K> {
    K::decode(key).ok_or_else(|| StoreError::corrupt(family.name(), key, "malformed key"))
}

/// Decodes a stored row, reporting failure as corruption.
pub fn decode_row<R: serde::de::DeserializeOwned>(family: Family, key: &[u8], value: &[u8]) -> Result<R> {
    rows::decode(value).map_err(|reason| StoreError::corrupt(family.name(), key, reason))
}

#[cfg(test)]
mod tests {
    use rocksdb::WriteBatch;
    use types::{ErrorKind, SessionId};

    use super::*;
    use crate::schema::tables::Sessions;
    use crate::storage::database::Database;

    #[test]
    fn decode_error_names_the_row() {
        let dir = tempfile::tempdir().unwrap();
        let database = Database::open(&dir.path().join("state")).unwrap();
        let mut batch = WriteBatch::default();
        batch.put_cf(database.family(Family::Session), SessionId(258).encode(), [1, 0xff]);
        batch.put_cf(database.family(Family::Session), [1, 2], [1]);
        database.write(batch).unwrap();
        let error = database.row::<Sessions>(&SessionId(258)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Corrupt);
        assert!(error.to_string().contains("session row 0000000000000102"), "{error}");
        let error = database.rows::<Sessions>(KeyRange::prefix([1])).next().unwrap().unwrap_err();
        assert!(error.to_string().contains("session row 0102: malformed key"), "{error}");
    }
}
