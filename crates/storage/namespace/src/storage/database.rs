//! RocksDB configuration, snapshots and iterators.

use std::cmp::Ordering;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, BottommostLevelCompaction, Cache, ColumnFamily, ColumnFamilyDescriptor,
    CompactOptions, DB, DBCompressionType, DBRawIterator, DEFAULT_COLUMN_FAMILY_NAME, ErrorKind, FlushOptions,
    InfoLogger, LogLevel, Options, ReadOptions, Snapshot, WriteBatch, WriteOptions, checkpoint::Checkpoint,
};
use self_cell::self_cell;
use tracing::debug;
use types::Lin;

use crate::error::{Result, StoreError};
use crate::schema::family::Family;
use crate::schema::keys::KeyRange;
use crate::storage::read_ahead::{Loaded, ReadAhead};
use crate::storage::record_cache::{Outdated, RecordCache};
use crate::storage::shared_caches::{DigestCache, SharedCaches};

/// Memtable size per family. With `atomic_flush`, one full memtable flushes all families.
const MEMTABLE_BYTES: usize = 32 << 20;
/// Total size of all memtables.
const MEMTABLES_BYTES: usize = 128 << 20;
/// The initial size of the block cache, shared by all families. It includes their indexes and filters.
pub const CACHE_BYTES: usize = 128 << 20;
/// Evicts the blocks of deleted tables, which would otherwise fill the cache however little metadata there is. RocksDB gives up on a
/// table once a hit is less likely than 0.1 %.
const EVICT_DELETED_TABLES: &str = "uncache_aggressiveness=690";
/// Fraction of the `dentry` memtable used for its Bloom filter: about two bytes per name.
const NAMES_BLOOM_RATIO: f64 = 0.02;
/// Bounds memory and file descriptors.
const OPEN_FILES_MAX: i32 = 1024;
/// A read-only database is only scanned, one family at a time.
const READ_ONLY_FILES_MAX: i32 = 64;
/// The size at which RocksDB rewrites the MANIFEST, unless it is less than six times its live contents. The default of 1 GiB
/// would be replayed at each start, and copied into each checkpoint.
const MANIFEST_BYTES: usize = 1 << 20;
/// A family is compacted for its space if at least one of this many entries in its tables is a tombstone.
const ENTRIES_PER_TOMBSTONE: u64 = 50;
/// Limits the input of each step of such a compaction, which is deleted only once the output has been written.
const SHORT_COMPACTION_BYTES: usize = 64 << 20;
/// RocksDB's default, which is 25 tables.
const USUAL_COMPACTION_BYTES: usize = 1600 << 20;
/// A family's tables are merged once this many have left level 0, if they average less than [`SMALL_TABLE_BYTES`].
const SMALL_TABLES_MAX: usize = 32;
const SMALL_TABLE_BYTES: usize = 1 << 20;

pub type Pair = (Vec<u8>, Vec<u8>);
type BorrowedPair<'a> = (&'a [u8], &'a [u8]);
/// An iterator over the rows of one family.
pub type Pairs<'a> = Box<dyn Iterator<Item = Result<Pair>> + 'a>;

/// Raw read access to a database, a snapshot of it, or a transaction. Queries take `&dyn Rows`, so that each is compiled
/// once.
pub trait Rows {
    /// Passes a row's value to `visitor` without copying it, if the row exists. The visitor must not read other rows.
    fn visit(&self, family: Family, key: &[u8], visitor: &mut dyn FnMut(&[u8])) -> Result<()>;
    /// Iterates over a range in either direction.
    fn walk(&self, family: Family, range: KeyRange, direction: Direction) -> Pairs<'_>;

    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>> {
        let mut found = None;
        self.visit(family, key, &mut |value| found = Some(value.to_vec()))?;
        Ok(found)
    }

    /// Iterates over a range in ascending key order.
    fn scan(&self, family: Family, range: KeyRange) -> Pairs<'_> {
        self.walk(family, range, Direction::Forward)
    }

    /// Returns whether a change is reading, which holds up all others meanwhile.
    fn is_applying(&self) -> bool {
        false
    }

    /// Returns the database's caches, unless links must always be scanned for, and access lists always be decoded.
    fn caches(&self) -> Option<&SharedCaches> {
        None
    }

    /// Returns the cache for the rows of the file system's snapshots, if these rows cannot change.
    fn snapshot_cache(&self) -> Option<&RecordCache> {
        None
    }
}

