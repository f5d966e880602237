//! Encoding blocks and writing them to placement groups.
//!
//! A block gets a new ID for each placement group, and each group version, that it is sent to. Replicas left by a
//! failed attempt therefore have IDs that are never published, so they can be collected as orphans
//! (docs/protocols/storage-data.md#orphans), and an ID never refers to two placements
//! (docs/protocols/storage-data.md#group-versions).

use std::collections::BTreeMap;
use std::mem;

use block::{CHUNK_LENGTH_MIN, Chunker, ChunkerOptions};
use bytes::Bytes;
use futures::future::try_join_all;
use placement::Group;
use runtime::blocking;
use types::{Digest, ErrorKind, Extent, NewExtent, NodeId, PgVersion, ReplicaSet};
use wire::{ErrorCode, InvalidMessage, v1};

use crate::blocks::publish::Unpublished;
use crate::connection::placement::{Transfer, is_stale_placement};
use crate::connection::router::TimeoutClass;
use crate::connection::uploads::UploadSize;
use crate::session::block_ids::{ReportMark, Reserved};
use crate::{ClientError, Piece, PlacementKey, Result, Session};

/// The number of placement groups to try before reporting that the cluster is full.
const GROUPS_TRIED: u32 = 4;
/// How often a write is repeated after a placement rule refused it, since the cached pool may be outdated.
const REFUSALS_MAX: u32 = 2;
/// A request is closed once it holds this many stored bytes of large files. Each node passes a request on only when it has all of
/// it, so longer ones would leave the links idle for longer at the start and the end of a stream.
const REQUEST_LARGE_LENGTH: usize = 2 << 20;
/// Or this many stored bytes in all. Small files thus share a request, and with it a sync.
const REQUEST_LENGTH: usize = 8 << 20;
/// Or this many uncompressed bytes, which the node must verify.
const REQUEST_PLAIN_LENGTH: u32 = 64 << 20;
/// The maximum number of blocks per request. Sparse files can produce many tiny blocks.
const REQUEST_BLOCKS: usize = 1024;

const PUT: &str = "put blocks";

/// A chunk of a file, before encoding.
#[derive(Clone, Debug)]
pub struct PlainBlock {
    /// The file offset.
    pub offset: u64,
    /// Between 1 byte and 4 MiB.
    pub plain: Bytes,
    /// Selects the placement group.
    pub key: PlacementKey,
}

/// An encoded block.
#[derive(Clone, Debug)]
pub struct EncodedBlock {
    /// The file offset.
    pub offset: u64,
    /// Selects the placement group.
    pub key: PlacementKey,
    /// The digest of the uncompressed bytes.
    pub digest: Digest,
    /// The uncompressed length.
    pub length: u32,
    /// The stored form.
    pub stored: Bytes,
}

impl Session {
    /// Encodes and stores blocks. Returns their extents, in order, ready to publish.
    pub(crate) async fn put_blocks(&self, blocks: Vec<PlainBlock>) -> Result<Vec<Unpublished>> {
        self.put_encoded(blocking(move || encode(blocks)).await, 0).await
    }

    /// Stores encoded blocks, starting `first` groups after each block's preferred placement group.
    #[runtime::boxed]
    pub(crate) async fn put_encoded(&self, blocks: Vec<EncodedBlock>, first: u32) -> Result<Vec<Unpublished>> {
        let client = self.client();
        let place =
            |block: EncodedBlock| EncodedBlock { key: self.small_files().place(block.key, block.length), ..block };
        let blocks: Vec<_> = blocks.into_iter().map(place).collect();
        let keys: Vec<PlacementKey> = blocks.iter().map(|block| block.key).collect();
        let chosen = client.router().retry("list the placement groups", || client.choose_groups(&keys, first)).await?;
        let mut groups = BTreeMap::<_, Vec<(usize, EncodedBlock)>>::new();
        for (block, group) in blocks.into_iter().enumerate().zip(chosen) {
            groups.entry(group.id).or_default().push(block);
        }
        let mut requests: Vec<_> = groups.into_values().flat_map(requests).collect();
        // Volumes append in the order of the IDs, which should thus follow the file.
        requests.sort_by_key(|request| request.first().map(|(index, _)| *index));
        let put = try_join_all(requests.into_iter().map(|request| self.put_request(request, first))).await;
        let mut put: Vec<_> = put.inspect_err(|_| self.release_abandoned())?.into_iter().flatten().collect();
        put.sort_by_key(|(index, _)| *index);
        Ok(put.into_iter().map(|(_, unpublished)| unpublished).collect())
    }

