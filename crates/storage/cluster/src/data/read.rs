//! The read path: fetches a block from whichever node has it.
//!
//! A tiered block is read from its repository. For any other, sources are tried in this order:
//! 1. the local volumes;
//! 2. online replicas of the placement group, nearest first, each after the previous one has failed or is overdue;
//! 3. the other online nodes, in parallel, because a replaced node that has returned may hold the only copy as a stray
//!    replica;
//! 4. offline replicas, each of which may cost a timeout.
//!
//! A replica on a slow disk, even a local one, comes after the other online replicas.
//!
//! A coded block is assembled from its shards (`shards`), each of which is searched for in the same way.
//!
//! If no source returns the block, a linearizable read decides the error:
//! - Moved: the read starts over at the new location.
//! - Not in use: not found. The client lists the file's extents again.
//! - In use or awaiting publication, and some node failed or is offline: unavailable.
//! - In use, and every node reported it absent, or it was given up: lost.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use blockstore::volumes::{VolumeError, Volumes};
use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use futures::stream::{self, FuturesUnordered, Stream, StreamExt as _};
use namespace::View;
use runtime::Clock;
use tokio::sync::oneshot;
use types::problem::{Remedy, Span, Text};
use types::{
    BlockId, BlockLocation, BlockPart, BlockRange, CloudCopy, Digest, ErrorKind, NodeId, OperationError, PgId,
    PlacementGroup, VolumeId, text,
};
use wire::{ErrorCode, Failure, peer, v1};

use super::VerifiedBlock;
use super::prefetch::Prefetched;
use crate::net::{Peers, Traffic, timed_out};
use crate::{ClusterError, ReplicatedState, Result};

/// Applies to each replica, and to all non-replica nodes together.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// How often background work checks that a replica which has not answered yet is still online.
const ONLINE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a read waits for other nodes before it uses a slow local disk after all.
const SLOW_DISK_DELAY: Duration = Duration::from_secs(1);
/// How long a read waits for other nodes to accept its announcement.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_millis(250);
/// Non-replica nodes queried concurrently.
const SEARCH_CONCURRENCY: usize = 8;
/// Locations tried for a block that moves while it is read.
const MOVES_MAX: usize = 4;

/// The result of looking for a block. `None` means that it is absent.
pub(super) type Lookup = Result<Option<v1::StoredBlock>>;

/// Reads tiered blocks from their repositories.
pub trait CloudSource: Send + Sync + 'static {
    /// Returns a verified block in its stored form, or the excerpt that covers `range`.
    fn read<'a>(&'a self, copy: &'a CloudCopy, range: Option<BlockRange>) -> BoxFuture<'a, Result<Bytes, Failure>>;
}

/// Which nodes to query for a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SearchScope {
    /// Online replicas only.
    Replicas,
    /// All online nodes; for background work that retries.
    OnlineNodes,
    /// Offline replicas too; for client reads.
    AllNodes,
}

/// Where announced blocks will be read.
#[derive(Default)]
struct ReadAhead {
    local: BTreeMap<VolumeId, Vec<BlockId>>,
    shard_holders: BTreeSet<NodeId>,
}

impl ReadAhead {
    fn add(&mut self, this_node: NodeId, group: &PlacementGroup, id: BlockId) {
        let has_data = |shard| group.scheme.is_none_or(|scheme| shard < scheme.data);
        for member in group.replicas.iter().filter(|member| has_data(member.shard)) {
            if member.node == this_node {
                self.local.entry(member.volume).or_default().push(group.scheme.map_or(id, |_| id.shard(member.shard)));
            } else if group.scheme.is_some() {
                self.shard_holders.insert(member.node);
            }
        }
    }
}

/// Reads blocks from the local volumes or from other nodes.
#[derive(Clone)]
pub struct BlockReader {
    pub(super) state: ReplicatedState,
    pub(super) peers: Peers,
    pub(super) volumes: Arc<Volumes>,
    pub(super) prefetched: Option<Arc<Prefetched>>,
    pub(super) cloud: Option<Arc<dyn CloudSource>>,
    /// Replicas with another digest count as absent.
    pub(super) digest: Option<Digest>,
}

