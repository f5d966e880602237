//! Moves extents to new blocks.
//!
//! A batch is read, stored under the IDs of a new session, and published with one conditional rewrite for each file. A crash or a
//! lost race leaves only orphans of that session.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use block::Encoded;
use blockstore::volumes::Requester;
use bytes::Bytes;
use futures::future::join_all;
use namespace::{DEFRAGMENTER_LABEL, View};
use placement::PlacementKey;
use runtime::metrics::Counter;
use runtime::{Metrics, blocking};
use types::{
    BlockId, BlockLocation, BlockPart, BlockRange, Change, ErrorKind, Extent, FileExtent, Lin, NewExtent, Operation,
    OperationError, Outcome, PgId, PlacementGroup, Revision, Rewrite, SessionId, WritePriority,
};
use wire::{ErrorCode, Failure};

use super::batch::{Batch, Moves, in_block, layout, length_of};
use crate::data::{BlockReader, BlockWriter, Put, StoredBlock, invalid_block};
use crate::maintenance::MetadataSpace;
use crate::pacing::{CurrentPace, transfer_time};
use crate::rules::Targets;
use crate::{ClusterError, ReplicatedState, Result};

/// Concurrent reads.
const READS_MAX: usize = 16;
/// A block is read whole if at least one part in this many of it moves.
const WHOLE_READ_DIVISOR: u64 = 4;
/// Lets the writes of a simulation come between a read and its rewrite, as they do on a busy cluster.
const SIMULATED_DELAY: Duration = Duration::from_millis(400);
/// A put has at most this many blocks.
const PUT_BLOCKS: usize = 4;
/// Each session places its blocks as if they were this many bytes, or one stripe, further into the file than the previous one's.
/// That spreads a file's flushed tails, and lets a repetition avoid a group that has failed.
const ROTATION_LENGTH: u64 = 16 << 20;

/// Moves extents to new blocks, without changing any byte of their files.
#[derive(Clone)]
pub struct Rewriter {
    pub(super) state: ReplicatedState,
    pub(super) pace: CurrentPace,
    reader: BlockReader,
    writer: BlockWriter,
    metadata_space: MetadataSpace,
    rewrites: Counter,
    rewritten_bytes: Counter,
}

/// What a batch has left undone, apart from the ranges that clients have changed meanwhile.
#[derive(Default)]
pub(super) struct Omissions {
    /// The blocks that are in use but could not be read.
    pub unreadable: BTreeSet<BlockId>,
    /// The files of which something could not be stored or published.
    pub failures: BTreeMap<Lin, ClusterError>,
    /// The session of the new blocks, if there are any. A range that does not use one of them has not moved.
    pub session: Option<SessionId>,
}

/// The bytes of extents, by their block and their range in it.
type Parts = BTreeMap<(BlockId, u32, u32), Bytes>;

/// The extents of a batch that use one block.
struct Source {
    /// Any of them.
    extent: Extent,
    /// Their offsets in the block, and their lengths.
    ranges: BTreeSet<(u32, u32)>,
    /// The block's present group, and the ID under which that stores it.
    location: Option<(PgId, BlockId)>,
}

/// A block that has been encoded.
struct NewBlock {
    /// The position of its [`Moves`] in the batch.
    file: usize,
    lin: Lin,
    /// The old extents whose bytes it has, in order.
    replaced: Vec<FileExtent>,
    encoded: Encoded,
}

impl Rewriter {
    /// Creates a rewriter and registers its metrics, which a node does once.
    pub fn new(
        state: ReplicatedState,
        reader: BlockReader,
        writer: BlockWriter,
        metadata_space: MetadataSpace,
        pace: CurrentPace,
        metrics: &Metrics,
    ) -> Self {
        let rewrites = metrics.counter("defragment_rewrites", "Rewrites of files that this node has committed");
        let rewritten_bytes = metrics.counter("defragment_bytes", "Uncompressed bytes that it has stored for rewrites");
        Self { state, pace, reader, writer, metadata_space, rewrites, rewritten_bytes }
    }

    /// Returns how long a batch takes at the rate limit of repair.
    pub(super) fn least_time(&self, batch: &Batch) -> Duration {
        transfer_time(batch.bytes, self.pace.borrow().repair_rate)
    }

