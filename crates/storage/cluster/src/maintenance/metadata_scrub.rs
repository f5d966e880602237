//! Finds damaged metadata while the node runs, and starts its repair (docs/protocols/storage-cluster.md#damaged-metadata).
//!
//! The Raft member remembers any damage that a scrub, read, apply or snapshot transfer meets, which raises the alert. The node
//! restarts for a repair only if that can succeed. Otherwise it goes on serving what is readable.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use consensus::{Damage, StateSource, Vote};
use control::Task;
use runtime::{Clock, FileError, Files, Shutdown, blocking};
use types::NodeId;
use wire::{Failure, v1};

use super::MetadataSpace;
use crate::net::{Peers, Survey};
use crate::pacing::CurrentPace;
use crate::{ClusterError, ReplicatedState};

/// Metadata up to this size takes about a second to scrub, which every restart can afford.
const SMALL_BYTES: u64 = 64 << 20;
/// The file with the Unix time at which larger metadata was last found intact.
const TIME_FILE: &str = "scrub.time";
const RETRY_DELAY: Duration = Duration::from_secs(60);
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// Checks this node's metadata on its disk.
#[derive(Clone)]
pub struct MetadataScrub {
    /// The Raft member whose log and state are checked.
    pub state: ReplicatedState,
    /// Asks other nodes whether their copies are intact.
    pub peers: Peers,
    /// Reports the damage that other nodes have found.
    pub survey: Survey,
    /// A scrub flushes the state, which needs free space.
    pub space: MetadataSpace,
    /// The period of scrubs.
    pub pace: CurrentPace,
    /// The file system of the data directory.
    pub files: Files,
    /// The data directory.
    pub data_dir: PathBuf,
    /// Makes the identity files in the data directory agree with their second copies, and returns the bytes checked.
    pub heal_identity_files: fn(&Files, &Path) -> Result<u64, FileError>,
}

impl MetadataScrub {
    /// Verifies this node's identity files, vote, Raft log and state store as they are on the disk, and returns the bytes checked.
    /// A file with an intact second copy is restored from that.
    ///
    /// # Errors
    /// The disk is too full to flush the state, or the log or state is damaged. After damage, the node raises the alert
    /// `metadata_damaged`, and repairs itself if it can.
    pub(super) async fn run(&self) -> Result<u64, Failure> {
        let identity_bytes = self.heal_identity().await?;
        self.space
            .check_growth()
            .map_err(|error| Failure::from(error).context("not verified, because that needs free space"))?;
        let consensus = self.state.consensus.clone();
        Ok(identity_bytes + blocking(move || consensus.scrub()).await.map_err(ClusterError::from)?)
    }

    async fn heal_identity(&self) -> Result<u64, ClusterError> {
        Ok(self.in_data_dir(self.heal_identity_files).await?)
    }

    /// Runs blocking work on the data directory.
    async fn in_data_dir<T: Send + 'static>(&self, work: impl FnOnce(&Files, &Path) -> T + Send + 'static) -> T {
        let files = self.files.clone();
        let dir = self.data_dir.clone();
        blocking(move || work(&files, &dir)).await
    }
}

/// The task that scrubs the metadata twice in `blocks.scrub_days`, and after each restart unless a file shows a recent scrub.
pub struct MetadataScrubber {
    /// Performs each scrub.
    pub scrub: MetadataScrub,
    /// Whether the node has only just written its log and state.
    pub is_new: bool,
}

impl MetadataScrubber {
    /// Returns `None` if the time is unknown, or in the future.
    async fn seconds_since_scrub(&self, clock: &Clock) -> Option<u64> {
        let time = self.scrub.in_data_dir(|files, dir| files.read(&dir.join(TIME_FILE))).await.ok()?;
        clock.wall().seconds.checked_sub(String::from_utf8(time).ok()?.trim().parse().ok()?)?.try_into().ok()
    }
}

impl Task for MetadataScrubber {
    type Error = Failure;

