//! Reads the blocks of a batch of background work together, so that the source's disk reads in sequence and yields to clients.
//!
//! This only saves time. A block that it misses is read like any other, which also finds stray replicas and reports errors.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use blockstore::volumes::Requester;
use futures::future::join_all;
use types::{BlockId, PlacementGroup, Replica, ReplicaState};
use wire::{peer, v1};

use super::{BlockReader, to_message};

/// Covers the wait for the source's disk, and a slow link.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Blocks or shards, by the ID under which they are stored.
pub(super) type Prefetched = BTreeMap<BlockId, v1::StoredBlock>;

impl BlockReader {
    /// Returns a reader that has blocks of `group` in memory. Of a coded group it has copies of the shard with the index `missing`,
    /// or else enough other shards.
    pub(crate) async fn prefetch(
        &self,
        group: &PlacementGroup,
        blocks: &[BlockId],
        missing: Option<u8>,
        requester: Requester,
    ) -> Self {
        let mut found = Prefetched::new();
        if let Some(index) = missing.or(group.scheme.is_none().then_some(0)) {
            found = Box::pin(self.fetch_parts(group, blocks, index, requester)).await;
        }
        if let Some(scheme) = group.scheme.filter(|_| found.len() < blocks.len()) {
            let mut members = group.replicas.clone();
            members.retain(|member| member.state == ReplicaState::Active && self.peers.is_online(member.node));
            members.sort_by_key(|member| (self.is_slow(group, member.node), member.shard));
            let others = members.iter().map(|member| member.shard).filter(|index| Some(*index) != missing);
            let needed = others.take(scheme.data.into());
            let reads: Vec<_> = needed.map(|index| self.fetch_parts(group, blocks, index, requester)).collect();
            found.extend(join_all(reads).await.into_iter().flatten());
        }
        Self { prefetched: Some(Arc::new(found)), ..self.clone() }
    }

    /// Reads the replicas of blocks, or their shards with this index, from one source after the other.
    async fn fetch_parts(
        &self,
        group: &PlacementGroup,
        blocks: &[BlockId],
        index: u8,
        requester: Requester,
    ) -> Prefetched {
        let mut wanted: Vec<_> =
            blocks.iter().map(|block| group.scheme.map_or(*block, |_| block.shard(index))).collect();
        let mut found = Prefetched::new();
        let mut sources = group.replicas.clone();
        sources.retain(|member| member.shard == index && self.peers.is_online(member.node));
        while !sources.is_empty() {
            // The order depends on the reads in progress, which spreads concurrent batches over the disks.
            sources.sort_by_cached_key(|member| self.peers.links.read_time(member));
            sources.sort_by_key(|member| (self.is_slow(group, member.node), member.node != self.state.node));
            let source = sources.remove(0);
            let mut asked = usize::MAX;
            // A response has a limited size.
            while (1..asked).contains(&wanted.len()) {
                asked = wanted.len();
                let page = Box::pin(self.fetch_page(&source, &wanted, requester)).await;
                found.extend(page.into_iter().filter_map(|block| Some((BlockId::from(block.id?), block))));
                wanted.retain(|id| !found.contains_key(id));
            }
        }
        found
    }

    async fn fetch_page(&self, source: &Replica, ids: &[BlockId], requester: Requester) -> Vec<v1::StoredBlock> {
        if source.node == self.state.node {
            let found = self.volumes.read_background(ids, requester).await;
            return found.into_iter().map(|(id, block)| to_message(id, block)).collect();
        }
        let ids = ids.iter().copied().map(Into::into).collect();
        let request =
            peer::GetRequest { ids, background: true, urgent: requester == Requester::Urgent, ..Default::default() };
        tokio::select! {
            biased;
            found = self.request(source.node, Some(source.volume), request, TIMEOUT) => found.unwrap_or_default(),
            () = self.goes_offline(source.node) => Vec::new(),
        }
    }
}