    /// Fails if the metadata must not grow, as it does when snapshots keep the old extents.
    pub(super) fn check_metadata_space(&self) -> Result<()> {
        self.metadata_space.check_growth()
    }

    /// Rewrites what it can of a batch. Fails if there is no leader, or no space for metadata.
    pub(super) async fn rewrite(&self, batch: Batch) -> Result<Omissions> {
        let mut omissions = Omissions::default();
        if batch.files.is_empty() {
            return Ok(omissions);
        }
        self.check_metadata_space()?;
        let parts = Box::pin(self.load(&batch.files, &mut omissions.unreadable)).await?;
        let files = batch.files.clone();
        let blocks = blocking(move || encode(&files, &parts)).await?;
        if blocks.is_empty() {
            return Ok(omissions);
        }
        let session = match self.state.propose(Operation::OpenSession { label: DEFRAGMENTER_LABEL.to_owned() }).await? {
            Outcome::Session(session) => session,
            other => return Err(ClusterError::unexpected("OpenSession", &other)),
        };
        omissions.session = Some(session);
        let published = Box::pin(self.publish(session, &batch.files, &blocks, &mut omissions.failures)).await;
        if let Err(error) = self.state.propose(Operation::CloseSession { session }).await {
            tracing::debug!(%session, %error, "failed to close the session; it will expire");
        }
        published.map(|()| omissions)
    }

    /// Reads the extents that are in blocks. Leaves out those whose blocks have been freed or tiered meanwhile.
    async fn load(&self, files: &[Moves], unreadable: &mut BTreeSet<BlockId>) -> Result<Parts> {
        let extents: Vec<Extent> = files.iter().flat_map(|file| &file.extents).filter_map(in_block).cloned().collect();
        let mut sources = self.state.read_local(move |view| Source::all(&view, extents)).await?;
        sources.retain(|source| source.location.is_some());
        sources.sort_by_key(|source| source.location);
        let mut parts = Parts::new();
        let groups = sources.chunk_by(|source, next| source.pg() == next.pg());
        let runs: Vec<&[Source]> = groups.flat_map(|group| group.chunks(READS_MAX)).collect();
        for run in runs {
            let reader = self.prefetch(run).await?;
            let reads: Vec<_> = run.iter().map(|source| source.read(&reader)).collect();
            for (source, read) in run.iter().zip(join_all(reads).await) {
                match read {
                    Ok(read) => parts.extend(read),
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    Err(error) => {
                        tracing::info!(block = %source.extent.block, %error, "cannot read a block to defragment it");
                        unreadable.insert(source.extent.block);
                    }
                }
            }
        }
        Ok(parts)
    }

    /// Returns a reader that has fetched the blocks of one group that are needed whole, which yields to clients.
    async fn prefetch(&self, run: &[Source]) -> Result<BlockReader> {
        let whole: Vec<_> =
            run.iter().filter(|source| source.is_read_whole()).filter_map(|source| source.location).collect();
        let Some(&(pg, _)) = whole.first() else { return Ok(self.reader.clone()) };
        let group = self.state.read_local(move |view| view.placement_group(pg)).await?;
        let ids: Vec<_> = whole.into_iter().map(|(_, id)| id).collect();
        Ok(self.reader.prefetch(&group, &ids, None, Requester::Background).await)
    }

    async fn publish(
        &self,
        session: SessionId,
        files: &[Moves],
        blocks: &[NewBlock],
        failures: &mut BTreeMap<Lin, ClusterError>,
    ) -> Result<()> {
        let mut extents = self.store(session, blocks, failures).await?;
        if runtime::host::fault_point("slow-rewrite") {
            self.state.clock.sleep(SIMULATED_DELAY).await;
        }
        let mut rewrites = Vec::new();
        for (index, file) in files.iter().enumerate() {
            let is_planted = runtime::host::fault_point("planted-blind-rewrite");
            let as_of = if is_planted { self.state.latest().await?.revision() } else { file.as_of };
            rewrites.extend(extents.remove(&index).and_then(|extents| rewrite_of(file.lin, as_of, extents)));
        }
        if rewrites.is_empty() {
            return Ok(());
        }
        let lins: Vec<Lin> = rewrites.iter().map(|rewrite| rewrite.lin).collect();
        let operations = rewrites.into_iter().map(|rewrite| Operation::Change(Change::Rewrite(rewrite))).collect();
        for (lin, result) in lins.into_iter().zip(self.state.submit_all(operations).await?) {
            match result {
                Ok(_) => _ = self.rewrites.inc(),
                Err(OperationError::RangeChanged { .. } | OperationError::NoInode { .. }) => {}
                Err(error) => _ = failures.insert(lin, error.into()),
            }
        }
        Ok(())
    }