/// Iteration order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Forward,
    Reverse,
}

impl Direction {
    /// Compares two keys in iteration order.
    pub fn compare(self, one: &[u8], other: &[u8]) -> Ordering {
        match self {
            Self::Forward => one.cmp(other),
            Self::Reverse => other.cmp(one),
        }
    }
}

/// An open RocksDB with all families.
pub struct Database {
    db: DB,
    cache: Cache,
    /// The rows read through snapshots, for each family.
    rows_read: [AtomicU64; Family::ALL.len()],
    /// The point lookups and iterators of snapshots.
    lookups: AtomicU64,
    pub caches: SharedCaches,
    /// The cache for new snapshots. `None` while a batch that may change records is being written.
    records: Mutex<Option<Arc<RecordCache>>>,
    /// Like `records`, for the rows of the file system's snapshots.
    snapshots: Mutex<Option<Arc<RecordCache>>>,
    /// The first error that showed a file to be damaged.
    pub damage: OnceLock<String>,
}

impl Database {
    /// Opens or creates the database. The parent directory must exist.
    pub fn open(dir: &Path) -> Result<Self> {
        let cache = Cache::new_lru_cache(CACHE_BYTES);
        Self::open_with(dir, &family_options(&cache), cache)
    }

    /// Like [`Self::open`], but never compacts. RocksDB refuses all writes once a compaction has read a damaged table.
    pub fn open_damaged(dir: &Path) -> Result<Self> {
        let cache = Cache::new_lru_cache(CACHE_BYTES);
        let mut family_options = family_options(&cache);
        family_options.set_disable_auto_compactions(true);
        Self::open_with(dir, &family_options, cache)
    }

    fn open_with(dir: &Path, family_options: &Options, cache: Cache) -> Result<Self> {
        let mut options = Options::default();
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        options.set_atomic_flush(true);
        options.set_paranoid_checks(true);
        options.set_db_write_buffer_size(MEMTABLES_BYTES);
        options.set_max_open_files(OPEN_FILES_MAX);
        // RocksDB would start 15 threads for each family, although it opens most tables only when they are read.
        options.set_max_file_opening_threads(1);
        options.set_max_manifest_file_size(MANIFEST_BYTES);
        options.set_info_logger(logger(dir));
        let families = Family::ALL.map(|family| {
            let mut options = family_options.clone();
            // Every create first looks up a name that does not exist.
            if family == Family::Dentry {
                options.set_memtable_whole_key_filtering(true);
                options.set_memtable_prefix_bloom_ratio(NAMES_BLOOM_RATIO);
            }
            ColumnFamilyDescriptor::new(family.name(), options)
        });
        let db = DB::open_cf_descriptors(&options, dir, families).map_err(failed(dir, "opening"))?;
        Ok(Self::new(db, cache))
    }

    /// Opens a database without changing it, with a block cache of its own. A damaged table fails only when it is read.
    pub fn open_read_only(dir: &Path) -> Result<Self> {
        let mut options = Options::default();
        options.set_paranoid_checks(false);
        options.set_max_open_files(READ_ONLY_FILES_MAX);
        options.set_max_file_opening_threads(1);
        let cache = Cache::new_lru_cache(CACHE_BYTES);
        let family_options = family_options(&cache);
        let families = Family::ALL.map(|family| ColumnFamilyDescriptor::new(family.name(), family_options.clone()));
        let db = DB::open_cf_descriptors_read_only(&options, dir, families, false).map_err(failed(dir, "opening"))?;
        Ok(Self::new(db, cache))
    }

    fn new(db: DB, cache: Cache) -> Self {
        let rows_read = Family::ALL.map(|_| AtomicU64::new(0));
        let caches = SharedCaches::default();
        let [records, snapshots] = [(); 2].map(|()| Mutex::new(Some(Arc::default())));
        Self { db, cache, rows_read, lookups: AtomicU64::new(0), caches, records, snapshots, damage: OnceLock::new() }
    }