impl BlockReader {
    /// Creates a reader.
    pub const fn new(state: ReplicatedState, peers: Peers, volumes: Arc<Volumes>) -> Self {
        Self { state, peers, volumes, prefetched: None, cloud: None, digest: None }
    }

    /// Returns a reader that also reads tiered blocks.
    #[must_use]
    pub fn with_cloud(self, cloud: Arc<dyn CloudSource>) -> Self {
        Self { cloud: Some(cloud), ..self }
    }

    /// Returns a reader that skips the replicas with another digest. A client can send different blocks under one ID to
    /// different nodes, although it can publish only one (docs/protocols/storage-data.md#untrusted-blocks).
    #[must_use]
    pub fn expecting(&self, digest: Digest) -> Self {
        Self { digest: Some(digest), ..self.clone() }
    }

    fn is_expected(&self, block: &v1::StoredBlock) -> bool {
        self.digest.is_none_or(|digest| block.digest[..] == digest.0)
    }

    fn find_prefetched(&self, part: BlockPart) -> Option<v1::StoredBlock> {
        self.prefetched.as_ref()?.get(&part.id).filter(|block| part.range.is_none() && self.is_expected(block)).cloned()
    }

    /// Reads a block or part of it from wherever it is now, preferring the local volumes. `pg` is needed only for a block
    /// that is not yet published.
    ///
    /// # Errors
    /// The block is deleted, temporarily unavailable, corrupt or lost.
    #[runtime::boxed]
    pub async fn read(&self, pg: PgId, part: BlockPart) -> Result<v1::StoredBlock> {
        if self.peers.registry.has_slow_volume(self.state.node)
            && let Some(block) = Box::pin(self.read_around_slow_disk(part)).await
        {
            return Ok(block);
        }
        let id = part.id;
        let mut failure = None;
        if let Some(block) = self.read_volumes(part, &mut failure).await? {
            return Ok(block);
        }
        let unpublished = BlockLocation::Replicas { pg, id };
        let mut location = self.state.read_local(move |view| view.block_location(id)).await?.unwrap_or(unpublished);
        for _ in 0..MOVES_MAX {
            if let Some(block) = self.read_at(&location, part, &mut failure).await? {
                return Ok(block);
            }
            let read = move |view: View| Ok::<_, ClusterError>((view.block_location(id)?, view.may_be_published(id)?));
            match self.state.read(read).await? {
                (Some(current), _) if current != location => (location, failure) = (current, None),
                (Some(BlockLocation::Cloud(_)), _) => return Err(failure.unwrap_or_else(|| moving(id).into())),
                (Some(BlockLocation::Replicas { pg, .. }), _) => return Err(unreadable(id, pg, failure).into()),
                (Some(BlockLocation::Lost), _) => return Err(given_up(id).into()),
                (None, true) if failure.is_some() => return Err(unreadable(id, pg, failure).into()),
                (None, _) => return Err(not_found(id, pg).into()),
            }
        }
        Err(moving(id).into())
    }

    /// Tries the other replicas of a block if the local one is on a slow disk.
    async fn read_around_slow_disk(&self, part: BlockPart) -> Option<v1::StoredBlock> {
        let location = self.state.read_local(move |view| view.block_location(part.id)).await.ok()??;
        let BlockLocation::Replicas { pg, id } = location else { return None };
        let group = self.state.read_local(move |view| view.placement_group(pg)).await.ok()?;
        if group.scheme.is_some() || !self.is_slow(&group, self.state.node) {
            return None;
        }
        let search = Box::pin(self.search(&group, BlockPart { id, ..part }, SearchScope::Replicas));
        let block = self.state.clock.timeout(SLOW_DISK_DELAY, search).await.ok()?.ok()??;
        Some(v1::StoredBlock { id: Some(part.id.into()), ..block })
    }

