//! Random access to files in a backup, through a bounded cache with read-ahead.
//!
//! Every block is verified against its digest. Only a hole reads as zeros: a block that is damaged or missing is an
//! error, for exactly the reads that overlap it.

use std::collections::HashSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{DefaultHashBuilder, OptionsBuilder, Weighter};
use repo::{Backup, ExtentRecord, KeyedDigest, Location, ObjectNumber, OpenedSlot, RepoError};
use runtime::{OnError, Tasks, blocking_future};
use types::{Lin, Seek};

use crate::plan::Extent;
use crate::{RestoreError, Result};

const BLOCK_CACHE_BYTES: u64 = 128 << 20;
const BUNDLE_CACHE_BYTES: u64 = 32 << 20;
/// The maximum read-ahead in bytes. It grows with the offset, so that reading a file's header prefetches little.
const READ_AHEAD_MAX: u64 = 32 << 20;
/// Blocks that are fetched concurrently by one read, and by the read-ahead of all files.
const FETCHES_MAX: usize = 16;
/// The kernel reorders its own read-ahead requests, so a read this close to the previous one counts as sequential.
const SEQUENTIAL_DISTANCE: u64 = 1 << 20;
/// Extents that an open file keeps in memory.
const EXTENTS_MAX: usize = 1 << 16;

/// Recently read blocks of one repository, shared by all its files and backups.
pub struct BlockCache {
    blocks: Cache<KeyedDigest, Bytes, Length>,
    /// Slots that hold several blocks, by object and offset, so that neighbouring small files share a request.
    bundles: Cache<(ObjectNumber, u64), OpenedSlot, Length>,
    prefetching: Mutex<HashSet<KeyedDigest>>,
    tasks: Tasks,
}

#[derive(Clone)]
struct Length;

impl Weighter<KeyedDigest, Bytes> for Length {
    fn weight(&self, _: &KeyedDigest, block: &Bytes) -> u64 {
        block.len().max(4096) as u64
    }
}

impl Weighter<(ObjectNumber, u64), OpenedSlot> for Length {
    fn weight(&self, _: &(ObjectNumber, u64), slot: &OpenedSlot) -> u64 {
        slot.length().max(4096) as u64
    }
}

fn cache<K: Eq + std::hash::Hash, V: Clone>(capacity: u64) -> Cache<K, V, Length>
where
    Length: Weighter<K, V>,
{
    // Prefetched blocks wait in the cold part until they are read, so that part must hold the read-ahead.
    let mut options = OptionsBuilder::new();
    options.shards(1).hot_allocation(0.5).estimated_items_capacity(1024).weight_capacity(capacity);
    let options = options.build().expect("the options are constants");
    Cache::with_options(options, Length, DefaultHashBuilder::default(), DefaultLifecycle::default())
}

impl BlockCache {
    /// Creates an empty cache whose read-ahead runs in `tasks`.
    pub fn new(tasks: Tasks) -> Arc<Self> {
        let blocks = cache(BLOCK_CACHE_BYTES);
        let bundles = cache(BUNDLE_CACHE_BYTES);
        Arc::new(Self { blocks, bundles, prefetching: Mutex::default(), tasks })
    }

    /// Returns a verified block. Concurrent calls for one block share a request.
    #[runtime::boxed]
    pub async fn block(&self, backup: &Backup, location: Location, digest: KeyedDigest) -> Result<Bytes, RepoError> {
        let load = async {
            let is_bundled = location.is_bundled();
            let key = (location.object, location.slot_offset);
            let fetch = Box::pin(backup.slot(&location));
            let slot = if is_bundled { self.bundles.get_or_insert_async(&key, fetch).await? } else { fetch.await? };
            let backup = backup.clone();
            // The future awaits only the object's key, which is cached.
            let decode = move || async move { backup.member(&slot, &location, &digest).await };
            let block = blocking_future(decode).await?;
            // A slice would keep its whole bundle in memory.
            Ok::<_, RepoError>(if is_bundled { Bytes::copy_from_slice(&block) } else { block })
        };
        self.blocks.get_or_insert_async(&digest, load).await
    }

    /// Starts loading a block, unless it is cached or enough others are being loaded.
    fn prefetch(self: &Arc<Self>, backup: &Backup, ExtentRecord { location, digest, .. }: ExtentRecord) {
        let mut prefetching = self.prefetching.lock();
        if prefetching.len() >= FETCHES_MAX || self.blocks.contains_key(&digest) || !prefetching.insert(digest) {
            return;
        }
        let cache = Arc::clone(self);
        let backup = backup.clone();
        self.tasks.spawn("read ahead", OnError::Log, async move {
            // The read that needs the block tries again and reports the error.
            drop(cache.block(&backup, location, digest).await);
            cache.prefetching.lock().remove(&digest);
        });
    }
}

fn damaged(backup: &Backup, reason: &'static str) -> RepoError {
    RepoError::Damaged { name: format!("backup {}", backup.info().epoch), reason }
}

const fn end_of((offset, extent): &Extent) -> u64 {
    offset.saturating_add(extent.length as u64)
}

/// All extents that overlap a range of the file.
#[derive(Default)]
struct ExtentMap {
    covers: Range<u64>,
    extents: Vec<Extent>,
}

impl ExtentMap {
    fn overlapping(&self, range: Range<u64>) -> impl Iterator<Item = Extent> {
        let first = self.extents.partition_point(|extent| end_of(extent) <= range.start);
        self.extents.iter().skip(first).copied().take_while(move |(offset, _)| *offset < range.end)
    }

