//! The job that scrubs a pool (docs/protocols/storage-data.md#block-integrity).
//!
//! It has all nodes check their volumes and their metadata at once, and then waits for the repairs. The nodes report what
//! they find to the replicated state themselves, so an attempt that is dropped loses only its position.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use control::job::{JobError, JobKind, Progress};
use futures::future::{BoxFuture, join, join_all};
use futures::stream::{self, BoxStream, StreamExt as _};
use namespace::{Repair, View};
use parking_lot::Mutex;
use runtime::Shutdown;
use serde::{Deserialize, Serialize};
use tonic::Status;
use types::{Action, BlockId, Node, NodeId, OperationError, PgId, PoolId, RecordKind, SessionId, VolumeId};
use wire::{Failure, peer, v1};

use super::{MetadataScrub, RequestedScrub};
use crate::net::{Peers, Survey, Traffic, timed_out};
use crate::{ClusterError, ReplicatedState};

/// How often a node reports its totals.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// A node that is silent for this long counts as down.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);
const REPAIR_POLL: Duration = Duration::from_millis(250);
/// The job stops waiting for repairs that make no progress for this long. It exceeds the longest backoff of repair.
const REPAIR_STALL: Duration = Duration::from_secs(45);
/// The most urgent repairs of each member of a group that are examined for lost blocks.
const REPAIRS_CHECKED_MAX: usize = 100_000;

/// The cumulative totals of a node's scrub. Dropping the stream cancels the scrub.
pub type Totals = BoxStream<'static, Result<v1::NodeScrub, Status>>;

/// The handles with which a node runs a [`Scrub`], or does its part of one that another node runs.
pub struct ScrubContext {
    /// The replicated state.
    pub state: ReplicatedState,
    /// Asks the other nodes to scrub.
    pub peers: Peers,
    /// Reports how many bytes each volume stores.
    pub survey: Survey,
    /// Checks this node's volumes.
    pub volumes: RequestedScrub,
    /// Checks this node's metadata.
    pub metadata: MetadataScrub,
    /// Ends this node's part when the process stops.
    pub shutdown: Shutdown,
}

/// A scrub of a pool and of its shard pools.
#[derive(Serialize, Deserialize)]
pub struct Scrub {
    pool: PoolId,
    name: String,
}

/// What a scrub covers.
struct Scope {
    nodes: Vec<Node>,
    groups: BTreeSet<PgId>,
    volumes: BTreeSet<VolumeId>,
}

impl Scrub {
    /// Returns the scrub of the pool with this name.
    ///
    /// # Errors
    /// There is no such pool, or no leader.
    pub async fn of_pool(state: &ReplicatedState, name: String) -> Result<Self, ClusterError> {
        let read = move |view: View| match view.pools()?.into_iter().find(|pool| pool.name() == name) {
            Some(pool) => Ok::<_, ClusterError>(Self { pool: pool.id, name }),
            None => Err(OperationError::NoRecord { what: RecordKind::Pool, name }.into()),
        };
        state.read(read).await
    }
}

impl JobKind for Scrub {
    const NAME: &'static str = "scrub";
    const ACTION: Action = Action::ScrubPool;

    type Context = Arc<ScrubContext>;
    type Report = v1::ScrubReport;

    fn subject(&self) -> String {
        self.name.clone()
    }

    fn is_partial(report: &v1::ScrubReport) -> bool {
        report.nodes.iter().any(|node| !node.problems.is_empty())
    }

    async fn run(&self, context: &Arc<ScrubContext>, progress: &Progress) -> Result<v1::ScrubReport, JobError> {
        Ok(Box::pin(scrub_pool(context, self.pool, progress)).await.map_err(Failure::from)?)
    }
}