    /// Stores blocks, and returns the new extents by the position of their file in the batch.
    async fn store(
        &self,
        session: SessionId,
        blocks: &[NewBlock],
        failures: &mut BTreeMap<Lin, ClusterError>,
    ) -> Result<BTreeMap<usize, Vec<NewExtent>>> {
        let owners = blocks.iter().map(|block| block.lin).collect();
        let targets = self.state.read_local(move |view| Targets::read(&view, owners)).await?;
        let shift = session.0.wrapping_mul(ROTATION_LENGTH);
        let mut groups = BTreeMap::<PgId, (&PlacementGroup, Vec<(BlockId, &NewBlock)>)>::new();
        for (sequence, block) in (0..).zip(blocks) {
            let offset = block.replaced.first().map_or(0, FileExtent::offset).wrapping_add(shift);
            if let Some(group) = targets.choose(PlacementKey::of_file(block.lin, offset), 0) {
                groups.entry(group.id).or_insert((group, Vec::new())).1.push((BlockId { session, sequence }, block));
            } else {
                let text = "the file's pool has no writable placement group";
                failures.insert(block.lin, Failure::new(ErrorKind::Unavailable, ErrorCode::NoPlacement, text).into());
            }
        }
        let mut puts = Vec::new();
        let mut writes = Vec::new();
        for (group, blocks) in groups.values() {
            let bytes: usize = blocks.iter().map(|(_, block)| block.encoded.stored.len()).sum();
            // The blocks of many small files share a put, and its sync.
            let count = if bytes > PUT_BLOCKS << 20 { PUT_BLOCKS } else { PUT_BLOCKS * 64 };
            for blocks in blocks.chunks(count) {
                puts.push(blocks);
                writes.push(self.put(group, blocks));
            }
        }
        let mut extents = BTreeMap::<usize, Vec<NewExtent>>::new();
        for (blocks, result) in puts.into_iter().zip(join_all(writes).await) {
            match result {
                Ok(stored) => {
                    for ((_, block), new) in blocks.iter().zip(stored) {
                        extents.entry(block.file).or_default().extend(new);
                    }
                }
                Err(failure) => failures.extend(blocks.iter().map(|(_, block)| (block.lin, failure.clone().into()))),
            }
        }
        Ok(extents)
    }

    /// Stores blocks in a group. Returns for each one new extent for each old one, so that a concurrent write keeps only that
    /// from moving. The state machine joins them.
    async fn put(
        &self,
        group: &PlacementGroup,
        blocks: &[(BlockId, &NewBlock)],
    ) -> Result<Vec<Vec<NewExtent>>, Failure> {
        let mut put = Put { group: group.clone(), blocks: Vec::new() };
        for (id, block) in blocks {
            put.blocks.push(StoredBlock {
                id: *id,
                digest: block.encoded.digest,
                stored: block.encoded.stored.clone(),
            });
        }
        let acknowledged = Box::pin(self.writer.store(put, WritePriority::Background)).await?;
        let mut extents = Vec::new();
        for &(block, new) in blocks {
            let Encoded { digest, plain_length: block_length, .. } = new.encoded;
            self.rewritten_bytes.inc_by(block_length.into());
            let mut block_offset = 0;
            let place = |old: &FileExtent| {
                let length = u32::try_from(length_of(old)).expect("an extent fits in a block");
                let extent =
                    Extent { offset: old.offset(), length, block, block_offset, block_length, digest, pg: group.id };
                block_offset += length;
                NewExtent { extent, pg_version: group.version, acknowledged }
            };
            extents.push(new.replaced.iter().map(place).collect());
        }
        Ok(extents)
    }
}

