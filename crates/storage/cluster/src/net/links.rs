//! Measurements of the links to the other nodes, taken from traffic that flows anyway.
//!
//! Heartbeats give the round trip and the error rate, and block reads give the bandwidth and the load.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use control::Task;
use parking_lot::Mutex;
use runtime::Clock;
use tokio::time::Instant;
use types::{Condition, NodeId, RecordUpdate, Replica, RoundTrips, VolumeId};

use super::Peers;
use crate::{ClusterError, ReplicatedState, Result};

/// The heartbeats remembered for each link.
const WINDOW: usize = 32;
/// The first responses include the TLS handshake.
const SAMPLES_MIN: usize = 3;
/// The size of the read whose duration defines nearness, in bytes.
const TYPICAL_READ: f64 = 1_048_576.0;
/// The duration of a shorter transfer says little about bandwidth.
const TRANSFER_MIN: usize = 128 << 10;
/// In bytes per second. Optimistic, so that a link without recent transfers gets tried.
const DEFAULT_BANDWIDTH: f64 = 1e9;
const BANDWIDTH_LIFETIME: Duration = Duration::from_secs(60);
/// Assumed for a node that has not answered yet.
const DEFAULT_ROUND_TRIP: Duration = Duration::from_secs(1);
const PUBLISH_INTERVAL: Duration = Duration::from_secs(1);

/// This node's measurements. Clones share their state.
#[derive(Clone, Debug)]
pub struct Links {
    clock: Clock,
    links: Arc<Mutex<BTreeMap<NodeId, Link>>>,
}

#[derive(Debug, Default)]
struct Link {
    /// The latest round trips, oldest first; `None` for a request that failed.
    samples: VecDeque<Option<Duration>>,
    /// A moving average in bytes per second, and when it was last updated.
    bandwidth: Option<(f64, Instant)>,
    /// The reads in progress, each with its volume if it keeps that busy.
    reads: Vec<Option<VolumeId>>,
}

impl Link {
    fn record(&mut self, sample: Option<Duration>) {
        if self.samples.len() == WINDOW {
            self.samples.pop_front();
        }
        self.samples.push_back(sample);
    }

    /// Returns the shortest recent round trip, which is the one least affected by queueing.
    fn round_trip(&self) -> Option<Duration> {
        self.samples.iter().flatten().min().copied()
    }

    fn recent_bandwidth(&self, now: Instant) -> Option<f64> {
        self.bandwidth.filter(|(_, updated)| now - *updated < BANDWIDTH_LIFETIME).map(|(bandwidth, _)| bandwidth)
    }

    /// Returns the expected duration of a typical read in seconds, including its share of the link and its retries.
    fn cost(&self, now: Instant) -> f64 {
        let bandwidth = self.recent_bandwidth(now).unwrap_or(DEFAULT_BANDWIDTH);
        let transfer = TYPICAL_READ * (self.reads.len() + 1) as f64 / bandwidth;
        let attempts = (self.samples.len() + 1) as f64 / (self.samples.iter().flatten().count() + 1) as f64;
        (self.round_trip().unwrap_or(DEFAULT_ROUND_TRIP).as_secs_f64() + transfer) * attempts
    }
}

impl Links {
    pub(super) fn new(clock: Clock) -> Self {
        Self { clock, links: Arc::default() }
    }

    /// Records the round trip of a heartbeat, or `None` if it failed.
    pub fn record_heartbeat(&self, node: NodeId, round_trip: Option<Duration>) {
        self.links.lock().entry(node).or_default().record(round_trip);
    }

    /// Counts a read from `node` as load until the result is dropped.
    pub fn start_read(&self, node: NodeId, volume: Option<VolumeId>) -> Transfer<'_> {
        self.links.lock().entry(node).or_default().reads.push(volume);
        Transfer { links: self, node, volume, started: self.clock.now() }
    }

    /// Returns the round trip to a node without queueing delays, once enough heartbeats have measured it.
    pub fn round_trip(&self, node: NodeId) -> Option<Duration> {
        let links = self.links.lock();
        links.get(&node).filter(|link| link.samples.iter().flatten().count() >= SAMPLES_MIN)?.round_trip()
    }

    /// Returns the expected duration of a read from a member, whose disk serves long reads in turn.
    pub fn read_time(&self, member: &Replica) -> Duration {
        let mut links = self.links.lock();
        let link = links.entry(member.node).or_default();
        let ahead = link.reads.iter().filter(|volume| **volume == Some(member.volume)).count();
        Duration::from_secs_f64(link.cost(self.clock.now()) * (ahead + 1) as f64)
    }

    /// Sorts nodes by the expected duration of a read from each, nearest first.
    pub fn sort(&self, nodes: &mut [NodeId]) {
        let links = self.links.lock();
        let now = self.clock.now();
        let unknown = Link::default();
        let cost = |node: &NodeId| links.get(node).unwrap_or(&unknown).cost(now);
        nodes.sort_by(|a, b| cost(a).total_cmp(&cost(b)));
    }
}

