//! Reads coded blocks, and rebuilds their shards (docs/protocols/storage-data.md#erasure-coding).
//!
//! A small read takes the block's head from the first shard, and then its frames from the data shards that have them. If
//! that fails, and for any other read, the block is assembled from whole shards, and verified against its CRC-32s. Only if
//! that fails, or a shard is to be rebuilt, is each shard verified against its digest.

use std::collections::BTreeSet;
use std::time::Duration;

use block::erasure::{self, PREFIX, Shard};
use block::{BlockError, FrameTable};
use bytes::Bytes;
use futures::future::try_join_all;
use futures::stream::{FuturesUnordered, StreamExt as _};
use runtime::blocking;
use types::{BlockId, BlockPart, BlockRange, Digest, ErasureScheme, NodeId, PlacementGroup};
use wire::{ErrorCode, Failure, v1};

use super::read::{Lookup, found_or_record, not_found, record_failure};
use super::{BlockReader, SearchScope, StoredBlock};
use crate::Result;

/// How long a read waits for a member before it also asks for another shard.
const HEDGE_DELAY: Duration = Duration::from_secs(1);

impl BlockReader {
    /// Reads a coded block, or an excerpt of it. Returns `None` only if the nodes together have too few shards.
    pub(super) async fn read_coded(&self, group: &PlacementGroup, scheme: ErasureScheme, part: BlockPart) -> Lookup {
        let BlockPart { id, range } = part;
        let shards = ShardReader::new(self, group, scheme, id);
        let message = |(stored, digest)| v1::StoredBlock::from(&StoredBlock { id, digest, stored });
        if let Some(range) = range
            && let Ok(Some(excerpt)) = self.state.clock.timeout(HEDGE_DELAY, Box::pin(shards.excerpt(range))).await
        {
            return Ok(Some(message(excerpt)));
        }
        let Some((mut stored, digest)) = shards.read().await? else { return Ok(None) };
        if let Some(BlockRange { offset, length }) = range {
            stored = block::excerpt(&stored, offset, length).map_err(|error| invalid_block(id, &error))?;
        }
        Ok(Some(message((stored, digest))))
    }

    /// Returns one shard of a coded block: a verified copy if some node has it, or else one computed from the others.
    pub(crate) async fn recover_shard(
        &self,
        group: &PlacementGroup,
        scheme: ErasureScheme,
        block: BlockId,
        index: u8,
        scope: SearchScope,
    ) -> Result<StoredBlock> {
        let shards = ShardReader::new(self, group, scheme, block);
        if let Ok(Some((copy, _))) = shards.whole(index, SearchScope::Replicas, Verify::Digest).await {
            return Ok(copy);
        }
        let (stored, digest) = match shards.assemble(scope).await {
            Ok(Some(found)) => found,
            // The shard itself may survive as a stray, although too few others do.
            failed => match shards.whole(index, scope, Verify::Digest).await {
                Ok(Some((copy, _))) => return Ok(copy),
                _ => return Err(failed.err().unwrap_or_else(|| not_found(block, group.id).into())),
            },
        };
        let all = blocking(move || erasure::split(&stored, digest, scheme)).await;
        let all = all.map_err(|error| invalid_block(block, &error))?;
        let shard = all.into_iter().nth(index.into()).ok_or_else(|| not_found(block, group.id))?;
        Ok(StoredBlock { id: block.shard(index), digest: shard.digest, stored: shard.stored })
    }
}

/// What is verified of a whole shard, beyond the CRC-32 that its volume checks.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verify {
    Header,
    Digest,
}

/// Reads the shards of one block.
struct ShardReader<'a> {
    reader: BlockReader,
    group: &'a PlacementGroup,
    scheme: ErasureScheme,
    block: BlockId,
    /// Whole shards of a block with another digest count as absent.
    digest: Option<Digest>,
    /// Nodes that are probably down, although they may not count as offline yet, or whose shard is on a slow disk.
    overdue: BTreeSet<NodeId>,
}

impl<'a> ShardReader<'a> {
    fn new(reader: &BlockReader, group: &'a PlacementGroup, scheme: ErasureScheme, block: BlockId) -> Self {
        let mut overdue = reader.peers.liveness.overdue();
        overdue.extend(group.replicas.iter().map(|member| member.node).filter(|node| reader.is_slow(group, *node)));
        // Shards have digests of their own, so the expected one applies only to the block.
        let mut reader = reader.clone();
        Self { digest: reader.digest.take(), reader, group, scheme, block, overdue }
    }

    fn is_overdue(&self, index: u8) -> bool {
        let mut holders = self.group.replicas.iter().filter(|member| member.shard == index);
        holders.all(|member| self.overdue.contains(&member.node))
    }

