//! RocksDB: how it is opened, and rows read from a fixed state of it.

use std::cmp::Ordering;
use std::path::Path;
use std::sync::Arc;

use rocksdb::{
    BlockBasedOptions, Cache, ColumnFamily, ColumnFamilyDescriptor, DB, DBCompressionType, DBRawIterator,
    DEFAULT_COLUMN_FAMILY_NAME, ErrorKind, FlushOptions, Options, ReadOptions, Snapshot, WriteBatch, WriteOptions,
    checkpoint::Checkpoint,
};
use self_cell::self_cell;

use crate::error::StoreError;
use crate::family::Family;
use crate::keys::KeyRange;

/// Bytes of one family's memtable; with `atomic_flush` the first full one takes all others along.
const MEMTABLE_BYTES: usize = 32 << 20;
/// Bytes of all memtables together: one that is full is flushed, and with it all others.
const MEMTABLES_BYTES: usize = 128 << 20;
/// Blocks that stay in memory, over all families.
const CACHE_BYTES: usize = 128 << 20;
/// The part of a memtable that tells at once which names are not in it: two bytes for each, about.
const NAMES_BLOOM_RATIO: f64 = 0.02;
/// Files kept open: a bound on memory and descriptors.
const OPEN_FILES_MAX: i32 = 1024;

/// A key with its value.
pub type Pair = (Vec<u8>, Vec<u8>);
/// Rows of one family in the order of their keys.
pub type Pairs<'a> = Box<dyn Iterator<Item = Result<Pair, StoreError>> + 'a>;

/// Rows as bytes: a fixed state of the store, or the state that operations are being applied to.
pub trait Rows {
    /// The value of a key.
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError>;
    /// The rows of a range, one after the other.
    fn walk(&self, family: Family, range: KeyRange, direction: Direction) -> Pairs<'_>;

    /// The rows of a range, in the order of their keys.
    fn scan(&self, family: Family, range: KeyRange) -> Pairs<'_> {
        self.walk(family, range, Direction::Up)
    }
}

/// Which way a range is walked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// From the smallest key on.
    Up,
    /// From the largest key on.
    Down,
}

impl Direction {
    /// Which of two keys comes first.
    pub fn compare(self, one: &[u8], other: &[u8]) -> Ordering {
        match self {
            Self::Up => one.cmp(other),
            Self::Down => other.cmp(one),
        }
    }
}

/// An open RocksDB with all families.
pub struct Database {
    db: DB,
}

impl Database {
    /// Opens or makes the store in a directory whose parent exists.
    pub fn open(dir: &Path) -> Result<Self, StoreError> {
        let mut options = Options::default();
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        options.set_atomic_flush(true);
        options.set_paranoid_checks(true);
        options.set_db_write_buffer_size(MEMTABLES_BYTES);
        options.set_max_open_files(OPEN_FILES_MAX);
        options.set_keep_log_file_num(4);
        let family_options = family_options();
        let families = Family::ALL.map(|family| {
            let mut options = family_options.clone();
            // Whatever is made has a name that is looked for first and not there.
            if family == Family::Dentry {
                options.set_memtable_whole_key_filtering(true);
                options.set_memtable_prefix_bloom_ratio(NAMES_BLOOM_RATIO);
            }
            ColumnFamilyDescriptor::new(family.name(), options)
        });
        let db = DB::open_cf_descriptors(&options, dir, families).map_err(failed(dir, "opening"))?;
        Ok(Self { db })
    }

    /// Writes one batch without the WAL: the Raft log is the WAL (rule P5).
    pub fn write(&self, batch: WriteBatch) -> Result<(), StoreError> {
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        self.db.write_opt(batch, &options).map_err(failed(self.db.path(), "writing a batch"))
    }

    /// Makes everything written so far durable, over all families at once.
    pub fn flush(&self) -> Result<(), StoreError> {
        let mut options = FlushOptions::default();
        options.set_wait(true);
        let families: Vec<&ColumnFamily> = Family::ALL.into_iter().map(|family| self.family(family)).collect();
        let families: Vec<_> = families.iter().collect();
        self.db.flush_cfs_opt(&families, &options).map_err(failed(self.db.path(), "flushing"))
    }

    /// Makes a copy that shares its files, in a directory that does not exist yet.
    pub fn checkpoint(&self, dir: &Path) -> Result<(), StoreError> {
        let checkpoint = Checkpoint::new(&self.db).map_err(failed(self.db.path(), "preparing a checkpoint"))?;
        checkpoint.create_checkpoint(dir).map_err(failed(self.db.path(), "making a checkpoint"))
    }

    /// The rows of a range, one after the other, for who has a better way over many that are deleted: where there are more
    /// than so many before the next one, the walk ends with an error that [`is_cut_short`] knows.
    pub fn walk_briefly(&self, family: Family, range: KeyRange, direction: Direction, deleted_max: u64) -> Pairs<'_> {
        let mut options = bounded(range);
        options.set_max_skippable_internal_keys(deleted_max);
        let iterator = self.db.raw_iterator_cf_opt(self.family(family), options);
        Box::new(Cursor::start(iterator, direction, self.db.path()))
    }

    /// The handle of a family.
    pub fn family(&self, family: Family) -> &ColumnFamily {
        self.db.cf_handle(family.name()).expect("every family is opened with the store")
    }
}

/// A store with other families than ours, open for reading alone: opening it in full would add what it lacks, and the
/// program that it belongs to could open it no more.
pub struct Foreign {
    db: DB,
}

