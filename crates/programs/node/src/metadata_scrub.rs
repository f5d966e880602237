//! Finds damaged metadata while the node runs, and starts its repair (docs/protocols/storage-cluster.md#damaged-metadata).
//!
//! The Raft member remembers any damage that a scrub, read, apply or snapshot transfer meets, which raises the alert. The node
//! restarts for a repair only if that can succeed. Otherwise it goes on serving what is readable.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster::ClusterError;
use consensus::Damage;
use control::{Task, TaskRunner};
use runtime::{Clock, blocking};
use wire::{Failure, v1};

use crate::daemon::{Daemon, DataDir, Member};

const SECONDS_PER_DAY: u64 = 86_400;
const RETRY_DELAY: Duration = Duration::from_secs(60);
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// Verifies this node's identity files, vote, Raft log and state store as they are on the disk, and returns the bytes checked.
/// A file with an intact second copy is restored from that.
///
/// # Errors
/// The disk is too full to flush the state, or the log or state is damaged. After damage, the node raises the alert
/// `metadata_damaged`, and repairs itself if it can.
pub async fn scrub_metadata(member: &Member) -> Result<u64, Failure> {
    let identity_bytes = heal_identity_files(member).await?;
    member.metadata_space.check_growth().map_err(|error| {
        let message = format!("not verified, because that needs free space: {error}");
        Failure { message, ..Failure::from(error) }
    })?;
    let consensus = member.state.consensus.clone();
    Ok(identity_bytes + blocking(move || consensus.scrub()).await.map_err(ClusterError::from)?)
}

async fn heal_identity_files(member: &Member) -> Result<u64, ClusterError> {
    let files = member.platform.files.clone();
    let path = member.config.data_dir.clone();
    Ok(blocking(move || DataDir::heal_identity_files(&files, &path)).await?)
}

/// Starts the periodic scrub, and the task that acts on damage.
pub fn spawn(runner: &TaskRunner, daemon: &Daemon, member: &Arc<Member>) {
    let is_new = !daemon.repair.is_resumed.load(Ordering::Relaxed);
    runner.spawn("metadata scrub", Scrubber { member: Arc::clone(member), is_new });
    if let Some(delay) = daemon.repair.restart_delay() {
        let restart = daemon.repair.restart.clone();
        runner.spawn("metadata repair", Restarter { member: Arc::clone(member), restart, delay });
    }
}

/// Scrubs after each restart, and then twice in `blocks.scrub_days`.
struct Scrubber {
    member: Arc<Member>,
    /// Whether the node has only just written its log and state.
    is_new: bool,
}

impl Task for Scrubber {
    type Error = Failure;

    async fn step(&mut self, clock: &Clock) -> Result<Duration, Failure> {
        // At startup the monitor may not have measured the space yet.
        self.member.metadata_space.clone().step(clock).await?;
        if std::mem::take(&mut self.is_new) {
            heal_identity_files(&self.member).await?;
        } else if self.member.metadata_space.check_growth().is_err() {
            // `data_dir_full` reports the cause.
            heal_identity_files(&self.member).await?;
            tracing::info!("postponed the scrub of the metadata until the data directory has space");
            return Ok(RETRY_DELAY);
        } else {
            let bytes = scrub_metadata(&self.member).await?;
            tracing::info!(bytes, "scrubbed the metadata");
        }
        Ok(Duration::from_secs(u64::from(self.member.config.blocks.scrub_days) * SECONDS_PER_DAY / 2))
    }

    fn on_error(&self, error: &Failure) -> Duration {
        tracing::warn!(%error, "the scrub of the metadata failed");
        RETRY_DELAY
    }
}

/// Restarts the process when its metadata is damaged and an intact source exists.
struct Restarter {
    member: Arc<Member>,
    restart: runtime::Shutdown,
    /// The pause before the first check.
    delay: Duration,
}

impl Task for Restarter {
    type Error = Failure;

    async fn step(&mut self, _: &Clock) -> Result<Duration, Failure> {
        if !self.delay.is_zero() {
            return Ok(std::mem::take(&mut self.delay));
        }
        if let Some(damage) = self.member.state.consensus.damage()
            && has_source(&self.member, &damage).await
        {
            tracing::error!(%damage, "found damaged metadata; shutting down to repair it");
            self.restart.cancel();
        }
        Ok(WATCH_INTERVAL)
    }
}

/// Returns whether the damaged part can be rebuilt, so that a node never gives up the best copy that is left.
async fn has_source(member: &Member, damage: &Damage) -> bool {
    let raft = member.state.consensus.status();
    if matches!(damage, Damage::Log(_)) || raft.purged.is_none() {
        return true;
    }
    if raft.voters().all(|voter| voter == member.node()) {
        return false;
    }
    // A node that cannot even read the list of nodes is of no use to the others. This one's own status shows its damage.
    let is_source = |node: &v1::NodeStatus| {
        node.role() == v1::NodeRole::Voter && node.reachable && !node.rolled_back && node.metadata_damage.is_empty()
    };
    member.survey.nodes().await.ok().is_none_or(|nodes| nodes.iter().any(is_source))
}
