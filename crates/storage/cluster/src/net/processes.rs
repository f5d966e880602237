//! Accepts one process for each node, and notices one that has forgotten what it did
//! (docs/protocols/storage-cluster.md#one-process-for-each-node).
//!
//! A clone of a node, or a virtual machine that is resumed from a snapshot, has the node's key, and disks that look intact.
//! Heartbeats and Raft messages therefore carry a [`Stamp`]: a random token of the sending process, and the number of messages
//! that it has accepted from the recipient. The stamp also repeats what the sender knows of both for the recipient.
//!
//! Only a peer's messages advance the count for that peer, and each is compared with it first. So a reverted process cannot
//! reach its former count unnoticed, and the order of messages does not matter.
//!
//! Nothing is stored: every start checks the Raft log and the volumes, so a process that is out of date only has to restart.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use runtime::{Clock, Seed, Shutdown};
use thiserror::Error;
use tokio::time::Instant;
use types::{Incarnation, NodeId};
use wire::peer::{Refusal, Stamp};

/// Longer than the interval between heartbeats, and shorter than a hypervisor takes to resume a snapshot.
const SILENCE: Duration = Duration::from_millis(1500);
/// The former processes that are remembered for each node. An older one still notices the node's later incarnation.
const REPLACED_MAX: usize = 64;
/// With this fault point, all processes of a node look alike. The simulator enables it only to test its checkers.
const PLANTED_BUG: &str = "planted-unnoticed-clone";

/// Why this process may no longer act as its node.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Eviction {
    /// Another process is running as the node. This one must exit.
    #[error(
        "another process is running as this node, at {address}: one of the two machines is a copy of the other. Stop \
         holdfastd on the copy, and then start it on the original if it has exited there; see \"Virtual machines\" in \
         docs/runbooks.md"
    )]
    Duplicate {
        /// The `host:port` at which a peer has reached the other process.
        address: String,
    },
    /// The node has acknowledged things that this process does not know of. It must restart.
    #[error("this process was resumed from a snapshot, or a copy of the node has run in its place: it must restart")]
    Outdated,
    /// The node's metadata is not the cluster's. The process must exit.
    #[error(
        "the metadata of this node has diverged from the cluster's. Keep its disks, which may have the only copy of some \
         changes. Run `holdfast status` on another node, and see \"Diverged metadata\" in docs/runbooks.md"
    )]
    Diverged,
}

/// Why a response must be discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(super) enum Discarded {
    /// The request has had no effect.
    #[error("the node has refused a message of this process")]
    Refused,
    /// The request may have had an effect.
    #[error("this process or the responding one is out of date")]
    Outdated,
}

/// This process, and the one that it accepts for each other node. Clones share their state.
#[derive(Clone, Debug)]
pub struct Processes {
    /// Never 0, which stands for no process.
    token: u64,
    clock: Clock,
    peers: Arc<Mutex<BTreeMap<NodeId, Peer>>>,
    incarnation: Arc<OnceLock<Incarnation>>,
    eviction: Arc<OnceLock<Eviction>>,
    /// Cancelled once `eviction` is set.
    evicted: Shutdown,
}

/// What this process knows about another node.
#[derive(Debug, Default)]
struct Peer {
    /// The number of messages that this process has accepted from any process of the node.
    received: u64,
    accepted: Option<Process>,
    /// The tokens of the processes that were accepted earlier, newest first.
    replaced: VecDeque<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Process {
    token: u64,
    /// The highest count in its stamps.
    received: u64,
    heard: Instant,
}

impl Peer {
    fn token(&self) -> u64 {
        self.accepted.map_or(0, |process| process.token)
    }

    /// Counts a message if its sender is the accepted process, or can take the place of the one with the token `gone`.
    fn accept(&mut self, stamp: &Stamp, gone: Option<u64>, now: Instant) -> Result<(), Refusal> {
        let mut received = stamp.received;
        match self.accepted {
            Some(known) if known.token == stamp.token => received = received.max(known.received),
            _ if self.replaced.contains(&stamp.token) => return Err(Refusal::Replaced),
            _ if gone != Some(self.token()) => return Err(Refusal::Transient),
            Some(former) => {
                self.replaced.push_front(former.token);
                self.replaced.truncate(REPLACED_MAX);
            }
            None => {}
        }
        self.accepted = Some(Process { token: stamp.token, received, heard: now });
        self.received += 1;
        Ok(())
    }
}

impl Processes {
    pub(super) fn new(clock: Clock, seed: &Seed) -> Self {
        let token = seed.u64().max(1);
        let evicted = Shutdown::new();
        Self { token, clock, peers: Arc::default(), incarnation: Arc::default(), eviction: Arc::default(), evicted }
    }

