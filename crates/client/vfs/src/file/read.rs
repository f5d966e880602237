//! Reads, through the extent cache and the block cache.
//!
//! A sequential reader gets whole blocks, which are cached and prefetched. A random read fetches only the frames it needs.
//!
//! A block that packs scattered writes has only a few bytes for each part of the file, and the reader would have to keep hundreds of
//! them. So it gets [slices](Slice) of such blocks, whose pieces are in the order of the file. It prefetches those of one placement
//! group together, because a request costs more than the bytes of a slice.

use std::collections::{HashMap, HashSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::{Client, ClientError, Parts, Piece, block_extents};
use futures::future::{join_all, try_join_all};
use futures::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{DefaultHashBuilder, OptionsBuilder, Weighter};
use runtime::OnError;
use runtime::buffers::Buffer;
use rustix::io::Errno;
use types::{BlockId, Extent, FileExtent, FileKind, Lin};
use wire::{ErrorCode, Requester};

use super::FileHandle;
use crate::cache::Stamp;
use crate::lease::ReadAudit;
use crate::lease::tree::Entry;
use crate::{CACHE_TTL, Node, Result, Stat, Version, Vfs};

/// The blocks of a longer file leave the cache behind its sequential reader, in bytes.
const CACHED_FILE_BYTES_MAX: u64 = 96 << 20;
/// The read-ahead that any reader may have, in bytes. It grows with the read offset, so that reading a file's header prefetches little.
const READ_AHEAD_BASE: u64 = 16 << 20;
/// The read-ahead of a long sequential run, in bytes. It spans several stripes, so that several nodes send at once. More would
/// only overflow the queues of the links, and the retransmissions would make a node seem slow.
const READ_AHEAD_MAX: u64 = 2 * Client::ANNOUNCE_STEP;
/// The most bytes by which one read advances the read-ahead, which bounds the extents that it examines.
const READ_AHEAD_STEP: u64 = 4 << 20;
/// The read-ahead advances by this many bytes at once where the file has slices, so that each placement group has several.
const SLICES_STEP: u64 = 8 << 20;
/// The slices of one request, which are as long as an average block.
const REQUEST_SLICES_MAX: usize = 16;
/// The nodes do not read ahead for a sequential run of up to this many bytes, which may be a header or one random read.
const UNANNOUNCED_BYTES: u64 = 2 << 20;
/// The requests in flight on any link. They cover [`READ_AHEAD_BASE`].
const PREFETCHES_BASE: usize = 16;
/// The requests in flight on a fast link. They cover [`READ_AHEAD_MAX`], and are fewer than the data connections to one node.
const PREFETCHES_MAX: usize = 32;
/// A prefetch that takes longer shows that the link is full. Further ones would only share it, until all of them time out.
const SLOW_PREFETCH: Duration = Duration::from_secs(5);
/// The kernel reorders its own read-ahead requests, so a read within this many of its own lengths of the previous one counts as
/// sequential.
const SEQUENTIAL_DISTANCE: u64 = 8;
/// How many blocks stay cached behind a sequential reader of a large file, for the kernel's reordered requests.
const BLOCKS_BEHIND_MAX: usize = 8;
/// The most parts that a read returns, well below `IOV_MAX`.
const PARTS_MAX: usize = 512;
/// How often a read lists the extents again because a block was garbage-collected after an overwrite.
const RELISTS_MAX: u32 = 8;
/// A program that reads several files of a leased directory gets this many of its other files prefetched, up to this size.
const SIBLINGS_MAX: usize = 64;
const SIBLING_BYTES_MAX: u64 = 256 << 10;
const SIBLINGS_SCANNED_MAX: usize = 4096;
const SIBLINGS_IN_FLIGHT: usize = 4;
/// One frame of a compressed block.
const SLICE_BYTES: u32 = 64 << 10;
/// A block is read whole if at least one part in this many lies contiguously in the file.
const DENSE_PARTS: u32 = 4;

/// What a sequential reader fetches and caches: a whole block, or [`SLICE_BYTES`] of it.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Slice {
    block: BlockId,
    /// The offset in the block, or `None` for all of it.
    start: Option<u32>,
}

impl Slice {
    const fn whole(block: BlockId) -> Self {
        Self { block, start: None }
    }