impl Source {
    fn all(view: &View, extents: Vec<Extent>) -> Result<Vec<Self>> {
        let mut sources = BTreeMap::<BlockId, Self>::new();
        for extent in extents {
            let range = (extent.block_offset, extent.length);
            let source =
                sources.entry(extent.block).or_insert(Self { extent, ranges: BTreeSet::new(), location: None });
            source.ranges.insert(range);
        }
        for (block, source) in &mut sources {
            if let Some(BlockLocation::Replicas { pg, id }) = view.block_location(*block)? {
                source.location = Some((pg, id));
            }
        }
        Ok(sources.into_values().collect())
    }

    fn pg(&self) -> PgId {
        self.location.map_or(self.extent.pg, |(pg, _)| pg)
    }

    /// A window of an image has pages from dozens of packed blocks, which would be too much to read whole.
    fn is_read_whole(&self) -> bool {
        let needed: u64 = self.ranges.iter().map(|(_, length)| u64::from(*length)).sum();
        needed * WHOLE_READ_DIVISOR >= u64::from(self.extent.block_length)
    }

    /// Reads from a replica that has the extents' digest. A whole block is verified against that, and a part against its CRCs.
    async fn read(&self, reader: &BlockReader) -> Result<Parts> {
        let Extent { block: id, digest, .. } = self.extent;
        let reader = reader.expecting(digest);
        let invalid = |error: block::BlockError| invalid_block(id, &error);
        let mut whole = None;
        if self.is_read_whole() {
            let stored = reader.read(self.pg(), id.into()).await?.stored;
            whole = Some(blocking(move || block::decode_shared(&stored, &digest)).await.map_err(invalid)?);
        }
        let mut parts = Parts::new();
        for &(offset, length) in &self.ranges {
            let bytes = if let Some(plain) = &whole {
                // The copy lets the block be freed. An extent beyond its block stays unread, and so does not move.
                let Some(part) = plain.get(offset as usize..offset as usize + length as usize) else { continue };
                Bytes::copy_from_slice(part)
            } else {
                let excerpt =
                    reader.read(self.pg(), BlockPart { id, range: Some(BlockRange { offset, length }) }).await?.stored;
                block::decode_excerpt(&excerpt, offset, length).map_err(invalid)?
            };
            parts.insert((id, offset, length), bytes);
        }
        Ok(parts)
    }
}

/// Arranges the extents that could be read in blocks.
fn encode(files: &[Moves], parts: &Parts) -> Result<Vec<NewBlock>> {
    let mut blocks = Vec::new();
    for (file, moves) in files.iter().enumerate() {
        let readable: Vec<_> =
            moves.extents.iter().filter(|extent| bytes_of(extent, parts).is_some()).cloned().collect();
        for replaced in layout(moves.lin, &readable).into_iter().filter_map(|indices| readable.get(indices)) {
            let plain: Vec<&[u8]> = replaced.iter().filter_map(|extent| bytes_of(extent, parts)).collect();
            let encoded = block::encode(&plain.concat()).map_err(|error| invalid_block(BlockId::default(), &error))?;
            blocks.push(NewBlock { file, lin: moves.lin, replaced: replaced.to_vec(), encoded });
        }
    }
    Ok(blocks)
}

fn bytes_of<'a>(extent: &'a FileExtent, parts: &'a Parts) -> Option<&'a [u8]> {
    let bytes = match extent {
        FileExtent::Block(extent) => parts.get(&(extent.block, extent.block_offset, extent.length))?,
        FileExtent::Tail(tail) => &tail.bytes,
    };
    (bytes.len() as u64 == length_of(extent)).then_some(&bytes[..])
}

fn rewrite_of(lin: Lin, as_of: Revision, mut extents: Vec<NewExtent>) -> Option<Rewrite> {
    extents.sort_unstable_by_key(|new| new.extent.offset);
    let offset = extents.first()?.extent.offset;
    let end = extents.last().map(|last| last.extent.offset + u64::from(last.extent.length))?;
    Some(Rewrite { lin, offset, length: end - offset, as_of, extents })
}
