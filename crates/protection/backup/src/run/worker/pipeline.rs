//! Packs one unit in three concurrent stages, joined by short queues: diff, deduplicate and read blocks, fill objects.

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is backed up")]

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{DefaultHashBuilder, OptionsBuilder, Weighter};
use repo::{MemberCodec, Writer};
use site::Retry;
use tokio::sync::mpsc::{self, Receiver, Sender};
use types::{BlockId, Digest, ErrorKind, Extent, Lin};

use super::diff::{Batch, Differ, Difference};
use super::packer::{Content, Loaded, Packed, Packer};
use super::{Result, Worker, WorkerError};
use crate::context::BlockReadError;
use crate::plan::{Piece, Unit};
use crate::run::dedup::ResumedBlocks;

/// Maximum differences per batch.
const BATCH_DIFFERENCES: usize = 512;
/// Approximate plain bytes per batch. About five batches are in memory at a time.
const BATCH_BYTES: u64 = 8 << 20;
/// Maximum pieces that wait for the others of their block: 512 MiB of writes of 4 KiB, in about 25 MiB of memory.
const HELD_MAX: usize = 1 << 17;
/// Queue depth between stages.
const BATCHES_WAITING: usize = 1;
/// Retries of a block whose replicas are offline: about 15 seconds, enough for a node to restart.
const READ_RETRIES: u32 = 5;

impl Worker {
    /// Packs a unit, sending objects to the uploader as they fill.
    pub(super) async fn pack_unit(
        &self,
        unit: Unit,
        writer: Writer,
        resumed: Option<&Arc<ResumedBlocks>>,
        sender: &Sender<Packed>,
    ) -> Result<()> {
        let (found_sender, found) = runtime::producer_channel(BATCHES_WAITING);
        let (loaded_sender, loaded) = mpsc::channel(BATCHES_WAITING);
        let differ = Arc::clone(&self.differ);
        let context = self.context.clone();
        let job = self.job.clone();
        let find = runtime::blocking(move || {
            let mut differ = differ.lock();
            differ.renew(&context.state.view()?, &job)?;
            find(&mut differ, &unit, &found_sender)?;
            context.metrics.compared_extents.inc_by(differ.take_extents_read());
            Ok::<_, WorkerError>(())
        });
        // A stage stops when the next one fails, so report the error of the last failed stage.
        let (found, loaded, filled) =
            futures::join!(find, self.load(found, resumed, loaded_sender), self.fill(loaded, writer, sender));
        filled.and(ignore_stopped(loaded)).and(ignore_stopped(found))
    }

    async fn load(
        &self,
        mut found: Receiver<Batch>,
        resumed: Option<&Arc<ResumedBlocks>>,
        sender: Sender<Vec<Loaded>>,
    ) -> Result<()> {
        while let Some(batch) = found.recv().await {
            let duplicates = self.find_duplicates(&batch).await?;
            let with_content = |(difference, content)| Loaded { difference, content };
            let mut batch: Vec<_> = batch.into_iter().zip(duplicates).map(with_content).collect();
            if let Some(resumed) = resumed.cloned() {
                batch = runtime::blocking(move || find_resumed(&resumed, batch)).await?;
            }
            let reads = stream::iter(batch).map(|loaded| self.load_one(loaded));
            let loaded = reads.buffered(self.options.reads_max).try_collect().await?;
            sender.send(loaded).await.map_err(|_| WorkerError::Stopped)?;
        }
        Ok(())
    }

    /// Returns, for each difference, the block in the repository that already holds its data.
    async fn find_duplicates(&self, batch: &[Difference]) -> Result<Vec<Option<Content>>> {
        let Some(deduplicator) = &self.deduplicator else { return Ok(vec![None; batch.len()]) };
        let pieces = batch.iter().map(|difference| match difference {
            Difference::Piece { piece, .. } => Some(piece.clone()),
            Difference::Inode { .. } | Difference::Entry { .. } | Difference::PieceRemoved { .. } => None,
        });
        let mut pieces: Vec<_> = pieces.collect();
        if self.is_full {
            let state = Arc::clone(&self.context.state);
            let site = self.job.site;
            pieces = runtime::blocking(move || only_tiered(&*state, site, pieces)).await;
        }
        let found = Box::pin(deduplicator.lock().await.find(pieces)).await?;
        Ok(found.into_iter().map(|block| block.map(Content::Duplicate)).collect())
    }

