//! The read path: fetches a block from whichever node has it.
//!
//! Sources are tried in this order:
//! 1. the local volumes;
//! 2. online replicas of the placement group, one at a time and nearest first;
//! 3. the other online nodes, in parallel, because a replaced node that has returned may hold the only copy as a stray
//!    replica;
//! 4. offline replicas, each of which may cost a timeout.
//!
//! If no source returns the block, a linearizable read decides the error:
//! - Not in use: not found. The client lists the file's extents again.
//! - In use or awaiting publication, and some node failed or is offline: unavailable.
//! - In use, and every node reported it absent: lost.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use blockstore::volumes::{VolumeError, Volumes};
use bytes::Bytes;
use futures::stream::{self, Stream, StreamExt as _};
use namespace::View;
use runtime::Clock;
use types::{BlockId, BlockPart, ErrorKind, NodeId, OperationError, PgId, PlacementGroup};
use wire::{Failure, code, peer, v1};

use crate::net::{Peers, Traffic};
use crate::{ClusterError, ReplicatedState};

/// Applies to each replica, and to all non-replica nodes together.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// Non-replica nodes queried concurrently.
const SEARCH_CONCURRENCY: usize = 8;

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

/// Reads blocks from the local volumes or from other nodes.
#[derive(Clone)]
pub struct BlockReader {
    state: ReplicatedState,
    peers: Peers,
    volumes: Arc<Volumes>,
    clock: Clock,
}

impl BlockReader {
    /// Creates a reader.
    #[must_use]
    pub const fn new(state: ReplicatedState, peers: Peers, volumes: Arc<Volumes>, clock: Clock) -> Self {
        Self { state, peers, volumes, clock }
    }

    /// Reads a block or part of it, preferring the local volumes.
    ///
    /// # Errors
    /// The block is deleted, temporarily unavailable, corrupt or lost.
    pub async fn read(&self, pg: PgId, part: BlockPart) -> Result<v1::StoredBlock, ClusterError> {
        let (id, mut failure) = (part.id, None);
        match self.volumes.get(part).await {
            Ok(Some(block)) => return Ok(to_message(id, block)),
            Ok(None) => {}
            Err(error) if error.kind() == ErrorKind::InvalidRequest => return Err(error.into()),
            Err(error) => {
                // Failed and hung volumes are reported elsewhere, and may never have held the block.
                if matches!(error, VolumeError::Store(_)) {
                    tracing::warn!(%id, %error, "failed to read local replica");
                }
                record_failure(&mut failure, error.into());
            }
        }
        let group = self.state.read_local(move |view| view.placement_group(pg)).await?;
        match self.search(&group, part, SearchScope::AllNodes).await {
            Ok(Some(found)) => return Ok(found),
            Ok(None) => {}
            Err(error) => record_failure(&mut failure, error),
        }
        let read = move |view: View| {
            let (is_used, may_be_used) = (view.uses_block(id)?, view.may_be_published(id)?);
            Ok::<_, ClusterError>((is_used, may_be_used, view.placement_group(pg)?.version))
        };
        let (is_used, may_be_used, current) = self.state.read(read).await?;
        if current != group.version {
            // The new replicas may have the block.
            record_failure(&mut failure, OperationError::StalePlacement { pg, given: group.version, current }.into());
        }
        let is_needed = is_used || (may_be_used && failure.is_some());
        Err(if is_needed { unreadable(id, pg, failure) } else { not_found(id, pg) }.into())
    }

    /// Reads a whole block from another node.
    pub(crate) async fn read_remote(
        &self,
        group: &PlacementGroup,
        id: BlockId,
        scope: SearchScope,
    ) -> Result<v1::StoredBlock, ClusterError> {
        self.search(group, id.into(), scope).await?.ok_or_else(|| not_found(id, group.id).into())
    }

    /// Returns whether a node is online and can read the start of a block.
    pub(super) async fn is_stored_on(&self, node: NodeId, id: BlockId) -> bool {
        let part = BlockPart { id, range: Some(types::BlockRange { offset: 0, length: 1 }) };
        if node == self.state.node {
            return matches!(self.volumes.get(part).await, Ok(Some(_)));
        }
        self.peers.is_online(node) && matches!(self.read_from(node, part).await, Ok(Some(_)))
    }

    async fn search(
        &self,
        group: &PlacementGroup,
        part: BlockPart,
        scope: SearchScope,
    ) -> Result<Option<v1::StoredBlock>, ClusterError> {
        let nodes: Vec<_> = self.peers.others().into_iter().map(|node| node.id).collect();
        let mut sources = Sources::new(group, &nodes, self.state.node, |node| self.peers.is_online(node));
        self.peers.links.sort(&mut sources.replicas);
        sources.within(scope).search(&self.clock, |node| self.read_from(node, part)).await
    }