/// A read in progress.
pub struct Transfer<'a> {
    links: &'a Links,
    node: NodeId,
    volume: Option<VolumeId>,
    started: Instant,
}

impl Transfer<'_> {
    /// Records the bytes received, or `None` if the read failed.
    pub fn finish(self, bytes: Option<usize>) {
        let now = self.links.clock.now();
        let mut links = self.links.links.lock();
        let link = links.entry(self.node).or_default();
        match bytes {
            None => link.record(None),
            Some(bytes) if bytes >= TRANSFER_MIN => {
                let elapsed = (now - self.started).saturating_sub(link.round_trip().unwrap_or_default());
                // Concurrent reads have shared the link.
                let rate = bytes as f64 * link.reads.len() as f64 / elapsed.as_secs_f64().max(1e-4);
                link.bandwidth = Some((link.recent_bandwidth(now).map_or(rate, |old| old + (rate - old) / 4.0), now));
            }
            Some(_) => {}
        }
    }
}

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        let mut links = self.links.links.lock();
        links.entry(self.node).or_default().reads.extract_if(.., |volume| *volume == self.volume).next();
    }
}

/// The task that publishes this node's round trips, for placement and the choice of voters.
pub struct DistancePublisher {
    /// Where to publish them.
    pub state: ReplicatedState,
    /// The nodes and their measurements.
    pub peers: Peers,
}

impl Task for DistancePublisher {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration> {
        let node = self.state.node;
        let published = self.state.read_local(move |view| view.record::<RoundTrips>(&node.to_string())).await?;
        let published = published.map(|stored| stored.value).unwrap_or_default();
        let mut current = RoundTrips::default();
        for peer in self.peers.others() {
            let measured = self.peers.links.round_trip(peer.id).and_then(|time| u64::try_from(time.as_micros()).ok());
            let micros = settled(published.micros.get(&peer.id).copied(), measured);
            current.micros.extend(micros.map(|micros| (peer.id, micros)));
        }
        if current != published {
            self.state.propose(RecordUpdate::default().put(&node.to_string(), &current, Condition::Any)).await?;
        }
        Ok(PUBLISH_INTERVAL)
    }
}

/// Keeps a published round trip until the measured one differs by a quarter, and by 2 ms.
fn settled(published: Option<u64>, measured: Option<u64>) -> Option<u64> {
    match (published, measured) {
        (Some(old), Some(new)) if old.abs_diff(new) <= (old / 4).max(2000) => published,
        _ => measured.or(published),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn order(links: &Links) -> [u64; 2] {
        let mut nodes = [NodeId(2), NodeId(3)];
        links.sort(&mut nodes);
        nodes.map(NodeId::get)
    }

    /// Node 2 is 5 ms away, and node 3 is 1 ms away.
    fn links() -> Links {
        let links = Links::new(Clock::real());
        for (node, millis) in [(2, 5), (3, 1), (3, 900)] {
            links.record_heartbeat(NodeId(node), Some(Duration::from_millis(millis)));
        }
        assert_eq!(order(&links), [3, 2], "one slow heartbeat does not count");
        links
    }

    #[tokio::test(start_paused = true)]
    async fn load_and_errors_make_a_node_farther() {
        let links = links();
        let reads: Vec<_> = (0..8).map(|_| links.start_read(NodeId(3), None)).collect();
        assert_eq!(order(&links), [2, 3]);
        drop(reads);
        assert_eq!(order(&links), [3, 2]);
        (0..8).for_each(|_| links.start_read(NodeId(3), None).finish(None));
        assert_eq!(order(&links), [2, 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn narrow_link_is_avoided_until_its_measurement_expires() {
        let links = links();
        let clock = Clock::real();
        let read = links.start_read(NodeId(3), None);
        clock.sleep(Duration::from_secs(1)).await;
        read.finish(Some(1 << 20));
        assert_eq!(order(&links), [2, 3]);
        clock.sleep(BANDWIDTH_LIFETIME).await;
        assert_eq!(order(&links), [3, 2]);
    }

    #[test]
    fn only_large_changes_are_published() {
        assert_eq!(settled(Some(100), Some(1900)), Some(100));
        assert_eq!(settled(Some(100_000), Some(120_000)), Some(100_000));
        assert_eq!(settled(Some(100_000), Some(130_000)), Some(130_000));
        assert_eq!((settled(Some(100), None), settled(None, Some(100))), (Some(100), Some(100)));
    }
}