    async fn load_one(&self, mut loaded: Loaded) -> Result<Loaded> {
        if let Some(Content::Duplicate(block) | Content::Resumed(_, block)) = &loaded.content {
            self.context.metrics.deduplicated_bytes.inc_by(block.location.plain_length.into());
        } else if let Difference::Piece { lin, piece: Piece::Block(extent), .. } = &loaded.difference {
            loaded.content = self.shared_blocks.load(extent, Box::pin(self.read_block(*lin, extent))).await?;
        }
        Ok(loaded)
    }

    /// Reads a block from any replica. `None` makes the backup partial.
    async fn read_block(&self, lin: Lin, extent: &Extent) -> Result<Option<Bytes>> {
        let times = if self.replicas_offline.load(Ordering::Relaxed) { 0 } else { READ_RETRIES };
        let retry = Retry::new(&self.context.clock, times, self.options.retry_first);
        let read = || self.context.blocks.read(extent);
        let error = match retry.run("read a block", |error: &BlockReadError| error.kind, read).await {
            Ok(stored) => {
                self.context.metrics.read_bytes.inc_by(stored.len() as u64);
                return Ok(Some(stored));
            }
            Err(error) => error,
        };
        // If this node is the partitioned one, fail here so that another worker gets the unit.
        self.context.state.latest().await?;
        self.replicas_offline.fetch_or(error.kind == ErrorKind::Unavailable, Ordering::Relaxed);
        tracing::warn!(job = %self.job.id, %lin, offset = extent.offset, %error, "skipping an unreadable extent");
        Ok(None)
    }

    async fn fill(&self, mut loaded: Receiver<Vec<Loaded>>, writer: Writer, sender: &Sender<Packed>) -> Result<()> {
        while let Some(batch) = loaded.recv().await {
            let packer = Arc::clone(&self.packer);
            let length_max = self.context.object_length(self.job.site);
            let timer = self.context.metrics.packing.clone();
            let full = runtime::blocking(move || timer.time(|| fill(&packer, batch, writer, length_max))).await?;
            for packed in full {
                sender.send(packed).await.map_err(|_| WorkerError::Stopped)?;
            }
        }
        Ok(())
    }
}

/// Looks for the data that no backup has in the objects of earlier attempts. Blocks the calling thread.
fn find_resumed(resumed: &ResumedBlocks, mut batch: Vec<Loaded>) -> Result<Vec<Loaded>> {
    for Loaded { difference, content } in &mut batch {
        if let (Difference::Piece { piece, .. }, None) = (&*difference, &*content) {
            *content = resumed.find(piece)?.map(|(object, block)| Content::Resumed(object, block));
        }
    }
    Ok(batch)
}

/// Verifies the digest and length of a block, which nothing has done yet if an admin wrote it. Other files will be
/// deduplicated against it, so a false claim would replace their content
/// (docs/protocols/protection-repository.md#deduplication).
///
/// Returns the uncompressed data.
fn verify(extent: &Extent, stored: &Bytes) -> Option<Bytes> {
    let reason = match block::decode_shared(stored, &extent.digest) {
        Ok(plain) if plain.len() == extent.block_length as usize => return Some(plain),
        Ok(plain) => format!("it has {} bytes instead of {}", plain.len(), extent.block_length),
        Err(error) => error.to_string(),
    };
    tracing::warn!(block = %extent.block, reason, "skipping a corrupt block");
    None
}

/// Computes a unit's differences and sends them in batches.
pub(crate) fn find(differ: &mut Differ, unit: &Unit, sender: &Sender<Batch>) -> Result<()> {
    let mut batcher = Batcher { sender, batch: Vec::new(), bytes: 0, held: Vec::new(), ranks: HashMap::new() };
    differ.read_ahead(&unit.items);
    for item in &unit.items {
        differ.diff(*item, &mut |difference| batcher.push(difference))?;
    }
    batcher.release()?;
    batcher.send()
}

/// Collects differences into batches. It holds back the pieces that use only a part of their block, and sends those of each block
/// together. After random writes they lie far apart in their file, and each would read its whole block again.
struct Batcher<'a> {
    sender: &'a Sender<Batch>,
    batch: Batch,
    /// The memory that the batch takes once its blocks are loaded.
    bytes: u64,
    /// The pieces that are held back, each with the rank of its block.
    held: Vec<(usize, Difference)>,
    /// The order in which their blocks first occurred.
    ranks: HashMap<BlockId, usize>,
}