    /// Stores a batch of blocks in one placement group, moving the whole batch to another group on failure.
    async fn put_request(&self, blocks: Vec<(usize, EncodedBlock)>, first: u32) -> Result<Vec<(usize, Unpublished)>> {
        let (indices, blocks): (Vec<_>, Vec<_>) = blocks.into_iter().unzip();
        let size = UploadSize {
            plain: blocks.iter().map(|block: &EncodedBlock| u64::from(block.length)).sum(),
            sent: blocks.iter().map(|block| block.stored.len() as u64).sum(),
        };
        // Wait for the upload window first, so that the wait does not count against the retry timeout.
        let mut upload = self.client().router().uploads.admit(size).await;
        let mut batch = PutBatch { session: self, blocks, to: None };
        let mut refusals = 0;
        let mut retries = self.client().router().retries(PUT);
        loop {
            let response = batch.send_with_fallback(first.saturating_add(retries.number)).await;
            match response.inspect_err(|_| upload.fail()) {
                Ok(receipt) => {
                    upload.finish(indices.len());
                    return Ok(indices.into_iter().zip(batch.accepted(receipt)).collect());
                }
                // The placement map is stale. The retry refreshes it and assigns new block IDs.
                Err(error) if matches!(&error, ClientError::Rejected { failure, .. } if is_stale_placement(failure)) => {
                    retries.retry_after(error).await?;
                }
                Err(error)
                    if error.code() == ErrorCode::RuleNotMet && !error.is_transient() && refusals < REFUSALS_MAX =>
                {
                    refusals += 1;
                }
                Err(error) => {
                    // Abandoned blocks count towards the limit on unpublished ones until the cluster knows about them.
                    if error.code() == ErrorCode::SessionFull {
                        self.raise_block_mark(ReportMark::Now).await;
                    }
                    retries.retry_if_transient(error).await?;
                }
            }
        }
    }
}

/// The answer to a successful put.
#[derive(Clone, Copy)]
struct Receipt {
    /// The node that has taken the put.
    node: NodeId,
    acknowledged: ReplicaSet,
}

/// A batch of blocks that is sent to successive placement groups until one accepts it.
struct PutBatch<'a> {
    session: &'a Session,
    blocks: Vec<EncodedBlock>,
    /// The group of the latest attempt, and the block IDs used for it.
    to: Option<(Group, Vec<Reserved>)>,
}

impl PutBatch<'_> {
    /// Falls back to other placement groups, on other disks if there are any, when one is out of space.
    async fn send_with_fallback(&mut self, mut attempt: u32) -> Result<Receipt> {
        let mut response = self.replicate(attempt).await;
        let mut full = Vec::new();
        for _ in 1..GROUPS_TRIED {
            if !response.as_ref().is_err_and(|error| error.kind() == ErrorKind::NoSpace) {
                break;
            }
            self.session.release_abandoned();
            full.extend(self.to.as_ref().map(|(group, _)| group.id));
            let placement = Box::pin(self.session.client().placement()).await?;
            attempt = attempt.saturating_add(placement.attempts_to_avoid(&full).unwrap_or(1));
            response = self.replicate(attempt).await;
        }
        response
    }

    async fn replicate(&mut self, attempt: u32) -> Result<Receipt> {
        let client = self.session.client();
        let keys: Vec<PlacementKey> = self.blocks.iter().map(|block| block.key).collect();
        let group = client.choose_common_group(&keys, attempt).await?;
        let request =
            v1::ReplicateRequest { pg: group.id.0, pg_version: group.version.0, blocks: self.messages(group) };
        let send = send_data!(request);
        // The node that receives the change must ask another about the blocks that did not pass through it, which costs more
        // than forwarding a small block.
        let is_large = self.blocks.iter().any(|block| block.stored.len() >= CHUNK_LENGTH_MIN);
        let direct = if is_large { client.transfer_directly(group.id, Transfer::Put, PUT, &send).await } else { None };
        let response = match direct {
            Some(response) => response,
            None => client.router().attempt_within(TimeoutClass::Transfer, PUT, send).await,
        };
        let response = response.inspect_err(|_| client.shared.placement.forget())?;
        let wrong =
            |field, value| ClientError::InvalidResponse { action: PUT, source: InvalidMessage::Range { field, value } };
        if PgVersion(response.pg_version) != group.version {
            return Err(wrong("pg_version", response.pg_version));
        }
        let acknowledged = u16::try_from(response.acknowledged);
        let acknowledged = ReplicaSet(acknowledged.map_err(|_| wrong("acknowledged", response.acknowledged.into()))?);
        Ok(Receipt { node: NodeId(response.node), acknowledged })
    }

    /// Builds the messages for `group`, reserving new IDs if the group or its version has changed.
    fn messages(&mut self, group: Group) -> Vec<v1::StoredBlock> {
        if self.to.as_ref().is_none_or(|(last, _)| *last != group) {
            let ids = self.session.block_ids();
            self.to = Some((group, self.blocks.iter().map(|_| ids.reserve()).collect()));
        }
        let ids = self.to.iter().flat_map(|(_, ids)| ids);
        let message = |(reserved, block): (&Reserved, &EncodedBlock)| v1::StoredBlock {
            id: Some(reserved.id().into()),
            digest: block.digest.0.to_vec().into(),
            stored: block.stored.clone(),
        };
        ids.zip(&self.blocks).map(message).collect()
    }

    /// Returns the extents after the latest attempt has succeeded.
    fn accepted(self, Receipt { node, acknowledged }: Receipt) -> Vec<Unpublished> {
        let Some((group, ids)) = self.to else { return Vec::new() };
        let unpublished = |(EncodedBlock { offset, length, digest, .. }, reserved): (EncodedBlock, Reserved)| {
            let block = reserved.id();
            let extent = Extent { offset, length, block, block_offset: 0, block_length: length, digest, pg: group.id };
            let new = NewExtent { extent, pg_version: group.version, acknowledged };
            Unpublished { new, _reserved: reserved.taken_by(node) }
        };
        self.blocks.into_iter().zip(ids).map(unpublished).collect()
    }
}

