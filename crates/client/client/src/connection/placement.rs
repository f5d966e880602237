//! Chooses placement groups, from a cached placement map and the cached pools of files and directories.
//!
//! Neither cache expires. The cluster rejects blocks that were placed by outdated entries, which clears both.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use placement::{Group, PlacementKey, PlacementMap};
use runtime::OnError;
use types::{Lin, PgId, PlacementGroup, PoolId};
use wire::{ErrorCode, Failure, Requester, each, v1};

use crate::connection::neighbours::{Neighbour, Neighbours, TimedRead};
use crate::connection::router::TimeoutClass;
use crate::error::{check_count, checked};
use crate::{Client, ClientError, Result};

const CACHED_POOLS_MAX: usize = 16_384;
const LINS_PER_CALL: usize = 1024;
/// In a cluster of up to this many nodes, each normally has a replica of every block.
const SMALL_CLUSTER_NODES: usize = 3;
/// Each member of a group serves this many bytes of a file in turn. A stream's read-ahead then spans several nodes, and a hard
/// disk still reads for several times as long as it seeks.
pub const READ_UNIT: u64 = 8 << 20;

/// The kind of a block transfer, which decides which member of the placement group makes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transfer {
    /// A large put. Every member must receive each byte anyway, and forwarding makes each send it at most once. Changing the first
    /// hop would thus gain nothing, and make flows compete for the links. So the current node takes it if it is a member.
    Put,
    /// A small read, for which a warm connection matters most. The current node takes it if it is a member.
    SmallRead,
    /// A large read, which the members serve in turn.
    LargeRead {
        /// Selects the member.
        turn: u64,
        /// The uncompressed bytes that are fetched; 0 for an announcement.
        length: usize,
    },
}

impl Transfer {
    /// Returns the large read of the block that starts at `offset` of a file. All clients choose the same node for it, so that only
    /// one caches it.
    ///
    /// The start of a file is read from the same member for the whole group. The small files of a directory follow each other on
    /// its disks, and a disk that served only some of them would seek for each.
    pub const fn large_read(pg: PgId, lin: Lin, offset: u64, length: usize) -> Self {
        let turn = match offset / READ_UNIT {
            0 => pg.0 as u64,
            unit => lin.0.wrapping_add(unit),
        };
        Self::LargeRead { turn, length }
    }

    /// Starts to time the transfer, if it shows the speed of its node.
    pub fn timed(self, neighbours: &Neighbours) -> Option<TimedRead<'_>> {
        match self {
            Self::LargeRead { length: 0, .. } | Self::Put | Self::SmallRead => None,
            Self::LargeRead { length, .. } => Some(neighbours.begin_read(length)),
        }
    }
}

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
    addresses: Mutex<BTreeMap<PgId, Vec<String>>>,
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

    /// Attempts a block transfer with a near member of the placement group (docs/protocols/storage-data.md#choice-of-node).
    /// Returns `None` if the current node should make it.
    pub(crate) async fn transfer_directly<T, F, Fut>(
        &self,
        pg: PgId,
        transfer: Transfer,
        action: &'static str,
        send: F,
    ) -> Option<Result<T>>
    where
        F: FnOnce(wire::Connection) -> Fut,
        Fut: Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    {
        let nodes_min = if transfer == Transfer::SmallRead { SMALL_CLUSTER_NODES + 1 } else { 2 };
        if self.router().endpoint_count() < nodes_min {
            return None;
        }
        let member = self.choose_member(pg, transfer)?;
        let endpoint = member.endpoint;
        let read = transfer.timed(&self.router().neighbours);
        // Boxed to keep the futures of all transfers small.
        let response = Box::pin(self.router().attempt_direct(member, send)).await?;
        if let Some(read) = read {
            read.served_by(endpoint);
        }
        Some(response.map_err(|failure| ClientError::Rejected { action, failure }))
    }

    /// Returns the member of a group that should make a transfer, or `None` for the current node.
    fn choose_member(&self, pg: PgId, transfer: Transfer) -> Option<Neighbour> {
        let router = self.router();
        let endpoints = router.endpoints();
        let current = router.current_endpoint();
        let mut addresses = self.shared.placement.addresses.lock().get(&pg).cloned().unwrap_or_default();
        if matches!(transfer, Transfer::LargeRead { .. }) {
            // The order of nearness differs between clients, and over time.
            addresses.sort();
        }
        let index_of = |address: &String| endpoints.iter().position(|endpoint| endpoint.name() == *address);
        let mut members: Vec<usize> = addresses.iter().filter_map(index_of).collect();
        let turn = match transfer {
            Transfer::LargeRead { turn, .. } => turn,
            Transfer::Put | Transfer::SmallRead if members.contains(&current) => return None,
            Transfer::Put | Transfer::SmallRead => 0,
        };
        self.survey_if_due();
        members.retain(|member| *member == current || router.neighbours.get(*member).is_some());
        let chosen = *members.get(usize::try_from(turn.checked_rem(members.len() as u64)?).ok()?)?;
        if chosen == current { None } else { router.neighbours.get(chosen) }
    }

    /// Starts to look for near nodes in the background, unless that has happened recently. It first fetches the members' addresses,
    /// because a client that only reads would never learn that a node has joined or returned.
    fn survey_if_due(&self) {
        if !self.router().neighbours.begin_survey() {
            return;
        }
        let client = self.clone();
        let shutdown = self.shared.tasks.shutdown();
        let survey = Box::pin(async move {
            let _hint_only = client.fetch_placement().await;
            let router = client.router();
            router.neighbours.survey(&router.endpoints(), router.current_endpoint()).await;
        });
        let work = async move {
            let _: Option<()> = shutdown.unless_cancelled(survey).await;
        };
        self.shared.tasks.spawn("find near nodes", OnError::Log, Requester::propagate(work));
    }

    /// Waits briefly until the client knows which nodes are near. Only background work may do so.
    pub(crate) async fn await_neighbours(&self) {
        if self.router().endpoint_count() > 1 {
            self.survey_if_due();
            self.router().neighbours.first_results().await;
        }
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
        *self.shared.placement.addresses.lock() = addresses.collect();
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_files_of_a_group_are_read_from_one_member() {
        let read = |pg, lin| Transfer::large_read(PgId(pg), Lin(lin), 0, 1);
        assert_eq!(read(7, 100), read(7, 101));
        assert_ne!(read(7, 100), read(8, 100));
    }
}
