//! Queries for replicated records.

use bytes::Bytes;
use types::{Record, Stored};

use super::View;
use crate::error::StoreError;
use crate::schema::family::Family;
use crate::schema::keys::{Key as _, RecordKey};
use crate::schema::rows::RecordRow;
use crate::schema::tables::Records;
use crate::storage::read::Read as _;

/// Records are always read at the head.
impl View {
    /// Returns a record, if it exists.
    pub fn record<R: Record>(&self, name: &str) -> Result<Option<Stored<R>>, StoreError> {
        let key = RecordKey { kind: R::KIND.to_owned(), name: name.to_owned() };
        self.rows.row::<Records>(&key)?.map(|row| decode(stored(key, row))).transpose()
    }

    /// Like [`Self::record`], for one that most requests read. It is decoded only once until any record changes.
    pub fn cached_record<R: Record + Clone + Send + 'static>(
        &self,
        name: &str,
    ) -> Result<Option<Stored<R>>, StoreError> {
        if let Some(cached) = self.rows.records.get::<Option<Stored<R>>>(name) {
            return Ok(cached);
        }
        let record = self.record::<R>(name)?;
        self.rows.records.insert(name, record.clone());
        Ok(record)
    }

    /// Returns all records of a kind, sorted by name.
    pub fn records<R: Record>(&self) -> Result<Vec<Stored<R>>, StoreError> {
        self.records_with_prefix("")
    }

    /// Returns the records of a kind whose names start with `prefix`, sorted by name.
    pub fn records_with_prefix<R: Record>(&self, prefix: &str) -> Result<Vec<Stored<R>>, StoreError> {
        let rows = self.rows.rows::<Records>(RecordKey::range(R::KIND, prefix));
        rows.map(|row| row.and_then(|(key, row)| decode(stored(key, row)))).collect()
    }

    /// Returns up to `limit` records of a kind whose names follow `after`, sorted by name.
    pub fn records_after<R: Record>(&self, after: &str, limit: usize) -> Result<Vec<Stored<R>>, StoreError> {
        self.raw_records(R::KIND, after).take(limit).map(|record| decode(record?)).collect()
    }

    /// Returns the JSON documents of the records of a kind whose names follow `after`, sorted by name.
    pub fn raw_records(&self, kind: &str, after: &str) -> impl Iterator<Item = Result<Stored<Bytes>, StoreError>> {
        let after = RecordKey { kind: kind.to_owned(), name: after.to_owned() };
        let rows = self.rows.rows::<Records>(RecordKey::range(kind, "").after(&after));
        rows.map(|row| row.map(|(key, row)| stored(key, row)))
    }
}

fn stored(key: RecordKey, RecordRow { created, modified, value }: RecordRow) -> Stored<Bytes> {
    Stored { name: key.name, created, modified, value }
}

fn decode<R: Record>(Stored { name, created, modified, value }: Stored<Bytes>) -> Result<Stored<R>, StoreError> {
    match serde_json::from_slice(&value) {
        Ok(value) => Ok(Stored { name, created, modified, value }),
        Err(error) => {
            let key = RecordKey { kind: R::KIND.to_owned(), name };
            Err(StoreError::corrupt(Family::Record.name(), &key.encode(), error))
        }
    }
}