    /// Returns the offset of the next data or hole from a covered offset on, or the end of what is covered.
    fn seek(&self, offset: u64, what: Seek) -> u64 {
        let mut following = self.overlapping(offset..u64::MAX);
        if what == Seek::Data {
            return following.next().map_or(self.covers.end, |(start, _)| start.max(offset));
        }
        let mut end = offset;
        for extent in following {
            if extent.0 > end {
                break;
            }
            end = end_of(&extent);
        }
        end
    }
}

/// A regular file in a backup, open for concurrent reads at any offset.
pub struct FileReader {
    backup: Backup,
    cache: Arc<BlockCache>,
    lin: Lin,
    size: u64,
    map: tokio::sync::Mutex<Arc<ExtentMap>>,
    /// Where the previous read ended.
    position: AtomicU64,
}

impl FileReader {
    /// Opens the file `lin`, whose inode gives its `size` in bytes.
    ///
    /// # Errors
    /// [`RestoreError::Unreadable`] if the backup is partial and lacks the file's content.
    pub fn open(backup: &Backup, lin: Lin, size: u64, cache: &Arc<BlockCache>) -> Result<Self> {
        if backup.info().unreadable.contains(&lin) {
            return Err(RestoreError::Unreadable);
        }
        let backup = backup.clone();
        let cache = Arc::clone(cache);
        Ok(Self { backup, cache, lin, size, map: tokio::sync::Mutex::default(), position: AtomicU64::new(0) })
    }

    /// Reads up to `length` bytes. The result is shorter only at the end of the file.
    pub async fn read(&self, offset: u64, length: u32) -> Result<Vec<u8>, RepoError> {
        let range = offset.min(self.size)..offset.saturating_add(length.into()).min(self.size);
        let mut bytes = vec![0; (range.end - range.start) as usize];
        if range.is_empty() {
            return Ok(bytes);
        }
        let map = Box::pin(self.map(range.clone())).await?;
        let is_sequential = self.position.swap(range.end, Ordering::Relaxed).abs_diff(offset) <= SEQUENTIAL_DISTANCE;
        if is_sequential && range.end < self.size {
            let ahead =
                range.end..range.end.saturating_add(offset.saturating_mul(4).min(READ_AHEAD_MAX)).min(self.size);
            map.overlapping(ahead).take(FETCHES_MAX).for_each(|(_, extent)| self.cache.prefetch(&self.backup, extent));
        }
        let extents: Vec<_> = map.overlapping(range.clone()).collect();
        let mut contents = stream::iter(extents).map(|extent| Box::pin(self.content(extent))).buffered(FETCHES_MAX);
        while let Some((start, content)) = contents.try_next().await? {
            let source = content.get(range.start.saturating_sub(start) as usize..).unwrap_or_default();
            let target = bytes.get_mut(start.saturating_sub(range.start) as usize..).unwrap_or_default();
            let length = source.len().min(target.len());
            target.split_at_mut(length).0.copy_from_slice(source.split_at(length).0);
        }
        Ok(bytes)
    }

    /// Returns the file's size in bytes.
    pub const fn size(&self) -> u64 {
        self.size
    }

    /// Returns the bytes that are not in holes. In a file with very many extents, the later holes count too.
    pub async fn allocated(&self) -> Result<u64, RepoError> {
        let map = Box::pin(self.map(0..1)).await?;
        let listed: u64 = map.extents.iter().map(|(_, extent)| u64::from(extent.length)).sum();
        Ok(listed.saturating_add(self.size.saturating_sub(map.covers.end)).min(self.size))
    }

    /// Returns the offset of the next data or hole at or after `offset`, if there is one. The end of the file counts as a hole.
    pub async fn seek(&self, offset: u64, what: Seek) -> Result<Option<u64>, RepoError> {
        let mut position = offset;
        while position < self.size {
            let map = Box::pin(self.map(position..position + 1)).await?;
            position = map.seek(position, what);
            if position < map.covers.end.min(self.size) {
                return Ok(Some(position));
            }
        }
        Ok((what == Seek::Hole && offset < self.size).then_some(self.size))
    }

    /// Returns an extent's offset in the file and its bytes.
    async fn content(&self, (offset, extent): Extent) -> Result<(u64, Bytes), RepoError> {
        let block = self.cache.block(&self.backup, extent.location, extent.digest).await?;
        let content = block.get(extent.block_offset as usize..).and_then(|rest| rest.get(..extent.length as usize));
        let content = content.ok_or_else(|| damaged(&self.backup, "an extent ends past the end of its block"))?;
        Ok((offset, block.slice_ref(content)))
    }

    /// Returns a map that covers `range`, loading one if necessary.
    async fn map(&self, range: Range<u64>) -> Result<Arc<ExtentMap>, RepoError> {
        let mut current = self.map.lock().await;
        if current.covers.start <= range.start && range.end <= current.covers.end {
            return Ok(Arc::clone(&current));
        }
        let mut map = ExtentMap { covers: 0..u64::MAX, extents: Vec::new() };
        let mut rows = self.backup.extents_of(self.lin).await?;
        while let Some(row) = rows.next().await? {
            let Some(extent) = row.extent else { continue };
            if map.extents.last().is_some_and(|previous| end_of(previous) > row.offset) {
                return Err(damaged(&self.backup, "the extents of a file overlap"));
            }
            if map.extents.len() >= EXTENTS_MAX && row.offset >= range.end {
                map.covers.end = row.offset;
                break;
            }
            if map.extents.len() >= EXTENTS_MAX && row.offset <= range.start {
                map = ExtentMap { covers: row.offset..u64::MAX, extents: Vec::new() };
            }
            map.extents.push((row.offset, extent));
        }
        *current = Arc::new(map);
        Ok(Arc::clone(&current))
    }
}