    /// Returns whether a node's member of a group is on a slow disk.
    pub(super) fn is_slow(&self, group: &PlacementGroup, node: NodeId) -> bool {
        group.replica_of(node).is_some_and(|member| self.peers.registry.is_slow(member.volume))
    }

    /// Starts to read blocks that a client has announced: this node's replicas, and data shards on any node.
    ///
    /// # Errors
    /// The metadata cannot be read.
    #[runtime::boxed]
    pub async fn read_ahead(&self, ids: Vec<BlockId>) -> Result<()> {
        let holders = self.read_ahead_locally(ids.clone()).await?;
        let request = peer::GetRequest { read_ahead: ids.into_iter().map(Into::into).collect(), ..Default::default() };
        let mut calls = Vec::new();
        for node in &holders - &self.peers.liveness.overdue() {
            let Ok(connection) = self.peers.connect(node, Traffic::Bulk) else { continue };
            let request = request.clone();
            calls.push(async move { connection.call(request).await });
        }
        let _hint_only = self.state.clock.timeout(ANNOUNCE_TIMEOUT, join_all(calls)).await;
        Ok(())
    }

    /// Starts to read this node's replicas and data shards of blocks. Returns the other nodes that have data shards of them.
    ///
    /// # Errors
    /// The metadata cannot be read.
    pub async fn read_ahead_locally(&self, ids: Vec<BlockId>) -> Result<BTreeSet<NodeId>> {
        let node = self.state.node;
        let locate = move |view: View| {
            let mut plan = ReadAhead::default();
            for id in ids {
                if let Some(BlockLocation::Replicas { pg, id }) = view.block_location(id)? {
                    plan.add(node, &view.placement_group(pg)?, id);
                }
            }
            Ok::<_, ClusterError>(plan)
        };
        let plan = self.state.read_local(locate).await?;
        let registry = &self.peers.registry;
        for (volume, ids) in plan.local {
            // An SSD has no seeks to save, and holding the blocks would cost a quarter of a read's CPU time.
            if !registry.is_slow(volume) && !registry.is_ssd(volume) {
                self.volumes.read_ahead(volume, &ids);
            }
        }
        Ok(plan.shard_holders)
    }

    /// Reads from one location. If that has no intact copy, returns `None` and records why, unless it is simply absent.
    async fn read_at(&self, location: &BlockLocation, part: BlockPart, failure: &mut Option<ClusterError>) -> Lookup {
        let found = match location {
            BlockLocation::Cloud(copy) => self.read_cloud(copy, part).await.map(Some),
            BlockLocation::Lost => Ok(None),
            &BlockLocation::Replicas { pg, id } => {
                let stored = BlockPart { id, ..part };
                let local = if id == part.id { None } else { self.read_volumes(stored, failure).await? };
                if local.is_some() { Ok(local) } else { self.read_group(pg, stored).await }
            }
        };
        Ok(found_or_record(found, failure).map(|block| v1::StoredBlock { id: Some(part.id.into()), ..block }))
    }

    pub(super) async fn read_volumes(&self, part: BlockPart, failure: &mut Option<ClusterError>) -> Lookup {
        if let Some(block) = self.find_prefetched(part) {
            return Ok(Some(block));
        }
        match self.volumes.get(part).await {
            Ok(found) => Ok(found.map(|block| to_message(part.id, block)).filter(|block| self.is_expected(block))),
            Err(error) if error.kind() == ErrorKind::InvalidRequest => Err(error.into()),
            Err(error) => {
                // Failed and hung volumes are reported elsewhere, and may never have held the block.
                if matches!(error, VolumeError::Store(_)) {
                    tracing::warn!(id = %part.id, %error, "failed to read local replica");
                }
                record_failure(failure, error.into());
                Ok(None)
            }
        }
    }