    async fn step(&mut self, clock: &Clock) -> Result<Duration, Failure> {
        // At startup the monitor may not have measured the space yet.
        self.scrub.space.clone().step(clock).await?;
        let period = self.scrub.pace.borrow().scrub_period_seconds.unsigned_abs() / 2;
        let age = if std::mem::take(&mut self.is_new) { Some(0) } else { self.seconds_since_scrub(clock).await };
        if let Some(age) = age.filter(|age| *age < period) {
            self.scrub.heal_identity().await?;
            return Ok(Duration::from_secs(period - age));
        } else if self.scrub.space.check_growth().is_err() {
            // `data_dir_full` reports the cause.
            self.scrub.heal_identity().await?;
            tracing::info!("postponed the scrub of the metadata until the data directory has space");
            return Ok(RETRY_DELAY);
        }
        let bytes = self.scrub.run().await?;
        if bytes > SMALL_BYTES {
            let time = format!("{}\n", clock.wall().seconds);
            let write =
                move |files: &Files, dir: &Path| files.write_atomic(&dir.join(TIME_FILE), time.as_bytes(), 0o600);
            self.scrub.in_data_dir(write).await.map_err(ClusterError::from)?;
        }
        tracing::info!(bytes, "scrubbed the metadata");
        Ok(Duration::from_secs(period))
    }

    fn on_error(&self, error: &Failure) -> Duration {
        tracing::warn!(%error, "the scrub of the metadata failed");
        RETRY_DELAY
    }
}

/// The task that restarts the process when its metadata is damaged and an intact source exists.
pub struct MetadataRestarter {
    /// The handles with which the task finds the damage and a source.
    pub scrub: MetadataScrub,
    /// Cancelled to make the process restart.
    pub restart: Shutdown,
    /// The pause before the first check.
    pub delay: Duration,
    /// Whether this process was started for a repair, which could not use a copy on the node's volumes.
    pub has_tried_copy: bool,
    /// Set before a restart that counts on such a copy.
    pub relies_on_copy: Arc<AtomicBool>,
}

impl Task for MetadataRestarter {
    type Error = Failure;

    async fn step(&mut self, _: &Clock) -> Result<Duration, Failure> {
        if !self.delay.is_zero() {
            return Ok(std::mem::take(&mut self.delay));
        }
        let Some(damage) = self.scrub.state.consensus.damage() else { return Ok(WATCH_INTERVAL) };
        // A restart forgets the damage, so it must scrub.
        if let Err(error) = self.scrub.in_data_dir(|files, dir| files.remove_if_exists(&dir.join(TIME_FILE))).await {
            tracing::debug!(%error, "cannot remove the time of the last scrub");
        }
        let has_copy = self.scrub.state.consensus.copies().values().any(|copy| copy.lag().is_some());
        let is_copy_usable = has_copy && !self.has_tried_copy;
        if is_copy_usable || has_source(&self.scrub, &damage).await {
            self.relies_on_copy.store(is_copy_usable, Ordering::Relaxed);
            tracing::error!(%damage, "found damaged metadata; shutting down to repair it");
            self.restart.cancel();
        }
        Ok(WATCH_INTERVAL)
    }
}

/// Returns whether the damaged part can be rebuilt, so that a node never gives up the best copy that is left.
async fn has_source(scrub: &MetadataScrub, damage: &Damage) -> bool {
    let raft = scrub.state.consensus.status();
    if matches!(damage, Damage::Log(_)) || raft.purged.is_none() {
        return true;
    }
    let from = scrub.state.node;
    let is_only_voter = raft.voters().all(|voter| voter == from);
    let mut others = raft.members;
    others.retain(|other| other.node != from && (is_only_voter || other.vote == Vote::Voter));
    if others.is_empty() {
        return false;
    }
    // The damage may make the list of nodes unreadable.
    if let Ok(statuses) = scrub.survey.nodes().await {
        if statuses.iter().any(|status| goes_first(status, from)) {
            return false;
        }
        others.retain(|other| statuses.iter().any(|status| seems_intact(other.node, status)));
    }
    for consensus::Member { node, address, .. } in others {
        let source = StateSource { from, node, address: &address, transport: &scrub.peers, clock: &scrub.state.clock };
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