async fn scrub_pool(
    context: &Arc<ScrubContext>,
    pool: PoolId,
    progress: &Progress,
) -> Result<v1::ScrubReport, ClusterError> {
    let scope = context.state.read(move |view| Scope::read(&view, pool)).await?;
    let statuses = context.survey.nodes().await?;
    progress.begin_transfer("reading", scope.stored_bytes(&statuses));
    let reader = Reader { context, scope: &scope, progress, bytes: AtomicU64::new(0) };
    let scrubs = scope.nodes.iter().map(|node| Box::pin(reader.scrub(node)));
    let totals = join_all(scrubs).await;
    progress.begin("repairing");
    wait_for_repairs(context, scope.damaged_nodes(&totals)).await?;
    context.state.read(move |view| scope.report(&view, totals)).await
}

impl Scope {
    fn read(view: &View, id: PoolId) -> Result<Self, ClusterError> {
        let mut pools = view.pools()?;
        pools.retain(|pool| pool.id == id || pool.owner() == id);
        let mut groups = view.placement_groups()?;
        groups.retain(|group| pools.iter().any(|pool| pool.id == group.pool));
        let states = crate::membership::NodeStates::read(view)?;
        let mut nodes = view.nodes()?;
        nodes.retain(|node| !states.of(node.id).fenced);
        Ok(Self {
            nodes,
            groups: groups.iter().map(|group| group.id).collect(),
            volumes: groups.iter().flat_map(|group| &group.replicas).map(|replica| replica.volume).collect(),
        })
    }

    fn stored_bytes(&self, nodes: &[v1::NodeStatus]) -> u64 {
        let is_read = |name: &str| name.parse::<VolumeId>().is_ok_and(|volume| self.volumes.contains(&volume));
        let volumes = nodes.iter().flat_map(|node| &node.volumes);
        volumes.filter(|volume| is_read(&volume.volume)).map(|volume| volume.block_bytes).sum()
    }

    /// `totals` are in the order of the nodes.
    fn damaged_nodes(&self, totals: &[v1::NodeScrub]) -> Vec<NodeId> {
        let damaged = self.nodes.iter().zip(totals).filter(|(_, totals)| totals.damaged + totals.missing > 0);
        damaged.map(|(node, _)| node.id).collect()
    }

    fn report(&self, view: &View, mut nodes: Vec<v1::NodeScrub>) -> Result<v1::ScrubReport, ClusterError> {
        for (node, totals) in self.nodes.iter().zip(&mut nodes) {
            totals.repaired = (totals.damaged + totals.missing).saturating_sub(view.missing_replicas(node.id)?);
        }
        let lost = crate::repair::losses(view)?.count(|pg| self.groups.contains(&pg), REPAIRS_CHECKED_MAX)?;
        let usage = view.group_usage()?;
        let queued = self.groups.iter().filter_map(|pg| usage.get(pg)).flat_map(|usage| usage.missing.values());
        let queued_replicas = queued.map(|missing| missing.blocks).sum();
        Ok(v1::ScrubReport { nodes, lost_blocks: lost.blocks, queued_replicas })
    }
}

/// Follows the scrubs of the nodes.
struct Reader<'a> {
    context: &'a Arc<ScrubContext>,
    scope: &'a Scope,
    progress: &'a Progress,
    /// What all nodes have read.
    bytes: AtomicU64,
}

impl Reader<'_> {
    /// Returns what a node has checked. If it stops answering, that is one of its problems.
    async fn scrub(&self, node: &Node) -> v1::NodeScrub {
        let mut totals = v1::NodeScrub::default();
        if let Err(error) = self.follow(node, &mut totals).await {
            totals.problems.push(format!("not checked completely: {error}"));
        }
        v1::NodeScrub { node: node.name.clone(), ..totals }
    }

    async fn follow(&self, node: &Node, totals: &mut v1::NodeScrub) -> Result<(), ClusterError> {
        let mut reports = Box::pin(self.open(node)).await?;
        while !totals.finished {
            let report = self.context.state.clock.timeout(REPORT_TIMEOUT, reports.next()).await;
            let report = report.ok().flatten().ok_or_else(|| timed_out(node.id))??;
            let read = report.bytes.saturating_sub(totals.bytes);
            self.progress.set_bytes(self.bytes.fetch_add(read, Ordering::Relaxed).saturating_add(read));
            *totals = report;
        }
        Ok(())
    }

    async fn open(&self, node: &Node) -> Result<Totals, ClusterError> {
        let volumes = Vec::from_iter(node.volumes.iter().copied().filter(|volume| self.scope.volumes.contains(volume)));
        if node.id == self.context.state.node {
            return Ok(scrub_node(Arc::clone(self.context), volumes));
        }
        let peers = &self.context.peers;
        let request = peer::ScrubRequest { volumes: volumes.iter().map(ToString::to_string).collect() };
        let mut client = peers.channel(node, Traffic::Log)?.replicas();
        Ok(peers.call(node.id, REPORT_TIMEOUT, client.scrub(request)).await?.boxed())
    }
}