    pub fn resize_cache(&self, bytes: usize) {
        // Clones share the cache.
        self.cache.clone().set_capacity(bytes);
    }

    pub fn cache_bytes(&self) -> usize {
        let capacity = self.db.property_int_value_cf(self.family(Family::Inode), "rocksdb.block-cache-capacity");
        capacity.ok().flatten().map_or(CACHE_BYTES, |bytes| bytes as usize)
    }

    /// Wraps a RocksDB error, and remembers one that shows damage.
    fn error(&self, step: &'static str, cause: rocksdb::Error) -> StoreError {
        let error = StoreError::database(self.db.path(), step, cause);
        if let Some(damage) = error.damage() {
            self.damage.get_or_init(|| damage);
        }
        error
    }

    /// Writes a batch without the RocksDB WAL; the Raft log serves as the WAL
    /// (docs/protocols/storage-cluster.md#write-ahead-log).
    pub fn write(&self, batch: WriteBatch) -> Result<()> {
        self.write_outdating(batch, Outdated { records: true, snapshots: true })
    }

    /// Like [`Self::write`], but keeps the caches whose rows the batch does not change.
    pub fn write_outdating(&self, batch: WriteBatch, outdated: Outdated) -> Result<()> {
        let caches = || [outdated.records.then_some(&self.records), outdated.snapshots.then_some(&self.snapshots)];
        caches().into_iter().flatten().for_each(|cache| *cache.lock() = None);
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        self.db.write_opt(batch, &options).map_err(|cause| self.error("writing a batch", cause))?;
        caches().into_iter().flatten().for_each(|cache| *cache.lock() = Some(Arc::default()));
        Ok(())
    }

    /// Writes one row, outside of any transaction.
    pub fn put(&self, family: Family, key: &[u8], value: &[u8]) -> Result<()> {
        let mut batch = WriteBatch::default();
        batch.put_cf(self.family(family), key, value);
        self.write(batch)
    }

    /// Returns a number that grows with every write, at the moment when the write becomes visible to new snapshots.
    pub fn sequence(&self) -> u64 {
        self.db.latest_sequence_number()
    }

    /// Atomically flushes all families to disk.
    pub fn flush(&self) -> Result<()> {
        let mut options = FlushOptions::default();
        options.set_wait(true);
        let families: Vec<&ColumnFamily> = Family::ALL.into_iter().map(|family| self.family(family)).collect();
        let families: Vec<_> = families.iter().collect();
        self.db.flush_cfs_opt(&families, &options).map_err(|cause| self.error("flushing", cause))
    }

    /// Returns the size of the memtables, which is more than a flush writes.
    pub fn unflushed_bytes(&self) -> Result<u64> {
        let bytes = |family| self.db.property_int_value_cf(self.family(family), "rocksdb.cur-size-all-mem-tables");
        let sum: Result<u64, _> =
            Family::ALL.into_iter().map(|family| bytes(family).map(Option::unwrap_or_default)).sum();
        sum.map_err(|cause| self.error("measuring the memtables", cause))
    }

    /// Frees the space of the rows whose deletion has been flushed. RocksDB alone compacts only when new rows arrive.
    pub fn compact_deleted(&self) -> Result<()> {
        let tables = self.db.live_files().map_err(|cause| self.error("listing the tables", cause))?;
        for family in Family::ALL {
            let own = || tables.iter().filter(|table| table.column_family_name == family.name());
            let entries: u64 = own().map(|table| table.num_entries).sum();
            let tombstones: u64 = own().map(|table| table.num_deletions).sum();
            if tombstones == 0 || tombstones * ENTRIES_PER_TOMBSTONE < entries {
                continue;
            }
            // Each change of an option rewrites a file of some hundred KiB.
            let is_large = own().map(|table| table.size).sum::<usize>() > SHORT_COMPACTION_BYTES;
            let limit = |bytes| if is_large { self.limit_compactions(family, bytes) } else { Ok(()) };
            limit(SHORT_COMPACTION_BYTES)?;
            self.db.compact_range_cf(self.family(family), None::<&[u8]>, None::<&[u8]>);
            limit(USUAL_COMPACTION_BYTES)?;
        }
        Ok(())
    }

