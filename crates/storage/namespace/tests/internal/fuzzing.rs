//! Fuzz targets for the key and row decoders.

use std::path::Path;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use types::{BLOCK_LENGTH_MAX, Batch, BlockId, Lin, PgId, Revision, SessionId};

use crate::file_audit::{block, summary};
use crate::schema::family::Family;
use crate::schema::keys::{
    ContentKey, EventBlockKey, ExtentKey, Key, KeyRange, MappingKey, OrphanKey, Stream, SummaryKey,
};
use crate::schema::rows::{self, LastConsistencyCheck, OrphanRow, ProgressRow, SearchRow, SearchTable, Stamped};
use crate::schema::tables::{EventBlocks, EventSummaries, Orphans, Searches, Table, TableVisitor, visit_tables};
use crate::storage::database::Rows;
use crate::{Entry, Store, StoreError};

/// Length of the birth revision at the end of a history key.
const BIRTH_LENGTH: usize = 8;

/// Decodes one row, given as family tag, key length, key and value.
pub fn row(bytes: &[u8]) {
    let Some(([tag, key_length], rest)) = bytes.split_first_chunk::<2>() else { return };
    let (key, value) = rest.split_at(usize::from(*key_length).min(rest.len()));
    visit_tables(&mut RawRow { tag: *tag, key, value });
    if Family::from_tag(*tag) == Some(Family::Meta) {
        read_row::<ProgressRow>(value);
        read_row::<LastConsistencyCheck>(value);
    }
    if Family::from_tag(*tag) == Some(Family::AuditClass) {
        read_events(value);
    }
    let _ = rows::revision_and_rest(value);
}

fn read_events(value: &[u8]) {
    if let Some(events) = rows::decode(value).ok().as_ref().and_then(block::unpack) {
        assert_eq!(block::unpack(&block::pack(&events)), Some(events), "events do not round-trip");
    }
}

/// Returns a seed corpus: all rows of a store after applying `batch` one request per entry, plus deferred-work rows
/// that would otherwise take thousands of extents to produce.
pub fn row_examples(dir: &Path, batch: &Batch) -> Result<Vec<Vec<u8>>, StoreError> {
    let store = Store::open(dir)?;
    for (index, request) in (1..).zip(&batch.requests) {
        let batch = Batch { proposed_at: batch.proposed_at, requests: vec![request.clone()] };
        let entry = Entry { index, position: Bytes::from_static(b"here"), membership: None, batch: Some(batch) };
        store.apply(&[entry])?;
    }
    let database = store.database();
    let mut examples = deferred_work_rows();
    examples.extend(sealed_event_rows(&store)?);
    for family in Family::ALL {
        for pair in database.scan(family, KeyRange::all()) {
            let (key, value) = pair?;
            examples.extend(example(family, &key, &value));
        }
    }
    Ok(examples)
}

/// Returns a block of the store's file events and its summary, which would otherwise take 256 events to produce.
fn sealed_event_rows(store: &Store) -> Result<Vec<Vec<u8>>, StoreError> {
    let view = store.view()?;
    let events = view.file_events_after(Revision::default(), usize::MAX)?;
    let stream = Stream::Changes;
    let last = view.revision();
    let packed = block::pack(&events);
    let sealed = [
        example_of::<EventBlocks>(&EventBlockKey { stream, last }, &packed),
        example_of::<EventSummaries>(&SummaryKey { stream, last }, &summary::summarize(&events, &packed)),
    ];
    Ok(sealed.into_iter().flatten().collect())
}

/// Returns sample orphan and search rows.
fn deferred_work_rows() -> Vec<Vec<u8>> {
    let content = ContentKey { lin: Lin(10), since: Revision(14) };
    let block = BlockId { session: SessionId(2), sequence: 1 };
    let orphans = OrphanKey { content, death: Revision(30) };
    let mapping = MappingKey { block, content, start: BLOCK_LENGTH_MAX.into() };
    let from = ExtentKey { content, offset: 4096 }.encode();
    let search =
        SearchRow { pg: PgId(1), block_length: 5000, searched: SearchTable::Head, from, block_born: None, part: None };
    let deferred =
        [example_of::<Orphans>(&orphans, &OrphanRow { from: 4096 }), example_of::<Searches>(&mapping, &search)];
    deferred.into_iter().flatten().collect()
}

fn example_of<T: Table>(key: &T::Key, row: &T::Row) -> Option<Vec<u8>> {
    example(T::FAMILY, &key.encode(), &rows::encode(row))
}

/// Encodes a row as input for [`row`]; `None` if the key is too long.
fn example(family: Family, key: &[u8], value: &[u8]) -> Option<Vec<u8>> {
    let key_length = u8::try_from(key.len()).ok()?;
    Some([&[family.tag(), key_length], key, value].concat())
}

struct RawRow<'a> {
    tag: u8,
    key: &'a [u8],
    value: &'a [u8],
}

impl TableVisitor for RawRow<'_> {
    fn visit<T: Table>(&mut self, family: Family) {
        if family.tag() == self.tag {
            read::<T>(self.key, self.value);
        }
    }
}

fn read<T: Table>(key: &[u8], value: &[u8]) {
    read_key::<T::Key>(key);
    if let Some((key, _)) = key.split_last_chunk::<BIRTH_LENGTH>() {
        read_key::<T::Key>(key);
    }
    read_row::<T::Row>(value);
    read_row::<Stamped<T::Row>>(value);
}

/// Asserts that key encodings are canonical; otherwise one entity could have two rows.
fn read_key<K: Key>(bytes: &[u8]) {
    if let Some(key) = K::decode(bytes) {
        assert_eq!(key.encode(), bytes, "key does not round-trip");
    }
}

fn read_row<R: Serialize + DeserializeOwned>(bytes: &[u8]) {
    let Ok(row) = rows::decode::<R>(bytes) else { return };
    let again = rows::encode(&row);
    let twice = rows::decode::<R>(&again).map(|row| rows::encode(&row));
    assert_eq!(twice.as_ref(), Ok(&again), "row does not round-trip");
}
