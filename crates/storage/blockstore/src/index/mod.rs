//! The block index: a RocksDB database that maps block IDs to record locations.
//!
//! It has one column family and no WAL; the segments are its log. After a crash it is therefore a consistent earlier
//! state, and its [`LogPosition`] tells recovery where to resume replay. Only the writer thread modifies it.
//!
//! After some I/O errors RocksDB rejects writes until it is reopened. [`Index::replace`] does that online, and readers
//! block until the new instance has caught up.
//!
//! | key | value |
//! | --- | --- |
//! | `b`, block ID | [`Row`] |
//! | `p`, placement group, block ID | empty: live blocks by placement group |
//! | `q`, block ID | empty: quarantined blocks |
//! | `s`, segment number | [`SegmentUse`] |
//! | `g`, block ID, segment number | empty: the segment has a dead record of the block |
//! | `t`, block ID | segment of the tombstone that shadows those dead records |
//! | `m`, `covered` | [`LogPosition`] up to which records are indexed |
//! | `m`, `reconciled` | [`Reconciled`] |
//! | `m`, `compared` | time of the last completed reconciliation |

mod changes;
mod digests;
mod entries;
mod keys;
mod reconciliation;
pub(crate) mod row;

use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use parking_lot::{Mutex, RwLock};
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DB, DBCompressionType, InfoLogger, IterateBounds, IteratorMode,
    LogLevel, ReadOptions, WriteBatch,
};
use runtime::Files;
use tracing::debug;
use types::{BlockId, PgId};

pub(crate) use self::changes::Changes;
pub(crate) use self::digests::{DigestEntry, DigestIndex};
use self::entries::successor;
pub use self::reconciliation::ReconcileEvent;
pub(crate) use self::row::{LogPosition, Reconciled, Row, RowState, SegmentUse, VERSION as ROW_VERSION};
use crate::fault::FaultLatch;
use crate::format::segment::SegmentNumber;
use crate::{BlockStoreError, Result};

const OPEN_FILES_MAX: i32 = 128;
const WRITE_BUFFER_BYTES: usize = 16 << 20;
/// Evicts the blocks of deleted tables, which would otherwise fill the cache however small the index is. RocksDB gives up on a table
/// once a hit is less likely than 0.1 %.
const EVICT_DELETED_TABLES: &str = "uncache_aggressiveness=690";
/// The size at which RocksDB rewrites the MANIFEST, unless it is less than six times its live contents. The default of 1 GiB
/// would be replayed at each start. A quiet volume reaches this size within a month.
const MANIFEST_BYTES: usize = 4 << 10;
/// About 1% false positives.
const BLOOM_BITS_PER_KEY: f64 = 10.0;

type KeyValue = (Box<[u8]>, Box<[u8]>);

/// About 2 MiB, for 16 GiB of blocks.
const RECENT_ROWS_MAX: usize = 16_384;

#[derive(Debug)]
pub(crate) struct Index {
    /// `None` after a failed [`Index::replace`].
    db: RwLock<Option<DB>>,
    path: PathBuf,
    damage: FaultLatch,
    recent: Mutex<RecentRows>,
}

/// The rows of recent reads. A lookup in RocksDB takes as long as reading a page from a fast disk.
#[derive(Debug, Default)]
struct RecentRows {
    rows: HashMap<BlockId, Row>,
    /// Counts invalidations, so that a lookup which overlapped one is not cached.
    generation: u64,
}

impl Index {
    /// Opens the index, creating an empty one if necessary.
    pub(crate) fn open(path: &Path, cache: &Cache) -> Result<Self> {
        let db = DB::open(&options(path, cache), path).map_err(|source| index_error(path, "open", source))?;
        let db = RwLock::new(Some(db));
        Ok(Self { db, path: path.to_owned(), damage: FaultLatch::default(), recent: Mutex::default() })
    }

