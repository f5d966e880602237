//! Fetching blocks, and moving unpublished blocks to another placement group.

use std::collections::BTreeMap;

use bytes::Bytes;
use placement::Group;
use runtime::{OnError, blocking};
use types::{BlockId, BlockPart, Digest, Extent, FileExtent, Lin, PgId, SnapshotId};
use wire::{Failure, Requester, v1};

use crate::blocks::publish::Unpublished;
use crate::blocks::put::EncodedBlock;
use crate::connection::placement::Transfer;
use crate::connection::router::TimeoutClass;
use crate::error::{check_count, served};
use crate::{Client, ClientError, PlacementKey, Result, Session};

/// The number of blocks requested per RPC. The node may return fewer to bound the response size.
const REQUEST_IDS: usize = 1024;
/// The uncompressed bytes moved per batch.
const STEP_LENGTH: u64 = 8 << 20;

/// The most blocks in one announcement.
const ANNOUNCED_IDS: usize = 128;

const FETCH: &str = "fetch blocks";

/// A block as returned by a node.
pub(crate) struct Fetched {
    /// The digest that the node has recorded for the block.
    pub digest: Digest,
    /// The stored form, or an excerpt of it for a range request.
    pub stored: Bytes,
}

/// The file whose data is fetched, which entitles the client of an export to the blocks.
pub(crate) struct BlockUse {
    pub lin: Lin,
    pub snapshot: Option<SnapshotId>,
    /// A file offset that is mapped to each block.
    pub offsets: BTreeMap<BlockId, u64>,
    /// The uncompressed bytes that are fetched.
    pub length: usize,
}

impl BlockUse {
    fn transfer(&self, pg: PgId) -> Transfer {
        match self.offsets.values().min() {
            Some(&offset) if self.length >= block::CHUNK_LENGTH_MIN => {
                Transfer::large_read(pg, self.lin, offset, self.length)
            }
            _ => Transfer::SmallRead,
        }
    }

    fn message(&self, parts: &[BlockPart]) -> v1::BlockUse {
        let offsets = parts.iter().filter_map(|part| self.offsets.get(&part.id).copied()).collect();
        v1::BlockUse { lin: self.lin.0, snapshot: self.snapshot.map(SnapshotId::get), offsets }
    }
}

impl Client {
    /// How many bytes of a file a sequential reader announces at a time: one stripe.
    pub const ANNOUNCE_STEP: u64 = 16 << 20;
    /// How far ahead it announces them, in bytes. That keeps up to eight disks busy.
    pub const ANNOUNCE_WINDOW: u64 = 8 * Self::ANNOUNCE_STEP;

