//! Samples Raft, the volumes and the replicated state into gauges.

use std::sync::Arc;
use std::time::Duration;

use blockstore::volumes::{Volumes, VolumesStatus};
use cluster::net::Peers;
use cluster::{ClusterError, ReplicatedState};
use control::Task;
use runtime::metrics::{Counter, Family, Gauge, Labels};
use runtime::{Clock, Metrics};
use types::NodeId;

/// Below the usual scrape interval of 15 seconds.
const INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone)]
struct Gauges {
    leader: Gauge,
    term: Gauge,
    voters: Gauge,
    has_quorum: Gauge,
    nodes_offline: Gauge,
    nodes: Gauge,
    placement_groups: Gauge,
    volume_blocks: Gauge,
    volume_free: Gauge,
    volume_capacity: Gauge,
    volumes_failed: Gauge,
    volumes_unreconciled: Gauge,
    missing_replicas: Gauge,
    missing_seconds: Gauge,
    files: Gauge,
    bytes: Gauge,
    rows_read: Family<Labels, Counter>,
}

impl Gauges {
    fn new(metrics: &Metrics) -> Self {
        Self {
            leader: metrics.gauge("raft_leader", "Node ID of the current leader, or 0 if there is none"),
            term: metrics.gauge("raft_term", "Current Raft term"),
            voters: metrics.gauge("raft_voters", "Number of Raft voters"),
            has_quorum: metrics.gauge("cluster_has_quorum", "1 if this node reaches a majority of the voters"),
            nodes_offline: metrics.gauge("cluster_nodes_offline", "Nodes that this node cannot reach"),
            nodes: metrics.gauge("cluster_nodes", "Registered nodes"),
            placement_groups: metrics.gauge("cluster_placement_groups", "Placement groups"),
            volume_blocks: metrics.gauge("node_block_bytes", "Stored bytes of the blocks on this node"),
            volume_free: metrics.gauge("node_free_bytes", "Free bytes on this node's volumes"),
            volume_capacity: metrics.gauge("node_capacity_bytes", "Capacity of this node's volumes"),
            volumes_failed: metrics.gauge(
                "node_failed_volumes",
                "Volumes on this node that are not open, are read-only or do not respond",
            ),
            volumes_unreconciled: metrics.gauge(
                "node_unreconciled_volumes",
                "Volumes on this node that may have lost replicas and are being checked",
            ),
            missing_replicas: metrics.gauge("node_missing_replicas", "Block replicas queued for repair on this node"),
            missing_seconds: metrics
                .gauge("node_missing_replicas_seconds", "Seconds since this node's repair queue was last empty"),
            files: metrics.gauge("namespace_inodes", "Files, directories and links in the live file system"),
            bytes: metrics.gauge("namespace_bytes", "Logical size of the files in the live file system"),
            rows_read: metrics
                .counters("state_rows_read", "Rows read from the state store, except to apply or compare it"),
        }
    }
}

/// The task that updates the node's gauges.
pub struct Collector {
    state: ReplicatedState,
    peers: Peers,
    volumes: Arc<Volumes>,
    gauges: Gauges,
}

impl Collector {
    /// Creates the task and registers its gauges.
    pub fn new(state: ReplicatedState, peers: Peers, volumes: Arc<Volumes>, metrics: &Metrics) -> Self {
        Self { state, peers, volumes, gauges: Gauges::new(metrics) }
    }
}

impl Task for Collector {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration, ClusterError> {
        let Self { state, peers, volumes, gauges } = &*self;
        let raft = state.consensus.status();
        set(&gauges.leader, raft.leader.map_or(0, NodeId::get));
        set(&gauges.term, raft.term);
        set(&gauges.voters, raft.voters().count() as u64);
        let online_voters = raft.voters().filter(|node| peers.is_online(*node)).count();
        set(&gauges.has_quorum, (2 * online_voters > raft.voters().count()).into());
        set(&gauges.nodes_offline, peers.others().iter().filter(|node| !peers.is_online(node.id)).count() as u64);
        let VolumesStatus { capacity, unreconciled, failed, .. } = volumes.status().await;
        set(&gauges.volume_blocks, capacity.block_bytes);
        set(&gauges.volume_free, capacity.free_bytes);
        set(&gauges.volume_capacity, capacity.capacity_bytes);
        set(&gauges.volumes_failed, failed.len() as u64);
        set(&gauges.volumes_unreconciled, unreconciled.len() as u64);
        let node = state.node;
        let gauges = gauges.clone();
        state.read_local(move |view| gauges.sample_state(&view, node)).await?;
        Ok(INTERVAL)
    }

    fn on_error(&self, error: &ClusterError) -> Duration {
        tracing::info!(%error, "failed to collect metrics");
        INTERVAL
    }
}

impl Gauges {
    fn sample_state(&self, view: &namespace::View, node: NodeId) -> Result<(), ClusterError> {
        let backlog = view.backlogs()?.into_iter().find(|backlog| backlog.node == node);
        set(&self.missing_replicas, backlog.map_or(0, |backlog| backlog.replicas));
        set(&self.missing_seconds, backlog.map_or(0, |backlog| view.state_time().seconds_after(backlog.since)));
        set(&self.nodes, view.nodes()?.len() as u64);
        set(&self.placement_groups, view.placement_groups()?.len() as u64);
        set(&self.files, view.usage().inodes);
        set(&self.bytes, view.usage().bytes);
        for family in namespace::Family::ALL {
            self.rows_read
                .get_or_create(&vec![("table", family.name().to_owned())])
                .inc_by(view.take_rows_read(family));
        }
        Ok(())
    }
}

fn set(gauge: &Gauge, value: u64) {
    gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
}