    /// Deletes the index and returns an empty one.
    pub(crate) fn reset(self, files: &Files, cache: &Cache) -> Result<Self> {
        let path = self.path.clone();
        drop(self);
        files.remove_dir_all(&path)?;
        Self::open(&path, cache)
    }

    /// Fails if RocksDB has reported corruption since the index was opened. Tables are read lazily, so that can happen
    /// at any time.
    pub(crate) fn check(&self) -> Result<()> {
        self.damage.check(|reason| BlockStoreError::IndexDamaged { path: self.path.clone(), reason })
    }

    /// Closes the database and replaces it with the one that `open` returns, blocking all other access meanwhile. On
    /// failure the index stays closed until the next attempt.
    pub(crate) fn replace<T>(&self, open: impl FnOnce() -> Result<(Self, T)>) -> Result<T> {
        let mut db = self.db.write();
        *db = None;
        self.invalidate(HashMap::clear);
        let (new, found) = open()?;
        *db = new.db.into_inner();
        self.damage.clear();
        Ok(found)
    }

    pub(crate) fn row(&self, id: BlockId) -> Result<Option<Row>> {
        self.parsed(&keys::block(id), Row::parse)
    }

    /// Like [`Index::row`], for a block that is likely to be read again.
    pub(crate) fn cached_row(&self, id: BlockId) -> Result<Option<Row>> {
        let generation = {
            let recent = self.recent.lock();
            if let Some(row) = recent.rows.get(&id) {
                return Ok(Some(*row));
            }
            recent.generation
        };
        let row = self.row(id)?;
        let mut recent = self.recent.lock();
        if recent.rows.len() >= RECENT_ROWS_MAX {
            recent.rows.clear();
        }
        if recent.generation == generation {
            recent.rows.extend(row.map(|row| (id, row)));
        }
        Ok(row)
    }

    /// Returns a row that [`Index::cached_row`] has cached. Does not block.
    pub(crate) fn recent_row(&self, id: BlockId) -> Option<Row> {
        self.recent.lock().rows.get(&id).copied()
    }

    /// Removes cached rows after the database has changed.
    fn invalidate(&self, remove: impl FnOnce(&mut HashMap<BlockId, Row>)) {
        let mut recent = self.recent.lock();
        recent.generation += 1;
        remove(&mut recent.rows);
    }

    /// Returns whether the index was written in a different format version.
    pub(crate) fn has_other_version(&self) -> Result<bool> {
        Ok(self.get(keys::COVERED)?.is_some_and(|bytes| !row::has_version(&bytes)))
    }

    /// Returns the log position up to which records are indexed.
    pub(crate) fn covered(&self) -> Result<Option<LogPosition>> {
        self.parsed(keys::COVERED, LogPosition::parse)
    }

    pub(crate) fn reconciled(&self) -> Result<Reconciled> {
        Ok(self.parsed(keys::RECONCILED, Reconciled::parse)?.unwrap_or(Reconciled::No))
    }

    /// Returns the Unix time of the last completed reconciliation, in seconds.
    pub(crate) fn reconciled_seconds(&self) -> Result<Option<i64>> {
        self.parsed(keys::RECONCILED_AT, row::parse_timestamp)
    }

    pub(crate) fn segment_use(&self, number: SegmentNumber) -> Result<SegmentUse> {
        Ok(self.parsed(&keys::segment(number), SegmentUse::parse)?.unwrap_or_default())
    }

    /// Returns the number of segments and their combined usage.
    pub(crate) fn total_use(&self) -> Result<(u64, SegmentUse)> {
        let mut total = (0, SegmentUse::default());
        for entry in self.segments_after(None) {
            total = (total.0 + 1, total.1.plus(entry?.1));
        }
        Ok(total)
    }

