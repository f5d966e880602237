//! Where each block is: RocksDB without a log of its own.
//!
//! One family, so that what a crash leaves is the state at one moment, and [`Covered`] in it says which records of the
//! segments that state holds. Only the writer changes it.
//!
//! After some errors of the disk RocksDB takes nothing before it is opened anew. [`Index::replace`] does that while the
//! volume is in use: whoever wants to read the index waits until the new one has all that the old one had.
//!
//! | key | value |
//! | --- | --- |
//! | `b`, block id | [`Row`] |
//! | `p`, placement group, block id | nothing: the held blocks of the group |
//! | `q`, block id | nothing: the quarantined blocks |
//! | `s`, segment number | [`SegmentUse`] |
//! | `g`, block id, segment number | nothing: that segment has a dead record of the block |
//! | `t`, block id | the segment of the tombstone that keeps those from counting |
//! | `m`, `covered` | [`Covered`] |
//! | `m`, `reconciled` | [`Reconciled`] |
//! | `m`, `compared` | when a comparison with what should be here was through last |
//! | `m`, `closed` | [`Covered`]: where the log ended when the volume was closed; nothing while it is open |

mod changes;
pub(crate) mod decoders;
mod entries;
mod keys;
mod row;

use std::path::{Path, PathBuf};
use std::sync::{PoisonError, RwLock};

use rocksdb::{BlockBasedOptions, DB, DBCompressionType, IteratorMode, ReadOptions, WriteBatch};
use runtime::Files;
use types::{BlockId, PgId};

pub(crate) use self::changes::Changes;
use self::entries::{Entries, successor};
pub(crate) use self::row::{Covered, Reconciled, Row, RowState, SegmentUse, VERSION as ROW_VERSION};
use crate::BlockStoreError;
use crate::broken::Broken;
use crate::segment::SegmentNumber;

/// RocksDB's own files that may be open.
const OPEN_FILES_MAX: i32 = 128;
const WRITE_BUFFER_BYTES: usize = 16 << 20;
/// About one false positive in a hundred.
const BLOOM_BITS_PER_KEY: f64 = 10.0;

type KeyValue = (Box<[u8]>, Box<[u8]>);

#[derive(Debug)]
pub(crate) struct Index {
    /// None once it was closed and did not open again.
    db: RwLock<Option<DB>>,
    path: PathBuf,
    damage: Broken,
}

impl Index {
    /// Opens the index, or makes one that covers nothing.
    pub(crate) fn open(path: &Path) -> Result<Self, BlockStoreError> {
        let db = DB::open(&options(), path).map_err(|source| failed(path, "open", source))?;
        Ok(Self { db: RwLock::new(Some(db)), path: path.to_owned(), damage: Broken::default() })
    }

    /// Throws the index away and begins an empty one.
    pub(crate) fn reset(self, files: &Files) -> Result<Self, BlockStoreError> {
        let path = self.path.clone();
        drop(self);
        files.remove_dir_all(&path)?;
        Self::open(&path)
    }

    /// Fails from when RocksDB has come upon damage until the index is replaced. It reads its tables as they are needed.
    pub(crate) fn check(&self) -> Result<(), BlockStoreError> {
        let damaged = |reason| BlockStoreError::IndexDamaged { path: self.path.clone(), reason };
        self.damage.reason().map_or(Ok(()), |reason| Err(damaged(reason)))
    }

    /// Closes the index, and takes over the one that `open` gives. Everybody else waits meanwhile. If there is none, the
    /// index stays closed until this is done again.
    pub(crate) fn replace<T>(
        &self,
        open: impl FnOnce() -> Result<(Self, T), BlockStoreError>,
    ) -> Result<T, BlockStoreError> {
        let mut db = self.db.write().unwrap_or_else(PoisonError::into_inner);
        *db = None;
        let (new, found) = open()?;
        *db = new.db.into_inner().unwrap_or_else(PoisonError::into_inner);
        self.damage.end();
        Ok(found)
    }

    /// What the index says about a block.
    pub(crate) fn row(&self, id: BlockId) -> Result<Option<Row>, BlockStoreError> {
        self.get(&keys::block(id))?.map(|bytes| Row::parse(&bytes).ok_or_else(|| self.unreadable())).transpose()
    }

    /// Whether another release wrote it.
    pub(crate) fn is_of_another_version(&self) -> Result<bool, BlockStoreError> {
        Ok(self.get(keys::COVERED)?.is_some_and(|bytes| !row::has_version(&bytes)))
    }

    /// How far the segments are in this index.
    pub(crate) fn covered(&self) -> Result<Option<Covered>, BlockStoreError> {
        self.place(keys::COVERED)
    }

    /// Where the log ended when the volume was closed; none if it was not, or is open.
    pub(crate) fn closed(&self) -> Result<Option<Covered>, BlockStoreError> {
        self.place(keys::CLOSED)
    }