    /// Searches the other nodes. Returns `None` only if none has the block.
    async fn read_group(&self, pg: PgId, part: BlockPart) -> Lookup {
        let group = self.state.read_local(move |view| view.placement_group(pg)).await?;
        let found = match group.scheme {
            None => self.search(&group, part, SearchScope::AllNodes).await,
            Some(scheme) => {
                let found = Box::pin(self.read_coded(&group, scheme, part)).await;
                found.map(|found| found.filter(|block| self.is_expected(block)))
            }
        };
        if matches!(found, Ok(Some(_))) {
            return found;
        }
        let current = self.state.read(move |view| view.placement_group(pg)).await?.version;
        if current == group.version {
            return found;
        }
        // The new replicas may have the block.
        Err(OperationError::StalePlacement { pg, given: group.version, current }.into())
    }

    async fn read_cloud(&self, copy: &CloudCopy, part: BlockPart) -> Result<v1::StoredBlock> {
        let tiered = || Failure::new(ErrorKind::Unavailable, ErrorCode::Tiered, format!("block {} is tiered", part.id));
        let stored = self.cloud.as_ref().ok_or_else(tiered)?.read(copy, part.range).await?;
        Ok(v1::StoredBlock { id: Some(part.id.into()), digest: Bytes::copy_from_slice(&copy.digest.0), stored })
    }

    /// Returns whether a node is online and can read the start of a block with this digest and length.
    pub(super) async fn is_stored_on(&self, node: NodeId, block: VerifiedBlock) -> bool {
        let part = BlockPart { id: block.id, range: Some(BlockRange { offset: 0, length: 1 }) };
        let found = if node == self.state.node {
            self.volumes.get(part).await.ok().flatten().map(|found| to_message(block.id, found))
        } else if self.peers.is_online(node) {
            self.read_from(node, part, FETCH_TIMEOUT).await.ok().flatten()
        } else {
            None
        };
        found.is_some_and(|found| {
            found.digest[..] == block.digest.0 && block::plain_length(&found.stored).ok() == Some(block.length)
        })
    }

    /// Looks for a block on the other nodes.
    pub(crate) async fn search(&self, group: &PlacementGroup, part: BlockPart, scope: SearchScope) -> Lookup {
        if let Some(block) = self.find_prefetched(part) {
            return Ok(Some(block));
        }
        let nodes: Vec<_> = self.peers.others().into_iter().map(|node| node.id).collect();
        let mut sources = Sources::new(group, &nodes, self.state.node, |node| self.peers.is_online(node));
        self.peers.links.sort(&mut sources.replicas);
        sources.replicas.sort_by_key(|node| self.is_slow(group, *node));
        let read = |node| async move {
            if scope == SearchScope::AllNodes {
                return self.read_from(node, part, FETCH_TIMEOUT).await;
            }
            // On a slow link, a short timeout would make repair start the same transfers over forever.
            tokio::select! {
                biased;
                found = Box::pin(self.read_from(node, part, wire::REQUEST_TIMEOUT_MAX)) => found,
                () = self.goes_offline(node) => Err(timed_out(node).into()),
            }
        };
        sources.within(scope).search(&self.state.clock, read).await
    }

    pub(super) async fn goes_offline(&self, node: NodeId) {
        while self.peers.is_online(node) {
            self.state.clock.sleep(ONLINE_CHECK_INTERVAL).await;
        }
    }

    async fn read_from(&self, node: NodeId, part: BlockPart, timeout: Duration) -> Lookup {
        let BlockPart { id, range } = part;
        let request = peer::GetRequest { ids: vec![id.into()], ranges: vec![range.into()], ..Default::default() };
        let found = self.request(node, None, request, timeout).await?;
        Ok(found.into_iter().next().filter(|block| block.id == Some(id.into()) && self.is_expected(block)))
    }