    /// Returns the slice in which an extent begins.
    const fn first_of(extent: &Extent) -> Self {
        Self { block: extent.block, start: Some(extent.block_offset / SLICE_BYTES * SLICE_BYTES) }
    }

    /// Divides an extent at the boundaries of slices.
    fn divide(extent: &Extent) -> Vec<(Self, Extent)> {
        let mut parts = Vec::new();
        let mut rest = extent.clone();
        while rest.length > 0 {
            let length = rest.length.min(SLICE_BYTES - rest.block_offset % SLICE_BYTES);
            parts.push((Self::first_of(&rest), Extent { length, ..rest.clone() }));
            rest.offset += u64::from(length);
            rest.block_offset = rest.block_offset.saturating_add(length);
            rest.length -= length;
        }
        parts
    }

    /// Returns the extent that reads the slice, given one that uses it.
    fn extent(self, user: &Extent) -> Extent {
        let block_offset = self.start.unwrap_or(0);
        let rest = user.block_length.saturating_sub(block_offset);
        Extent { block_offset, length: self.start.map_or(rest, |_| rest.min(SLICE_BYTES)), ..user.clone() }
    }

    /// Returns the bytes of an extent, given those of the slice.
    fn piece(self, node: Node, extent: &Extent, bytes: &Bytes) -> Result<Piece, ClientError> {
        let start = (extent.block_offset - self.start.unwrap_or(0)) as usize;
        let end = start + extent.length as usize;
        if end > bytes.len() {
            return Err(ClientError::BadExtent { lin: node.lin, offset: extent.offset });
        }
        Ok(Piece { offset: extent.offset, bytes: bytes.slice(start..end) })
    }
}

/// What one request prefetches: a whole block, or slices of one placement group. Each comes with an extent that uses it.
type Prefetch = Vec<(Slice, Extent)>;

/// Divides slices among requests, which keep the order of their first slices.
fn prefetches(slices: Vec<(Slice, Extent)>) -> Vec<Prefetch> {
    let mut requests: Vec<Prefetch> = Vec::new();
    let mut last_of_group = HashMap::<_, usize>::new();
    for (slice, extent) in slices {
        let last = slice.start.and_then(|_| requests.get_mut(*last_of_group.get(&extent.pg)?));
        if let Some(request) = last.filter(|request| request.len() < REQUEST_SLICES_MAX) {
            request.push((slice, extent));
            continue;
        }
        last_of_group.extend(slice.start.map(|_| (extent.pg, requests.len())));
        requests.push(vec![(slice, extent)]);
    }
    requests
}

/// The prefetches in flight.
#[derive(Default)]
struct Prefetching {
    slices: HashSet<Slice>,
    requests: usize,
}

/// Decoded blocks, and slices of them.
pub struct BlockCache {
    blocks: Cache<Slice, Bytes, Length>,
    /// The capacity in bytes.
    bytes: u64,
    /// Each handle in a long sequential run holds a clone, which counts it.
    streams: Arc<()>,
    prefetching: Mutex<Prefetching>,
    /// How many prefetches may be in flight. See [`Self::record_prefetch`].
    prefetches_allowed: Mutex<usize>,
    /// The files whose next page of extents is being prefetched.
    listing: Mutex<HashSet<Node>>,
}

#[derive(Clone)]
struct Length;

impl Weighter<Slice, Bytes> for Length {
    fn weight(&self, _: &Slice, block: &Bytes) -> u64 {
        runtime::buffers::capacity_for(block.len()).max(4096) as u64
    }
}

impl BlockCache {
    pub fn new(bytes: u64) -> Self {
        // Prefetched blocks wait in the cold part until they are read, so that part must hold all read-ahead windows, and the
        // blocks behind the readers.
        let mut options = OptionsBuilder::new();
        options.shards(1).hot_allocation(0.33).estimated_items_capacity(8192).weight_capacity(bytes);
        let options = options.build().expect("the options are complete and in range");
        let blocks = Cache::with_options(options, Length, DefaultHashBuilder::default(), DefaultLifecycle::default());
        Self {
            blocks,
            bytes,
            streams: Arc::default(),
            prefetching: Mutex::default(),
            prefetches_allowed: Mutex::new(PREFETCHES_BASE),
            listing: Mutex::default(),
        }
    }

    fn has_or_expects(&self, slice: Slice) -> bool {
        self.blocks.contains_key(&slice) || self.prefetching.lock().slices.contains(&slice)
    }