    /// Whether what is here has been compared with what should be.
    pub(crate) fn reconciled(&self) -> Result<Reconciled, BlockStoreError> {
        let bytes = self.get(keys::RECONCILED)?;
        bytes.map_or(Ok(Reconciled::No), |bytes| Reconciled::parse(&bytes).ok_or_else(|| self.unreadable()))
    }

    /// When that was through last, in seconds of Unix time.
    pub(crate) fn compared_seconds(&self) -> Result<Option<i64>, BlockStoreError> {
        let bytes = self.get(keys::COMPARED)?;
        bytes.map(|bytes| row::parse_moment(&bytes).ok_or_else(|| self.unreadable())).transpose()
    }

    /// How much of a segment is in use.
    pub(crate) fn segment_use(&self, number: SegmentNumber) -> Result<SegmentUse, BlockStoreError> {
        let bytes = self.get(&keys::segment(number))?;
        bytes.map_or(Ok(SegmentUse::default()), |bytes| SegmentUse::parse(&bytes).ok_or_else(|| self.unreadable()))
    }

    /// How much of all segments is in use, and how many there are.
    pub(crate) fn total_use(&self) -> Result<(u64, SegmentUse), BlockStoreError> {
        let mut total = (0, SegmentUse::default());
        for entry in self.segments_behind(None) {
            total = (total.0 + 1, total.1.plus(entry?.1));
        }
        Ok(total)
    }

    /// How much of each segment behind `after` is in use, in order.
    pub(crate) fn segments_behind(
        &self,
        after: Option<SegmentNumber>,
    ) -> impl Iterator<Item = Result<(SegmentNumber, SegmentUse), BlockStoreError>> {
        let begin = after.map_or_else(|| keys::SEGMENTS.to_vec(), |number| successor(&keys::segment(number)));
        self.entries(begin, keys::SEGMENTS, usize::MAX).map(|entry| {
            let (key, value) = entry?;
            keys::segment_of(&key).zip(SegmentUse::parse(&value)).ok_or_else(|| self.unreadable())
        })
    }

    /// The segment of the tombstone that is the last word on a block, if older records of the block are there.
    pub(crate) fn tombstone(&self, id: BlockId) -> Result<Option<SegmentNumber>, BlockStoreError> {
        let bytes = self.get(&keys::tombstone(id))?;
        bytes.map(|bytes| row::parse_tombstone(&bytes).ok_or_else(|| self.unreadable())).transpose()
    }

    /// The segments that have dead records of a block.
    pub(crate) fn graves(&self, id: BlockId) -> Result<Vec<SegmentNumber>, BlockStoreError> {
        let prefix = keys::graves(id);
        let entries = self.entries(prefix.clone(), &prefix, usize::MAX);
        entries.map(|entry| keys::segment_of(&entry?.0).ok_or_else(|| self.unreadable())).collect()
    }

    /// All blocks, held and quarantined, in order, with what the index says about them.
    pub(crate) fn blocks(&self) -> impl Iterator<Item = Result<(BlockId, Row), BlockStoreError>> {
        self.entries(keys::BLOCKS.to_vec(), keys::BLOCKS, usize::MAX).map(|entry| {
            let (key, value) = entry?;
            keys::block_of(&key).zip(Row::parse(&value)).ok_or_else(|| self.unreadable())
        })
    }

    /// The blocks whose record is in a segment and ends behind an offset, held and quarantined. It looks at all blocks.
    pub(crate) fn blocks_behind(&self, number: SegmentNumber, offset: u64) -> Result<Vec<BlockId>, BlockStoreError> {
        self.ids_where(keys::BLOCKS, |value| Row::parse(value).map(|row| row.is_behind(number, offset)))
    }

    /// The blocks whose tombstone is in a segment. It looks at all tombstones.
    pub(crate) fn tombstones_in(&self, number: SegmentNumber) -> Result<Vec<BlockId>, BlockStoreError> {
        self.ids_where(keys::TOMBSTONES, |value| row::parse_tombstone(value).map(|segment| segment == number))
    }

    /// The held blocks of a placement group behind `after`, in order.
    pub(crate) fn ids(&self, pg: PgId, after: Option<BlockId>, limit: usize) -> Result<Vec<BlockId>, BlockStoreError> {
        let begin = after.map_or_else(|| keys::group(pg).to_vec(), |id| successor(&keys::in_group(pg, id)));
        self.ids_in(begin, &keys::group(pg), limit)
    }

    /// The blocks behind `after`, held and quarantined, in order.
    pub(crate) fn all_ids(&self, after: Option<BlockId>, limit: usize) -> Result<Vec<BlockId>, BlockStoreError> {
        let begin = after.map_or_else(|| keys::BLOCKS.to_vec(), |id| successor(&keys::block(id)));
        self.ids_in(begin, keys::BLOCKS, limit)
    }

