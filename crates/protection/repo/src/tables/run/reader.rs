//! Reading a run, a row group at a time.

use std::any::Any;
use std::collections::BTreeSet;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use parquet::column::reader::{ColumnReader, ColumnReaderImpl, get_column_reader};
use parquet::data_type::DataType;
use parquet::errors::ParquetError;
use parquet::file::metadata::{
    ColumnChunkMetaData, ParquetMetaData, ParquetMetaDataOptions, ParquetMetaDataReader, RowGroupMetaData,
};
use parquet::file::reader::SerializedPageReader;
use parquet::file::statistics::Statistics;
use parquet::schema::parser::parse_message_type;
use parquet::schema::types::SchemaDescriptor;
use runtime::blocking;
use site::Site;

use super::RunReference;
use super::decrypt::{END_LENGTH, Modules, footer_length};
use super::pages::BoundedPages;
use super::thrift::{skip_metadata, take_page};
use crate::error::verify_hash;
use crate::mirror::{self, DamageLog};
use crate::repository::Shared;
use crate::requests::slice_of_tail;
use crate::tables::rows::{Column, GROUP_LENGTH_MAX, KeyedDigest, Row, Table, schema_of};
use crate::{Decoded, RepoError, Result};

/// Runs up to this many bytes are read in one request, which is faster than a second round trip.
const SINGLE_READ_LENGTH_MAX: u64 = 2 << 20;
/// Bytes first read from the end of a larger run; enough for most footers.
const TAIL_LENGTH: u64 = 64 << 10;
/// Bytes that a scan requests at once, so that small row groups do not cost a round trip each.
const READ_AHEAD_LENGTH: u64 = 2 << 20;
/// Maximum rows per row group, which bounds a reader's allocations.
const GROUP_ROWS_MAX: usize = 1 << 20;
/// The position of the column `name` in the table `entries`.
const NAME_COLUMN: usize = 2;

const MALFORMED: &str = "malformed column";
pub(crate) const TOO_LARGE: &str = "row group is larger than the format allows";

/// An open run: its Parquet metadata and decryptor.
pub(crate) struct RunReader {
    site: Site,
    pub(super) reference: RunReference,
    name: String,
    metadata: ParquetMetaData,
    /// The bounds of each row group's leading columns, which every lookup scans.
    bounds: Vec<[Option<(u64, u64)>; 3]>,
    modules: Modules,
    /// The verified contents of a small run; empty for a large one.
    contents: Bytes,
    /// The last range read from a large run: the copy, the end offset and the bytes.
    window: Mutex<(String, u64, Bytes)>,
    log: DamageLog,
}

/// Converts the columns of a row group, given its number of rows. Returns `None` if a value is invalid.
pub(crate) type Convert<T = AnyRows> = fn(&[Column], usize) -> Option<T>;

/// A `Vec` of the rows of any table. Its type is hidden, so that reading is compiled once for all tables.
pub(crate) struct AnyRows(Box<dyn Any + Send>);

impl AnyRows {
    fn from_columns<R: Row>(columns: &[Column], rows: usize) -> Option<Self> {
        Some(Self(Box::new(R::from_columns(columns, rows)?)))
    }
}

impl RunReader {
    /// Opens a run, usually with one request. This and every later read falls back to the mirror copy.
    pub(crate) async fn open(site: &Site, reference: &RunReference, shared: &Shared) -> Result<Self> {
        let open = |copy| Self::open_copy(site, copy, reference, shared);
        mirror::read_either(site, &reference.name().to_string(), &shared.damage, open).await
    }

