//! The `Blocks` service: client reads and writes of blocks, across all replicas.

use std::sync::Arc;

use cluster::ClusterError;
use cluster::data::{Put, StoredBlock, verify_blocks};
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use namespace::{Need, View};
use tonic::{Request, Response};
use types::{
    BlockId, BlockLocation, BlockPart, ErrorKind, FileExtent, Lin, OperationError, PgId, PgVersion, PlacementGroup,
    Principal, SnapshotId,
};
use wire::v1::blocks_server::Blocks;
use wire::{ErrorCode, Failure, InvalidMessage, RpcResult, v1};

use super::admission::{Admission, admit, admit_holder, check, check_cached, denied};
use crate::{FileContext, IoKind, Provider, Result, budget, principal, too_many};

/// The most blocks in one request. The limit on the size of a message bounds their bytes.
const BLOCKS_MAX: usize = 4096;
/// The most blocks that one request may announce.
const READ_AHEAD_MAX: usize = 128;
/// The size in bytes at which a read response is full. The client requests the remaining blocks again.
const RESPONSE_BYTES: usize = 8 << 20;
/// Concurrent reads per request, to hide disk and network latency.
const READS_IN_FLIGHT: usize = 4;

/// The handlers of the `Blocks` gRPC service.
pub struct BlocksService(pub Arc<dyn Provider<FileContext>>);

#[tonic::async_trait]
impl Blocks for BlocksService {
    async fn replicate(&self, request: Request<v1::ReplicateRequest>) -> RpcResult<v1::ReplicateResponse> {
        let context = self.0.context()?;
        let started = context.clock.now();
        let admission = admit_holder(context, &request, wire::reading_session(request.metadata())).await?;
        let writer = principal(&request)?;
        let allowance = budget::allowance(request.extensions().get());
        let v1::ReplicateRequest { pg, pg_version, blocks } = request.into_inner();
        let group = placement_group(context, PgId(pg), PgVersion(pg_version)).await?;
        let blocks = stored_blocks(blocks)?;
        let mut verified = Vec::new();
        if admission.is_untrusted {
            let ids: Arc<[BlockId]> = blocks.iter().map(|block| block.id).collect();
            let lengths: Arc<[_]> = blocks.iter().map(|block| (block.id, block.stored.len())).collect();
            let uploads = context.uploads.clone();
            let admit = move |view: &View| {
                check_writable(view, &admission, &writer, &ids)?;
                admission.client.as_ref().map_or(Ok(()), |user| uploads.reserve(view, &user.name, &lengths))
            };
            if blocks.len() == 1 {
                check_cached(context, admit).await?
            } else {
                check(context, admit).await?
            }
            let charge = move |bytes: usize| allowance.map(|allowance| budget::charge(&allowance, bytes)).transpose();
            verified = verify_blocks(&blocks, charge).await?;
        }
        let bytes = blocks.iter().map(|block| block.stored.len()).sum();
        let put = Put { group, blocks };
        let node = context.state.node.0;
        #[cfg(debug_assertions)]
        if let Some(claimed) = super::early_ack::replicate(context, &put) {
            context.acknowledgements.record(&verified, PgId(pg), PgVersion(pg_version), claimed);
            return Ok(Response::new(v1::ReplicateResponse { pg_version, acknowledged: claimed.0.into(), node }));
        }
        let acknowledged = context.writer.replicate(put).await?;
        context.acknowledgements.record(&verified, PgId(pg), PgVersion(pg_version), acknowledged);
        context.io_history.record(IoKind::Write, started, bytes);
        Ok(Response::new(v1::ReplicateResponse { pg_version, acknowledged: acknowledged.0.into(), node }))
    }

