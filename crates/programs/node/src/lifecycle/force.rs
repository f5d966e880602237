//! `holdfastd --force-new-cluster` (docs/protocols/storage-cluster.md#forced-new-cluster).
//!
//! The Raft log is changed first, then a marker file is written. While the marker exists the option is ignored, and a
//! start without the option removes it. After a crash, Raft's vote shows whether the change had begun.

use std::sync::Arc;
use std::time::Duration;

use backup::sites::{Secrets, SiteAdmin, UnfencedSite};
use cluster::membership::{continue_alone, running_nodes};
use cluster::net::Peers;
use cluster::{ClusterError, ReplicatedState};
use consensus::Stopped;
use control::Task;
use control::hold::{Cause, Finding};
use futures::future::join_all;
use namespace::View;
use runtime::Clock;
use types::{ClusterId, NodeId, Stored};

use super::import_disks;
use crate::daemon::{Daemon, DataDir};
use crate::{NodeError, Result};

const MARKER: &[u8] = b"--force-new-cluster has been used, and is ignored until holdfastd has started without it\n";
/// The delay before a site is tried again, and the longest that one delays the start.
const FENCE_INTERVAL: Duration = Duration::from_secs(10);
/// No backup can commit until its site is adopted, so that follows the election closely.
const LEADER_POLL: Duration = Duration::from_millis(200);

/// Forces a new cluster if that was requested or interrupted.
///
/// # Errors
/// Another node is running, or this one is a quorum by itself. Nothing has changed then.
pub async fn apply(daemon: &Arc<Daemon>, node: NodeId, raft: &mut Stopped, peers: &Peers) -> Result<()> {
    if !raft.is_forcing() {
        let was_used = daemon.blocking(|daemon| daemon.platform.files.exists(&daemon.dir.force_marker)).await?;
        match (daemon.force_new_cluster, was_used) {
            (false, false) => return Ok(()),
            (false, true) => {
                return Ok(daemon.blocking(|daemon| daemon.platform.files.remove(&daemon.dir.force_marker)).await?);
            }
            (true, true) => {
                tracing::warn!("ignoring --force-new-cluster, which has already taken effect: remove the option");
                return Ok(());
            }
            (true, false) => check(daemon, raft, peers).await?,
        }
    }
    let finding = finding(daemon, raft.is_forcing()).await?;
    let register =
        daemon.blocking(move |daemon| import_disks::register_new_key(&daemon.open_keystore()?, node)).await?;
    raft.force_new_group(|view| {
        let mut operations = continue_alone(view, node, finding)?;
        operations.extend(register(view)?);
        operations.extend(view.sites()?.iter().map(UnfencedSite::mark));
        Ok::<_, ClusterError>(operations)
    })
    .await?;
    peers.registry.load(&raft.view()?)?;
    daemon.blocking(|daemon| daemon.platform.files.write_atomic(&daemon.dir.force_marker, MARKER, 0o600)).await?;
    tracing::warn!("forced a new cluster: all other nodes are fenced; continue with docs/runbooks.md");
    Ok(())
}

/// Returns the reason for the hold. `has_begun` says whether an earlier process has begun the change, as a repair or an import does.
async fn finding(daemon: &Arc<Daemon>, has_begun: bool) -> Result<Finding> {
    let name = &daemon.config.name;
    let report = DataDir::repair_report(&daemon.config.data_dir);
    let place = format!("{} on {name}", report.display());
    if has_begun && daemon.blocking(move |daemon| daemon.platform.files.exists(&report)).await? {
        return Ok(Finding { cause: Cause::MetadataRepaired, places: vec![place] });
    }
    Ok(Finding { cause: Cause::ClusterForced, places: vec![format!("node {name}")] })
}

async fn check(daemon: &Daemon, raft: &mut Stopped, peers: &Peers) -> Result<()> {
    if raft.has_lost_state() {
        let reason = "this node's metadata was damaged, and it has not fetched it again; choose another survivor, \
                      or import the disks of a node that has a copy with --import";
        return Err(NodeError::CannotForce { reason: reason.to_owned() });
    }
    if raft.is_only_voter().await? {
        return Err(NodeError::CannotForce { reason: "this node is the only voter, so it has a quorum".to_owned() });
    }
    let running = running_nodes(peers, &daemon.config.network.advertise, &daemon.platform.clock).await;
    if running.is_empty() {
        return Ok(());
    }
    let advice = "If `holdfast cluster status` shows no leader there and the other voters are lost for good, stop all \
                  nodes and try again";
    Err(NodeError::CannotForce { reason: format!("other nodes are running ({}). {advice}", running.join(", ")) })
}

/// Locks the former members out of the repositories that can be reached. [`SiteFencer`] retries the others.
pub async fn fence_sites(
    state: &ReplicatedState,
    secrets: &Arc<Secrets>,
    cluster: ClusterId,
    clock: &Clock,
) -> Result<()> {
    let read = |view: View| view.records::<UnfencedSite>().map(|sites| (sites, view));
    let (sites, view) = state.read_local(read).await?;
    let fence = |site: Stored<UnfencedSite>| {
        clock.timeout(FENCE_INTERVAL, Box::pin(site.value.fence(view.clone(), Arc::<Secrets>::clone(secrets), cluster)))
    };
    for result in join_all(sites.into_iter().map(fence)).await {
        let error = match result {
            Ok(Ok(())) => continue,
            Ok(Err(failure)) => failure.to_string(),
            Err(_) => "no response".to_owned(),
        };
        tracing::warn!(error, "the former members can still write to a site; retrying");
    }
    Ok(())
}

/// The task that adopts the backup repositories of a forced cluster.
pub struct SiteFencer {
    pub state: ReplicatedState,
    /// Acts as this node.
    pub admin: SiteAdmin,
}

impl Task for SiteFencer {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration, ClusterError> {
        let Self { state, admin } = &*self;
        if state.read_local(|view| view.records::<UnfencedSite>()).await?.is_empty() {
            return Ok(FENCE_INTERVAL);
        }
        if !state.consensus.is_leader() {
            return Ok(LEADER_POLL);
        }
        let sites = state.read(|view| view.records::<UnfencedSite>()).await?;
        let mut outcome = Ok(FENCE_INTERVAL);
        for site in sites {
            if let Err(error) = Box::pin(admin.fence_former_members(site.value)).await {
                outcome = Err(error.into());
            }
        }
        outcome
    }

    fn on_error(&self, error: &ClusterError) -> Duration {
        tracing::warn!(%error, "failed to fence the former members at a site; retrying");
        FENCE_INTERVAL
    }
}