    /// Returns the stamp for a request or response to `node`.
    pub fn stamp(&self, node: NodeId) -> Stamp {
        if runtime::host::fault_point(PLANTED_BUG) {
            return Stamp { token: 1, ..Stamp::default() };
        }
        let mut peers = self.peers.lock();
        let peer = peers.entry(node).or_default();
        let peer_received = peer.accepted.map_or(0, |process| process.received);
        Stamp {
            token: self.token,
            received: peer.received,
            peer_token: peer.token(),
            peer_received,
            ..Stamp::default()
        }
    }

    /// Returns the stamp for a response to `node` that refuses its request.
    pub(super) fn refusal(&self, node: NodeId, refusal: Refusal) -> Stamp {
        Stamp { refusal: refusal.into(), ..self.stamp(node) }
    }

    /// Returns the stamp for the response to a probe, whose sender need not be accepted.
    pub fn answer_probe(&self, node: NodeId, stamp: Option<&Stamp>) -> Stamp {
        if self.check_self(node, stamp) { self.stamp(node) } else { self.refusal(node, Refusal::Transient) }
    }

    /// Returns the token of the process that is accepted for `node`, or 0 if there is none.
    pub(super) fn accepted(&self, node: NodeId) -> u64 {
        self.peers.lock().get(&node).map_or(0, Peer::token)
    }

    /// Returns whether the accepted process of `node` has been silent for long enough to have been reverted.
    pub(super) fn is_silent(&self, node: NodeId) -> bool {
        let accepted = self.peers.lock().get(&node).and_then(|peer| peer.accepted);
        accepted.is_some_and(|process| self.clock.now() - process.heard > SILENCE)
    }

    /// Decides whether to serve a request. Its sender may replace the process with the token `gone`, which has failed a probe.
    pub(super) fn accept_request(&self, node: NodeId, stamp: Option<&Stamp>, gone: Option<u64>) -> Result<(), Refusal> {
        let known = self.stamp(node);
        let is_behind =
            stamp.is_some_and(|stamp| stamp.token == known.peer_token && stamp.received < known.peer_received);
        // Either the request was delayed, or its sender was reverted. The sender can tell from the response.
        if !self.check_self(node, stamp) || (is_behind && self.is_silent(node)) {
            return Err(Refusal::Transient);
        }
        self.accept(node, stamp, gone)
    }

    /// Decides whether to use a response. `asked` is what [`Self::accepted`] returned when the request was sent. Any other
    /// process that responds has that one's address now, and replaces it.
    pub(super) fn accept_response(&self, node: NodeId, stamp: Option<&Stamp>, asked: u64) -> Result<(), Discarded> {
        let is_current = self.check_self(node, stamp);
        if let Some(stamp) = stamp.filter(|stamp| stamp.refusal != i32::from(Refusal::Unspecified)) {
            match stamp.refusal() {
                Refusal::Duplicate => self.evict(Eviction::Duplicate { address: stamp.running_at.clone() }),
                Refusal::Replaced => self.evict(Eviction::Outdated),
                Refusal::Transient | Refusal::Unspecified => {}
            }
            return Err(Discarded::Refused);
        }
        if is_current && self.accept(node, stamp, Some(asked)).is_ok() { Ok(()) } else { Err(Discarded::Outdated) }
    }

    fn accept(&self, node: NodeId, stamp: Option<&Stamp>, gone: Option<u64>) -> Result<(), Refusal> {
        let stamp = stamp.ok_or(Refusal::Transient)?;
        self.peers.lock().entry(node).or_default().accept(stamp, gone, self.clock.now())
    }

    /// Evicts this process if `node` has seen a higher count from it than it has now. Returns whether it may go on.
    fn check_self(&self, node: NodeId, stamp: Option<&Stamp>) -> bool {
        if stamp.is_some_and(|stamp| stamp.peer_token == self.token && stamp.peer_received > self.stamp(node).received)
        {
            self.evict(Eviction::Outdated);
        }
        self.eviction().is_none()
    }

