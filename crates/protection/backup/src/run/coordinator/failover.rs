//! Moves a job to another coordinator, under the next fencing token.
//!
//! A job moves when its coordinator is offline, lacks the repository's keys, or cannot upload a prepared commit. It waits
//! while the nodes that may have the keys are offline, and fails only if every node reports having none.
//!
//! A job also moves when this node cannot use the site: it is unreachable, unmounted, or holds another repository. Site
//! access differs between nodes, so the other live nodes are probed. The job fails only if all of them report a
//! problem, and the error lists each one. The job waits while a live node has not responded.

use std::pin::pin;

use control::StateError;
use futures::{FutureExt as _, StreamExt as _, stream};
use tracing::{debug, info, warn};
use types::problem::Problem;
use types::{Job, JobOperation, JobPhase, NodeId, Site, text};

use super::{CoordinatorError, Result};
use crate::BackupContext;
use crate::rpc::PeerError;

/// Nodes queried concurrently; enough to cover a small cluster.
const CONCURRENT_QUERIES: usize = 8;
/// Stops a job from circulating among nodes that pass the probe but fail on its real requests.
const TAKEOVERS_MAX: u32 = 8;

/// The result of searching for a node to coordinate a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Successor {
    /// This node has the keys.
    Node(NodeId),
    /// No responding node has the keys, but an offline node may.
    Offline,
    /// Every node responded, and none has the keys.
    None,
}

/// Finds a node that has the job's keys, trying this node first.
async fn find_successor(context: &BackupContext, job: &Job) -> Result<Successor> {
    let (site, others) = site_and_others(context, job).await?;
    if context.repositories(&crate::Options::default()).keys(&site).await.is_ok() {
        return Ok(Successor::Node(context.node));
    }
    Ok(first_of(others, |node| has_keys(context, node, &site)).await)
}

/// Transfers a job whose prepared commit this node cannot upload to another live node, which may have better access to
/// the site.
///
/// # Errors
/// Returns `cause` if no other node is eligible, leaving the job unchanged. Also fails if the cluster state is
/// unavailable.
pub async fn fail_over_commit(context: &BackupContext, job: &Job, cause: CoordinatorError) -> Result<()> {
    let (site, others) = site_and_others(context, job).await?;
    let Successor::Node(successor) = first_of(others, |node| has_keys(context, node, &site)).await else {
        return Err(cause);
    };
    transfer(context, job, successor).await?;
    warn!(job = %job.id, coordinator = %successor, error = %cause, "cannot upload the commit; transferred the job");
    Ok(())
}

/// Returns the job's site and the other nodes in ring order after this one, so that repeated failovers visit every
/// node.
async fn site_and_others(context: &BackupContext, job: &Job) -> Result<(Site, Vec<NodeId>)> {
    let state = context.state.clone();
    let site = job.site;
    let here = context.node;
    let read = move || {
        let view = state.view()?;
        let mut others: Vec<_> = view.nodes()?.into_iter().map(|node| node.id).filter(|node| *node != here).collect();
        others.sort_unstable_by_key(|node| (*node < here, *node));
        Ok::<_, CoordinatorError>((view.site(site)?, others))
    };
    runtime::blocking(read).await
}

/// Returns the first of `nodes` that has the keys. Queries run concurrently, so that timeouts do not add up.
async fn first_of<A: Future<Output = Option<bool>>>(nodes: Vec<NodeId>, query: impl Fn(NodeId) -> A) -> Successor {
    let queries = stream::iter(nodes).map(|node| query(node).map(move |answer| (node, answer)));
    let mut answers = pin!(queries.buffered(CONCURRENT_QUERIES));
    let mut successor = Successor::None;
    while let Some((node, answer)) = answers.next().await {
        match answer {
            Some(true) => return Successor::Node(node),
            Some(false) => {}
            None => successor = Successor::Offline,
        }
    }
    successor
}

/// Returns whether a node has the keys, or `None` if it does not respond.
async fn has_keys(context: &BackupContext, node: NodeId, site: &Site) -> Option<bool> {
    if !context.peers.is_alive(node) {
        return None;
    }
    let answer = context.peers.has_keys(node, site.clone()).await;
    answer.inspect_err(|error| debug!(error = %error, "cannot query a node's keys")).ok()
}

/// Transfers a job to a node under the next fencing token.
///
/// # Errors
/// The job has finished or has a different coordinator by now, or the cluster is unavailable.
async fn transfer(context: &BackupContext, job: &Job, successor: NodeId) -> Result<(), StateError> {
    let take = JobOperation::TakeOver { job: job.id, fence: job.fence, coordinator: successor };
    context.state.propose(take).await.map(drop)
}

/// The reason why one node cannot use a site.
#[derive(Debug)]
pub struct SiteProblem {
    /// The node.
    pub node: NodeId,
    /// The problem that it reported.
    pub reason: Problem,
}

/// Returns the error for a site that no live node can use.
fn unusable(context: &BackupContext, site: &Site, problems: Vec<SiteProblem>) -> CoordinatorError {
    let named = |SiteProblem { node, reason }| reason.context(text!("node {}", context.node_subject(node)));
    CoordinatorError::site_unusable(site, problems.into_iter().map(named).collect())
}