    async fn fetch(&self, request: Request<v1::FetchRequest>) -> RpcResult<v1::FetchResponse> {
        let context = self.0.context()?;
        let started = context.clock.now();
        let admission = admit(context, &request).await?;
        let allowance = budget::allowance(request.extensions().get());
        let v1::FetchRequest { ids, pg, ranges, used_by, read_ahead, unless_tiered } = request.into_inner();
        let parts = block_parts(ids, ranges)?;
        if read_ahead.len() > READ_AHEAD_MAX {
            return Err(too_many("read_ahead", read_ahead.len()).into());
        }
        let mut read_ahead: Vec<BlockId> = read_ahead.into_iter().map(Into::into).collect();
        let file = used_by.clone().filter(|_| read_ahead.is_empty());
        if admission.client.is_some() {
            let ids: Arc<[BlockId]> = parts.iter().map(|part| part.id).chain(read_ahead.iter().copied()).collect();
            let is_single = ids.len() == 1;
            let test = move |view: &View| match &used_by {
                Some(file) => check_used_by(view, &admission, file, &ids),
                None => check_unpublished(view, &admission, &ids),
            };
            if is_single { check_cached(context, test).await? } else { check(context, test).await? }
        }
        if unless_tiered && parts.first().is_some_and(|part| is_tiered(context, part.id)) {
            let remaining = u32::try_from(parts.len()).unwrap_or(u32::MAX);
            return Ok(Response::new(v1::FetchResponse { blocks: Vec::new(), remaining }));
        }
        if parts.len() > 1 {
            read_ahead
                .extend(parts.iter().filter(|part| part.range.is_none()).map(|part| part.id).take(READ_AHEAD_MAX));
        }
        if !read_ahead.is_empty() {
            let _hint_only = context.reader.read_ahead(read_ahead).await;
        }
        if let Some(file) = file {
            context.reads.observe(Lin(file.lin), file.snapshot.map(SnapshotId), &file.offsets);
        }
        // Blocks count against the user's memory limit while they are collected. A single block need not, because it
        // becomes the response at once, which is charged anyway.
        let charges = (parts.len() > 1).then(parking_lot::Mutex::<Vec<_>>::default);
        let charges = charges.as_ref();
        let allowance = allowance.as_deref();
        let found = |part| async move {
            let Some(allowance) = allowance else { return context.reader.read(PgId(pg), part).await.map(Some) };
            let _reading = allowance.reads.acquire().await;
            let block = context.reader.read(PgId(pg), part).await?;
            if let Some(charges) = charges {
                charges.lock().push(budget::charge(allowance, block.stored.len())?);
            }
            Ok(Some(block))
        };
        let Page { blocks, remaining } = read_until_full(parts, found).await?;
        context.io_history.record(IoKind::Read, started, blocks.iter().map(|block| block.stored.len()).sum());
        Ok(Response::new(v1::FetchResponse { blocks, remaining }))
    }
}

/// Returns whether a block is only on a site, as far as this node knows. An error is left to the read.
fn is_tiered(context: &FileContext, block: BlockId) -> bool {
    matches!(context.state.peek(|view| view.block_location(block)), Ok(Some(BlockLocation::Cloud(_))))
}

/// Checks that the blocks of an upload belong to the writer's own sessions, and may still be *published*, that is, made
/// part of a file. This keeps a client from overwriting the data of existing files.
fn check_writable(view: &View, admission: &Admission, writer: &Principal, blocks: &[BlockId]) -> Result<()> {
    if admission.export.as_ref().is_some_and(|export| export.read_only) {
        return Err(OperationError::ReadOnlyExport.into());
    }
    for blocks in blocks.chunk_by(|block, next| block.session == next.session) {
        let Some(&BlockId { session, .. }) = blocks.first() else { continue };
        let may_be_published = view.publishable_in(session)?;
        let stale = blocks.iter().copied().find(|block| !may_be_published(block.sequence));
        if let Some(block) = stale
            && view.is_id_in_use(block)?
        {
            return Err(denied(format!("block {block} holds file data, and cannot be written again")));
        }
        // A mount opens a new session only after `NoSession`, so a session that has expired but is not closed yet must
        // give that error too.
        let live = view.session(session)?.filter(|state| !state.has_expired);
        if live.ok_or(OperationError::NoSession { session })?.owner.as_ref() != Some(writer) {
            return Err(denied(format!("session {session} does not belong to {writer}")));
        }
        if let Some(block) = stale {
            return Err(OperationError::StaleBlock { block }.into());
        }
    }
    Ok(())
}

/// Checks that blocks belong to a client's own sessions, and are not yet part of a file.
fn check_unpublished(view: &View, admission: &Admission, blocks: &[BlockId]) -> Result<()> {
    for &block in blocks {
        admission.check_session_in(view, block.session)?;
        if !view.may_be_published(block)? {
            return Err(OperationError::StaleBlock { block }.into());
        }
    }
    Ok(())
}

/// Checks that blocks hold data of a file that a client may read. Block IDs are sequential, so knowing one proves nothing.
fn check_used_by(view: &View, admission: &Admission, file: &v1::BlockUse, ids: &[BlockId]) -> Result<()> {
    if file.offsets.len() != ids.len() {
        return Err(too_many("offsets", file.offsets.len()).into());
    }
    let view = file.snapshot.map_or_else(|| view.clone().served(), |snapshot| view.at_covered(SnapshotId(snapshot)))?;
    let lin = Lin(file.lin);
    admission.authorize(&view, lin, Need::Read)?;
    for (id, &offset) in ids.iter().zip(&file.offsets) {
        let extents = view.list_extents(lin, offset, 1)?.extents;
        if !matches!(extents.first(), Some(FileExtent::Block(extent)) if extent.block == *id) {
            // An honest client has a stale extent map, and reacts to this code by listing the extents again.
            let text = format!("block {id} is not at offset {offset} of inode {lin}");
            return Err(Failure::new(ErrorKind::NotFound, ErrorCode::NoBlock, text).with("block", id).into());
        }
    }
    Ok(())
}