    /// Adapts the read-ahead to the link: each quick prefetch allows one more, and a slow one takes all of those back.
    fn record_prefetch(&self, time: Duration) {
        let mut allowed = self.prefetches_allowed.lock();
        *allowed = if time > SLOW_PREFETCH { PREFETCHES_BASE } else { PREFETCHES_MAX.min(*allowed + 1) };
    }

    /// Returns how many bytes to prefetch beyond a sequential read at `offset`. Long runs share half of the cache.
    fn read_ahead_window(&self, reads: &mut ReadHistory, offset: u64) -> u64 {
        let run = offset.saturating_sub(reads.origin);
        if run <= READ_AHEAD_BASE {
            return offset.saturating_mul(4).min(READ_AHEAD_BASE);
        }
        reads.stream.get_or_insert_with(|| Arc::clone(&self.streams));
        let streams = Arc::strong_count(&self.streams) as u64 - 1;
        let allowed = READ_AHEAD_BASE / PREFETCHES_BASE as u64 * *self.prefetches_allowed.lock() as u64;
        (self.bytes / 2 / streams).min(run).min(allowed).clamp(READ_AHEAD_BASE, READ_AHEAD_MAX)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Pattern {
    Sequential,
    Random,
}

/// What the reads through one handle have done so far.
#[derive(Debug, Default)]
pub(super) struct ReadHistory {
    /// The offset at which the last read ended.
    position: u64,
    /// The offset up to which blocks have been prefetched.
    prefetched: u64,
    /// The offset up to which the nodes have been told to read ahead.
    announced: u64,
    /// The offset of the last random read, from which the reads have been sequential.
    origin: u64,
    /// See [`BlockCache::streams`].
    stream: Option<Arc<()>>,
    /// The last blocks that were read to their end, oldest first.
    finished: VecDeque<BlockId>,
}

impl ReadHistory {
    /// Records a read for which the caller asked `length` bytes.
    fn record(&mut self, range: &Range<u64>, length: u32) -> Pattern {
        let previous = std::mem::replace(&mut self.position, range.end);
        let distance = previous.abs_diff(range.start);
        // Samba's threads each read a different part of a stream at once.
        let is_in_stream = self.stream.is_some() && distance <= READ_AHEAD_MAX && range.start < self.prefetched;
        if is_in_stream || distance <= SEQUENTIAL_DISTANCE * u64::from(length) {
            return Pattern::Sequential;
        }
        self.stream = None;
        self.prefetched = 0;
        self.announced = 0;
        self.origin = range.start;
        Pattern::Random
    }

    /// Returns how many bytes the nodes should read ahead. That grows with the sequential run, and starts several disks at once for
    /// a run from the beginning of the file, which is likely to reach its end.
    fn announce_window(&self) -> u64 {
        let run = self.position.saturating_sub(self.origin);
        let growth = if self.origin == 0 { 16 } else { 4 };
        if run > UNANNOUNCED_BYTES { run.saturating_mul(growth).min(Client::ANNOUNCE_WINDOW) } else { 0 }
    }

    /// Records the extents of a sequential read, and returns the blocks that earlier reads have left behind.
    fn pass(&mut self, parts: &[FileExtent]) -> Vec<BlockId> {
        let behind = self.finished.drain(..self.finished.len().saturating_sub(BLOCKS_BEHIND_MAX)).collect();
        let ends_block = |extent: &&Extent| extent.block_offset.saturating_add(extent.length) == extent.block_length;
        self.finished.extend(block_extents(parts).filter(ends_block).map(|extent| extent.block));
        behind
    }
}

impl Vfs {
    /// Reads up to `length` bytes, as consecutive parts. The result is shorter only at the end of the file; holes read as zeros.
    ///
    /// # Errors
    /// `EIO` if no intact replica is reachable.
    #[runtime::boxed]
    pub async fn read(&self, handle: &FileHandle, offset: u64, length: u32) -> Result<Vec<Bytes>> {
        let result = async { self.read_version(handle, &self.stat(handle.node).await?, offset, length).await }.await;
        match (result, &handle.inline) {
            // Another client has deleted the file before the cluster learned that it is open.
            (Err(error), Some(bytes)) if error.0 == Errno::STALE => {
                let start = bytes.len().min(usize::try_from(offset).unwrap_or(usize::MAX));
                Ok(vec![bytes.slice(start..bytes.len().min(start + length as usize))])
            }
            (result, _) => result,
        }
    }

    /// Like [`Self::read`], and returns data that is at least as new as `stat`, up to its size.
    ///
    /// # Errors
    /// As [`Self::read`].
    #[runtime::boxed]
    pub async fn read_version(&self, handle: &FileHandle, stat: &Stat, offset: u64, length: u32) -> Result<Vec<Bytes>> {
        self.check_locks(handle)?;
        if let Some(file) = &handle.file {
            self.accesses.record_read(file.lin, self.clock.now());
            // Only the cluster knows where appends land.
            if file.has_uncommitted_appends() {
                self.write_back(file).await?;
                let stat = self.stat(handle.node).await?;
                return self.read_range(handle, &stat, offset, length).await;
            }
        }
        self.read_range(handle, stat, offset, length).await
    }

    async fn read_range(&self, handle: &FileHandle, stat: &Stat, offset: u64, length: u32) -> Result<Vec<Bytes>> {
        let range = offset..offset.saturating_add(length.into()).min(stat.attributes.size);
        if range.is_empty() {
            return Ok(Vec::new());
        }
        let pattern = handle.reads.lock().record(&range, length);
        // Sampled first: whatever leaves the buffers meanwhile is in the extents.
        let uncommitted = handle.file.as_ref().map(|file| file.read_uncommitted(&range)).unwrap_or_default();
        let mut relists = 0;
        let committed = loop {
            let parts = self.extents_of(stat, range.clone()).await?;
            if pattern == Pattern::Sequential {
                self.follow_reader(handle, stat, &range, &parts);
            }
            match self.read_parts(stat.node, &parts, pattern).await {
                Err(error) if error.code() == ErrorCode::NoBlock && relists < RELISTS_MAX => {
                    self.extents.remove(stat.node);
                    relists += 1;
                }
                result => break result?,
            }
        };
        Ok(assemble(range, committed, uncommitted))
    }

    /// Returns the extents within a range.
    async fn extents_of(&self, stat: &Stat, range: Range<u64>) -> Result<Vec<FileExtent>> {
        let mut parts = Vec::new();
        let mut position = self.extents.collect(stat.node, stat.version, range.clone(), &mut parts);
        if position < range.end && self.extents.is_behind(stat.node, stat.version) {
            Box::pin(self.await_own_revision(stat)).await;
            position = self.extents.collect(stat.node, stat.version, position..range.end, &mut parts);
        }
        if position == 0 && Box::pin(self.prefetch_siblings(stat)).await {
            position = self.extents.collect(stat.node, stat.version, range.clone(), &mut parts);
        }
        while position < range.end {
            let (page, end) = Box::pin(self.fetch_extents(stat, position)).await?;
            parts.extend(page.iter().filter_map(|extent| extent.clip(position, range.end)));
            position = self.extents.collect(stat.node, stat.version, end.min(range.end)..range.end, &mut parts);
        }
        Ok(parts)
    }

    /// Fetches and caches the page of extents that starts at `offset`. Returns them, and where the page ends.
    async fn fetch_extents(&self, stat: &Stat, offset: u64) -> Result<(Vec<FileExtent>, u64)> {
        // The page has what was logged before this, and the cache notices what is logged later.
        let stamp = Some(self.extents.stamp());
        self.drain_changes_to(stat.node.lin).await?;
        let page = self.client.extent_map(stat.node.lin, offset, stat.node.snapshot()).await?;
        let end = page.next_offset.filter(|next| *next > offset).unwrap_or(u64::MAX);
        self.extents.learn(stat.node, stat.version, offset..end, &page.extents, stamp);
        Ok((page.extents, end))
    }

    /// Returns the stamp for a request for a file's extents, or `None` if the response would lack logged writes.
    pub(crate) fn stamp_extents(&self, lin: Lin) -> Option<Stamp> {
        let local = self.local.lock();
        local.log.pending(lin).is_none().then(|| self.extents.stamp())
    }

    async fn read_parts(&self, node: Node, parts: &[FileExtent], pattern: Pattern) -> Result<Vec<Piece>, ClientError> {
        let mut pieces = Vec::with_capacity(parts.len());
        let mut missing = Vec::new();
        for part in parts {
            match part {
                FileExtent::Tail(tail) => pieces.push(Piece { offset: tail.offset, bytes: tail.bytes.clone() }),
                FileExtent::Block(extent) => {
                    let slices = match pattern {
                        Pattern::Sequential => self.slices_of(node, extent),
                        Pattern::Random => vec![(Slice::whole(extent.block), extent.clone())],
                    };
                    for (slice, extent) in slices {
                        match self.blocks.blocks.get(&slice) {
                            Some(bytes) => pieces.push(slice.piece(node, &extent, &bytes)?),
                            None => missing.push((slice, extent)),
                        }
                    }
                }
            }
        }
        let fetch = |(slice, extent): (Slice, Extent)| Box::pin(self.fetch_part(node, slice, extent, pattern));
        let fetches: Vec<_> = missing.into_iter().map(fetch).collect();
        pieces.extend(try_join_all(fetches).await?);
        Ok(pieces)
    }

    async fn fetch_part(
        &self,
        node: Node,
        slice: Slice,
        extent: Extent,
        pattern: Pattern,
    ) -> Result<Piece, ClientError> {
        if pattern == Pattern::Sequential {
            return slice.piece(node, &extent, &self.load_slice(node, slice, &extent).await?);
        }
        let offset = extent.offset;
        Ok(Piece { offset, bytes: self.client.read_extent(node.lin, node.snapshot(), extent).await? })
    }

    /// Returns the slices from which a sequential reader gets an extent, each with its part of the extent.
    fn slices_of(&self, node: Node, extent: &Extent) -> Vec<(Slice, Extent)> {
        let whole = Slice::whole(extent.block);
        let enough = extent.block_length / DENSE_PARTS;
        let is_dense = || self.extents.bytes_displaced(node, extent) <= u64::from(extent.block_length - enough);
        let is_whole = extent.length >= enough
            || extent.block_length <= 2 * SLICE_BYTES
            || self.blocks.has_or_expects(whole)
            || (!self.blocks.has_or_expects(Slice::first_of(extent)) && is_dense());
        if is_whole { vec![(whole, extent.clone())] } else { Slice::divide(extent) }
    }

    /// Returns a slice that an extent uses. Concurrent loads of it share one request.
    async fn load_slice(&self, node: Node, slice: Slice, extent: &Extent) -> Result<Bytes, ClientError> {
        let whole = slice.extent(extent);
        let read = async { Box::pin(self.client.read_extent(node.lin, node.snapshot(), whole)).await };
        self.blocks.blocks.get_or_insert_async(&slice, read).await
    }

    /// Like [`Self::load_slice`], for the slices of one request. The read that needs one of them reports any error.
    async fn prefetch(&self, node: Node, slices: &[(Slice, Extent)]) {
        let extents = slices.iter().map(|(slice, user)| slice.extent(user)).collect();
        let read = self.client.read_extents(node.lin, node.snapshot(), extents).map(|read| read.ok().map(Arc::new));
        let read = read.boxed().shared();
        let mut loads = Vec::new();
        for (index, (slice, _)) in slices.iter().enumerate() {
            let bytes = read.clone().map(move |all| all.and_then(|all| all.get(index).cloned()).ok_or(()));
            loads.push(self.blocks.blocks.get_or_insert_async(slice, bytes));
        }
        join_all(loads).await;
    }

    /// Returns each slice of these extents that is neither cached nor being prefetched, with an extent that uses it.
    fn uncached_slices(&self, node: Node, parts: &[FileExtent]) -> Vec<(Slice, Extent)> {
        let mut seen = HashSet::new();
        let slices = block_extents(parts).flat_map(|extent| self.slices_of(node, extent));
        slices.filter(|(slice, _)| seen.insert(*slice) && !self.blocks.has_or_expects(*slice)).collect()
    }

    /// Prefetches blocks ahead of a sequential read of `range`, and evicts those behind it.
    fn follow_reader(&self, handle: &FileHandle, stat: &Stat, range: &Range<u64>, parts: &[FileExtent]) {
        let mut reads = handle.reads.lock();
        let start = reads.prefetched.max(range.end);
        let end = range.end.saturating_add(self.blocks.read_ahead_window(&mut reads, range.start));
        if start < end {
            reads.prefetched = self.read_ahead(stat, start..end.min(start.saturating_add(READ_AHEAD_STEP)));
        }
        self.announce_reads(stat, &mut reads);
        // A file that does not fit would only displace other files, and new memory costs a fault for each page.
        if stat.attributes.size > CACHED_FILE_BYTES_MAX {
            for block in reads.pass(parts) {
                self.blocks.blocks.remove(&Slice::whole(block));
            }
        }
    }

    /// Tells the nodes to read the stripes beyond the prefetched blocks.
    fn announce_reads(&self, stat: &Stat, reads: &mut ReadHistory) {
        let end = reads.position.saturating_add(reads.announce_window()).min(stat.attributes.size);
        let start = reads.announced.max(reads.prefetched).max(reads.position);
        if start < end {
            let end = end.next_multiple_of(Client::ANNOUNCE_STEP);
            let (parts, known) = self.extents_ahead(stat, start..end);
            let uncached =
                block_extents(&parts).filter(|extent| !self.blocks.blocks.contains_key(&Slice::whole(extent.block)));
            self.client.announce_reads(stat.node.lin, stat.node.snapshot(), uncached);
            reads.announced = known;
        }
    }

    /// Returns the cached extents at the start of a range, and the offset at which they end. Starts to list the rest.
    fn extents_ahead(&self, stat: &Stat, range: Range<u64>) -> (Vec<FileExtent>, u64) {
        let node = stat.node;
        let end = range.end.min(stat.attributes.size);
        let mut parts = Vec::new();
        let known = self.extents.collect(node, stat.version, range, &mut parts);
        if known < end && self.blocks.listing.lock().insert(node) {
            let vfs = self.shared();
            let stat = stat.clone();
            let list = async move {
                // The read that needs the extents reports any error.
                let _ = Box::pin(vfs.fetch_extents(&stat, known)).await;
                vfs.blocks.listing.lock().remove(&node);
            };
            self.tasks.spawn("read-ahead", OnError::Log, Requester::propagate(list));
        }
        (parts, known)
    }

    /// Starts to load the blocks of a range, or of a longer one, and returns the offset up to which it has.
    fn read_ahead(&self, stat: &Stat, range: Range<u64>) -> u64 {
        let node = stat.node;
        let start = range.start;
        let uncached_in = |range| {
            let (parts, known) = self.extents_ahead(stat, range);
            (self.uncached_slices(node, &parts), known)
        };
        let (mut uncached, mut known) = uncached_in(range);
        let allowed = *self.blocks.prefetches_allowed.lock();
        if uncached.iter().any(|(slice, _)| slice.start.is_some()) {
            // The step waits until most of it can start, or each read would examine its extents again.
            if self.blocks.prefetching.lock().requests > allowed / 2 {
                return start;
            }
            (uncached, known) = uncached_in(start..start.saturating_add(SLICES_STEP));
        }
        let mut prefetching = self.blocks.prefetching.lock();
        for mut slices in prefetches(uncached) {
            if prefetching.requests >= allowed {
                return slices.first().map_or(start, |(_, extent)| extent.offset);
            }
            slices.retain(|(slice, _)| prefetching.slices.insert(*slice));
            if !slices.is_empty() {
                prefetching.requests += 1;
                self.spawn_prefetch(node, slices);
            }
        }
        known
    }

    /// Runs a request that [`BlockCache::prefetching`] already counts.
    fn spawn_prefetch(&self, node: Node, slices: Prefetch) {
        let vfs = self.shared();
        let load = async move {
            let started = vfs.clock.now();
            vfs.prefetch(node, &slices).await;
            vfs.blocks.record_prefetch(vfs.clock.now() - started);
            let mut prefetching = vfs.blocks.prefetching.lock();
            prefetching.requests -= 1;
            for (slice, _) in &slices {
                prefetching.slices.remove(slice);
            }
        };
        self.tasks.spawn("read-ahead", OnError::Log, Requester::propagate(load));
    }

    /// Fetches the extents of a small file together with those of its neighbours, and their blocks in the background. Returns
    /// whether it did.
    async fn prefetch_siblings(&self, stat: &Stat) -> bool {
        let Some(files) = self.choose_siblings(stat) else { return false };
        if files.len() > 1 && Box::pin(self.may_be_audited_without_export()).await {
            return false;
        }
        let lins: Vec<_> = files.iter().map(|file| file.lin).collect();
        let parts = Parts { xattrs: false, content: true };
        let Ok(inodes) = self.client.describe_all(&lins, parts, None).await else { return false };
        let mut blocks = Vec::new();
        for (file, inode) in files.into_iter().zip(inodes) {
            let node = Node::head(file.lin);
            if let Some(content) = inode.ok().and_then(|inode| inode.content) {
                self.extents.learn_content(node, file.version, &content, Some(file.sent));
                let mut parts = Vec::new();
                self.extents.collect(node, file.version, 0..SIBLING_BYTES_MAX, &mut parts);
                blocks.extend(self.uncached_slices(node, &parts).into_iter().map(|slice| (node, slice)));
            }
        }
        let vfs = self.shared();
        let load =
            futures::stream::iter(blocks).for_each_concurrent(SIBLINGS_IN_FLIGHT, move |(node, (slice, extent))| {
                let vfs = Arc::clone(&vfs);
                async move { drop(vfs.load_slice(node, slice, &extent).await) }
            });
        self.tasks.spawn("read-ahead", OnError::Log, Requester::propagate(load));
        true
    }

    /// Returns whether this is a mount without an export, while some export may audit reads. The answer is up to [`CACHE_TTL`] old.
    async fn may_be_audited_without_export(&self) -> bool {
        // The nodes leave the audit of a server's reads to the server.
        if self.is_smb_server() || self.client.attachment().is_some() {
            return false;
        }
        let now = self.clock.now();
        let known = self.local.lock().read_audit.filter(|known| now < known.until);
        if let Some(known) = known {
            return known.is_on;
        }
        let Ok(exports) = self.client.exports().await else { return true };
        let is_on = exports.iter().any(|export| export.audit_reads);
        self.local.lock().read_audit = Some(ReadAudit { is_on, until: now + CACHE_TTL });
        is_on
    }

    fn choose_siblings(&self, stat: &Stat) -> Option<Vec<Sibling>> {
        let lin = stat.node.writable().ok()?;
        let mut local = self.leases()?;
        // The audit would say that the user has read them.
        if local.attachment.as_ref().is_some_and(|export| export.audit_reads) {
            return None;
        }
        let parent = local.tree.covered(lin)?.directory;
        let directory = local.tree.directory_mut(parent)?;
        directory.extent_misses = directory.extent_misses.saturating_add(1);
        if directory.extent_misses == 1 {
            return None;
        }
        let sibling = |lin: Lin| {
            let file = local.tree.attributes(lin).filter(|file| (1..=SIBLING_BYTES_MAX).contains(&file.size))?;
            let version = self.version(file);
            let is_wanted = local.log.pending(lin).is_none() && !self.extents.contains(Node::head(lin), version);
            is_wanted.then(|| Sibling { lin, version, sent: self.extents.stamp() })
        };
        let first = sibling(lin)?;
        let entries = local.tree.directory(parent)?.entries_after(None).take(SIBLINGS_SCANNED_MAX);
        let files = entries.filter_map(|(_, entry)| match entry {
            Entry::Present { lin, kind: FileKind::File } => Some(*lin),
            _ => None,
        });
        let following = files.skip_while(|other| *other != lin).skip(1).filter_map(sibling);
        Some(std::iter::once(first).chain(following.take(SIBLINGS_MAX)).collect())
    }
}

/// A file whose extents are being prefetched.
struct Sibling {
    lin: Lin,
    version: Version,
    sent: Stamp,
}

/// Returns the bytes of a range. `uncommitted` pieces replace `committed` and earlier ones, and gaps are holes.
fn assemble(range: Range<u64>, mut committed: Vec<Piece>, uncommitted: Vec<Piece>) -> Vec<Bytes> {
    let length = (range.end - range.start) as usize;
    let has_holes = committed.iter().map(|piece| piece.bytes.len()).sum::<usize>() < length;
    if uncommitted.is_empty() && !has_holes && committed.len() <= PARTS_MAX {
        committed.sort_unstable_by_key(|piece| piece.offset);
        return committed.into_iter().map(|piece| piece.bytes).collect();
    }
    let mut data = Buffer::with_capacity(length);
    data.resize(length);
    for Piece { offset, bytes } in committed.into_iter().chain(uncommitted) {
        let start = (offset - range.start) as usize;
        if let Some(target) = data.get_mut(start..start + bytes.len()) {
            target.copy_from_slice(&bytes);
        }
    }
    vec![data.freeze()]
}

#[cfg(test)]
mod tests {
    use types::{Digest, PgId, SessionId};

    use super::*;

    fn block(sequence: u64) -> BlockId {
        BlockId { session: SessionId(1), sequence }
    }

    fn part(sequence: u64, length: u32) -> FileExtent {
        FileExtent::Block(Extent {
            offset: 0,
            length,
            block: block(sequence),
            block_offset: 0,
            block_length: 10,
            digest: Digest::default(),
            pg: PgId(1),
        })
    }

    #[test]
    fn only_finished_blocks_are_left_behind_and_not_at_once() {
        let mut reads = ReadHistory::default();
        assert_eq!(reads.pass(&[part(100, 9)]), []);
        let whole: Vec<_> = (0..BLOCKS_BEHIND_MAX as u64 + 2).map(|sequence| part(sequence, 10)).collect();
        assert_eq!(reads.pass(&whole), []);
        assert_eq!(reads.pass(&[part(50, 10)]), [block(0), block(1)]);
    }

    #[test]
    fn slices_of_one_group_share_a_request_and_whole_blocks_do_not() {
        let slice = |sequence: u64, group: u32, start: Option<u32>| {
            let FileExtent::Block(extent) = part(sequence, 1) else { unreachable!() };
            (Slice { block: block(sequence), start }, Extent { pg: PgId(group), ..extent })
        };
        let mut slices = vec![slice(0, 1, None), slice(1, 1, Some(0)), slice(2, 2, Some(0)), slice(3, 1, None)];
        slices.extend((4..21).map(|sequence| slice(sequence, 1, Some(0))));
        let first_and_count = |request: &Prefetch| [request[0].0.block.sequence, request.len() as u64];
        let requests = Vec::from_iter(prefetches(slices).iter().map(first_and_count));
        assert_eq!(requests, [[0, 1], [1, 16], [2, 1], [3, 1], [19, 2]]);
    }

    #[test]
    fn nodes_read_far_ahead_only_of_a_likely_stream() {
        let mebibytes = |run: Range<u64>| {
            ReadHistory { origin: run.start << 20, position: run.end << 20, ..ReadHistory::default() }.announce_window()
                >> 20
        };
        assert_eq!([0..2, 0..3, 100..103, 100..200].map(mebibytes), [0, 48, 12, 128]);
    }

    #[test]
    fn long_runs_share_the_read_ahead() {
        let cache = BlockCache::new(96 << 20);
        (0..100).for_each(|_| cache.record_prefetch(Duration::ZERO));
        let mebibytes = |reads: &mut ReadHistory, offset: u64| cache.read_ahead_window(reads, offset << 20) >> 20;
        let [mut first, mut second] = [ReadHistory::default(), ReadHistory::default()];
        assert_eq!([1, 16, 30, 100].map(|offset| mebibytes(&mut first, offset)), [4, 16, 30, 32]);
        assert_eq!([mebibytes(&mut second, 100), mebibytes(&mut first, 100)], [24, 24]);
        assert!(second.record(&(500 << 20..501 << 20), 1 << 20) == Pattern::Random);
        assert_eq!([mebibytes(&mut second, 501), mebibytes(&mut first, 100)], [16, 32]);
        cache.record_prefetch(2 * SLOW_PREFETCH);
        assert_eq!(mebibytes(&mut first, 100), 16);
    }

    #[test]
    fn concurrent_reads_within_the_read_ahead_continue_a_stream() {
        let stream = Some(Arc::default());
        let mut reads = ReadHistory { position: 100 << 20, prefetched: 132 << 20, stream, ..ReadHistory::default() };
        let is_sequential = |at: u64| reads.record(&(at << 20..(at + 1) << 20), 1 << 20) == Pattern::Sequential;
        assert_eq!([124, 101, 130, 10].map(is_sequential), [true, true, true, false]);
    }

    #[test]
    fn read_ahead_starts_again_after_a_seek() {
        let mut reads = ReadHistory { position: 1000, prefetched: 5000, ..ReadHistory::default() };
        assert!(reads.record(&(1000..1010), 10) == Pattern::Sequential);
        assert_eq!(reads.prefetched, 5000);
        assert!(reads.record(&(0..10), 10) == Pattern::Random);
        assert_eq!(reads.prefetched, 0);
    }
}