    /// Tells the nodes in the background that the long blocks which begin in these extents will be fetched soon. They read them in
    /// the order of their disks, and hold them. Errors are left to the fetch.
    pub fn announce_reads<'a>(&self, lin: Lin, at: Option<SnapshotId>, extents: impl Iterator<Item = &'a Extent>) {
        let is_wanted =
            |extent: &&Extent| extent.block_offset == 0 && extent.block_length as usize >= block::CHUNK_LENGTH_MIN;
        let extents: Vec<_> = extents.filter(is_wanted).cloned().collect();
        if extents.len() < 2 {
            return;
        }
        let client = self.clone();
        let announce = async move {
            // Each node must learn of the blocks that will be fetched from it.
            client.await_neighbours().await;
            let source = |extent: &Extent| (extent.pg, Transfer::large_read(extent.pg, lin, extent.offset, 0));
            let runs: Vec<_> =
                extents.chunk_by(|a, b| source(a) == source(b)).flat_map(|run| run.chunks(ANNOUNCED_IDS)).collect();
            for run in runs {
                let Some((pg, transfer)) = run.first().map(source) else { continue };
                let offsets = run.iter().map(|extent| extent.offset).collect();
                let used_by = Some(v1::BlockUse { lin: lin.0, snapshot: at.map(SnapshotId::get), offsets });
                let read_ahead = run.iter().map(|extent| extent.block.into()).collect();
                let request = v1::FetchRequest { pg: pg.0, used_by, read_ahead, ..Default::default() };
                let send = send_data!(request);
                if client.transfer_directly(pg, transfer, FETCH, &send).await.is_none() {
                    let _ = client.router().attempt_within(TimeoutClass::Transfer, FETCH, send).await;
                }
            }
        };
        self.shared.tasks.spawn("announce reads", OnError::Log, Requester::propagate(announce));
    }

    /// Fetches blocks, or ranges of blocks, from one placement group. `used_by` is needed for published blocks.
    #[runtime::boxed]
    pub(crate) async fn fetch_blocks(
        &self,
        parts: &[BlockPart],
        pg: PgId,
        used_by: Option<&BlockUse>,
    ) -> Result<BTreeMap<BlockId, Fetched>> {
        let mut blocks = BTreeMap::new();
        let mut pending = parts;
        while !pending.is_empty() {
            let parts = pending.get(..REQUEST_IDS).unwrap_or(pending);
            let ids = parts.iter().map(|part| part.id.into()).collect();
            let ranges = parts.iter().map(|part| part.range.into()).collect();
            let message = used_by.map(|file| file.message(parts));
            let request = v1::FetchRequest { ids, ranges, pg: pg.0, used_by: message, ..Default::default() };
            let response = self.send_fetch(request, used_by).await?;
            let served = served(FETCH, parts, response.remaining)?;
            check_count(FETCH, response.blocks.len(), served.len())?;
            for (part, block) in served.iter().zip(response.blocks) {
                blocks.insert(part.id, fetched(part.id, block)?);
            }
            pending = pending.get(served.len()..).unwrap_or_default();
        }
        Ok(blocks)
    }

    /// Sends a request to the member whose turn it is, or else to the current node.
    async fn send_fetch(&self, request: v1::FetchRequest, used_by: Option<&BlockUse>) -> Result<v1::FetchResponse> {
        let length = used_by.map_or(0, |file| file.length);
        let pg = PgId(request.pg);
        let transfer = used_by.map_or(Transfer::SmallRead, |file| file.transfer(pg));
        let send = |to: wire::Connection, unless_tiered: bool| {
            let request = v1::FetchRequest { unless_tiered, ..request.clone() };
            async move { to.call_expecting(request, length).await }
        };
        let direct = self.transfer_directly(pg, transfer, FETCH, |to| send(to, true)).await.transpose()?;
        if let Some(response) = direct.filter(|response| !response.blocks.is_empty()) {
            return Ok(response);
        }
        let read = transfer.timed(&self.router().neighbours);
        let response = self.router().call_within(TimeoutClass::Transfer, FETCH, |to| send(to, false)).await?;
        if let Some(read) = read {
            read.served_by_current();
        }
        Ok(response)
    }
}

/// Returns the extents whose data is in blocks.
pub fn block_extents<'a>(extents: impl IntoIterator<Item = &'a FileExtent>) -> impl Iterator<Item = &'a Extent> {
    extents.into_iter().filter_map(|extent| if let FileExtent::Block(extent) = extent { Some(extent) } else { None })
}

fn fetched(expected: BlockId, block: v1::StoredBlock) -> Result<Fetched> {
    let missing = |field| ClientError::missing(FETCH, field);
    let found = BlockId::from(block.id.ok_or_else(|| missing("id"))?);
    let digest = Digest(block.digest.as_ref().try_into().map_err(|_| missing("digest"))?);
    let fetched = Fetched { digest, stored: block.stored };
    if found == expected { Ok(fetched) } else { Err(ClientError::WrongBlock { found, expected }) }
}

