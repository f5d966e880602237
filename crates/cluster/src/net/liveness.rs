//! The failure detector.
//!
//! Every second, each node announces its address to all others and counts a response as a heartbeat. The result is only
//! a hint: any action based on it is fenced by Raft.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::RwLock;
use runtime::Clock;
use tokio::time::Instant;
use types::{Node, NodeId};
use wire::peer;

use super::{Peers, Traffic};
use crate::{ClusterError, Task};

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// A node is offline after this long without a heartbeat, counted from startup if there has been none.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The time of each node's last heartbeat. Clones share their state.
#[derive(Clone, Debug)]
pub struct Liveness {
    clock: Clock,
    started: Instant,
    last_seen: Arc<RwLock<BTreeMap<NodeId, Instant>>>,
}

impl Liveness {
    /// Creates a detector that considers all nodes alive for one timeout.
    #[must_use]
    pub fn new(clock: Clock) -> Self {
        Self { started: clock.now(), clock, last_seen: Arc::default() }
    }

    /// Records a heartbeat from `node`.
    pub fn record_heartbeat(&self, node: NodeId) {
        self.last_seen.write().insert(node, self.clock.now());
    }

    /// Returns whether `node` has responded recently.
    #[must_use]
    pub fn is_alive(&self, node: NodeId) -> bool {
        let last_seen = self.last_seen.read().get(&node).copied();
        self.clock.now().duration_since(last_seen.unwrap_or(self.started)) < TIMEOUT
    }
}

/// The task that sends heartbeats.
pub struct Heartbeat {
    /// The nodes to contact.
    pub peers: Peers,
    /// This node's advertised address.
    pub address: String,
}

impl Task for Heartbeat {
    async fn step(&mut self, clock: &Clock) -> Result<Duration, ClusterError> {
        join_all(self.peers.others().into_iter().map(|peer| self.send(peer, clock))).await;
        Ok(HEARTBEAT_INTERVAL)
    }
}

impl Heartbeat {
    async fn send(&self, peer: Node, clock: &Clock) {
        let Ok(connection) = self.peers.channel(&peer, Traffic::Urgent) else { return };
        let request = peer::AnnounceRequest { address: self.address.clone() };
        let started = clock.now();
        let is_answered =
            self.peers.call(peer.id, HEARTBEAT_INTERVAL, connection.liveness().announce(request)).await.is_ok();
        self.peers.links.record_heartbeat(peer.id, is_answered.then(|| clock.now() - started));
        if is_answered {
            self.peers.liveness.record_heartbeat(peer.id);
        }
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
        liveness.record_heartbeat(NodeId(2));
        assert!(liveness.is_alive(NodeId(2)));
        assert!(!liveness.is_alive(NodeId(3)));
    }
}