    /// Returns the usage of each segment after `after`, in order.
    pub(crate) fn segments_after(
        &self,
        after: Option<SegmentNumber>,
    ) -> impl Iterator<Item = Result<(SegmentNumber, SegmentUse)>> {
        let begin = after.map_or_else(|| keys::SEGMENTS.to_vec(), |number| successor(&keys::segment(number)));
        self.entries(begin, keys::SEGMENTS, usize::MAX).map(|entry| {
            let (key, value) = entry?;
            keys::segment_of(&key).zip(SegmentUse::parse(&value)).ok_or_else(|| self.malformed_row())
        })
    }

    /// Returns the segment of a removed block's tombstone, if it still shadows dead records.
    pub(crate) fn tombstone(&self, id: BlockId) -> Result<Option<SegmentNumber>> {
        self.parsed(&keys::tombstone(id), row::parse_tombstone)
    }

    /// Returns the segments that contain dead records of a block.
    pub(crate) fn dead_records(&self, id: BlockId) -> Result<Vec<SegmentNumber>> {
        let prefix = keys::dead_records(id);
        let entries = self.entries(prefix.clone(), &prefix, usize::MAX);
        entries.map(|entry| keys::segment_of(&entry?.0).ok_or_else(|| self.malformed_row())).collect()
    }

    /// Returns all live and quarantined blocks, in order.
    pub(crate) fn blocks(&self) -> impl Iterator<Item = Result<(BlockId, Row)>> {
        self.entries(keys::BLOCKS.to_vec(), keys::BLOCKS, usize::MAX).map(|entry| {
            let (key, value) = entry?;
            keys::block_of(&key).zip(Row::parse(&value)).ok_or_else(|| self.malformed_row())
        })
    }

    /// Returns the blocks whose records in a segment end past `offset`. Scans all blocks.
    pub(crate) fn blocks_past(&self, number: SegmentNumber, offset: u64) -> Result<Vec<BlockId>> {
        self.ids_where(keys::BLOCKS, |value| Row::parse(value).map(|row| row.extends_past(number, offset)))
    }

    /// Returns the blocks whose tombstones are in a segment. Scans all tombstones.
    pub(crate) fn tombstones_in(&self, number: SegmentNumber) -> Result<Vec<BlockId>> {
        self.ids_where(keys::TOMBSTONES, |value| row::parse_tombstone(value).map(|segment| segment == number))
    }

    /// Lists the live blocks of a placement group after `after`, in order.
    pub(crate) fn ids(&self, pg: PgId, after: Option<BlockId>, limit: usize) -> Result<Vec<BlockId>> {
        let begin = after.map_or_else(|| keys::group(pg).to_vec(), |id| successor(&keys::in_group(pg, id)));
        self.ids_in(begin, &keys::group(pg), limit)
    }

    /// Lists the live and quarantined blocks in `range` after `after`, in order.
    pub(crate) fn ids_within(
        &self,
        range: &RangeInclusive<BlockId>,
        after: Option<BlockId>,
        limit: usize,
    ) -> Result<Vec<BlockId>> {
        let begin = after.map_or_else(|| keys::block(*range.start()), |id| successor(&keys::block(id)));
        let page = self.page(&begin, begin.clone()..successor(&keys::block(*range.end())), limit)?;
        page.iter().map(|(key, _)| keys::block_of(key).ok_or_else(|| self.malformed_row())).collect()
    }

    /// Lists quarantined blocks after `after`, in order.
    pub(crate) fn quarantined(&self, after: Option<BlockId>, limit: usize) -> Result<Vec<BlockId>> {
        let begin = after.map_or_else(|| keys::QUARANTINED.to_vec(), |id| successor(&keys::quarantined(id)));
        self.ids_in(begin, keys::QUARANTINED, limit)
    }

