//! Fails over when this node cannot use the site: it is unreachable, unmounted, or holds another repository.
//!
//! Site access differs between nodes, so the other live nodes are probed. The job fails only if all of them report a
//! problem, and the error lists each one. The job waits while a live node has not responded.

use tracing::{debug, warn};
use types::{Job, NodeId, Site};

use super::successor::{site_and_others, transfer};
use crate::BackupContext;
use crate::rpc::PeerError;
use crate::run::coordinator::CoordinatorError;

/// Stops a job from circulating among nodes that pass the probe but fail on its real requests.
const TAKEOVERS_MAX: u32 = 8;

/// The reason why one node cannot use a site.
#[derive(Debug, derive_more::Display)]
#[display("node {node}: {reason}")]
pub struct SiteProblem {
    /// The node.
    pub node: NodeId,
    /// The problem that it reported.
    pub reason: String,
}

/// Transfers a job to another node if `cause` is a site problem local to this one. The commit must not be prepared yet.
///
/// Returns the error to fail the job with, or `None` if the job was transferred or the probe was inconclusive. In the
/// latter case the runner restarts the coordinator after a pause.
pub async fn fail_over_site(
    context: &BackupContext,
    job: &Job,
    cause: CoordinatorError,
) -> Result<Option<CoordinatorError>, CoordinatorError> {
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
    Ok(is_conclusive.then(|| CoordinatorError::site_unusable(&site, problems)))
}

/// Fails once the site has rejected the uploads of every live node: packing the same units again would not help.
///
/// # Errors
/// [`CoordinatorError::SiteUnusable`] with each node's reason, or the state cannot be read.
pub async fn check_rejections(
    context: &BackupContext,
    job: &Job,
    rejections: Vec<SiteProblem>,
) -> Result<(), CoordinatorError> {
    let (site, others) = site_and_others(context, job).await?;
    let mut live = others.into_iter().filter(|node| context.peers.is_alive(*node)).chain([context.node]);
    if live.all(|node| rejections.iter().any(|rejection| rejection.node == node)) {
        return Err(CoordinatorError::site_unusable(&site, rejections));
    }
    Ok(())
}

/// Returns why a node cannot coordinate a job for the site, or `None` if it can.
async fn probe_node(context: &BackupContext, node: NodeId, site: &Site) -> Result<Option<String>, PeerError> {
    if !context.peers.has_keys(node, site.clone()).await? {
        return Ok(Some("no keys for the repository".to_owned()));
    }
    context.peers.site_problem(node, site.clone()).await
}