    /// Records the incarnation that Raft has assigned to this process.
    pub fn set_incarnation(&self, incarnation: Incarnation) {
        self.incarnation.get_or_init(|| incarnation);
    }

    /// Evicts this process if another has registered after it. Unlike the memory of the peers, that evidence is durable.
    pub(super) fn check_incarnation(&self, registered: Incarnation) {
        if self.incarnation.get().is_some_and(|own| *own < registered) {
            self.evict(Eviction::Outdated);
        }
    }

    /// Ends this process. Only the first reason counts.
    pub fn evict(&self, eviction: Eviction) {
        if runtime::host::fault_point(PLANTED_BUG) {
            return;
        }
        self.eviction.get_or_init(|| eviction);
        self.evicted.cancel();
    }

    /// Returns why this process must end, if it must. It then neither sends nor accepts Raft messages.
    pub fn eviction(&self) -> Option<&Eviction> {
        self.eviction.get()
    }

    /// Waits until this process must end.
    pub async fn evicted(&self) -> Eviction {
        self.evicted.cancelled().await;
        self.eviction().cloned().expect("the reason is set before the signal")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In these tests, each of two nodes knows the other by this ID.
    const PEER: NodeId = NodeId(2);

    fn start(seed: u64) -> Processes {
        Processes::new(Clock::real(), &Seed::fixed(seed))
    }

    /// Returns the process as a hypervisor would resume it from a snapshot that is taken now.
    fn snapshot(process: &Processes) -> Processes {
        let copy = Processes { token: process.token, ..start(0) };
        for (node, peer) in process.peers.lock().iter() {
            copy.peers.lock().insert(*node, Peer { replaced: peer.replaced.clone(), ..*peer });
        }
        copy
    }

    /// Makes a call while no other process of the client's node responds.
    fn call(client: &Processes, server: &Processes) -> Result<(), Discarded> {
        let request = client.stamp(PEER);
        let response = match server.accept_request(PEER, Some(&request), Some(server.accepted(PEER))) {
            Ok(()) => server.stamp(PEER),
            Err(refusal) => server.refusal(PEER, refusal),
        };
        client.accept_response(PEER, Some(&response), request.peer_token)
    }

    #[tokio::test(start_paused = true)]
    async fn resumed_snapshot_neither_serves_nor_is_served() {
        let [node, peer] = [1, 2].map(start);
        call(&peer, &node).unwrap();
        let [server, client, probed] = [(); 3].map(|()| snapshot(&node));
        call(&peer, &node).unwrap();
        Clock::real().sleep(SILENCE * 2).await;

        assert_eq!(call(&peer, &server), Err(Discarded::Refused));
        assert_eq!(call(&client, &peer), Err(Discarded::Refused));
        assert_eq!(probed.answer_probe(PEER, Some(&peer.stamp(PEER))).refusal(), Refusal::Transient);
        for resumed in [server, client, probed] {
            assert_eq!(resumed.eviction(), Some(&Eviction::Outdated));
        }
        assert_eq!(call(&start(3), &peer), Ok(()), "it has restarted");
    }

    #[tokio::test(start_paused = true)]
    async fn pauses_and_delayed_messages_evict_nobody() {
        let [dead, node, peer] = [1, 2, 3].map(start);
        call(&node, &peer).unwrap();
        let delayed = node.stamp(PEER);
        call(&peer, &node).unwrap();
        assert_eq!(peer.accept_request(PEER, Some(&delayed), None), Ok(()));
        assert_eq!(peer.accept_response(PEER, Some(&dead.stamp(PEER)), 0), Err(Discarded::Outdated));
        Clock::real().sleep(SILENCE * 2).await;
        assert_eq!(peer.accept_request(PEER, Some(&delayed), None), Err(Refusal::Transient));
        assert_eq!([call(&node, &peer), call(&peer, &node)], [Ok(()), Ok(())]);
    }

    #[tokio::test(start_paused = true)]
    async fn replaced_process_is_never_accepted_again() {
        let [original, copy, peer] = [1, 2, 3].map(start);
        call(&original, &peer).unwrap();
        call(&copy, &peer).unwrap();
        assert_eq!(call(&peer, &original), Err(Discarded::Outdated));
        assert_eq!(call(&original, &peer), Err(Discarded::Refused));
        assert_eq!(original.eviction(), Some(&Eviction::Outdated));
    }
}