    #[runtime::boxed]
    async fn open_copy(site: &Site, copy: String, reference: &RunReference, shared: &Shared) -> Result<Self> {
        let name = reference.name().to_string();
        let size = reference.size;
        let missing = |error| RepoError::missing(error, "a commit");
        let start = if size <= SINGLE_READ_LENGTH_MAX { 0 } else { size - TAIL_LENGTH };
        let mut tail = site.get_range(&copy, start..size).await.map_err(missing)?;
        let mut contents = Bytes::new();
        if start == 0 {
            verify_hash(&name, &tail, reference.hash)?;
            contents = tail.clone();
        }
        let length = footer_length(&tail).ok_or_else(|| RepoError::damaged(&name, "Parquet magic not found"))?;
        let needed = (length as u64).saturating_add(END_LENGTH as u64);
        if needed > size {
            return Err(RepoError::damaged(name, "footer length exceeds the file size"));
        }
        if needed > tail.len() as u64 {
            tail = site.get_range(&copy, size - needed..size).await.map_err(missing)?;
        }
        let footer = tail.len().checked_sub(length + END_LENGTH).and_then(|start| tail.get(start..start + length));
        let opened = Modules::open_footer(&reference.key(&shared.keys), footer.unwrap_or_default());
        let (modules, metadata) = opened.map_err(|reason| RepoError::damaged(&name, reason))?;
        let metadata = decode_metadata(reference.table, &metadata);
        let metadata = metadata.map_err(|_| RepoError::damaged(&name, "malformed Parquet metadata"))?;
        if u64::try_from(metadata.file_metadata().num_rows()) != Ok(reference.rows) {
            return Err(RepoError::damaged(name, "row count does not match the commit"));
        }
        let window = Mutex::default();
        let log = shared.damage.clone();
        let leading = |group: &RowGroupMetaData| [0, 1, 2].map(|column| group.columns().get(column).and_then(bounds));
        let bounds = metadata.row_groups().iter().map(leading).collect();
        Ok(Self { site: site.clone(), reference: *reference, name, metadata, bounds, modules, contents, window, log })
    }

    /// Returns the number of row groups.
    pub(crate) fn groups(&self) -> usize {
        self.metadata.num_row_groups()
    }

    /// Returns whether a row group's statistics allow it to contain the key prefix.
    pub(crate) fn may_contain(&self, group: usize, key: &[u64]) -> bool {
        let allows = |(bounds, number): (&Option<(u64, u64)>, &u64)| {
            bounds.is_none_or(|(min, max)| (min..=max).contains(number))
        };
        // Per-column bounds are conservative: keys (1, 9) and (3, 2) yield 1..=3 and 2..=9.
        self.bounds.get(group).is_some_and(|bounds| bounds.iter().zip(key).all(allows))
    }

    /// Returns whether the statistics of a row group of `entries` allow it to contain `name` or a later one.
    pub(crate) fn may_reach(&self, group: usize, name: &[u8]) -> bool {
        let names = self.metadata.row_groups().get(group).and_then(|group| group.columns().get(NAME_COLUMN));
        let last = names.and_then(ColumnChunkMetaData::statistics).and_then(Statistics::max_bytes_opt);
        last.is_none_or(|last| last >= name)
    }

    /// Returns whether the statistics of a row group of `blocks` allow it to contain one of `digests`.
    pub(crate) fn may_list(&self, group: usize, digests: &BTreeSet<KeyedDigest>) -> bool {
        let column = self.metadata.row_groups().get(group).and_then(|group| group.columns().first());
        let statistics = column.and_then(ColumnChunkMetaData::statistics);
        let digest = |bytes: Option<&[u8]>| bytes?.try_into().ok().map(KeyedDigest);
        let first = digest(statistics.and_then(Statistics::min_bytes_opt));
        let last = digest(statistics.and_then(Statistics::max_bytes_opt));
        first.zip(last).is_none_or(|(first, last)| digests.range(first..).next().is_some_and(|next| *next <= last))
    }

    /// Reads and decodes a row group. The request may extend to the end of group `last`.
    pub(crate) async fn group<R: Row>(self: Arc<Self>, group: usize, last: usize) -> Result<Vec<R>> {
        if R::TABLE != self.reference.table {
            return Err(RepoError::damaged(&self.name, "run belongs to another table"));
        }
        let AnyRows(rows) = self.rows(group, last, AnyRows::from_columns::<R>).await?;
        Ok(*rows.downcast::<Vec<R>>().expect("the columns were converted to this type"))
    }

    /// Reads the rows at a range of positions.
    pub(crate) async fn rows_at<R: Row>(self: Arc<Self>, positions: Range<u64>) -> Result<Vec<R>> {
        let mut found = Vec::new();
        let mut first = 0_u64;
        for (group, metadata) in self.metadata.row_groups().iter().enumerate() {
            let end = first.saturating_add(metadata.num_rows().unsigned_abs());
            if first < positions.end && positions.start < end {
                let rows = Arc::clone(&self).group::<R>(group, group).await?;
                found.extend((first..end).zip(rows).filter(|(at, _)| positions.contains(at)).map(|(_, row)| row));
            }
            first = end;
        }
        Ok(found)
    }