/// Transfers a job to another node if `cause` is a site problem local to this one. The commit must not be prepared yet.
///
/// Returns the error to fail the job with, or `None` if the job was transferred or the probe was inconclusive. In the
/// latter case the runner restarts the coordinator after a pause.
pub async fn fail_over_site(
    context: &BackupContext,
    job: &Job,
    cause: CoordinatorError,
) -> Result<Option<CoordinatorError>> {
    if !cause.is_site_problem() {
        return Ok(Some(cause));
    }
    let (site, others) = site_and_others(context, job).await?;
    let candidates = if job.takeovers < TAKEOVERS_MAX { others } else { Vec::new() };
    let mut problems = vec![SiteProblem { node: context.node, reason: cause.problem() }];
    let mut is_conclusive = true;
    for node in candidates.into_iter().filter(|node| context.peers.is_alive(*node)) {
        match probe_node(context, node, &site).await {
            Ok(None) => {
                transfer(context, job, node).await?;
                warn!(job = %job.id, coordinator = %node, error = %cause, "cannot use the site; transferred the job");
                return Ok(None);
            }
            Ok(Some(reason)) => problems.push(SiteProblem { node, reason }),
            Err(error) => {
                debug!(error = %error, "site probe failed");
                is_conclusive = false;
            }
        }
    }
    if !is_conclusive {
        warn!(job = %job.id, error = %cause, "waiting for other nodes to probe the site");
    }
    Ok(is_conclusive.then(|| unusable(context, &site, problems)))
}

/// Fails once the site has rejected the uploads of every live node: packing the same units again would not help.
///
/// # Errors
/// [`CoordinatorError::SiteUnusable`] with each node's reason, or the state cannot be read.
pub async fn check_rejections(context: &BackupContext, job: &Job, rejections: Vec<SiteProblem>) -> Result<()> {
    let (site, others) = site_and_others(context, job).await?;
    let mut live = others.into_iter().filter(|node| context.peers.is_alive(*node)).chain([context.node]);
    if live.all(|node| rejections.iter().any(|rejection| rejection.node == node)) {
        return Err(unusable(context, &site, rejections));
    }
    Ok(())
}

/// Returns why a node cannot coordinate a job for the site, or `None` if it can.
async fn probe_node(context: &BackupContext, node: NodeId, site: &Site) -> Result<Option<Problem>, PeerError> {
    if !context.peers.has_keys(node, site.clone()).await? {
        return Ok(Some("no keys for the repository".into()));
    }
    context.peers.site_problem(node, site.clone()).await
}

/// Transfers the job of an offline node, if a live one has the keys.
pub async fn replace_coordinator(context: &BackupContext, job: &Job) -> Result<()> {
    match find_successor(context, job).await? {
        Successor::Node(successor) => {
            transfer(context, job, successor).await?;
            warn!(job = %job.id, lost = %job.coordinator, coordinator = %successor, "reassigned an offline node's job");
        }
        Successor::Offline | Successor::None => {
            warn!(job = %job.id, lost = %job.coordinator, "coordinator is offline, and no live node has the keys");
        }
    }
    Ok(())
}

/// Transfers a job for which this node has no keys. If no node can take it yet, the runner retries after a pause.
pub async fn transfer_without_keys(context: &BackupContext, job: &Job) -> Result<()> {
    match find_successor(context, job).await? {
        // The keys have arrived in the meantime.
        Successor::Node(successor) if successor == context.node => {}
        Successor::Node(successor) => {
            transfer(context, job, successor).await?;
            info!(job = %job.id, coordinator = %successor, "no keys for the job; transferred it");
        }
        Successor::Offline => warn!(job = %job.id, "waiting for a node that has the repository's keys"),
        Successor::None => {
            handle_start_failure(context, job, CoordinatorError::NoKeysAnywhere { site: job.site }).await?
        }
    }
    Ok(())
}

/// Handles a coordinator that could not start. Fails the job, unless the cluster is unavailable, the commit is prepared
/// (and so must complete, docs/protocols/protection-repository.md#commit-protocol), or another node can use the site.
pub async fn handle_start_failure(context: &BackupContext, job: &Job, error: CoordinatorError) -> Result<()> {
    if error.is_cluster_unavailable() {
        return Err(error);
    }
    if matches!(job.phase, JobPhase::Committing(_)) {
        return fail_over_commit(context, job, error).await;
    }
    let Some(error) = fail_over_site(context, job, error).await? else { return Ok(()) };
    let (site, _) = site_and_others(context, job).await?;
    let fail = JobOperation::Fail { job: job.id, fence: job.fence, reason: error.failure_at(&site.name) };
    context.state.propose(fail).await?;
    Err(error)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use runtime::Clock;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn queries_nodes_concurrently_and_picks_first_in_order() {
        const TIMEOUT: Duration = Duration::from_secs(5);
        let clock = Clock::real();
        let started = clock.now();
        let query = |node: NodeId| {
            let clock = clock.clone();
            async move {
                let hangs = node.0 < 5;
                clock.sleep(if hangs { TIMEOUT } else { Duration::ZERO }).await;
                (!hangs).then_some(node.0 > 5)
            }
        };
        let successor = first_of((2..=7).map(NodeId).collect(), query).await;
        assert_eq!(successor, Successor::Node(NodeId(6)));
        assert!(clock.now() - started < TIMEOUT * 2, "{:?}", clock.now() - started);

        assert_eq!(first_of((2..=5).map(NodeId).collect(), query).await, Successor::Offline);
        assert_eq!(first_of(vec![NodeId(5)], query).await, Successor::None);
    }
}
