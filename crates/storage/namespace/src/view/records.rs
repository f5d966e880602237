//! Queries for replicated records.

use bytes::Bytes;
use types::{Record, Stored};

use super::View;
use crate::error::{Result, StoreError};
use crate::schema::family::Family;
use crate::schema::keys::{Key as _, RecordKey};
use crate::schema::rows::RecordRow;
use crate::schema::tables::Records;
use crate::storage::Read as _;

/// A list with this many records is read each time, which bounds the cache.
const CACHED_LIST_MAX: usize = 16;

/// Records are always read at the head.
impl View {
    /// Returns a record, if it exists.
    pub fn record<R: Record>(&self, name: &str) -> Result<Option<Stored<R>>> {
        let key = RecordKey::of::<R>(name);
        self.rows.row::<Records>(&key)?.map(|row| decode(stored(key, row))).transpose()
    }

    /// Like [`Self::record`], for one that most requests read. It is decoded only once until any record changes.
    pub fn cached_record<R: Record + Clone + Send + 'static>(&self, name: &str) -> Result<Option<Stored<R>>> {
        self.rows.records.get(name, || self.record::<R>(name))
    }

    /// Returns all records of a kind, sorted by name.
    pub fn records<R: Record>(&self) -> Result<Vec<Stored<R>>> {
        self.records_with_prefix("")
    }

    /// Returns the records of a kind whose names start with `prefix`, sorted by name.
    pub fn records_with_prefix<R: Record>(&self, prefix: &str) -> Result<Vec<Stored<R>>> {
        self.documents(R::KIND, prefix)?.into_iter().map(decode).collect()
    }

    fn documents(&self, kind: &str, prefix: &str) -> Result<Vec<Stored<Bytes>>> {
        let read = |limit: usize| -> Result<Vec<_>> {
            let rows = self.rows.rows::<Records>(RecordKey::range(kind, prefix)).take(limit);
            rows.map(|row| row.map(|(key, row)| stored(key, row))).collect()
        };
        let first = self.rows.records.get(&format!("{kind}\0{prefix}"), || read(CACHED_LIST_MAX))?;
        if first.len() < CACHED_LIST_MAX { Ok(first) } else { read(usize::MAX) }
    }

    /// Returns up to `limit` records of a kind whose names follow `after`, sorted by name.
    pub fn records_after<R: Record>(&self, after: &str, limit: usize) -> Result<Vec<Stored<R>>> {
        self.raw_records(R::KIND, after).take(limit).map(|record| decode(record?)).collect()
    }

    /// Returns the JSON documents of the records of a kind whose names follow `after`, sorted by name.
    pub fn raw_records(&self, kind: &str, after: &str) -> impl Iterator<Item = Result<Stored<Bytes>>> {
        let after = RecordKey { kind: kind.to_owned(), name: after.to_owned() };
        let rows = self.rows.rows::<Records>(RecordKey::range(kind, "").after(&after));
        rows.map(|row| row.map(|(key, row)| stored(key, row)))
    }
}

fn stored(key: RecordKey, RecordRow { created, modified, value }: RecordRow) -> Stored<Bytes> {
    Stored { name: key.name, created, modified, value }
}

fn decode<R: Record>(Stored { name, created, modified, value }: Stored<Bytes>) -> Result<Stored<R>> {
    match serde_json::from_slice(&value) {
        Ok(value) => Ok(Stored { name, created, modified, value }),
        Err(error) => Err(StoreError::corrupt(Family::Record.name(), &RecordKey::of::<R>(name).encode(), error)),
    }
}