    /// Returns the excerpt that covers a range, unless a data shard that it needs is not intact on an online member.
    async fn excerpt(&self, BlockRange { offset, length }: BlockRange) -> Option<(Bytes, Digest)> {
        let first = Shard::parse(&self.range(0, PREFIX).await?, self.scheme, 0).ok()?;
        let table = FrameTable::parse(&first.piece).ok()?;
        let parts = first.stripe.locate(table.stored_range(offset, length).ok()?);
        let reads = parts.into_iter().map(|(index, range)| async move { self.range(index, range).await.ok_or(()) });
        let mut excerpt = first.piece.get(..table.head_length())?.to_vec();
        for part in try_join_all(reads).await.ok()? {
            excerpt.extend_from_slice(&part);
        }
        block::check_excerpt(&excerpt, offset, length).ok()?;
        Some((excerpt.into(), first.stripe.digest))
    }

    async fn range(&self, index: u8, range: BlockRange) -> Option<Bytes> {
        if self.is_overdue(index) {
            return None;
        }
        let found = self.fetch(index, Some(range), SearchScope::Replicas).await.ok()??;
        block::decode_excerpt(&found.stored, range.offset, range.length).ok()
    }

    /// Returns the stored block and its digest, without computing any digest unless the shards do not fit together.
    async fn read(&self) -> Result<Option<(Bytes, Digest)>> {
        let Some(shards) = self.gather(SearchScope::AllNodes, Verify::Header).await? else { return Ok(None) };
        match blocking(move || erasure::join(&shards)).await {
            Ok(joined) => Ok(Some(joined)),
            Err(_) => Box::pin(self.assemble(SearchScope::AllNodes)).await,
        }
    }

    /// Returns the stored block and its digest, from shards that match their own digests.
    async fn assemble(&self, scope: SearchScope) -> Result<Option<(Bytes, Digest)>> {
        let Some(shards) = self.gather(scope, Verify::Digest).await? else { return Ok(None) };
        let joined = blocking(move || erasure::join(&shards)).await;
        Ok(Some(joined.map_err(|error| invalid_block(self.block, &error))?))
    }

    /// Returns as many shards as a block needs. Asks the online members first, and the rest of `scope` only if necessary.
    async fn gather(&self, scope: SearchScope, verify: Verify) -> Result<Option<Vec<Shard>>> {
        let needed = usize::from(self.scheme.data);
        let mut shards = Vec::new();
        let mut absent = Vec::new();
        let mut failure = None;
        let mut order: Vec<u8> = (0..self.scheme.shards()).collect();
        order.sort_by_key(|index| self.is_overdue(*index));
        let mut unasked = order.into_iter();
        let read = |index, scope| async move { (index, scope, self.whole(index, scope, verify).await) };
        let mut running = FuturesUnordered::new();
        while shards.len() < needed {
            while shards.len() + running.len() < needed
                && let Some(index) = unasked.next()
            {
                running.push(read(index, SearchScope::Replicas));
            }
            if shards.len() + running.len() < needed && scope != SearchScope::Replicas {
                running.extend(absent.drain(..).map(|index| read(index, scope)));
            }
            match self.reader.state.clock.timeout(HEDGE_DELAY, running.next()).await {
                Ok(Some((_, _, Ok(Some((_, shard)))))) => shards.push(shard),
                Ok(Some((index, asked, _))) if asked != scope => absent.push(index),
                Ok(Some((_, _, Ok(None)))) => {}
                Ok(Some((_, _, Err(error)))) => record_failure(&mut failure, error),
                Ok(None) => return failure.map_or(Ok(None), Err),
                // A slow member is not cancelled, because the others may not suffice.
                Err(_) => match unasked.next() {
                    Some(index) => running.push(read(index, SearchScope::Replicas)),
                    None => running.extend(absent.drain(..).map(|index| read(index, scope))),
                },
            }
        }
        Ok(Some(shards))
    }

    /// Reads a whole shard.
    async fn whole(&self, index: u8, scope: SearchScope, verify: Verify) -> Result<Option<(StoredBlock, Shard)>> {
        let Some(found) = self.fetch(index, None, scope).await? else { return Ok(None) };
        let found = StoredBlock::try_from(found)?;
        let invalid = |error| invalid_block(self.block, &error);
        if verify == Verify::Digest {
            found.verify(found.digest).await?;
        }
        let shard = Shard::parse_stored(&found.stored, self.scheme, index).map_err(invalid)?;
        Ok(self.digest.is_none_or(|digest| digest == shard.stripe.digest).then_some((found, shard)))
    }

    /// Looks for a shard as for a replica whose group is the members that hold its index.
    async fn fetch(&self, index: u8, range: Option<BlockRange>, scope: SearchScope) -> Lookup {
        let part = BlockPart { id: self.block.shard(index), range };
        let mut holders = self.group.clone();
        holders.replicas.retain(|replica| replica.shard == index);
        let mut failure = None;
        let is_local = scope != SearchScope::Replicas || holders.replica_of(self.reader.state.node).is_some();
        if is_local && let Some(found) = self.reader.read_volumes(part, &mut failure).await? {
            return Ok(Some(found));
        }
        let found = found_or_record(Box::pin(self.reader.search(&holders, part, scope)).await, &mut failure);
        if found.is_some() { Ok(found) } else { failure.map_or(Ok(None), Err) }
    }
}

pub(crate) fn invalid_block(block: BlockId, error: &BlockError) -> Failure {
    Failure::new(error.kind(), ErrorCode::CorruptBlock, format!("block {block}: {error}"))
}
