//! Writing and uploading runs.

use std::sync::Arc;

use bytes::Bytes;
use parquet::basic::{Compression, ZstdLevel};
use parquet::data_type::{BoolType, ByteArrayType, FixedLenByteArrayType, Int32Type, Int64Type};
use parquet::encryption::encrypt::FileEncryptionProperties;
use parquet::errors::ParquetError;
use parquet::file::properties::{EnabledStatistics, WriterProperties, WriterPropertiesBuilder, WriterVersion};
use parquet::file::writer::{SerializedColumnWriter, SerializedFileWriter};
use parquet::schema::parser::parse_message_type;
use runtime::{Seed, blocking};
use site::Site;
use types::Epoch;

use super::RunReference;
use crate::format::keys::WriterKeys;
use crate::names::{Name, Writer};
use crate::tables::rows::{Column, GROUP_LENGTH_MAX, Row, Table, schema_of};
use crate::{CoalesceContext, RepoError, Result, mirror};

/// A row group is flushed at this many bytes regardless of its row count, because extended attributes can be large.
const GROUP_LENGTH: usize = GROUP_LENGTH_MAX / 4;
/// About twice the largest valid inode. A larger row could produce a row group that readers reject.
const ROW_LENGTH_MAX: usize = GROUP_LENGTH_MAX / 2;

/// Columns with few repeated values. A dictionary would hold all of them, and add an index of 13 bits to each.
const UNIQUE_COLUMNS: [&str; 7] = ["lin", "name", "digest", "member_offset", "atime_ns", "mtime_ns", "ctime_ns"];

type ParquetWriter = SerializedFileWriter<Vec<u8>>;

/// Size limits for runs.
#[derive(Clone, Copy, Debug)]
pub struct RunOptions {
    /// Rows per row group, which is the unit of reading and caching.
    pub rows_per_group: usize,
    /// Size in bytes at which a run is closed and the next one started.
    pub length: usize,
}

impl Default for RunOptions {
    fn default() -> Self {
        Self { rows_per_group: 8 << 10, length: 64 << 20 }
    }
}

/// An encoded run, ready for upload.
pub(crate) struct FinishedRun {
    pub(crate) reference: RunReference,
    pub(crate) bytes: Bytes,
}

impl FinishedRun {
    pub(crate) async fn upload(self, site: &Site) -> Result<RunReference> {
        Box::pin(mirror::put(site, &self.reference.name().to_string(), self.bytes)).await?;
        Ok(self.reference)
    }
}

/// Writes one table's sorted rows as one or more runs. Holds one encoded run and one row group (at most 64 MiB plus one
/// row) in memory.
///
/// `parquet` takes its nonces from the operating system, so runs are the only objects that a fixed seed does not
/// reproduce.
pub(crate) struct RunWriter<'a, R> {
    writer: Writer,
    level: u8,
    keys: &'a WriterKeys,
    seed: &'a Seed,
    options: RunOptions,
    rows: Vec<R>,
    /// Memory footprint of `rows`, in bytes.
    length: usize,
    file: Option<OpenFile>,
}

/// A run that is being written.
struct OpenFile {
    parquet: ParquetWriter,
    reference: RunReference,
}

impl<'a, R: Row> RunWriter<'a, R> {
    /// Creates a writer whose runs are numbered consecutively from `writer.sequence`.
    pub(crate) fn new(writer: Writer, level: u8, keys: &'a WriterKeys, seed: &'a Seed, options: RunOptions) -> Self {
        Self { writer, level, keys, seed, options, rows: Vec::new(), length: 0, file: None }
    }

    /// Adds a row, which must sort after the previous one by key, `from` and `seq`. Returns a run when one is full.
    pub(crate) async fn push(&mut self, row: R) -> Result<Option<FinishedRun>> {
        if self.rows.last().is_some_and(|last| (last.key(), last.version()) >= (row.key(), row.version())) {
            return Err(RepoError::limit(R::TABLE, "rows must be sorted and unique"));
        }
        if row.memory_size() > ROW_LENGTH_MAX {
            return Err(RepoError::limit(R::TABLE, "at most 128 MiB per row"));
        }
        self.length += row.memory_size();
        self.rows.push(row);
        if self.rows.len() < self.options.rows_per_group && self.length < GROUP_LENGTH {
            return Ok(None);
        }
        self.flush().await?;
        let length = self.file.as_ref().map_or(0, |file| file.parquet.bytes_written());
        if length < self.options.length { Ok(None) } else { self.close().await }
    }

    /// Flushes the remaining rows and returns the last run, if any.
    pub(crate) async fn finish(mut self) -> Result<Option<FinishedRun>> {
        if !self.rows.is_empty() {
            self.flush().await?;
        }
        self.close().await
    }

    /// Encodes the buffered rows as a row group, on the blocking pool because it is CPU-heavy.
    async fn flush(&mut self) -> Result<()> {
        let rows = std::mem::take(&mut self.rows);
        self.length = 0;
        let mut file = self.file.take().map_or_else(|| self.open(), Ok)?;
        let name = file.reference.name();
        let written = blocking(move || {
            write_group(&mut file.parquet, R::to_columns(&rows))?;
            rows.iter().for_each(|row| count(&mut file.reference, row));
            Ok::<_, ParquetError>(file)
        });
        self.file = Some(written.await.map_err(|_| encoding_error(name))?);
        Ok(())
    }