    /// Starts an atomic update.
    pub(crate) fn changes(&self) -> Changes<'_> {
        Changes::new(self)
    }

    /// Drops the dead records that blocks `ids` have in a retired segment.
    pub(crate) fn drop_dead_records(&self, number: SegmentNumber, ids: &[BlockId]) -> Result<()> {
        let mut changes = self.changes();
        ids.iter().try_for_each(|id| changes.drop_dead_record(*id, number))?;
        changes.commit()
    }

    /// Drops a retired segment's usage counters.
    pub(crate) fn forget_segment(&self, number: SegmentNumber) -> Result<()> {
        self.set(&keys::segment(number), None)
    }

    /// Flushes the memtable and waits for completion.
    pub(crate) fn flush(&self) -> Result<()> {
        self.with_db("flush", DB::flush)
    }

    /// Starts a background flush.
    pub(crate) fn begin_flush(&self) -> Result<()> {
        let mut options = rocksdb::FlushOptions::default();
        options.set_wait(false);
        self.with_db("flush", |db| db.flush_opt(&options))
    }

    fn set(&self, key: &[u8], value: Option<Vec<u8>>) -> Result<()> {
        let mut batch = WriteBatch::default();
        match value {
            Some(value) => batch.put(key, value),
            None => batch.delete(key),
        }
        self.write(batch)
    }

    fn write(&self, batch: WriteBatch) -> Result<()> {
        self.with_db("write", |db| db.write_without_wal(batch))
    }

    fn parsed<T>(&self, key: &[u8], parse: fn(&[u8]) -> Option<T>) -> Result<Option<T>> {
        self.get(key)?.map(|bytes| parse(&bytes).ok_or_else(|| self.malformed_row())).transpose()
    }

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.with_db("read", |db| db.get(key))
    }

    fn with_db<T>(&self, operation: &'static str, work: impl FnOnce(&DB) -> Result<T, rocksdb::Error>) -> Result<T> {
        let db = self.db.read();
        let db = db.as_ref().ok_or_else(|| BlockStoreError::IndexClosed { path: self.path.clone() })?;
        let result = work(db).map_err(|source| index_error(&self.path, operation, source));
        if let Err(BlockStoreError::IndexDamaged { reason, .. }) = &result {
            self.damage.set(reason);
        }
        result
    }

    fn ids_in(&self, begin: Vec<u8>, prefix: &[u8], limit: usize) -> Result<Vec<BlockId>> {
        let entries = self.entries(begin, prefix, limit);
        entries.map(|entry| keys::block_of(&entry?.0).ok_or_else(|| self.malformed_row())).collect()
    }

    fn ids_where(&self, prefix: &[u8], is_wanted: impl Fn(&[u8]) -> Option<bool>) -> Result<Vec<BlockId>> {
        let mut ids = Vec::new();
        for entry in self.entries(prefix.to_vec(), prefix, usize::MAX) {
            let (key, value) = entry?;
            if is_wanted(&value).ok_or_else(|| self.malformed_row())? {
                ids.push(keys::block_of(&key).ok_or_else(|| self.malformed_row())?);
            }
        }
        Ok(ids)
    }

    fn page(&self, begin: &[u8], bounds: impl IterateBounds, limit: usize) -> Result<Vec<KeyValue>> {
        let mut options = ReadOptions::default();
        options.set_iterate_range(bounds);
        let from = IteratorMode::From(begin, rocksdb::Direction::Forward);
        self.with_db("list", |db| db.iterator_opt(from, options).take(limit).collect())
    }

    fn malformed_row(&self) -> BlockStoreError {
        BlockStoreError::IndexRow { path: self.path.clone() }
    }
}

