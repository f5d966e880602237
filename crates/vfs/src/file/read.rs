//! Reads, through the extent cache and the block cache.
//!
//! A sequential reader gets whole blocks, which are cached and prefetched. A random read fetches only the frames it needs.

use std::collections::HashSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use client::{ClientError, ExtentMap};
use futures::future::try_join_all;
use parking_lot::Mutex;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{DefaultHashBuilder, OptionsBuilder, Weighter};
use runtime::OnError;
use types::{BlockId, Extent, FileExtent};
use wire::{Requester, code};

use super::FileHandle;
use crate::{Node, Result, Vfs};

const BLOCK_CACHE_BYTES: u64 = 128 << 20;
/// The maximum read-ahead in bytes. It grows with the read offset, so that reading a file's header prefetches little.
const READ_AHEAD_MAX: u64 = 8 << 20;
const PREFETCHES_MAX: usize = 16;
/// The kernel reorders its own read-ahead requests, so a read this close to the previous one counts as sequential.
const SEQUENTIAL_DISTANCE: u64 = 1 << 20;
/// How often a read lists the extents again because a block was garbage-collected after an overwrite.
const RELISTS_MAX: u32 = 8;

/// Decoded blocks.
pub struct BlockCache {
    blocks: Cache<BlockId, Bytes, Length>,
    prefetching: Mutex<HashSet<BlockId>>,
}

#[derive(Clone)]
struct Length;

impl Weighter<BlockId, Bytes> for Length {
    fn weight(&self, _: &BlockId, block: &Bytes) -> u64 {
        block.len().max(4096) as u64
    }
}

impl BlockCache {
    pub fn new() -> Self {
        // Prefetched blocks wait in the cold part until they are read, so that part must hold all read-ahead windows.
        let mut options = OptionsBuilder::new();
        options.shards(1).hot_allocation(0.5).estimated_items_capacity(1024).weight_capacity(BLOCK_CACHE_BYTES);
        let options = options.build().expect("the options are constants");
        let blocks = Cache::with_options(options, Length, DefaultHashBuilder::default(), DefaultLifecycle::default());
        Self { blocks, prefetching: Mutex::default() }
    }
}