    fn open(&self) -> Result<OpenFile> {
        let table = R::TABLE;
        let Self { level, writer, .. } = *self;
        let salt = self.seed.bytes();
        let keys = ([u64::MAX; 3], [0; 3]);
        let epochs = (Epoch(u64::MAX), Epoch(0));
        let reference = RunReference { table, level, writer, size: 0, hash: [0; 32], salt, rows: 0, keys, epochs };
        let key = reference.key(self.keys).expose().to_vec();
        let parquet = open_parquet(table, key, salt).map_err(|_| encoding_error(reference.name()))?;
        Ok(OpenFile { parquet, reference })
    }

    async fn close(&mut self) -> Result<Option<FinishedRun>> {
        let Some(OpenFile { parquet, mut reference }) = self.file.take() else { return Ok(None) };
        self.writer = self.writer.with_sequence(self.writer.sequence + 1);
        let closed = blocking(move || {
            let bytes = parquet.into_inner()?;
            Ok::<_, ParquetError>((*blake3::hash(&bytes).as_bytes(), bytes))
        });
        let (hash, bytes) = closed.await.map_err(|_| encoding_error(reference.name()))?;
        (reference.size, reference.hash) = (bytes.len() as u64, hash);
        Ok(Some(FinishedRun { reference, bytes: bytes.into() }))
    }
}

/// Counts a row and widens the run's bounds to include it.
fn count<R: Row>(run: &mut RunReference, row: &R) {
    let key = row.key_numbers();
    let epoch = Row::from(row);
    run.rows += 1;
    run.keys = (run.keys.0.min(key), run.keys.1.max(key));
    run.epochs = (run.epochs.0.min(epoch), run.epochs.1.max(epoch));
}

fn encoding_error(name: Name) -> RepoError {
    RepoError::limit(name, "Parquet encoding failed")
}

pub(crate) fn open_parquet(table: Table, key: Vec<u8>, salt: [u8; 16]) -> Result<ParquetWriter, ParquetError> {
    let schema = Arc::new(parse_message_type(schema_of(table))?);
    // Storing the salt lets a holder of the metadata key derive the file key without the commit.
    let encryption = FileEncryptionProperties::builder(key).with_footer_key_metadata(salt.to_vec()).build()?;
    let properties = WriterProperties::builder()
        // Version 2 falls back to delta encoding when a dictionary fills up, which our reader rejects.
        .set_writer_version(WriterVersion::PARQUET_1_0)
        .set_compression(Compression::ZSTD(ZstdLevel::try_new(3)?))
        .set_statistics_enabled(EnabledStatistics::Chunk)
        // Whole names, so that a lookup finds its row group however long a prefix they share.
        .set_statistics_truncate_length(Some(types::NAME_LENGTH_MAX))
        .set_offset_index_disabled(true)
        .set_max_row_group_row_count(None)
        .set_created_by("holdfast".into())
        .with_file_encryption_properties(encryption);
    let without_dictionary =
        |builder: WriterPropertiesBuilder, column: &str| builder.set_column_dictionary_enabled(column.into(), false);
    let properties = UNIQUE_COLUMNS.into_iter().fold(properties, without_dictionary).build();
    SerializedFileWriter::new(Vec::new(), schema, Arc::new(properties))
}

pub(crate) fn write_group(parquet: &mut ParquetWriter, columns: Vec<Column>) -> Result<(), ParquetError> {
    let mut group = parquet.next_row_group()?;
    for column in columns {
        let missing = || ParquetError::General("more columns than the schema defines".into());
        let mut writer = group.next_column()?.ok_or_else(missing)?;
        write_column(&mut writer, &column)?;
        writer.close()?;
    }
    group.close().map(drop)
}

fn write_column(writer: &mut SerializedColumnWriter<'_>, column: &Column) -> Result<usize, ParquetError> {
    match column {
        Column::Bool(values) => writer.typed::<BoolType>().write_batch(values, None, None),
        Column::Int32(values) => writer.typed::<Int32Type>().write_batch(values, None, None),
        Column::Int64(values) => writer.typed::<Int64Type>().write_batch(values, None, None),
        Column::Bytes(values) => writer.typed::<ByteArrayType>().write_batch(values, None, None),
        Column::Fixed(values) => writer.typed::<FixedLenByteArrayType>().write_batch(values, None, None),
    }
}

/// The level of runs that hold rows of several backups.
const MERGED_LEVEL: u8 = 1;

/// Uploads sorted rows as runs with consecutive key ranges.
pub struct TableWriter<'a, R> {
    site: &'a Site,
    writer: RunWriter<'a, R>,
    runs: Vec<RunReference>,
}

impl<'a, R: Row> TableWriter<'a, R> {
    /// Creates a writer whose runs are numbered from `writer.sequence`.
    pub fn new(context: &CoalesceContext<'a>, writer: Writer, options: RunOptions) -> Self {
        let writer = RunWriter::new(writer, MERGED_LEVEL, context.keys, context.seed, options);
        Self { site: context.site, writer, runs: Vec::new() }
    }

    /// Adds a row, which must not sort before the previous one.
    pub async fn push(&mut self, row: R) -> Result<()> {
        if let Some(run) = self.writer.push(row).await? {
            self.runs.push(run.upload(self.site).await?);
        }
        Ok(())
    }

    /// Uploads the last run, and returns all.
    pub async fn finish(mut self) -> Result<Vec<RunReference>> {
        if let Some(run) = self.writer.finish().await? {
            self.runs.push(run.upload(self.site).await?);
        }
        Ok(self.runs)
    }
}