    async fn rows(self: Arc<Self>, group: usize, last: usize, convert: Convert) -> Result<AnyRows> {
        let read = |copy| Arc::clone(&self).read_copy(copy, group, last, convert);
        mirror::read_either(&self.site, &self.name, &self.log, read).await
    }

    #[runtime::boxed]
    async fn read_copy(self: Arc<Self>, copy: String, group: usize, last: usize, convert: Convert) -> Result<AnyRows> {
        let damaged = |reason| RepoError::damaged(&self.name, reason);
        let metadata = self.metadata.row_groups().get(group).ok_or_else(|| damaged("row group is missing"))?;
        let range = range_of(metadata).ok_or_else(|| damaged("row group is out of bounds"))?;
        let bytes = match slice_of_tail(&self.contents, self.reference.size, &range) {
            Some(bytes) => bytes,
            None => self.fetch(copy, &range, last).await?,
        };
        let reader = Arc::clone(&self);
        blocking(move || reader.decode(group, range.start, &bytes, convert)).await.map_err(damaged)
    }

    /// Returns bytes that start with `range`.
    async fn fetch(&self, copy: String, range: &Range<u64>, last: usize) -> Result<Bytes> {
        let (cached, end, bytes) = self.window.lock().clone();
        if let Some(bytes) = slice_of_tail(&bytes, end, range).filter(|_| cached == copy) {
            return Ok(bytes);
        }
        let wanted = self.metadata.row_groups().get(last).and_then(range_of).map_or(0, |last| last.end);
        let end = wanted.min(range.start.saturating_add(READ_AHEAD_LENGTH)).max(range.end);
        let bytes = self.site.get_range(&copy, range.start..end).await;
        let bytes = bytes.map_err(|error| RepoError::missing(error, "a commit"))?;
        *self.window.lock() = if end > range.end { (copy, end, bytes.clone()) } else { Default::default() };
        Ok(bytes)
    }

    fn decode(&self, group: usize, start: u64, bytes: &Bytes, convert: Convert) -> Decoded<AnyRows> {
        let metadata = self.metadata.row_groups().get(group).ok_or("row group is missing")?;
        decode_group(metadata, convert, |index, chunk| {
            let sealed = chunk_range(chunk).and_then(|range| slice_of_tail(bytes, start + bytes.len() as u64, &range));
            let sealed = sealed.ok_or("column extends beyond its row group")?;
            let has_dictionary = chunk.dictionary_page_offset().is_some();
            self.modules.open_chunk(group, index, has_dictionary, &sealed).map(Bytes::from)
        })
    }
}

/// Decodes a row group. `open_chunk` returns the decrypted pages of a column.
pub(crate) fn decode_group<T>(
    metadata: &RowGroupMetaData,
    convert: Convert<T>,
    open_chunk: impl Fn(usize, &ColumnChunkMetaData) -> Decoded<Bytes>,
) -> Decoded<T> {
    let rows = usize::try_from(metadata.num_rows()).ok().filter(|rows| *rows <= GROUP_ROWS_MAX);
    let rows = rows.ok_or(TOO_LARGE)?;
    let mut columns = Vec::new();
    let mut budget = GROUP_LENGTH_MAX;
    for (index, chunk) in metadata.columns().iter().enumerate() {
        let plain = open_chunk(index, chunk)?;
        let mut pages = plain.as_ref();
        while !pages.is_empty() {
            let (length, rest) = take_page(pages).ok_or(MALFORMED)?;
            (budget, pages) = (budget.checked_sub(length).ok_or(TOO_LARGE)?, rest);
        }
        columns.push(catch_panic(|| read_column(chunk, plain, rows)).map_err(|_| MALFORMED)?);
    }
    // Dictionary values are copied for every row that uses them.
    if columns.iter().map(Column::variable_length).sum::<usize>() > GROUP_LENGTH_MAX {
        return Err(TOO_LARGE);
    }
    convert(&columns, rows).ok_or("columns do not match the table schema")
}