    pub(super) async fn request(
        &self,
        node: NodeId,
        volume: Option<VolumeId>,
        request: peer::GetRequest,
        timeout: Duration,
    ) -> Result<Vec<v1::StoredBlock>> {
        let connection = self.peers.connect(node, Traffic::Bulk)?;
        let transfer = self.peers.links.start_read(node, volume);
        let response = self.peers.call(node, timeout, connection.call(request)).await;
        transfer.finish(response.as_ref().ok().map(|found| found.blocks.iter().map(|block| block.stored.len()).sum()));
        Ok(response?.blocks)
    }
}

/// Builds the error for a block that is in use but that no node returned.
fn unreadable(id: BlockId, pg: PgId, failure: Option<ClusterError>) -> Failure {
    let Some(error) = failure else {
        let text = format!("block {id} of placement group {pg} is lost: it is in use but no node has it");
        return Failure::new(ErrorKind::Corrupt, ErrorCode::LostBlock, text).with("block", id);
    };
    let failure = Failure::from(error);
    let kind = match failure.kind {
        // Retrying fixes neither corruption nor an out-of-range read.
        permanent @ (ErrorKind::Corrupt | ErrorKind::InvalidRequest) => permanent,
        _ => ErrorKind::Unavailable,
    };
    let context = text!("block {} of placement group {} is unavailable", Span::value(id), Span::value(pg));
    Failure { kind, ..failure }.context(context).with("block", id)
}

fn given_up(id: BlockId) -> Failure {
    let text = text!("a part of the file is lost and was given up (block {})", Span::value(id));
    Failure::new(ErrorKind::Corrupt, ErrorCode::LostBlock, text).remedy(Remedy::heal_lost_data()).with("block", id)
}

fn moving(id: BlockId) -> Failure {
    Failure::new(ErrorKind::Unavailable, ErrorCode::BlockMoved, format!("block {id} moved while it was read"))
}

pub(crate) fn not_found(id: BlockId, pg: PgId) -> Failure {
    let text = format!("no node has block {id} of placement group {pg}");
    Failure::new(ErrorKind::NotFound, ErrorCode::NoBlock, text).with("block", id)
}

/// Remembers a failure, preferring a retryable one over corruption.
pub(super) fn record_failure(failure: &mut Option<ClusterError>, error: ClusterError) {
    if failure.as_ref().is_none_or(|kept| kept.kind() == ErrorKind::Corrupt) {
        *failure = Some(error);
    }
}

/// Returns the block that a source has, or remembers why the source has failed.
pub(super) fn found_or_record(lookup: Lookup, failure: &mut Option<ClusterError>) -> Option<v1::StoredBlock> {
    lookup.map_err(|error| record_failure(failure, error)).ok().flatten()
}

/// The nodes that may have a block, in query order.
#[derive(Debug, PartialEq, Eq)]
struct Sources {
    /// Online replica nodes.
    replicas: Vec<NodeId>,
    /// Online nodes without a replica.
    others: Vec<NodeId>,
    /// Offline replica nodes.
    offline: Vec<NodeId>,
    /// Offline nodes without a replica. They are not queried but may hold a stray replica.
    skipped: Vec<NodeId>,
}

impl Sources {
    fn new(group: &PlacementGroup, nodes: &[NodeId], local: NodeId, is_alive: impl Fn(NodeId) -> bool) -> Self {
        let replicas = group.replicas.iter().map(|replica| replica.node).filter(|node| *node != local);
        let (replicas, offline) = replicas.partition(|node| is_alive(*node));
        let others = nodes.iter().copied().filter(|node| *node != local && group.replica_of(*node).is_none());
        let (others, skipped) = others.partition(|node| is_alive(*node));
        Self { replicas, others, offline, skipped }
    }

    fn within(mut self, scope: SearchScope) -> Self {
        if scope != SearchScope::AllNodes {
            self.offline.clear();
        }
        if scope == SearchScope::Replicas {
            self.others.clear();
        }
        self
    }