    /// The quarantined blocks behind `after`, in order.
    pub(crate) fn quarantined(&self, after: Option<BlockId>, limit: usize) -> Result<Vec<BlockId>, BlockStoreError> {
        let begin = after.map_or_else(|| keys::QUARANTINED.to_vec(), |id| successor(&keys::quarantined(id)));
        self.ids_in(begin, keys::QUARANTINED, limit)
    }

    /// Begins changes that are made as one.
    pub(crate) fn changes(&self) -> Changes<'_> {
        Changes::new(self)
    }

    /// Brings everything to the medium.
    pub(crate) fn flush(&self) -> Result<(), BlockStoreError> {
        self.ask("flush", DB::flush)
    }

    /// Lets RocksDB bring everything to the medium in the background.
    pub(crate) fn begin_flush(&self) -> Result<(), BlockStoreError> {
        let mut options = rocksdb::FlushOptions::default();
        options.set_wait(false);
        self.ask("flush", |db| db.flush_opt(&options))
    }

    fn write(&self, batch: WriteBatch) -> Result<(), BlockStoreError> {
        self.ask("change", |db| db.write_without_wal(batch))
    }

    fn place(&self, key: &[u8]) -> Result<Option<Covered>, BlockStoreError> {
        self.get(key)?.map(|bytes| Covered::parse(&bytes).ok_or_else(|| self.unreadable())).transpose()
    }

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, BlockStoreError> {
        self.ask("read", |db| db.get(key))
    }

    fn ask<T>(
        &self,
        operation: &'static str,
        work: impl FnOnce(&DB) -> Result<T, rocksdb::Error>,
    ) -> Result<T, BlockStoreError> {
        let db = self.db.read().unwrap_or_else(PoisonError::into_inner);
        let db = db.as_ref().ok_or_else(|| BlockStoreError::IndexClosed { path: self.path.clone() })?;
        let done = work(db).map_err(|source| failed(&self.path, operation, source));
        if let Err(BlockStoreError::IndexDamaged { reason, .. }) = &done {
            self.damage.begin(reason);
        }
        done
    }

    fn ids_in(&self, begin: Vec<u8>, prefix: &[u8], limit: usize) -> Result<Vec<BlockId>, BlockStoreError> {
        self.entries(begin, prefix, limit)
            .map(|entry| entry.and_then(|(key, _)| keys::block_of(&key).ok_or_else(|| self.unreadable())))
            .collect()
    }

    fn ids_where(
        &self,
        prefix: &[u8],
        is_wanted: impl Fn(&[u8]) -> Option<bool>,
    ) -> Result<Vec<BlockId>, BlockStoreError> {
        let mut ids = Vec::new();
        for entry in self.entries(prefix.to_vec(), prefix, usize::MAX) {
            let (key, value) = entry?;
            if is_wanted(&value).ok_or_else(|| self.unreadable())? {
                ids.push(keys::block_of(&key).ok_or_else(|| self.unreadable())?);
            }
        }
        Ok(ids)
    }

    /// The entries from `begin` on that have the prefix.
    fn entries(&self, begin: Vec<u8>, prefix: &[u8], limit: usize) -> Entries<'_> {
        Entries::new(self, begin, prefix, limit)
    }

    fn page(&self, begin: &[u8], prefix: &[u8], limit: usize) -> Result<Vec<KeyValue>, BlockStoreError> {
        let mut options = ReadOptions::default();
        options.set_iterate_range(rocksdb::PrefixRange(prefix));
        let from = IteratorMode::From(begin, rocksdb::Direction::Forward);
        self.ask("list", |db| db.iterator_opt(from, options).take(limit).collect())
    }

    fn unreadable(&self) -> BlockStoreError {
        BlockStoreError::IndexRow { path: self.path.clone() }
    }
}

fn options() -> rocksdb::Options {
    let mut table = BlockBasedOptions::default();
    table.set_bloom_filter(BLOOM_BITS_PER_KEY, false);
    let mut options = rocksdb::Options::default();
    options.create_if_missing(true);
    options.set_block_based_table_factory(&table);
    options.set_compression_type(DBCompressionType::Lz4);
    options.set_keep_log_file_num(2);
    options.set_max_open_files(OPEN_FILES_MAX);
    options.set_write_buffer_size(WRITE_BUFFER_BYTES);
    options
}

fn failed(path: &Path, operation: &'static str, source: rocksdb::Error) -> BlockStoreError {
    // RocksDB's C interface tells of a file that is not there in words alone.
    let lacks_file = source.as_ref().starts_with("IO error: No such file or directory");
    if source.kind() == rocksdb::ErrorKind::Corruption || lacks_file {
        return BlockStoreError::IndexDamaged { path: path.to_owned(), reason: source.into_string() };
    }
    BlockStoreError::Index { path: path.to_owned(), operation, source }
}
