//! The distances and firewalls of a run, and the fault that hits a forwarder.

use std::time::Duration;

use runtime::Seed;

use crate::{DEFAULT_LATENCY, Machine, Run};

/// The least latency to a distant node, in each direction.
const DISTANT: Duration = Duration::from_millis(300);
/// A node that has both received this many bytes from its peers and sent them as many within one tick is forwarding.
const FORWARDED_BYTES_MIN: u64 = 32 << 10;
const OUTAGE_MS_MAX: u64 = 5000;

/// What stays the same throughout a run.
pub(super) struct Topology {
    mount: Machine,
    /// The node that the mount's context lists first.
    first_node: usize,
    /// The nodes that the mount cannot reach.
    hidden: Vec<usize>,
    distant: Option<usize>,
}

impl Topology {
    /// Chooses and applies a topology. All client machines must have been added.
    pub(super) fn draw(run: &Run, seed: &Seed, mount: &Machine) -> Self {
        let first_node = run.any_node();
        let has_firewall = seed.below(4) == 0;
        let hidden = (0..run.nodes.count()).filter(|node| has_firewall && *node != first_node).collect();
        let distant = (seed.below(4) == 0).then(|| run.any_node());
        let topology = Self { mount: mount.clone(), first_node, hidden, distant };
        topology.hidden.iter().for_each(|node| run.world.hold(mount, run.nodes.machine(*node)));
        topology.set_distance(run, DISTANT);
        if has_firewall {
            run.world.count("one-reachable-node");
        }
        if distant.is_some() {
            run.world.count("distant-node");
        }
        topology
    }

    pub(super) const fn first_node(&self) -> usize {
        self.first_node
    }

    pub(super) fn heal(self, run: &Run) {
        self.hidden.iter().for_each(|node| run.world.release(&self.mount, run.nodes.machine(*node)));
        self.set_distance(run, DEFAULT_LATENCY);
    }

    fn set_distance(&self, run: &Run, latency: Duration) {
        let Some(distant) = self.distant else { return };
        let peers = (0..run.nodes.count()).filter(|node| *node != distant).map(|node| run.nodes.machine(node).clone());
        for other in peers.chain(run.client_machines()) {
            run.world.set_latency(run.nodes.machine(distant), &other, latency);
            run.world.set_latency(&other, run.nodes.machine(distant), latency);
        }
    }
}

/// The bytes that a node has exchanged with the other nodes.
#[derive(Clone, Copy)]
struct PeerBytes {
    sent: u64,
    received: u64,
}

impl PeerBytes {
    fn of(run: &Run, node: usize) -> Self {
        let own = run.nodes.machine(node);
        let peers = || (0..run.nodes.count()).filter(|peer| *peer != node).map(|peer| run.nodes.machine(peer));
        let sent = peers().map(|peer| run.world.sent_bytes(own, peer)).sum();
        Self { sent, received: peers().map(|peer| run.world.sent_bytes(peer, own)).sum() }
    }

    fn has_forwarded_since(self, earlier: Self) -> bool {
        (self.sent - earlier.sent).min(self.received - earlier.received) >= FORWARDED_BYTES_MIN
    }
}

/// Kills or pauses a node while it passes blocks on. A fault at a random time would rarely do that.
#[derive(Default)]
pub(super) struct ForwarderFault {
    /// As of the previous tick, by node.
    bytes: Vec<PeerBytes>,
    outage: Option<Outage>,
}

struct Outage {
    node: usize,
    until: Duration,
}

impl ForwarderFault {
    pub(super) fn tick(&mut self, run: &Run, seed: &Seed) {
        let now: Vec<_> = (0..run.nodes.count()).map(|node| PeerBytes::of(run, node)).collect();
        let forwarder = now.iter().zip(&self.bytes).position(|(now, earlier)| now.has_forwarded_since(*earlier));
        self.bytes = now;
        match (&self.outage, forwarder) {
            (Some(outage), _) if outage.until <= run.world.now() => self.heal(run),
            (None, Some(node)) if seed.below(2) == 0 && run.claim(node) => self.begin(run, seed, node),
            _ => {}
        }
    }

    fn begin(&mut self, run: &Run, seed: &Seed, node: usize) {
        if seed.below(2) == 0 {
            run.kill(node);
            run.world.count("killed-forwarder");
        } else {
            run.nodes.pause(node);
            run.world.count("stalled-forwarder");
        }
        self.outage = Some(Outage { node, until: run.world.now() + Duration::from_millis(seed.below(OUTAGE_MS_MAX)) });
    }

    pub(super) fn heal(&mut self, run: &Run) {
        if let Some(Outage { node, .. }) = self.outage.take() {
            run.nodes.resume(node);
            run.nodes.start(node);
            run.release(node);
        }
    }
}