/// The blocks that fit in one response.
#[derive(Debug, PartialEq)]
pub struct Page {
    /// The blocks that were found, in the order of the request.
    pub blocks: Vec<v1::StoredBlock>,
    /// The number of trailing IDs that the client must request again.
    pub remaining: u32,
}

/// Calls `read` for each of `parts`, several at a time, until the response is full. Blocks for which it returns `None`
/// are omitted.
pub async fn read_until_full<F>(parts: Vec<BlockPart>, read: impl Fn(BlockPart) -> F) -> Result<Page>
where
    F: Future<Output = Result<Option<v1::StoredBlock>>>,
{
    let mut remaining = u32::try_from(parts.len()).unwrap_or(u32::MAX);
    let mut reads = stream::iter(parts).map(read).buffered(READS_IN_FLIGHT);
    let mut blocks = Vec::new();
    let mut length = 0;
    while length < RESPONSE_BYTES
        && let Some(found) = reads.try_next().await?
    {
        remaining = remaining.saturating_sub(1);
        if let Some(block) = found {
            length += block.stored.len();
            blocks.push(block);
        }
    }
    Ok(Page { blocks, remaining })
}

/// Validates the block IDs of a read request, and pairs each with its byte range. Empty `ranges` ask for whole blocks.
pub fn block_parts(ids: Vec<v1::BlockId>, ranges: Vec<v1::BlockRange>) -> Result<Vec<BlockPart>, InvalidMessage> {
    if ids.len() > BLOCKS_MAX {
        return Err(too_many("ids", ids.len()));
    }
    if !ranges.is_empty() && ranges.len() != ids.len() {
        return Err(InvalidMessage::Range { field: "ranges", value: ranges.len() as u64 });
    }
    let mut ranges = ranges.into_iter();
    Ok(ids.into_iter().map(|id| BlockPart { id: id.into(), range: ranges.next().and_then(Into::into) }).collect())
}

/// Returns the placement group `id` if it has the version `given` (docs/protocols/storage-data.md#group-versions). If
/// the request has a newer version, this node lags, so it catches up before comparing.
///
/// # Errors
/// `StalePlacement` if the versions differ, after which the sender must fetch the group again.
pub async fn placement_group(context: &FileContext, id: PgId, given: PgVersion) -> Result<PlacementGroup> {
    let known = context.state.peek(|view| Ok::<_, ClusterError>(view.placement_group(id).ok()))?;
    let group = match known.filter(|group| group.version >= given) {
        Some(group) => group,
        None => context.state.read(move |view| view.placement_group(id)).await?,
    };
    if group.version == given {
        return Ok(group);
    }
    Err(OperationError::StalePlacement { pg: id, given, current: group.version }.into())
}

/// Validates and converts the blocks of a write request, which must have at least one.
pub fn stored_blocks(blocks: Vec<v1::StoredBlock>) -> Result<Vec<StoredBlock>, InvalidMessage> {
    if blocks.is_empty() || blocks.len() > BLOCKS_MAX {
        return Err(too_many("blocks", blocks.len()));
    }
    blocks.into_iter().map(TryInto::try_into).collect()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use types::SessionId;

    use super::*;

    fn id(sequence: u64) -> BlockId {
        BlockId { session: SessionId(1), sequence }
    }

    async fn page(count: u64, length: usize, exists: impl Fn(u64) -> bool) -> (Vec<u64>, u32) {
        let stored = Bytes::from(vec![0; length]);
        let read = |BlockPart { id, .. }| {
            let block = v1::StoredBlock { id: Some(id.into()), stored: stored.clone(), ..Default::default() };
            let found = exists(id.sequence).then_some(block);
            async { Ok(found) }
        };
        let Page { blocks, remaining } =
            read_until_full((0..count).map(id).map(Into::into).collect(), read).await.unwrap();
        (blocks.into_iter().map(|block| block.id.unwrap().sequence).collect(), remaining)
    }

    #[tokio::test]
    async fn full_response_reports_remaining_ids() {
        assert_eq!(page(10, 3 << 20, |_| true).await, (vec![0, 1, 2], 7));
        assert_eq!(page(2, 3 << 20, |_| true).await, (vec![0, 1], 0));
        assert_eq!(page(3, 20 << 20, |_| true).await, (vec![0], 2), "at least one block is returned");
    }

    #[tokio::test]
    async fn absent_blocks_are_omitted() {
        assert_eq!(page(10, 3 << 20, |sequence| sequence % 2 == 1).await, (vec![1, 3, 5], 4));
        assert_eq!(page(5, 1, |_| false).await, (vec![], 0));
    }
}