    /// Merges the tables of each family that has many small ones. RocksDB only moves a table down if its keys overlap no other's,
    /// so a family whose keys ascend, such as the audit log, would gain a file every few flushes for ever.
    pub fn merge_small_tables(&self) -> Result<()> {
        let tables = self.db.live_files().map_err(|cause| self.error("listing the tables", cause))?;
        for family in Family::ALL {
            let own = || tables.iter().filter(|table| table.column_family_name == family.name() && table.level > 0);
            let (count, bytes) = (own().count(), own().map(|table| table.size).sum::<usize>());
            if count >= SMALL_TABLES_MAX && bytes < count * SMALL_TABLE_BYTES {
                let mut options = CompactOptions::default();
                options.set_bottommost_level_compaction(BottommostLevelCompaction::Force);
                self.db.compact_range_cf_opt(self.family(family), None::<&[u8]>, None::<&[u8]>, &options);
            }
        }
        Ok(())
    }

    fn limit_compactions(&self, family: Family, bytes: usize) -> Result<()> {
        let limited = self.db.set_options_cf(self.family(family), &[("max_compaction_bytes", &bytes.to_string())]);
        limited.map_err(|cause| self.error("limiting compactions", cause))
    }

    /// Creates a hard-linked checkpoint in a directory that must not exist.
    pub fn checkpoint(&self, dir: &Path) -> Result<()> {
        let checkpoint = Checkpoint::new(&self.db).map_err(|cause| self.error("preparing a checkpoint", cause))?;
        checkpoint.create_checkpoint(dir).map_err(|cause| self.error("creating a checkpoint", cause))
    }

    /// Iterates over a range, but fails with an error recognized by [`hit_tombstone_limit`] on meeting more than
    /// `deleted_max` consecutive tombstones.
    pub fn walk_bounded(&self, family: Family, range: KeyRange, direction: Direction, deleted_max: u64) -> Pairs<'_> {
        let mut options = bounded(range);
        options.set_max_skippable_internal_keys(deleted_max);
        let iterator = self.db.raw_iterator_cf_opt(self.family(family), options);
        Box::new(Cursor::start(iterator, direction, self))
    }

    pub fn family(&self, family: Family) -> &ColumnFamily {
        self.db.cf_handle(family.name()).expect("all families are opened with the database")
    }
}

/// A read-only handle to a store with a different set of column families. Opening it read-write would add our families
/// and lock out the release that wrote it.
pub struct ForeignStore {
    db: DB,
}

impl ForeignStore {
    /// Opens the directory if it holds a store with different column families.
    pub fn open(dir: &Path) -> Result<Option<Self>> {
        let options = Options::default();
        // Leave missing or unreadable stores to `Database::open`.
        let Ok(mut found) = DB::list_cf(&options, dir) else { return Ok(None) };
        // The default family always exists and is unused.
        found.retain(|name| name != DEFAULT_COLUMN_FAMILY_NAME);
        found.sort_unstable();
        let mut ours = Family::ALL.map(Family::name);
        ours.sort_unstable();
        // A store without `meta` was interrupted during creation and has no format yet.
        if found == ours || !found.iter().any(|name| name == Family::Meta.name()) {
            return Ok(None);
        }
        let db = DB::open_cf_for_read_only(&options, dir, [Family::Meta.name()], false);
        Ok(Some(Self { db: db.map_err(failed(dir, "opening"))? }))
    }

    pub fn meta(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        let family = self.db.cf_handle(Family::Meta.name()).expect("meta was opened with the database");
        self.db.get_cf(family, key).map_err(failed(self.db.path(), "reading a row"))
    }
}

impl Rows for Database {
    fn visit(&self, family: Family, key: &[u8], visitor: &mut dyn FnMut(&[u8])) -> Result<()> {
        let value = self.db.get_pinned_cf(self.family(family), key);
        value.map_err(|cause| self.error("reading a row", cause))?.as_deref().into_iter().for_each(visitor);
        Ok(())
    }