impl Session {
    /// Stores again, under new IDs, the blocks whose placement caused `failure`. The other blocks are returned
    /// unchanged.
    pub(crate) async fn put_again(
        &self,
        blocks: Vec<Unpublished>,
        failure: &Failure,
        round: u32,
        key: impl Fn(u64) -> PlacementKey,
    ) -> Result<Vec<Unpublished>> {
        let client = self.client();
        let placement = client.router().retry("list the placement groups", || client.placement()).await?;
        let is_stale =
            |block: &Unpublished| !placement.contains(Group { id: block.new.extent.pg, version: block.new.pg_version });
        let cause = if blocks.iter().any(is_stale) { Cause::GroupsChanged } else { Cause::of(failure, &blocks) };
        let must_move = |block: &Unpublished| match cause {
            Cause::GroupsChanged => is_stale(block),
            Cause::NoQuorum(pg) => block.new.extent.pg == pg,
            Cause::Unknown => true,
        };
        // Retry the same group if only its version changed; use the next group if it lacks a quorum.
        let first = if cause == Cause::GroupsChanged { 0 } else { round };
        let mut done = Vec::with_capacity(blocks.len());
        let mut step = Vec::new();
        let mut length = 0;
        for block in blocks {
            if !must_move(&block) {
                done.push(block);
                continue;
            }
            length += u64::from(block.new.extent.block_length);
            step.push(block);
            if length >= STEP_LENGTH {
                done.extend(self.move_blocks(std::mem::take(&mut step), first, &key).await?);
                length = 0;
            }
        }
        done.extend(self.move_blocks(step, first, &key).await?);
        done.sort_by_key(|block| block.new.extent.offset);
        Ok(done)
    }

    /// Reads blocks back and stores them under new IDs.
    async fn move_blocks(
        &self,
        blocks: Vec<Unpublished>,
        first: u32,
        key: &impl Fn(u64) -> PlacementKey,
    ) -> Result<Vec<Unpublished>> {
        let mut groups = BTreeMap::<PgId, Vec<BlockPart>>::new();
        for extent in blocks.iter().map(|block| &block.new.extent) {
            groups.entry(extent.pg).or_default().push(extent.block.into());
        }
        let mut stored = BTreeMap::new();
        for (pg, parts) in groups {
            stored.extend(self.client().fetch_blocks(&parts, pg, None).await?);
        }
        let extents: Vec<_> =
            blocks.iter().map(|block| (block.new.extent.clone(), key(block.new.extent.offset))).collect();
        let verify = move || extents.into_iter().map(|(extent, key)| read_back(&extent, key, &stored)).collect();
        let encoded: Result<_> = blocking(verify).await;
        self.put_encoded(encoded?, first).await
    }
}

/// The reason why blocks must be stored again.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    /// The membership of some placement groups has changed.
    GroupsChanged,
    /// This group is unchanged, but too few of its replicas have the block.
    NoQuorum(PgId),
    /// The error does not identify any of the blocks.
    Unknown,
}

impl Cause {
    fn of(failure: &Failure, blocks: &[Unpublished]) -> Self {
        let named = failure.fields.get("block");
        let block = blocks.iter().find(|block| named.is_some_and(|name| *name == block.new.extent.block.to_string()));
        block.map_or(Self::Unknown, |block| Self::NoQuorum(block.new.extent.pg))
    }
}

/// Verifies the checksums of a fetched block and prepares it for storing again.
fn read_back(extent: &Extent, key: PlacementKey, stored: &BTreeMap<BlockId, Fetched>) -> Result<EncodedBlock> {
    let &Extent { offset, block, digest, pg, block_length: length, .. } = extent;
    let missing = ClientError::WrongBlock { found: BlockId::default(), expected: block };
    let stored = stored.get(&block).ok_or(missing)?.stored.clone();
    block::check(&stored).map_err(|source| ClientError::DamagedReplica { block, pg, source })?;
    Ok(EncodedBlock { offset, key, digest, length, stored })
}