pub fn heap_size(map: &ExtentMap) -> usize {
    let tail = |extent: &FileExtent| if let FileExtent::Tail(tail) = extent { tail.bytes.len() } else { 0 };
    map.extents.iter().map(|extent| size_of::<FileExtent>() + tail(extent)).sum()
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Pattern {
    Sequential,
    Random,
}

impl Vfs {
    /// Reads up to `length` bytes. The result is shorter only at the end of the file; holes read as zeros.
    ///
    /// # Errors
    /// `EIO` if no intact replica is reachable.
    pub async fn read(self: &Arc<Self>, handle: &FileHandle, offset: u64, length: u32) -> Result<Vec<u8>> {
        let range = offset..offset.saturating_add(length.into());
        self.check_locks(handle)?;
        let mut pending_end = 0;
        if let Some(file) = &handle.file {
            self.accesses.record_read(file.lin, self.clock.now());
            if file.is_dirty(&range) {
                self.write_back(file).await?;
            }
            pending_end = file.pending().map_or(0, |pending| pending.end);
        }
        let previous = handle.read_position.swap(range.end, Ordering::Relaxed);
        let pattern =
            if previous.abs_diff(offset) <= SEQUENTIAL_DISTANCE { Pattern::Sequential } else { Pattern::Random };
        let mut relists = 0;
        loop {
            match self.read_committed(handle.node, range.clone(), pending_end, pattern).await {
                Err(error) if error.code() == code::NO_BLOCK && relists < RELISTS_MAX => {
                    self.extents.invalidate(handle.node.lin);
                    relists += 1;
                }
                result => return Ok(result?),
            }
        }
    }

    /// Reads committed data, treating the file as at least `size_min` bytes long.
    async fn read_committed(
        self: &Arc<Self>,
        node: Node,
        range: Range<u64>,
        size_min: u64,
        pattern: Pattern,
    ) -> Result<Vec<u8>, ClientError> {
        let (mut parts, mut position, mut end) = (Vec::new(), range.start, range.end);
        while position < end {
            let map = self.extent_map(node, position).await?;
            end = end.min(map.size.max(size_min));
            parts.extend(overlapping(&map, position..end).filter_map(|extent| extent.clip(position, end)));
            if pattern == Pattern::Sequential {
                self.prefetch(node, &map, end..end.saturating_add(range.start.min(READ_AHEAD_MAX)));
            }
            position = map.next_offset.map_or(end, |next| next.max(position));
        }
        let contents = try_join_all(parts.iter().map(|part| self.read_part(node, part, pattern))).await?;
        let length = end.saturating_sub(range.start) as usize;
        let mut data = Vec::with_capacity(length);
        for (part, bytes) in parts.iter().zip(contents) {
            data.resize((part.offset() - range.start) as usize, 0);
            data.extend_from_slice(&bytes);
        }
        data.resize(length, 0);
        Ok(data)
    }

    async fn extent_map(&self, node: Node, offset: u64) -> Result<Arc<ExtentMap>, ClientError> {
        let covers =
            |(start, map): &(u64, Arc<ExtentMap>)| (*start..map.next_offset.unwrap_or(u64::MAX)).contains(&offset);
        if let Some((_, map)) = self.extents.get(node).filter(covers) {
            return Ok(map);
        }
        let stamp = self.extents.stamp();
        let map = Arc::new(self.client.extent_map(node.lin, offset, node.snapshot()).await?);
        self.extents.insert(node, stamp, (offset, Arc::clone(&map)));
        Ok(map)
    }

    async fn read_part(&self, node: Node, part: &FileExtent, pattern: Pattern) -> Result<Bytes, ClientError> {
        let extent = match part {
            FileExtent::Tail(tail) => return Ok(tail.bytes.clone()),
            FileExtent::Block(extent) => extent,
        };
        if pattern == Pattern::Random && !self.blocks.blocks.contains_key(&extent.block) {
            return self.client.read_extent(node.lin, node.snapshot(), extent.clone()).await;
        }
        let block = self.load_block(node, extent).await?;
        let range = extent.block_offset as usize..extent.block_offset as usize + extent.length as usize;
        if range.end > block.len() {
            return Err(ClientError::BadExtent { lin: node.lin, offset: extent.offset });
        }
        Ok(block.slice(range))
    }

    /// Returns the whole block behind an extent. Concurrent loads of a block share one request.
    async fn load_block(&self, node: Node, extent: &Extent) -> Result<Bytes, ClientError> {
        let whole = Extent { block_offset: 0, length: extent.block_length, ..extent.clone() };
        self.blocks
            .blocks
            .get_or_insert_async(&extent.block, Box::pin(self.client.read_extent(node.lin, node.snapshot(), whole)))
            .await
    }

    fn prefetch(self: &Arc<Self>, node: Node, map: &ExtentMap, range: Range<u64>) {
        let mut prefetching = self.blocks.prefetching.lock();
        for extent in overlapping(map, range).take(PREFETCHES_MAX) {
            let FileExtent::Block(extent) = extent else { continue };
            if prefetching.len() < PREFETCHES_MAX
                && !self.blocks.blocks.contains_key(&extent.block)
                && prefetching.insert(extent.block)
            {
                let (vfs, extent) = (Arc::clone(self), extent.clone());
                let load = async move {
                    // The read that needs the block reports any error.
                    let _ = vfs.load_block(node, &extent).await;
                    vfs.blocks.prefetching.lock().remove(&extent.block);
                };
                self.tasks.spawn("read-ahead", OnError::Log, Requester::propagate(load));
            }
        }
    }
}

fn overlapping(map: &ExtentMap, range: Range<u64>) -> impl Iterator<Item = &FileExtent> {
    let first = map.extents.partition_point(|extent| extent.end() <= range.start);
    map.extents.iter().skip(first).take_while(move |extent| extent.offset() < range.end)
}