    fn walk(&self, family: Family, range: KeyRange, direction: Direction) -> Pairs<'_> {
        let iterator = self.db.raw_iterator_cf_opt(self.family(family), bounded(range));
        Box::new(Cursor::start(iterator, direction, self))
    }

    fn caches(&self) -> Option<&SharedCaches> {
        Some(&self.caches)
    }
}

/// Returns whether an iterator stopped at its tombstone limit.
pub fn hit_tombstone_limit(error: &StoreError) -> bool {
    matches!(error, StoreError::Database { cause, .. } if cause.kind() == ErrorKind::Incomplete)
}

self_cell!(
    struct OwnedSnapshot {
        owner: Arc<Database>,
        #[covariant]
        dependent: Snapshot,
    }
);

/// A RocksDB snapshot that keeps its database open.
pub struct DbSnapshot {
    snapshot: Arc<OwnedSnapshot>,
    ahead: ReadAhead,
    pub records: Arc<RecordCache>,
    snapshots: Arc<RecordCache>,
}

impl DbSnapshot {
    pub fn new(database: &Arc<Database>) -> Self {
        // The lock keeps a write of records from starting before the snapshot exists.
        let records = database.records.lock();
        let snapshots = database.snapshots.lock();
        let snapshot = Arc::new(OwnedSnapshot::new(Arc::clone(database), |database| database.db.snapshot()));
        let [records, snapshots] = [&records, &snapshots].map(|cache| Option::clone(cache).unwrap_or_default());
        Self { snapshot, ahead: ReadAhead::default(), records, snapshots }
    }

    /// Returns the same snapshot, with read-ahead for these inodes.
    pub fn with_read_ahead(&self, lins: Vec<Lin>) -> Self {
        Self {
            snapshot: Arc::clone(&self.snapshot),
            ahead: ReadAhead::new(lins),
            records: Arc::clone(&self.records),
            snapshots: Arc::clone(&self.snapshots),
        }
    }

    /// See [`ReadAhead::run_of`].
    fn rows_ahead(&self, family: Family, key: &[u8]) -> Option<&Loaded> {
        self.ahead.run_of(family, key, |range, visitor| {
            self.snapshot.borrow_owner().lookups.fetch_add(1, Relaxed);
            let mut cursor = self.walk_uncounted(family, range, Direction::Forward);
            while let Some((key, value)) = cursor.step()? {
                self.rows_read(family).fetch_add(1, Relaxed);
                if visitor(key, value).is_break() {
                    break;
                }
            }
            Ok(())
        })
    }

    /// Returns and resets the number of point lookups and iterators of all snapshots of the database.
    pub fn take_lookups(&self) -> u64 {
        self.snapshot.borrow_owner().lookups.swap(0, Relaxed)
    }

    pub fn digests(&self) -> &DigestCache {
        &self.snapshot.borrow_owner().caches.digests
    }

    /// Like [`Rows::walk`], but does not count the rows as read.
    pub fn walk_uncounted(&self, family: Family, range: KeyRange, direction: Direction) -> Cursor<'_> {
        let database = self.snapshot.borrow_owner();
        let iterator = self.snapshot.borrow_dependent().raw_iterator_cf_opt(database.family(family), bounded(range));
        Cursor::start(iterator, direction, database)
    }

    /// Returns and resets the number of rows of a family that all snapshots of the database have read.
    pub fn take_rows_read(&self, family: Family) -> u64 {
        self.rows_read(family).swap(0, Relaxed)
    }

    fn rows_read(&self, family: Family) -> &AtomicU64 {
        let position = Family::ALL.binary_search(&family).ok();
        let counter = position.and_then(|position| self.snapshot.borrow_owner().rows_read.get(position));
        counter.expect("`ALL` lists every family in order")
    }
}

impl Rows for DbSnapshot {
    fn visit(&self, family: Family, key: &[u8], visitor: &mut dyn FnMut(&[u8])) -> Result<()> {
        if let Some(loaded) = self.rows_ahead(family, key).filter(|loaded| key < loaded.end()) {
            loaded.get(key).into_iter().for_each(visitor);
            return Ok(());
        }
        self.rows_read(family).fetch_add(1, Relaxed);
        let database = self.snapshot.borrow_owner();
        database.lookups.fetch_add(1, Relaxed);
        let value = self.snapshot.borrow_dependent().get_pinned_cf(database.family(family), key);
        value.map_err(|cause| database.error("reading a row", cause))?.as_deref().into_iter().for_each(visitor);
        Ok(())
    }