/// Scrubs volumes of this node, and its metadata, for as long as the stream is read.
pub fn scrub_node(context: Arc<ScrubContext>, volumes: Vec<VolumeId>) -> Totals {
    let totals = Arc::new(Mutex::new(v1::NodeScrub::default()));
    let clock = context.state.clock.clone();
    let shutdown = context.shutdown.clone();
    let work: BoxFuture<'static, ()> = Box::pin(check_node(context, volumes, Arc::clone(&totals)));
    let reports = stream::unfold(Some(work), move |work| {
        let totals = Arc::clone(&totals);
        let clock = clock.clone();
        let shutdown = shutdown.clone();
        async move {
            let mut work = work.filter(|_| !shutdown.is_cancelled())?;
            let finished = clock.timeout(REPORT_INTERVAL, &mut work).await.is_ok();
            let report = v1::NodeScrub { finished, ..totals.lock().clone() };
            Some((Ok::<_, Status>(report), (!finished).then_some(work)))
        }
    });
    reports.boxed()
}

async fn check_node(context: Arc<ScrubContext>, volumes: Vec<VolumeId>, totals: Arc<Mutex<v1::NodeScrub>>) {
    let checks = volumes.into_iter().map(|volume| Box::pin(check_volume(&context, volume, &totals)));
    let (_, metadata) = join(join_all(checks), Box::pin(context.metadata.run())).await;
    match metadata {
        Ok(bytes) => totals.lock().metadata_bytes = bytes,
        Err(failure) => totals.lock().problems.push(format!("metadata: {failure}")),
    }
}

async fn check_volume(context: &ScrubContext, volume: VolumeId, totals: &Mutex<v1::NodeScrub>) {
    if let Err(error) = context.volumes.run(volume, totals).await {
        totals.lock().problems.push(format!("volume {volume} was not checked completely: {error}"));
    }
}

/// Waits until the nodes have fetched what they can, or have stopped making progress.
async fn wait_for_repairs(context: &ScrubContext, nodes: Vec<NodeId>) -> Result<(), ClusterError> {
    let clock = &context.state.clock;
    let mut fewest = u64::MAX;
    let mut deadline = clock.now();
    loop {
        let nodes = nodes.clone();
        let left = context.state.read(move |view| repairs_left(&view, &nodes)).await?;
        if left < fewest {
            fewest = left;
            deadline = clock.now() + REPAIR_STALL;
        }
        if left == 0 || clock.now() >= deadline {
            return Ok(());
        }
        clock.sleep(REPAIR_POLL).await;
    }
}

/// Counts the queued repairs of those nodes that have one with a source.
fn repairs_left(view: &View, nodes: &[NodeId]) -> Result<u64, ClusterError> {
    let block = BlockId { session: SessionId(u64::MAX), sequence: u64::MAX };
    let last_without_source = Repair { replicas_left: 0, pg: PgId(u32::MAX), block };
    let mut left = 0;
    for &node in nodes {
        if !view.repairs(node, Some(last_without_source), 1)?.is_empty() {
            left += view.missing_replicas(node)?;
        }
    }
    Ok(left)
}
