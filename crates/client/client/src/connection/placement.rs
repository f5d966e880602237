//! Chooses placement groups, from a cached placement map and the cached pools of files and directories.
//!
//! Neither cache expires. The cluster rejects blocks that were placed by outdated entries, which clears both.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use placement::{Group, PlacementKey, PlacementMap};
use types::{Lin, PgId, PlacementGroup, PoolId};
use wire::{ErrorCode, Failure, each, v1};

use crate::connection::router::TimeoutClass;
use crate::error::{check_count, checked};
use crate::{Client, ClientError, Result};

const CACHED_POOLS_MAX: usize = 16_384;
const LINS_PER_CALL: usize = 1024;
/// In a cluster of up to this many nodes, each normally has a replica of every block.
const SMALL_CLUSTER_NODES: usize = 3;

/// Returns whether a request failed because a placement group has changed, is gone, or is in the wrong pool.
pub fn is_stale_placement(failure: &Failure) -> bool {
    let is_gone =
        failure.code == ErrorCode::NoRecord && failure.fields.get("what").is_some_and(|what| what == "placement_group");
    is_gone || failure.code == ErrorCode::StalePlacement || failure.code == ErrorCode::WrongPool
}

/// The cached placement map, invalidated by any failed write.
#[derive(Debug, Default)]
pub struct PlacementTable {
    cached: Mutex<Option<Arc<PlacementMap>>>,
    pools: Mutex<BTreeMap<Lin, PoolId>>,
    /// The addresses of each group's active replicas, nearest first. Only a hint, so it outlives the map.
    addresses: Mutex<Option<BTreeMap<PgId, Vec<String>>>>,
}

impl PlacementTable {
    pub fn forget(&self) {
        *self.cached.lock() = None;
        self.pools.lock().clear();
    }
}

impl Client {
    /// Returns the placement map, fetching it if it is not cached.
    pub(crate) async fn placement(&self) -> Result<Arc<PlacementMap>> {
        if let Some(cached) = self.shared.placement.cached.lock().clone() {
            return Ok(cached);
        }
        let placement = Arc::new(self.fetch_placement().await?);
        if placement.is_empty() {
            return Err(ClientError::NoPlacement);
        }
        *self.shared.placement.cached.lock() = Some(Arc::clone(&placement));
        Ok(placement)
    }

    /// Attempts a block transfer with a node of the placement group, which saves the current node from forwarding it.
    /// Returns `None` if the current node should make it.
    pub(crate) async fn transfer_directly<T, F, Fut>(
        &self,
        pg: PgId,
        action: &'static str,
        send: F,
    ) -> Option<Result<T>>
    where
        F: FnOnce(wire::Connection) -> Fut,
        Fut: Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    {
        if self.router().endpoint_count() <= SMALL_CLUSTER_NODES {
            return None;
        }
        // Boxed to keep the futures of all transfers small.
        let addresses = Box::pin(self.replica_addresses(pg)).await;
        let response = Box::pin(self.router().attempt_direct(&addresses, send)).await?;
        Some(response.map_err(|failure| ClientError::Rejected { action, failure }))
    }

    async fn replica_addresses(&self, pg: PgId) -> Vec<String> {
        let addresses = &self.shared.placement.addresses;
        if addresses.lock().is_none() {
            // Only the first request asks, and it does without the hint after an error.
            addresses.lock().get_or_insert_default();
            let _hint_only = self.fetch_placement().await;
        }
        addresses.lock().as_ref().and_then(|known| known.get(&pg).cloned()).unwrap_or_default()
    }

    /// Returns the group for each key, in the pool that the rule of its owner assigns.
    pub(crate) async fn choose_groups(&self, keys: &[PlacementKey], attempt: u32) -> Result<Vec<Group>> {
        let placement = self.placement().await?;
        let pools = match placement.only_pool() {
            Some(_) => BTreeMap::new(),
            None => self.pools_of(keys.iter().map(|key| key.owner).collect()).await?,
        };
        let choose = |key: &PlacementKey| {
            placement.choose(placement.only_pool().or(pools.get(&key.owner).copied())?, *key, attempt)
        };
        let groups: Option<Vec<Group>> = keys.iter().map(choose).collect();
        groups.ok_or(ClientError::NoPlacement).inspect_err(|_| self.shared.placement.forget())
    }

    /// Returns one group for keys that were in the same pool. If the rule of some has been suspended since, the others
    /// must not follow them into the default pool.
    pub(crate) async fn choose_common_group(&self, keys: &[PlacementKey], attempt: u32) -> Result<Group> {
        let groups = self.choose_groups(keys, attempt).await?;
        let placement = self.placement().await?;
        let governed = groups.iter().find(|group| !placement.is_in_default_pool(**group));
        governed.or(groups.first()).copied().ok_or(ClientError::NoPlacement)
    }

    async fn pools_of(&self, owners: BTreeSet<Lin>) -> Result<BTreeMap<Lin, PoolId>> {
        let action = "look up the placement rules";
        let cache = &self.shared.placement.pools;
        let cached = |lin: &Lin| Some((*lin, *cache.lock().get(lin)?));
        let mut pools: BTreeMap<Lin, PoolId> = owners.iter().filter_map(cached).collect();
        let missing: Vec<Lin> = owners.into_iter().filter(|lin| !pools.contains_key(lin)).collect();
        for lins in missing.chunks(LINS_PER_CALL) {
            let request = v1::ChoosePoolsRequest { lins: lins.iter().map(|lin| lin.0).collect() };
            let send = |to: wire::Connection| async move { to.placement().choose_pools(request).await };
            let response = self.router().attempt_within(TimeoutClass::Call, action, send).await?;
            check_count(action, response.pools.len(), lins.len())?;
            pools.extend(lins.iter().copied().zip(response.pools.into_iter().map(PoolId)));
        }
        let mut cache = cache.lock();
        if cache.len() >= CACHED_POOLS_MAX {
            cache.clear();
        }
        cache.extend(&pools);
        Ok(pools)
    }

    async fn fetch_placement(&self) -> Result<PlacementMap> {
        let action = "list the placement groups";
        let send =
            |to: wire::Connection| async move { to.namespace().placement_groups(v1::PlacementGroupsRequest {}).await };
        let response = self.router().attempt_within(TimeoutClass::Call, action, send).await?;
        let pools = checked(action, each(response.pools))?;
        let groups: Vec<PlacementGroup> = checked(action, each(response.groups))?;
        let addresses = groups.iter().map(|group| (group.id, active_addresses(group, &response.nodes)));
        *self.shared.placement.addresses.lock() = Some(addresses.collect());
        let small_file_groups = response.small_file_groups.into_iter().map(PgId).collect();
        Ok(PlacementMap::new(&pools, &groups).with_small_file_groups(small_file_groups))
    }
}

fn active_addresses(group: &PlacementGroup, nodes: &[v1::NodeAddress]) -> Vec<String> {
    let is_active = |node: &&v1::NodeAddress| {
        group.replicas.iter().any(|replica| replica.node.0 == node.node && replica.state.counts_towards_quorum())
    };
    nodes.iter().filter(is_active).map(|node| node.address.clone()).collect()
}