    fn walk(&self, family: Family, range: KeyRange, direction: Direction) -> Pairs<'_> {
        if let Some(end) = &range.end
            && let Some(loaded) = self.rows_ahead(family, &range.start).filter(|loaded| end.as_slice() <= loaded.end())
        {
            let rows = loaded.between(&range.start, end).map(Ok);
            return match direction {
                Direction::Forward => Box::new(rows),
                Direction::Reverse => Box::new(rows.rev()),
            };
        }
        self.snapshot.borrow_owner().lookups.fetch_add(1, Relaxed);
        let rows_read = self.rows_read(family);
        Box::new(self.walk_uncounted(family, range, direction).inspect(move |_| _ = rows_read.fetch_add(1, Relaxed)))
    }

    fn caches(&self) -> Option<&SharedCaches> {
        self.snapshot.borrow_owner().caches()
    }

    fn snapshot_cache(&self) -> Option<&RecordCache> {
        Some(&self.snapshots)
    }
}

/// An iterator over one key range.
pub struct Cursor<'a> {
    iterator: DBRawIterator<'a>,
    direction: Direction,
    database: &'a Database,
    /// Whether the current row has been returned.
    yielded: bool,
}

impl<'a> Cursor<'a> {
    /// `iterator` must already have the range's bounds.
    fn start(mut iterator: DBRawIterator<'a>, direction: Direction, database: &'a Database) -> Self {
        match direction {
            Direction::Forward => iterator.seek_to_first(),
            Direction::Reverse => iterator.seek_to_last(),
        }
        Self { iterator, direction, database, yielded: false }
    }

    /// Returns the next key and value without copying them.
    fn step(&mut self) -> Result<Option<BorrowedPair<'_>>> {
        // Advance lazily: a step skips all tombstones up to the next live row, which can be expensive.
        if self.yielded {
            match self.direction {
                Direction::Forward => self.iterator.next(),
                Direction::Reverse => self.iterator.prev(),
            }
        }
        self.yielded = true;
        match self.iterator.item() {
            Some(row) => Ok(Some(row)),
            // An invalid iterator is either exhausted or has failed.
            None => self.iterator.status().map(|()| None).map_err(|cause| self.database.error("scanning rows", cause)),
        }
    }
}

impl Iterator for Cursor<'_> {
    type Item = Result<Pair>;

    fn next(&mut self) -> Option<Self::Item> {
        self.step().map(|row| row.map(|(key, value)| (key.to_vec(), value.to_vec()))).transpose()
    }
}

fn bounded(range: KeyRange) -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_iterate_lower_bound(range.start);
    if let Some(end) = range.end {
        options.set_iterate_upper_bound(end);
    }
    options
}