fn options(path: &Path, cache: &Cache) -> rocksdb::Options {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_bloom_filter(BLOOM_BITS_PER_KEY, false);
    // Whole indexes and filters would stay in memory, and grow with the data. Their partitions are cached like other
    // blocks, except for what every lookup needs.
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_partition_filters(true);
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_top_level_index_and_filter(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    let mut options = rocksdb::Options::default();
    options.create_if_missing(true);
    options.set_block_based_table_factory(&table);
    options.set_compression_type(DBCompressionType::Lz4);
    options.set_max_manifest_file_size(MANIFEST_BYTES);
    options.set_max_open_files(OPEN_FILES_MAX);
    options.set_write_buffer_size(WRITE_BUFFER_BYTES);
    let mut options =
        options.get_options_from_string(EVICT_DELETED_TABLES).expect("the pinned RocksDB has this option");
    // This comes last, because the copy above would not keep the callback alive.
    options.set_info_logger(logger(path));
    options
}

/// Passes RocksDB's messages to our log. Its own log file either grows without bound, or is rotated, and RocksDB 11.8 dereferences a
/// null pointer after it has failed to create the next one, as on a failed disk.
fn logger(dir: &Path) -> InfoLogger {
    let dir = dir.to_owned();
    InfoLogger::new_callback_logger(LogLevel::Info, move |level, text| {
        debug!(target: "rocksdb", ?level, dir = %dir.display(), "{}", text.trim_end());
    })
}

fn index_error(path: &Path, operation: &'static str, source: rocksdb::Error) -> BlockStoreError {
    // RocksDB's C API reports a missing file only in the message text.
    let is_missing_file = source.as_ref().starts_with("IO error: No such file or directory");
    if source.kind() == rocksdb::ErrorKind::Corruption || is_missing_file {
        return BlockStoreError::IndexDamaged { path: path.to_owned(), reason: source.into_string() };
    }
    BlockStoreError::Index { path: path.to_owned(), operation, source }
}

#[cfg(test)]
mod tests {
    use types::SessionId;

    use super::*;

    #[test]
    fn no_text_log_is_written() {
        let dir = tempfile::tempdir().unwrap();
        let _index = Index::open(dir.path(), &crate::Cache::default().index).unwrap();
        assert!(dir.path().join("CURRENT").exists() && !dir.path().join("LOG").exists());
    }

    /// As on a failed disk, no file can be created.
    #[test]
    fn index_can_log_after_its_directory_is_gone() {
        let dir = tempfile::tempdir().unwrap();
        let index = Index::open(dir.path(), &crate::Cache::default().index).unwrap();
        dir.close().unwrap();
        // Each attempt logs several KiB.
        for _ in 0..1000 {
            index.with_db("configure", |db| db.set_options(&[("max_compaction_bytes", "1000000")])).unwrap_err();
        }
    }

    #[test]
    fn indexes_and_filters_are_in_the_cache() {
        const KEYS: u64 = 100_000;
        let dir = tempfile::tempdir().unwrap();
        let index = Index::open(dir.path(), &crate::Cache::default().index).unwrap();
        let mut batch = WriteBatch::default();
        (0..KEYS).for_each(|sequence| batch.put(keys::quarantined(BlockId { session: SessionId(1), sequence }), []));
        index.write(batch).unwrap();
        index.flush().unwrap();
        // The filter alone has over a byte for each key.
        let uncached = index.with_db("read", |db| db.property_int_value("rocksdb.estimate-table-readers-mem"));
        assert!(uncached.as_ref().is_ok_and(|bytes| bytes.unwrap() < KEYS / 10), "{uncached:?} bytes");
    }

    #[test]
    fn cache_does_not_keep_the_blocks_of_deleted_tables() {
        let dir = tempfile::tempdir().unwrap();
        let cache = crate::Cache::default().index;
        let index = Index::open(dir.path(), &cache).unwrap();
        let rewrite_and_read = |round: u8| {
            let mut batch = WriteBatch::default();
            (0..1000_u64).for_each(|key| batch.put(key.to_be_bytes(), [round; 100]));
            index.write(batch).unwrap();
            let compact_and_read = |db: &DB| {
                db.compact_range(None::<&[u8]>, None::<&[u8]>);
                Ok(db.iterator(IteratorMode::Start).count())
            };
            assert!(index.with_db("read", compact_and_read).unwrap() >= 1000);
            cache.get_usage()
        };
        let usage = Vec::from_iter((0..10).map(rewrite_and_read));
        // The previous table is deleted in the background.
        assert!(usage[0] > 100_000 && usage[9] < 3 * usage[0], "{usage:?}");
    }
}