/// Decodes a run's metadata, substituting the table's known schema. `parquet` would allocate for however many columns
/// the file declares.
pub(crate) fn decode_metadata(table: Table, metadata: &[u8]) -> Result<ParquetMetaData, ParquetError> {
    skip_metadata(metadata).ok_or_else(|| ParquetError::General("malformed metadata".into()))?;
    catch_panic(|| {
        let schema = SchemaDescriptor::new(Arc::new(parse_message_type(schema_of(table))?));
        let options = ParquetMetaDataOptions::new().with_schema(Arc::new(schema));
        ParquetMetaDataReader::decode_metadata_with_options(metadata, Some(&options))
    })
}

/// Runs a `parquet` decoder and converts a panic into an error. It panics on some invalid input, such as a page that
/// references a missing dictionary. Partial results are discarded.
fn catch_panic<T>(decode: impl FnOnce() -> Result<T, ParquetError>) -> Result<T, ParquetError> {
    let panicked = |_| Err(ParquetError::General("decoder panicked".into()));
    catch_unwind(AssertUnwindSafe(decode)).unwrap_or_else(panicked)
}

/// Returns the minimum and maximum of a `u64` column, if it has statistics.
pub(crate) fn bounds(chunk: &ColumnChunkMetaData) -> Option<(u64, u64)> {
    let Statistics::Int64(numbers) = chunk.statistics()? else { return None };
    Some((numbers.min_opt()?.cast_unsigned(), numbers.max_opt()?.cast_unsigned()))
}

/// Returns a chunk's byte range in the file. `ColumnChunkMetaData::byte_range` would panic on negative values.
pub(crate) fn chunk_range(chunk: &ColumnChunkMetaData) -> Option<Range<u64>> {
    let first = chunk.dictionary_page_offset().unwrap_or(i64::MAX).min(chunk.data_page_offset());
    let start = u64::try_from(first).ok()?;
    Some(start..start.checked_add(u64::try_from(chunk.compressed_size()).ok()?)?)
}

pub(crate) fn range_of(group: &RowGroupMetaData) -> Option<Range<u64>> {
    let ranges: Vec<_> = group.columns().iter().map(chunk_range).collect::<Option<_>>()?;
    Some(ranges.iter().map(|range| range.start).min()?..ranges.iter().map(|range| range.end).max()?)
}

/// Decodes a decrypted chunk, adjusting its metadata to the plaintext's offsets and size.
fn read_column(chunk: &ColumnChunkMetaData, plain: Bytes, rows: usize) -> Result<Column, ParquetError> {
    let length = i64::try_from(plain.len()).map_err(|_| ParquetError::General("column chunk is too large".into()))?;
    let has_dictionary = chunk.dictionary_page_offset().is_some();
    let builder = chunk.clone().into_builder().set_total_compressed_size(length).set_data_page_offset(0);
    let adjusted = builder.set_dictionary_page_offset(has_dictionary.then_some(0)).build()?;
    let pages = BoundedPages { pages: SerializedPageReader::new(Arc::new(plain), &adjusted, rows, None)?, rows };
    match get_column_reader(chunk.column_descr_ptr(), Box::new(pages)) {
        ColumnReader::BoolColumnReader(reader) => values(reader, rows).map(Column::Bool),
        ColumnReader::Int32ColumnReader(reader) => values(reader, rows).map(Column::Int32),
        ColumnReader::Int64ColumnReader(reader) => values(reader, rows).map(Column::Int64),
        ColumnReader::ByteArrayColumnReader(reader) => values(reader, rows).map(Column::Bytes),
        ColumnReader::FixedLenByteArrayColumnReader(reader) => values(reader, rows).map(Column::Fixed),
        _ => Err(ParquetError::General("unsupported column type".into())),
    }
}

fn values<T: DataType>(mut reader: ColumnReaderImpl<T>, rows: usize) -> Result<Vec<T::T>, ParquetError> {
    let mut values = Vec::with_capacity(rows);
    while values.len() < rows {
        let (records, ..) = reader.read_records(rows - values.len(), None, None, &mut values)?;
        if records == 0 {
            return Err(ParquetError::EOF("column has fewer values than its row group has rows".into()));
        }
    }
    Ok(values)
}