    /// Returns the block from the first node that has it, or `None` only if all nodes report it absent.
    async fn search<A: Future<Output = Lookup>>(&self, clock: &Clock, query: impl Fn(NodeId) -> A) -> Lookup {
        let mut failure = None;
        // A slow replica is not cancelled when the next one is asked, because it may be the only one with the block.
        let mut running = FuturesUnordered::new();
        for node in self.replicas.clone() {
            running.push(query(node));
            if let Ok(Some(found)) = clock.timeout(FETCH_TIMEOUT, first_found(&mut running, &mut failure)).await {
                return Ok(Some(found));
            }
        }
        if let Some(found) = first_found(running, &mut failure).await {
            return Ok(Some(found));
        }
        let responses = stream::iter(self.others.clone()).map(&query).buffer_unordered(SEARCH_CONCURRENCY);
        let found = clock.timeout(FETCH_TIMEOUT, first_found(responses, &mut failure)).await;
        match found {
            Ok(Some(found)) => return Ok(Some(found)),
            Ok(None) => {}
            Err(_) => record_failure(&mut failure, no_answer("timed out searching other nodes for a stray replica")),
        }
        let responses = stream::iter(self.offline.clone()).then(&query);
        if let Some(found) = first_found(responses, &mut failure).await {
            return Ok(Some(found));
        }
        if let Some(node) = self.skipped.first() {
            let text = format!("no reachable replica is intact; offline node {node} may hold a stray replica");
            record_failure(&mut failure, no_answer(text));
        }
        failure.map_or(Ok(None), Err)
    }
}

fn no_answer(text: impl Into<Text>) -> ClusterError {
    Failure::new(ErrorKind::Unavailable, ErrorCode::NoAnswer, text).into()
}

async fn first_found(
    responses: impl Stream<Item = Lookup>,
    failure: &mut Option<ClusterError>,
) -> Option<v1::StoredBlock> {
    let mut responses = pin!(responses);
    while let Some(response) = responses.next().await {
        if let Some(found) = found_or_record(response, failure) {
            return Some(found);
        }
    }
    None
}

/// Runs [`View::given_up_digest`] on a blocking thread. Dropping the future cancels the search.
pub async fn given_up_digest(view: View, block: BlockId) -> Result<Option<Digest>> {
    let (caller, _waiting) = oneshot::channel::<()>();
    Ok(runtime::blocking(move || view.given_up_digest(block, || caller.is_closed())).await?)
}

