//! Finds damaged metadata while the node runs, and starts its repair (docs/protocols/storage-cluster.md#damaged-metadata).
//!
//! The Raft member remembers any damage that a scrub, read, apply or snapshot transfer meets, which raises the alert. The node
//! restarts for a repair only if that can succeed. Otherwise it goes on serving what is readable.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster::ClusterError;
use consensus::{Damage, StateSource, Vote};
use control::{Task, TaskRunner};
use runtime::{Clock, Files, blocking};
use types::NodeId;
use wire::{Failure, v1};

use crate::daemon::{Daemon, DataDir, Member};

/// Metadata up to this size takes about a second to scrub, which every restart can afford.
const SMALL_BYTES: u64 = 64 << 20;
/// The file with the Unix time at which larger metadata was last found intact.
const TIME_FILE: &str = "scrub.time";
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
    member.files.metadata_space.check_growth().map_err(|error| {
        let message = format!("not verified, because that needs free space: {error}");
        Failure { message, ..Failure::from(error) }
    })?;
    let consensus = member.state.consensus.clone();
    Ok(identity_bytes + blocking(move || consensus.scrub()).await.map_err(ClusterError::from)?)
}

async fn heal_identity_files(member: &Member) -> Result<u64, ClusterError> {
    Ok(in_data_dir(member, DataDir::heal_identity_files).await?)
}

/// Starts the periodic scrub, and the task that acts on damage.
pub fn spawn(runner: &TaskRunner, daemon: &Daemon, member: &Arc<Member>) {
    let is_new = !daemon.repair.is_resumed.load(Ordering::Relaxed);
    runner.spawn("metadata scrub", Scrubber { member: Arc::clone(member), is_new });
    let restart = daemon.repair.restart.clone();
    let delay = daemon.repair.restart_delay();
    runner.spawn("metadata repair", Restarter { member: Arc::clone(member), restart, delay });
}

/// Runs blocking work on the data directory.
async fn in_data_dir<T: Send + 'static>(member: &Member, work: impl FnOnce(&Files, &Path) -> T + Send + 'static) -> T {
    let files = member.platform.files.clone();
    let dir = member.config.data_dir.clone();
    blocking(move || work(&files, &dir)).await
}

/// Scrubs twice in `blocks.scrub_days`, and after each restart unless the [`TIME_FILE`] shows a recent scrub.
struct Scrubber {
    member: Arc<Member>,
    /// Whether the node has only just written its log and state.
    is_new: bool,
}

impl Scrubber {
    /// Returns `None` if the time is unknown, or in the future.
    async fn seconds_since_scrub(&self, clock: &Clock) -> Option<u64> {
        let time = in_data_dir(&self.member, |files, dir| files.read(&dir.join(TIME_FILE))).await.ok()?;
        clock.wall().seconds.checked_sub(String::from_utf8(time).ok()?.trim().parse().ok()?)?.try_into().ok()
    }
}

impl Task for Scrubber {
    type Error = Failure;

    async fn step(&mut self, clock: &Clock) -> Result<Duration, Failure> {
        // At startup the monitor may not have measured the space yet.
        self.member.files.metadata_space.clone().step(clock).await?;
        let period = self.member.pace.borrow().scrub_period_seconds.unsigned_abs() / 2;
        let age = if std::mem::take(&mut self.is_new) { Some(0) } else { self.seconds_since_scrub(clock).await };
        if let Some(age) = age.filter(|age| *age < period) {
            heal_identity_files(&self.member).await?;
            return Ok(Duration::from_secs(period - age));
        } else if self.member.files.metadata_space.check_growth().is_err() {
            // `data_dir_full` reports the cause.
            heal_identity_files(&self.member).await?;
            tracing::info!("postponed the scrub of the metadata until the data directory has space");
            return Ok(RETRY_DELAY);
        }
        let bytes = scrub_metadata(&self.member).await?;
        if bytes > SMALL_BYTES {
            let time = format!("{}\n", clock.wall().seconds);
            let write =
                move |files: &Files, dir: &Path| files.write_atomic(&dir.join(TIME_FILE), time.as_bytes(), 0o600);
            in_data_dir(&self.member, write).await.map_err(ClusterError::from)?;
        }
        tracing::info!(bytes, "scrubbed the metadata");
        Ok(Duration::from_secs(period))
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
        let Some(damage) = self.member.state.consensus.damage() else { return Ok(WATCH_INTERVAL) };
        // A restart forgets the damage, so it must scrub.
        if let Err(error) = in_data_dir(&self.member, |files, dir| files.remove_if_exists(&dir.join(TIME_FILE))).await {
            tracing::debug!(%error, "cannot remove the time of the last scrub");
        }
        if has_source(&self.member, &damage).await {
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
    let from = member.node();
    let is_only_voter = raft.voters().all(|voter| voter == from);
    let mut others = raft.members;
    others.retain(|other| other.node != from && (is_only_voter || other.vote == Vote::Voter));
    if others.is_empty() {
        return false;
    }
    // The damage may make the list of nodes unreadable.
    if let Ok(statuses) = member.survey.nodes().await {
        if statuses.iter().any(|status| goes_first(status, from)) {
            return false;
        }
        others.retain(|other| statuses.iter().any(|status| seems_intact(other.node, status)));
    }
    for consensus::Member { node, address, .. } in others {
        let source =
            StateSource { from, node, address: &address, transport: &member.peers, clock: &member.platform.clock };
        if source.has_entry(raft.committed).await && source.is_intact().await {
            return true;
        }
    }
    false
}

/// Returns whether a status is that of a voter whose repair precedes that of `node`. Two voters that left together could
/// both discard an entry that the third lacks.
fn goes_first(status: &v1::NodeStatus, node: NodeId) -> bool {
    let is_earlier = status.node.as_ref().is_some_and(|other| other.id < node.0);
    is_earlier && status.role() == v1::NodeRole::Voter && !status.metadata_damage.is_empty()
}

/// Returns whether `node` reports no damage in this status. That proves nothing, because the node's last scrub may be weeks old.
fn seems_intact(node: NodeId, status: &v1::NodeStatus) -> bool {
    let is_of_node = status.node.as_ref().is_some_and(|described| described.id == node.0);
    is_of_node && status.reachable && !status.rolled_back && status.metadata_damage.is_empty()
}