    async fn read_from(&self, node: NodeId, part: BlockPart) -> Result<Option<v1::StoredBlock>, ClusterError> {
        let BlockPart { id, range } = part;
        let mut client = self.peers.connect(node, Traffic::Bulk)?.replicas();
        let request = peer::GetRequest { ids: vec![id.into()], ranges: vec![range.into()] };
        let transfer = self.peers.links.start_read(node);
        let response = self.peers.call(node, FETCH_TIMEOUT, client.get(request)).await;
        transfer.finish(response.as_ref().ok().map(|found| found.blocks.iter().map(|block| block.stored.len()).sum()));
        Ok(response?.blocks.into_iter().next().filter(|block| block.id == Some(id.into())))
    }
}

/// Builds the error for a block that is in use but that no node returned.
fn unreadable(id: BlockId, pg: PgId, failure: Option<ClusterError>) -> Failure {
    let Some(error) = failure else {
        let text = format!("block {id} of placement group {pg} is lost: it is in use but no node has it");
        return Failure::new(ErrorKind::Corrupt, code::LOST_BLOCK, text).with("block", id);
    };
    let failure = Failure::from(error);
    let kind = match failure.kind {
        // Retrying fixes neither corruption nor an out-of-range read.
        permanent @ (ErrorKind::Corrupt | ErrorKind::InvalidRequest) => permanent,
        _ => ErrorKind::Unavailable,
    };
    let message = format!("block {id} of placement group {pg} is unavailable: {}", failure.message);
    Failure { kind, message, ..failure }.with("block", id)
}

fn not_found(id: BlockId, pg: PgId) -> Failure {
    let text = format!("no node has block {id} of placement group {pg}");
    Failure::new(ErrorKind::NotFound, code::NO_BLOCK, text).with("block", id)
}

/// Remembers a failure, preferring a retryable one over corruption.
fn record_failure(failure: &mut Option<ClusterError>, error: ClusterError) {
    if failure.as_ref().is_none_or(|kept| kept.kind() == ErrorKind::Corrupt) {
        *failure = Some(error);
    }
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
    async fn search<A>(
        &self,
        clock: &Clock,
        query: impl Fn(NodeId) -> A,
    ) -> Result<Option<v1::StoredBlock>, ClusterError>
    where
        A: Future<Output = Result<Option<v1::StoredBlock>, ClusterError>>,
    {
        let mut failure = None;
        let responses = stream::iter(self.replicas.clone()).then(&query);
        if let Some(found) = first_found(responses, &mut failure).await {
            return Ok(Some(found));
        }
        let responses = stream::iter(self.others.clone()).map(&query).buffer_unordered(SEARCH_CONCURRENCY);
        let found = clock.timeout(FETCH_TIMEOUT, first_found(responses, &mut failure)).await;
        match found {
            Ok(Some(found)) => return Ok(Some(found)),
            Ok(None) => {}
            Err(_) => record_failure(&mut failure, search_timeout().into()),
        }
        let responses = stream::iter(self.offline.clone()).then(&query);
        if let Some(found) = first_found(responses, &mut failure).await {
            return Ok(Some(found));
        }
        if let Some(node) = self.skipped.first() {
            record_failure(&mut failure, offline_node_error(*node).into());
        }
        failure.map_or(Ok(None), Err)
    }
}

fn offline_node_error(node: NodeId) -> Failure {
    let text = format!("no reachable replica is intact; offline node {node} may hold a stray replica");
    Failure::new(ErrorKind::Unavailable, "no_answer", text)
}

fn search_timeout() -> Failure {
    let text = "timed out searching other nodes for a stray replica";
    Failure::new(ErrorKind::Unavailable, "no_answer", text)
}

async fn first_found(
    responses: impl Stream<Item = Result<Option<v1::StoredBlock>, ClusterError>>,
    failure: &mut Option<ClusterError>,
) -> Option<v1::StoredBlock> {
    let mut responses = pin!(responses);
    while let Some(response) = responses.next().await {
        match response {
            Ok(Some(found)) => return Some(found),
            Ok(None) => {}
            Err(error) => record_failure(failure, error),
        }
    }
    None
}

/// Converts a locally read block to its protocol message.
#[must_use]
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
        let replica =
            |node| Replica { node: NodeId(node), volume: VolumeId(uuid::Uuid::nil()), state: ReplicaState::Active };
        let (id, version, pool) = (PgId(1), PgVersion(1), PoolId(1));
        let group = PlacementGroup { id, version, pool, replicas: [1, 2, 3, 4].map(replica).to_vec() };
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
                node if node == fails => Err(ClusterError::from(crate::net::timed_out(NodeId(0)))),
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

    #[test]
    fn used_block_is_lost_only_if_all_nodes_responded() {
        let error = |failure| unreadable(BlockId::default(), PgId(1), failure);
        let failed = |kind| ClusterError::from(Failure::new(kind, "test", "it failed"));
        let lost = error(None);
        assert_eq!((lost.kind, lost.code.as_str()), (ErrorKind::Corrupt, code::LOST_BLOCK));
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