/// Converts a locally read block to its protocol message.
pub fn to_message(id: BlockId, block: blockstore::StoredBlock) -> v1::StoredBlock {
    v1::StoredBlock { id: Some(id.into()), digest: Bytes::copy_from_slice(&block.digest.0), stored: block.stored }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use parking_lot::Mutex;
    use types::{PgVersion, PoolId, Replica, ReplicaState, VolumeId};

    use super::*;

    /// Node 1 searches a placement group with replicas on nodes 1 to 4.
    fn sources(offline: &[u64]) -> Sources {
        let replica = |node| Replica {
            node: NodeId(node),
            volume: VolumeId(uuid::Uuid::nil()),
            state: ReplicaState::Active,
            shard: 0,
        };
        let id = PgId(1);
        let version = PgVersion(1);
        let pool = PoolId(1);
        let group = PlacementGroup { id, version, pool, replicas: [1, 2, 3, 4].map(replica).to_vec(), scheme: None };
        let nodes = [1, 2, 3, 4, 7, 8, 9].map(NodeId);
        Sources::new(&group, &nodes, NodeId(1), |node| !offline.contains(&node.0))
    }

    /// Returns the nodes queried and whether the block was found.
    async fn search(
        offline: &[u64],
        has_it: Option<u64>,
        fails: Option<u64>,
    ) -> (Vec<u64>, Result<bool, ClusterError>) {
        let queried = Mutex::new(Vec::new());
        let query = |node: NodeId| {
            queried.lock().push(node.0);
            ready(match Some(node.0) {
                node if node == fails => Err(ClusterError::from(timed_out(NodeId(0)))),
                node if node == has_it => Ok(Some(v1::StoredBlock::default())),
                _ => Ok(None),
            })
        };
        let found = sources(offline).search(&Clock::real(), query).await;
        (queried.into_inner(), found.map(|found| found.is_some()))
    }

    #[tokio::test]
    async fn stray_replicas_are_searched_after_online_replicas() {
        let (queried, found) = search(&[4, 9], Some(3), None).await;
        assert_eq!((queried, found.unwrap()), (vec![2, 3], true));
        let (queried, found) = search(&[4, 9], Some(8), Some(2)).await;
        assert_eq!((queried, found.unwrap()), (vec![2, 3, 7, 8], true));
        let (queried, found) = search(&[4, 9], Some(4), None).await;
        assert_eq!((queried, found.unwrap()), (vec![2, 3, 7, 8, 4], true), "offline replicas come last");
    }

    #[tokio::test]
    async fn block_is_absent_only_if_all_nodes_say_so() {
        let (queried, found) = search(&[4], None, None).await;
        assert_eq!((queried, found.unwrap()), (vec![2, 3, 7, 8, 9, 4], false));
        for (offline, fails) in [(vec![4], Some(2)), (vec![4], Some(7)), (vec![4], Some(4)), (vec![4, 9], None)] {
            let (_, failed) = search(&offline, None, fails).await;
            assert_eq!(failed.unwrap_err().kind(), ErrorKind::Unavailable, "{fails:?} fails, {offline:?} are offline");
        }
        let error = search(&[9], None, None).await.1.unwrap_err().to_string();
        assert!(error.contains("offline node 9"), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn timeout_of_non_replica_node_is_unavailable() {
        let query = |node: NodeId| async move {
            if node == NodeId(8) {
                pending::<()>().await;
            }
            Ok(None)
        };
        let failed = sources(&[]).search(&Clock::real(), query).await.unwrap_err();
        assert_eq!(failed.kind(), ErrorKind::Unavailable, "{failed}");
    }

    #[tokio::test(start_paused = true)]
    async fn slow_replica_is_neither_awaited_alone_nor_cancelled() {
        let clock = &Clock::real();
        for has_it in [2, 3] {
            let query = |node: NodeId| async move {
                if node == NodeId(2) {
                    clock.sleep(10 * FETCH_TIMEOUT).await;
                    assert_eq!(has_it, 2, "the next replica was not asked");
                }
                Ok((node.0 == has_it).then(v1::StoredBlock::default))
            };
            assert!(sources(&[]).search(clock, query).await.unwrap().is_some());
        }
    }

    #[test]
    fn used_block_is_lost_only_if_all_nodes_responded() {
        let error = |failure| unreadable(BlockId::default(), PgId(1), failure);
        let failed = |kind| ClusterError::from(Failure::new(kind, ErrorCode::Node, "it failed"));
        let lost = error(None);
        assert_eq!((lost.kind, lost.code), (ErrorKind::Corrupt, ErrorCode::LostBlock));
        assert!(error(Some(failed(ErrorKind::Internal))).is_transient());
        assert_eq!(error(Some(failed(ErrorKind::Corrupt))).kind, ErrorKind::Corrupt);

        let mut kept = None;
        for kind in [ErrorKind::Corrupt, ErrorKind::Unavailable, ErrorKind::Corrupt] {
            record_failure(&mut kept, failed(kind));
        }
        assert!(error(kept).is_transient(), "one node may have an intact replica");
    }

    #[test]
    fn scope_limits_queried_nodes() {
        let queried = |scope| {
            let Sources { replicas, others, offline, .. } = sources(&[4, 9]).within(scope);
            [replicas, others, offline].concat().into_iter().map(NodeId::get).collect::<Vec<_>>()
        };
        assert_eq!(queried(SearchScope::Replicas), [2, 3]);
        assert_eq!(queried(SearchScope::OnlineNodes), [2, 3, 7, 8]);
        assert_eq!(queried(SearchScope::AllNodes), [2, 3, 7, 8, 4]);
    }
}