/// Splits the blocks of one group into requests of bounded size.
fn requests(blocks: Vec<(usize, EncodedBlock)>) -> Vec<Vec<(usize, EncodedBlock)>> {
    let mut requests = Vec::new();
    let mut request = Vec::new();
    let mut length = 0;
    let mut large_length = 0;
    let mut plain_length = 0;
    for (index, block) in blocks {
        length += block.stored.len();
        if block.length as usize >= CHUNK_LENGTH_MIN && !block.key.is_small_file() {
            large_length += block.stored.len();
        }
        plain_length += block.length;
        request.push((index, block));
        let is_long = large_length >= REQUEST_LARGE_LENGTH || length >= REQUEST_LENGTH;
        if is_long || plain_length >= REQUEST_PLAIN_LENGTH || request.len() >= REQUEST_BLOCKS {
            requests.push(mem::take(&mut request));
            length = 0;
            large_length = 0;
            plain_length = 0;
        }
    }
    if !request.is_empty() {
        requests.push(request);
    }
    requests
}

/// Splits a buffer into content-defined chunks, without copying.
pub fn chunk(bytes: &Bytes, gear_seed: u64) -> Vec<Bytes> {
    let (mut chunks, rest) = Chunker::split(ChunkerOptions { seed: gear_seed }, bytes.clone());
    chunks.extend((!rest.is_empty()).then_some(rest));
    chunks
}

/// Divides the data at a file offset into blocks, each placed by `key(offset)`.
pub fn plain_blocks(offset: u64, bytes: &Bytes, gear_seed: u64, key: impl Fn(u64) -> PlacementKey) -> Vec<PlainBlock> {
    let pieces = Piece::consecutive(offset, chunk(bytes, gear_seed));
    pieces.map(|Piece { offset, bytes }| PlainBlock { offset, plain: bytes, key: key(offset) }).collect()
}

pub fn encode(blocks: Vec<PlainBlock>) -> Vec<EncodedBlock> {
    let encode = |PlainBlock { offset, plain, key }| {
        let encoded = block::encode(&plain).expect("chunks never exceed the maximum block length");
        EncodedBlock { offset, key, digest: encoded.digest, length: encoded.plain_length, stored: encoded.stored }
    };
    blocks.into_iter().map(encode).collect()
}

#[cfg(test)]
mod tests {
    use types::Lin;

    use super::*;

    /// Returns the number of blocks in each request for 32 blocks of 512 KiB.
    fn request_sizes(key: PlacementKey) -> Vec<usize> {
        let stored = Bytes::from(vec![0; 512 << 10]);
        let block = EncodedBlock { offset: 0, key, digest: Digest([0; 32]), length: 512 << 10, stored };
        requests(vec![block; 32].into_iter().enumerate().collect()).iter().map(Vec::len).collect()
    }

    #[test]
    fn small_files_share_longer_requests_than_a_stream() {
        assert_eq!(request_sizes(PlacementKey::of_file(Lin(2), 0)), [4; 8]);
        assert_eq!(request_sizes(PlacementKey::of_directory(Lin::ROOT)), [16; 2]);
    }
}