impl Batcher<'_> {
    fn push(&mut self, difference: Difference) -> Result<()> {
        if let Difference::Piece { piece: Piece::Block(extent), .. } = &difference
            && extent.length < extent.block_length
        {
            let next = self.ranks.len();
            let rank = *self.ranks.entry(extent.block).or_insert(next);
            self.held.push((rank, difference));
            return if self.held.len() < HELD_MAX { Ok(()) } else { self.release() };
        }
        self.add(loaded_length(&difference), difference)
    }

    fn release(&mut self) -> Result<()> {
        let mut held = std::mem::take(&mut self.held);
        held.sort_by_key(|(rank, _)| *rank);
        self.ranks.clear();
        let mut last = None;
        for (rank, difference) in held {
            let is_repeated = last.replace(rank) == Some(rank);
            self.add(if is_repeated { 0 } else { loaded_length(&difference) }, difference)?;
        }
        Ok(())
    }

    fn add(&mut self, bytes: u64, difference: Difference) -> Result<()> {
        self.bytes += bytes;
        self.batch.push(difference);
        if self.batch.len() < BATCH_DIFFERENCES && self.bytes < BATCH_BYTES { Ok(()) } else { self.send() }
    }

    fn send(&mut self) -> Result<()> {
        if self.batch.is_empty() {
            return Ok(());
        }
        self.bytes = 0;
        runtime::send_blocking(self.sender, std::mem::take(&mut self.batch)).map_err(|_| WorkerError::Stopped)
    }
}

/// Returns the bytes of data that come with a difference.
fn loaded_length(difference: &Difference) -> u64 {
    match difference {
        Difference::Piece { piece: Piece::Block(extent), .. } => u64::from(extent.block_length),
        Difference::Piece { piece: Piece::Tail(tail), .. } => tail.bytes.len() as u64,
        Difference::Inode { record: Some(record), .. } => {
            record.xattrs.iter().map(|(name, value)| (name.len() + value.len()) as u64).sum()
        }
        Difference::Inode { record: None, .. } | Difference::Entry { .. } | Difference::PieceRemoved { .. } => 0,
    }
}

/// Packs a batch, and returns the objects that it filled.
fn fill(packer: &Mutex<Packer>, batch: Vec<Loaded>, writer: Writer, length_max: usize) -> Result<Vec<Packed>> {
    let mut packer = packer.lock();
    let mut full = Vec::new();
    for loaded in batch {
        packer.add(loaded, writer)?;
        full.extend(packer.take_full(length_max));
    }
    Ok(full)
}

/// Discards the error of a stage that merely stopped because another failed.
fn ignore_stopped(result: Result<()>) -> Result<()> {
    if matches!(result, Err(WorkerError::Stopped)) { Ok(()) } else { result }
}

/// Discards the pieces that are not known to be tiered to `site`. Blocks the calling thread.
fn only_tiered(state: &dyn control::State, site: types::SiteId, pieces: Vec<Option<Piece>>) -> Vec<Option<Piece>> {
    let view = state.view().ok();
    let site_of = |piece: &Piece| {
        let Piece::Block(extent) = piece else { return None };
        Some(view.as_ref()?.block_location(extent.block).ok()??.cloud()?.site)
    };
    pieces.into_iter().map(|piece| piece.filter(|piece| site_of(piece) == Some(site))).collect()
}

const SHARED_BYTES_MAX: u64 = 64 << 20;
/// Compressible blocks of up to this many bytes are always compressed again, together with their neighbours. Small files
/// often resemble each other, so this saves the most space for the least CPU time.
const SMALL_LENGTH_MAX: u32 = 32 << 10;

/// A cache of the blocks that several extents share, by their verified digest and length.
///
/// After random writes, hundreds of extents may point into one packed or partly overwritten block. The packer stores the
/// block once, and this cache keeps it from being read and hashed for each of them.
pub struct SharedBlocks {
    cache: Cache<(Digest, u32), Bytes, StoredLength>,
    codec: MemberCodec,
}

#[derive(Clone)]
struct StoredLength;

impl Weighter<(Digest, u32), Bytes> for StoredLength {
    fn weight(&self, _: &(Digest, u32), stored: &Bytes) -> u64 {
        stored.len().max(4096) as u64
    }
}