impl Foreign {
    /// Opens what is in the directory, if that is a store and has other families.
    pub fn open(dir: &Path) -> Result<Option<Self>, StoreError> {
        let options = Options::default();
        // A directory without a store, or one that cannot be read, is for the one that opens it in full.
        let Ok(mut found) = DB::list_cf(&options, dir) else { return Ok(None) };
        // Every store has it, and nothing is in it.
        found.retain(|name| name != DEFAULT_COLUMN_FAMILY_NAME);
        found.sort_unstable();
        let mut ours = Family::ALL.map(Family::name);
        ours.sort_unstable();
        // One whose making was cut short has no format yet.
        if found == ours || !found.iter().any(|name| name == Family::Meta.name()) {
            return Ok(None);
        }
        let db = DB::open_cf_for_read_only(&options, dir, [Family::Meta.name()], false);
        Ok(Some(Self { db: db.map_err(failed(dir, "opening"))? }))
    }

    /// The value of a key of `meta`.
    pub fn meta(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let family = self.db.cf_handle(Family::Meta.name()).expect("the family is opened with the store");
        self.db.get_cf(family, key).map_err(failed(self.db.path(), "reading a row"))
    }
}

impl Rows for Database {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.db.get_cf(self.family(family), key).map_err(failed(self.db.path(), "reading a row"))
    }

    fn walk(&self, family: Family, range: KeyRange, direction: Direction) -> Pairs<'_> {
        let iterator = self.db.raw_iterator_cf_opt(self.family(family), bounded(range));
        Box::new(Cursor::start(iterator, direction, self.db.path()))
    }
}

/// Whether a walk came to more deleted rows than it was to pass.
pub fn is_cut_short(error: &StoreError) -> bool {
    matches!(error, StoreError::Database { cause, .. } if cause.kind() == ErrorKind::Incomplete)
}

self_cell!(
    struct Held {
        owner: Arc<Database>,
        #[covariant]
        dependent: Snapshot,
    }
);

/// The rows of one moment, whatever is written after it.
pub struct Frozen(Held);

impl Frozen {
    /// Holds the state of this moment.
    pub fn new(database: Arc<Database>) -> Self {
        Self(Held::new(database, |database| database.db.snapshot()))
    }
}

impl Rows for Frozen {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let database = self.0.borrow_owner();
        let value = self.0.borrow_dependent().get_cf(database.family(family), key);
        value.map_err(failed(database.db.path(), "reading a row"))
    }

    fn walk(&self, family: Family, range: KeyRange, direction: Direction) -> Pairs<'_> {
        let database = self.0.borrow_owner();
        let iterator = self.0.borrow_dependent().raw_iterator_cf_opt(database.family(family), bounded(range));
        Box::new(Cursor::start(iterator, direction, database.db.path()))
    }
}

/// Walks one range of one family.
struct Cursor<'a> {
    iterator: DBRawIterator<'a>,
    direction: Direction,
    /// That of the store, for errors.
    dir: &'a Path,
    /// Whether the row that the iterator stands on has been given.
    is_given: bool,
}

impl<'a> Cursor<'a> {
    /// The iterator has the bounds of the range.
    fn start(mut iterator: DBRawIterator<'a>, direction: Direction, dir: &'a Path) -> Self {
        match direction {
            Direction::Up => iterator.seek_to_first(),
            Direction::Down => iterator.seek_to_last(),
        }
        Self { iterator, direction, dir, is_given: false }
    }
}

impl Iterator for Cursor<'_> {
    type Item = Result<Pair, StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        // A step passes every row that is deleted up to the next one that is not, so it waits until somebody wants that.
        if self.is_given {
            match self.direction {
                Direction::Up => self.iterator.next(),
                Direction::Down => self.iterator.prev(),
            }
        }
        self.is_given = true;
        match self.iterator.item() {
            Some((key, value)) => Some(Ok((key.to_vec(), value.to_vec()))),
            // An iterator that is not valid has come to its end, or has failed.
            None => self.iterator.status().err().map(|cause| Err(failed(self.dir, "scanning rows")(cause))),
        }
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

fn family_options() -> Options {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(&Cache::new_lru_cache(CACHE_BYTES));
    table.set_bloom_filter(10.0, false);
    table.set_format_version(5);
    let mut options = Options::default();
    options.set_block_based_table_factory(&table);
    options.set_write_buffer_size(MEMTABLE_BYTES);
    options.set_compression_type(DBCompressionType::Lz4);
    options.set_bottommost_compression_type(DBCompressionType::Zstd);
    options
}

fn failed(dir: &Path, step: &'static str) -> impl FnOnce(rocksdb::Error) -> StoreError {
    move |cause| StoreError::database(dir, step, cause)
}

#[cfg(test)]
mod tests {
    use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};

    use super::*;

    #[test]
    fn a_walk_passes_the_deleted_rows_behind_a_row_when_the_next_one_is_wanted_and_not_before() {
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
        for (range, direction) in [(up, Direction::Up), (down, Direction::Down)] {
            set_perf_stats(PerfStatsLevel::EnableCount);
            let mut counted = PerfContext::default();
            counted.reset();
            let mut rows = database.walk(Family::Xattr, range, direction);
            assert_eq!(rows.next().unwrap().unwrap(), (vec![100], vec![1]));
            let passed = counted.metric(PerfMetric::InternalDeleteSkippedCount);
            assert!(rows.next().is_none() && rows.next().is_none());
            let in_all = counted.metric(PerfMetric::InternalDeleteSkippedCount);
            set_perf_stats(PerfStatsLevel::Disable);
            assert!(passed <= 1 && in_all >= 99, "{direction:?}: {passed}, then {in_all}");
        }
    }
}
