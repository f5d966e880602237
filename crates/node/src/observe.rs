//! The figures of the node for Prometheus, taken at intervals from Raft and from the volumes.

use std::sync::Arc;
use std::time::Duration;

use namespace::Backlog;
use runtime::metrics::Gauge;
use types::NodeId;

use crate::NodeError;
use crate::member::Member;
use crate::volumes::Condition;

/// Scrapers come every fifteen seconds or so.
const PERIOD: Duration = Duration::from_secs(5);

/// The gauges of a node.
struct Gauges {
    leader: Gauge,
    term: Gauge,
    voters: Gauge,
    has_quorum: Gauge,
    nodes_offline: Gauge,
    nodes: Gauge,
    placement_groups: Gauge,
    differing_states: Gauge,
    volume_blocks: Gauge,
    volume_free: Gauge,
    volumes_failed: Gauge,
    volumes_unreconciled: Gauge,
    missing_copies: Gauge,
    missing_seconds: Gauge,
    files: Gauge,
    bytes: Gauge,
    time_jump: Gauge,
}

impl Gauges {
    fn new(member: &Member) -> Self {
        let metrics = &member.platform.metrics;
        Self {
            leader: metrics.gauge("raft_leader", "The number of the leader that this node follows; 0 without one"),
            term: metrics.gauge("raft_term", "The term"),
            voters: metrics.gauge("raft_voters", "Members with a vote"),
            has_quorum: metrics.gauge("cluster_has_quorum", "1 if this node reaches a majority of the voters"),
            nodes_offline: metrics.gauge("cluster_nodes_offline", "Nodes that this node cannot reach"),
            nodes: metrics.gauge("cluster_nodes", "Nodes that have joined"),
            placement_groups: metrics.gauge("cluster_placement_groups", "Placement groups"),
            differing_states: metrics.gauge(
                "cluster_differing_states",
                "Nodes whose replicated state was found to differ from that of the others; cluster status names them",
            ),
            volume_blocks: metrics.gauge("node_block_bytes", "Stored bytes of the blocks on this node"),
            volume_free: metrics.gauge("node_free_bytes", "Free bytes of this node's volumes"),
            volumes_failed: metrics.gauge(
                "node_failed_volumes",
                "Volumes of this node that did not open, take no writes or do not answer",
            ),
            volumes_unreconciled: metrics.gauge(
                "node_unreconciled_volumes",
                "Volumes of this node that may have lost copies and are searched for them",
            ),
            missing_copies: metrics
                .gauge("node_missing_copies", "Copies of blocks that this node should have and lacks"),
            missing_seconds: metrics.gauge(
                "node_missing_copies_seconds",
                "For how long it has always lacked some: no copy is missing for longer",
            ),
            files: metrics.gauge("namespace_inodes", "Files, directories and links at the head"),
            bytes: metrics.gauge("namespace_bytes", "Plain bytes of the files at the head"),
            time_jump: metrics.gauge(
                "cluster_time_jump_seconds",
                "How far the leader's clock is ahead of state time because it is not believed; 0 if it is",
            ),
        }
    }
}

/// Runs until the member stops.
pub async fn run(member: Arc<Member>) {
    let gauges = Gauges::new(&member);
    let shutdown = member.front.shutdown();
    while !shutdown.is_cancelled() {
        if let Some(Err(error)) = shutdown.unless_cancelled(Box::pin(look(&member, &gauges))).await {
            tracing::info!(%error, "cannot take the node's figures now");
        }
        shutdown.unless_cancelled(member.platform.clock.sleep(PERIOD)).await;
    }
}

async fn look(member: &Arc<Member>, gauges: &Gauges) -> Result<(), NodeError> {
    let raft = member.consensus.status();
    set(&gauges.leader, raft.leader.map_or(0, NodeId::get));
    set(&gauges.term, raft.term);
    set(&gauges.voters, raft.voters().count() as u64);
    let is_online = |node: &NodeId| *node == member.node() || member.liveness.is_alive(*node);
    set(&gauges.has_quorum, (2 * raft.voters().filter(is_online).count() > raft.voters().count()).into());
    set(&gauges.nodes_offline, member.registry.nodes().iter().filter(|node| !is_online(&node.id)).count() as u64);
    let Condition { room, unreconciled, failed, .. } = member.volumes.condition().await;
    set(&gauges.volume_blocks, room.block_bytes);
    set(&gauges.volume_free, room.free_bytes);
    set(&gauges.volumes_failed, failed.len() as u64);
    set(&gauges.volumes_unreconciled, unreconciled.len() as u64);
    let node = member.node();
    let records = member.read_local(move |view| Records::read(&view, node)).await?;
    set(&gauges.missing_copies, records.missing_copies);
    set(&gauges.missing_seconds, records.missing_seconds);
    set(&gauges.nodes, records.nodes);
    set(&gauges.placement_groups, records.placement_groups);
    set(&gauges.differing_states, records.differing_states);
    set(&gauges.files, records.inodes);
    set(&gauges.bytes, records.bytes);
    set(&gauges.time_jump, records.time_jump_seconds);
    Ok(())
}

fn set(gauge: &Gauge, value: u64) {
    gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
}

struct Records {
    nodes: u64,
    placement_groups: u64,
    differing_states: u64,
    missing_copies: u64,
    missing_seconds: u64,
    inodes: u64,
    bytes: u64,
    time_jump_seconds: u64,
}

impl Records {
    fn read(view: &namespace::View, node: NodeId) -> Result<Self, NodeError> {
        let usage = view.usage();
        let backlog = view.backlogs()?.into_iter().find(|backlog| backlog.node == node);
        let age = |backlog: &Backlog| view.state_time().seconds_after(backlog.since);
        Ok(Self {
            nodes: view.nodes()?.len() as u64,
            placement_groups: view.placement_groups()?.len() as u64,
            differing_states: view.last_comparison()?.comparison.suspects.len() as u64,
            missing_copies: backlog.map_or(0, |backlog| backlog.copies),
            missing_seconds: backlog.as_ref().map_or(0, age),
            inodes: usage.inodes,
            bytes: usage.bytes,
            time_jump_seconds: view.time_jump().map_or(0, |jump| jump.shown.seconds_after(view.state_time())),
        })
    }
}