impl SharedBlocks {
    /// Creates a cache that returns blocks in the encoding `codec`, except for small ones.
    pub fn new(codec: MemberCodec) -> Self {
        // One shard, so that the largest block fits however many cores there are.
        let options =
            OptionsBuilder::new().shards(1).estimated_items_capacity(256).weight_capacity(SHARED_BYTES_MAX).build();
        let options = options.expect("the options are constants");
        let cache =
            Cache::with_options(options, StoredLength, DefaultHashBuilder::default(), DefaultLifecycle::default());
        Self { cache, codec }
    }

    /// Returns an extent's verified block, or `None` if it is unreadable or corrupt. Awaits `read` unless it is cached.
    pub async fn load<E>(
        &self,
        extent: &Extent,
        read: impl Future<Output = Result<Option<Bytes>, E>>,
    ) -> Result<Option<Content>, E> {
        let mut vacancy = None;
        if extent.length < extent.block_length {
            match self.cache.get_value_or_guard_async(&(extent.digest, extent.block_length)).await {
                Ok(bytes) => return Ok(Some(Content::Verified(self.codec, bytes))),
                Err(guard) => vacancy = Some(guard),
            }
        }
        let Some(stored) = read.await? else { return Ok(None) };
        let extent = extent.clone();
        let is_small = vacancy.is_none() && extent.block_length <= SMALL_LENGTH_MAX;
        let is_compressible = stored.len() < extent.block_length as usize / 4 * 3;
        let codec = if is_small && is_compressible { MemberCodec::Plain } else { self.codec };
        let verified = runtime::blocking(move || {
            verify(&extent, &stored).map(|plain| if codec == MemberCodec::Plain { plain } else { stored })
        });
        let Some(bytes) = verified.await else { return Ok(None) };
        if let Some(vacancy) = vacancy {
            let _removed = vacancy.insert(bytes.clone());
        }
        Ok(Some(Content::Verified(codec, bytes)))
    }
}

#[cfg(test)]
mod tests {
    use types::{PolicySpec, SiteId};

    use super::*;
    use crate::fixture::Fixture;
    use crate::plan::{Item, Membership};

    #[test]
    fn pieces_of_a_block_are_sent_together() {
        let (sender, mut found) = mpsc::channel(8);
        let mut batcher =
            Batcher { sender: &sender, batch: Vec::new(), bytes: 0, held: Vec::new(), ranks: HashMap::new() };
        for index in 0..300 {
            let block = BlockId { sequence: 9 - index % 3, ..BlockId::default() };
            let (offset, length, block_offset, block_length) = (index * 4096, 4096, 0, 1 << 20);
            let extent = Extent {
                offset,
                length,
                block,
                block_offset,
                block_length,
                digest: Digest::default(),
                pg: types::PgId(1),
            };
            batcher.push(Difference::Piece { lin: Lin(2), size: 1 << 30, piece: Piece::Block(extent) }).unwrap();
        }
        batcher.release().and_then(|()| batcher.send()).unwrap();
        let block = |difference| {
            let Difference::Piece { piece: Piece::Block(extent), .. } = difference else { panic!("no block") };
            extent.block.sequence
        };
        let mut blocks: Vec<_> = found.try_recv().unwrap().into_iter().map(block).collect();
        assert_eq!(blocks.len(), 300, "three blocks fit into one batch");
        blocks.dedup();
        assert_eq!(blocks, [9, 8, 7]);
    }

    #[test]
    fn unit_takes_no_lookup_for_each_file() {
        let mut fixture = Fixture::new();
        let base = fixture.snapshot("base");
        let items = (0..100).map(|number| Item::whole(fixture.file(Lin::ROOT, &number.to_string(), b"content")));
        let unit = Unit::new(items.collect(), 0, None);
        let snapshot = fixture.snapshot("now");
        let view = fixture.view();
        let definition = PolicySpec::new("all", SiteId(1), &["/"]).definition;
        let set = |snapshot| Membership::new(view.at(snapshot).unwrap(), &definition).unwrap();
        for (base, lookups) in [(None, 2), (Some(set(base)), 4)] {
            let mut differ = Differ::new(set(snapshot), base, &[]);
            let (sender, mut found) = mpsc::channel(1);
            view.take_lookups();
            find(&mut differ, &unit, &sender).unwrap();
            assert_eq!(view.take_lookups(), lookups);
            assert_eq!(found.try_recv().unwrap().len(), 300);
        }
    }
}
