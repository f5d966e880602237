//! Heartbeats between nodes.
//!
//! Every second, each node announces its address to all others and counts a response as a heartbeat. The result is this
//! node's own opinion, and only a hint: any action based on it is fenced by Raft. Responses carry the opinions of the
//! others, from which the [`FailureDetector`](crate::membership::FailureDetector) derives the cluster's.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use control::Task;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use parking_lot::RwLock;
use runtime::Clock;
use tokio::time::Instant;
use types::{Node, NodeId};
use wire::peer;

use super::{Peers, Traffic};
use crate::{ClusterError, Result};

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// A node is offline after this long without a heartbeat, counted from startup if there has been none.
const TIMEOUT: Duration = Duration::from_secs(5);
/// A node is lost once its heartbeats have failed for this long.
const LOST_AFTER: Duration = Duration::from_secs(10);

/// Each node's last heartbeat. Clones share their state.
#[derive(Clone, Debug)]
pub struct Liveness {
    clock: Clock,
    started: Arc<RwLock<Instant>>,
    last_seen: Arc<RwLock<BTreeMap<NodeId, Seen>>>,
    /// When a heartbeat first failed, for the nodes that have not been heard from since. Unlike silence, a failure
    /// cannot be due to this process being paused, or to a node having just joined.
    failing_since: Arc<RwLock<BTreeMap<NodeId, Instant>>>,
}

#[derive(Debug)]
struct Seen {
    at: Instant,
    unreachable: BTreeSet<NodeId>,
    is_data_dir_full: bool,
}

impl Liveness {
    /// Creates a detector that considers all nodes alive for one timeout.
    pub fn new(clock: Clock) -> Self {
        let started = Arc::new(RwLock::new(clock.now()));
        Self { clock, started, last_seen: Arc::default(), failing_since: Arc::default() }
    }

    /// Considers all nodes alive for another timeout, after a startup that may have taken minutes.
    pub fn restart_grace_period(&self) {
        *self.started.write() = self.clock.now();
    }

    /// Records a heartbeat from `node`.
    pub fn record_heartbeat(&self, node: NodeId, response: peer::AnnounceResponse) {
        let unreachable = response.unreachable.into_iter().map(NodeId).collect();
        let seen = Seen { at: self.clock.now(), unreachable, is_data_dir_full: response.data_dir_full };
        self.last_seen.write().insert(node, seen);
        self.record_contact(node);
    }

    /// Records that `node` is running.
    pub fn record_contact(&self, node: NodeId) {
        self.failing_since.write().remove(&node);
    }

    fn record_failure(&self, node: NodeId) {
        self.failing_since.write().entry(node).or_insert_with(|| self.clock.now());
    }

    /// Returns whether the heartbeats to `node` have failed for longer than a restart takes.
    pub(super) fn is_lost(&self, node: NodeId) -> bool {
        self.failing_since.read().get(&node).is_some_and(|since| self.clock.now() - *since >= LOST_AFTER)
    }

    /// Returns whether `node` has recently reported free space in its data directory.
    pub fn has_metadata_space(&self, node: NodeId) -> bool {
        self.last_seen.read().get(&node).is_some_and(|seen| self.is_recent(seen.at) && !seen.is_data_dir_full)
    }

    /// Returns whether `node` has responded recently.
    pub fn is_alive(&self, node: NodeId) -> bool {
        self.is_recent(self.last_seen.read().get(&node).map_or_else(|| *self.started.read(), |seen| seen.at))
    }

    /// Returns the nodes that have responded before, but have missed their latest heartbeat.
    pub(crate) fn overdue(&self) -> BTreeSet<NodeId> {
        let now = self.clock.now();
        let last_seen = self.last_seen.read();
        let overdue = last_seen.iter().filter(|(_, seen)| now.duration_since(seen.at) > HEARTBEAT_INTERVAL * 2);
        overdue.map(|(node, _)| *node).collect()
    }

    /// Returns, for each node that has responded recently, the nodes that it cannot reach.
    pub(crate) fn reports(&self) -> BTreeMap<NodeId, BTreeSet<NodeId>> {
        let last_seen = self.last_seen.read();
        let recent = last_seen.iter().filter(|(_, seen)| self.is_recent(seen.at));
        recent.map(|(node, seen)| (*node, seen.unreachable.clone())).collect()
    }

    fn is_recent(&self, at: Instant) -> bool {
        self.clock.now().duration_since(at) < TIMEOUT
    }
}

/// The task that sends heartbeats. Each peer has at most one in flight, so a slow one delays no other.
pub struct Heartbeat {
    peers: Peers,
    address: String,
    in_flight: FuturesUnordered<BoxFuture<'static, NodeId>>,
    awaited: BTreeSet<NodeId>,
}

impl Heartbeat {
    /// Creates the task of the node that advertises `address`.
    pub fn new(peers: Peers, address: String) -> Self {
        Self { peers, address, in_flight: FuturesUnordered::new(), awaited: BTreeSet::new() }
    }
}

impl Task for Heartbeat {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration> {
        if let Some(registered) = self.peers.registry.node(self.peers.node) {
            self.peers.processes.check_incarnation(registered.incarnation);
        }
        for peer in self.peers.others() {
            if self.awaited.insert(peer.id) {
                let id = peer.id;
                let sent = send(self.peers.clone(), peer, self.address.clone(), clock.clone());
                self.in_flight.push(sent.map(move |()| id).boxed());
            }
        }
        let next_round = clock.now() + HEARTBEAT_INTERVAL;
        let remaining = || next_round.saturating_duration_since(clock.now());
        while let Ok(Some(peer)) = clock.timeout(remaining(), self.in_flight.next()).await {
            self.awaited.remove(&peer);
        }
        Ok(remaining())
    }
}

async fn send(peers: Peers, peer: Node, address: String, clock: Clock) {
    if peers.processes.eviction().is_some() {
        return;
    }
    let stamp = peers.processes.stamp(peer.id);
    let asked = stamp.peer_token;
    let request = peer::AnnounceRequest { address, stamp: Some(stamp), probe: false };
    let Ok(connection) = peers.channel(&peer, Traffic::Urgent) else { return };
    let mut client = connection.liveness();
    let started = clock.now();
    let result = clock.timeout(TIMEOUT, client.announce(request)).await;
    peers.links.record_heartbeat(peer.id, matches!(result, Ok(Ok(_))).then(|| clock.now() - started));
    match result {
        Ok(Ok(response)) => match peers.processes.accept_response(peer.id, response.get_ref().stamp.as_ref(), asked) {
            Ok(()) => peers.liveness.record_heartbeat(peer.id, response.into_inner()),
            Err(_) => peers.liveness.record_failure(peer.id),
        },
        Ok(Err(status)) if auth::is_removal(&status) => peers.registry.set_removed(),
        Ok(Err(_)) | Err(_) => peers.liveness.record_failure(peer.id),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn node_goes_offline_after_timeout_and_returns_on_heartbeat() {
        let clock = Clock::real();
        let liveness = Liveness::new(clock.clone());
        assert!(liveness.is_alive(NodeId(2)), "grace period after startup");
        clock.sleep(TIMEOUT).await;
        assert!(!liveness.is_alive(NodeId(2)));
        liveness.record_heartbeat(NodeId(2), peer::AnnounceResponse::default());
        assert!(liveness.is_alive(NodeId(2)));
        assert!(!liveness.is_alive(NodeId(3)));
    }
}