fn family_options(cache: &Cache) -> Options {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_bloom_filter(10.0, false);
    table.set_format_version(5);
    // Whole indexes and filters would stay in memory, and grow with the data. Their partitions are cached like other
    // blocks, except for what every lookup needs.
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_partition_filters(true);
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_top_level_index_and_filter(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    let mut options = Options::default();
    options.set_block_based_table_factory(&table);
    options.set_write_buffer_size(MEMTABLE_BYTES);
    options.set_compression_type(DBCompressionType::Lz4);
    options.set_bottommost_compression_type(DBCompressionType::Zstd);
    // Level 1: the default spends most of a compaction on incompressible inline data. -14 is the default window.
    options.set_bottommost_compression_options(-14, 1, 0, 0, true);
    options.get_options_from_string(EVICT_DELETED_TABLES).expect("the pinned RocksDB has this option")
}

/// Passes RocksDB's messages to our log. Its own log file either grows without bound, or is rotated, and RocksDB 11.8 dereferences a
/// null pointer after it has failed to create the next one.
fn logger(dir: &Path) -> InfoLogger {
    let dir = dir.to_owned();
    InfoLogger::new_callback_logger(LogLevel::Info, move |level, text| {
        debug!(target: "rocksdb", ?level, dir = %dir.display(), "{}", text.trim_end());
    })
}

fn failed(dir: &Path, step: &'static str) -> impl FnOnce(rocksdb::Error) -> StoreError {
    move |cause| StoreError::database(dir, step, cause)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};

    use super::*;

    #[test]
    fn indexes_and_filters_are_in_the_cache_and_a_hot_lookup_reads_no_block() {
        const KEYS: u64 = 100_000;
        let dir = tempfile::tempdir().unwrap();
        let database = Database::open(&dir.path().join("state")).unwrap();
        let family = database.family(Family::Inode);
        let mut batch = WriteBatch::default();
        (0..KEYS).for_each(|key| batch.put_cf(family, key.to_be_bytes(), [1]));
        database.write(batch).unwrap();
        database.db.compact_range_cf(family, None::<&[u8]>, None::<&[u8]>);

        set_perf_stats(PerfStatsLevel::EnableCount);
        let mut counted = PerfContext::default();
        let [_, hot] = [(); 2].map(|()| {
            counted.reset();
            assert_eq!(database.get(Family::Inode, &(KEYS / 2).to_be_bytes()).unwrap(), Some(vec![1]));
            counted.metric(PerfMetric::BlockReadCount)
        });
        set_perf_stats(PerfStatsLevel::Disable);
        assert_eq!(hot, 0);
        // The filter alone has over a byte for each key.
        let uncached =
            database.db.property_int_value_cf(family, "rocksdb.estimate-table-readers-mem").unwrap().unwrap();
        assert!(uncached < KEYS / 10, "{uncached} bytes");
    }

    #[test]
    fn cache_does_not_keep_the_blocks_of_deleted_tables() {
        let dir = tempfile::tempdir().unwrap();
        let database = Database::open(dir.path()).unwrap();
        let family = database.family(Family::Inode);
        let rewrite_and_read = |round: u8| {
            let mut batch = WriteBatch::default();
            (0..1000_u64).for_each(|key| batch.put_cf(family, key.to_be_bytes(), [round; 100]));
            database.write(batch).unwrap();
            database.db.compact_range_cf(family, None::<&[u8]>, None::<&[u8]>);
            assert_eq!(database.db.iterator_cf(family, rocksdb::IteratorMode::Start).count(), 1000);
            database.cache.get_usage()
        };
        let usage = Vec::from_iter((0..10).map(rewrite_and_read));
        // The previous table is deleted in the background.
        assert!(usage[0] > 100_000 && usage[9] < 3 * usage[0], "{usage:?}");
    }

    /// Returns the names and sizes of the files that start with `prefix`, except those that RocksDB deletes meanwhile.
    fn file_sizes(dir: &Path, prefix: &str) -> BTreeMap<String, usize> {
        let size = |entry: std::io::Result<std::fs::DirEntry>| {
            let entry = entry.unwrap();
            let name = entry.file_name().into_string().ok().filter(|name| name.starts_with(prefix))?;
            Some((name, entry.metadata().ok()?.len() as usize))
        };
        dir.read_dir().unwrap().filter_map(size).collect()
    }

    #[test]
    fn manifest_stays_bounded_and_no_text_log_is_written() {
        let dir = tempfile::tempdir().unwrap();
        let database = Database::open(dir.path()).unwrap();
        let mut manifests_seen = BTreeMap::new();
        while manifests_seen.len() < 2 {
            let mut batch = WriteBatch::default();
            Family::ALL.into_iter().for_each(|family| batch.put_cf(database.family(family), [1], [1]));
            database.write(batch).unwrap();
            database.flush().unwrap();
            let manifests = file_sizes(dir.path(), "MANIFEST");
            assert!(manifests.values().sum::<usize>() < 2 * MANIFEST_BYTES, "{manifests:?}");
            manifests_seen.extend(manifests);
        }
        assert_eq!(file_sizes(dir.path(), "LOG"), BTreeMap::new());
    }

    /// Views keep a store open after a Raft snapshot has replaced it, and its directory has been removed.
    #[test]
    fn store_can_log_after_its_directory_is_gone() {
        let dir = tempfile::tempdir().unwrap();
        let database = Database::open(dir.path()).unwrap();
        dir.close().unwrap();
        // Each attempt logs several KiB.
        for _ in 0..1000 {
            database.limit_compactions(Family::Inode, SHORT_COMPACTION_BYTES).unwrap_err();
        }
    }

    #[test]
    fn family_with_ascending_keys_keeps_few_tables() {
        let dir = tempfile::tempdir().unwrap();
        let database = Database::open(dir.path()).unwrap();
        let tables = || database.db.live_files().unwrap().iter().filter(|table| table.level > 0).count();
        let mut rows = 0_usize;
        while tables() < SMALL_TABLES_MAX {
            assert!(rows < 1000, "RocksDB has kept {} tables by itself", tables());
            database.put(Family::Audit, &rows.to_be_bytes(), &[1]).unwrap();
            database.flush().unwrap();
            database.db.wait_for_compact(&rocksdb::WaitForCompactOptions::default()).unwrap();
            rows += 1;
        }
        database.merge_small_tables().unwrap();
        assert_eq!((tables(), database.scan(Family::Audit, KeyRange::all()).count()), (1, rows));
    }

    #[test]
    fn damaged_database_is_never_compacted() {
        const FLUSHES: u8 = 8;
        let dir = tempfile::tempdir().unwrap();
        let database = Database::open_damaged(&dir.path().join("state")).unwrap();
        let family = database.family(Family::Inode);
        for value in 0..FLUSHES {
            let mut batch = WriteBatch::default();
            batch.put_cf(family, [1], [value]);
            database.write(batch).unwrap();
            database.flush().unwrap();
        }
        database.db.wait_for_compact(&rocksdb::WaitForCompactOptions::default()).unwrap();
        let tables = database.db.property_int_value_cf(family, "rocksdb.num-files-at-level0").unwrap();
        assert_eq!(tables, Some(u64::from(FLUSHES)));
    }

    #[test]
    fn deleted_rows_are_compacted_away_in_short_steps() {
        let dir = tempfile::tempdir().unwrap();
        let database = Database::open(dir.path()).unwrap();
        (0..3).for_each(|key| database.put(Family::Extent, &[key], &[1]).unwrap());
        database.flush().unwrap();
        let mut batch = WriteBatch::default();
        (0..2).for_each(|key| batch.delete_cf(database.family(Family::Extent), [key]));
        database.write(batch).unwrap();
        database.flush().unwrap();
        database.limit_compactions(Family::Extent, SHORT_COMPACTION_BYTES).unwrap();
        database.compact_deleted().unwrap();
        let tables = database.db.live_files().unwrap();
        assert_eq!(Vec::from_iter(tables.iter().map(|table| table.num_entries)), [1]);
    }

    #[test]
    fn iterator_skips_tombstones_lazily() {
        let dir = tempfile::tempdir().unwrap();
        let database = Database::open(&dir.path().join("state")).unwrap();
        let mut batch = WriteBatch::default();
        for key in 0..200_u8 {
            batch.delete_cf(database.family(Family::Xattr), [key]);
        }
        batch.put_cf(database.family(Family::Xattr), [100], [1]);
        database.write(batch).unwrap();
        let up = KeyRange { start: vec![100], end: None };
        let down = KeyRange { start: Vec::new(), end: Some(vec![101]) };
        for (range, direction) in [(up, Direction::Forward), (down, Direction::Reverse)] {
            set_perf_stats(PerfStatsLevel::EnableCount);
            let mut counted = PerfContext::default();
            counted.reset();
            let mut rows = database.walk(Family::Xattr, range, direction);
            assert_eq!(rows.next().unwrap().unwrap(), (vec![100], vec![1]));
            let skipped = counted.metric(PerfMetric::InternalDeleteSkippedCount);
            assert!(rows.next().is_none() && rows.next().is_none());
            let total = counted.metric(PerfMetric::InternalDeleteSkippedCount);
            set_perf_stats(PerfStatsLevel::Disable);
            assert!(skipped <= 1 && total >= 99, "{direction:?}: {skipped}, then {total}");
        }
    }
}
