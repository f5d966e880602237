//! Opens the volumes that `--reuse-volumes` has set aside, and deletes them once the cluster has been recovered
//! (docs/protocols/storage-cluster.md#returning-volumes).

use std::sync::Arc;
use std::time::Duration;

use blockstore::volumes::Volumes;
use cluster::{ClusterError, ReplicatedState};
use control::Task;
use runtime::Clock;
use types::{ClusterId, ErrorKind};
use wire::{ErrorCode, Failure};

const INTERVAL: Duration = Duration::from_secs(2);
/// The interval once no previous volume is left. It is long because a member never gets new ones.
const IDLE_INTERVAL: Duration = Duration::from_hours(24);

/// The task that keeps the previous volumes for as long as a recovery may need them.
pub struct PreviousVolumes {
    state: ReplicatedState,
    volumes: Arc<Volumes>,
    cluster: ClusterId,
    is_open: bool,
}

impl PreviousVolumes {
    pub const fn new(state: ReplicatedState, volumes: Arc<Volumes>, cluster: ClusterId) -> Self {
        Self { state, volumes, cluster, is_open: false }
    }

    /// Returns the delay until the next step.
    async fn reserve_or_delete(&self) -> Result<Duration, ClusterError> {
        if !self.volumes.has_previous() {
            return Ok(IDLE_INTERVAL);
        }
        // Only reserved volumes are deleted, because a recovery that ended before a volume arrived has not used its
        // blocks.
        if self.state.read(|view| import::is_recovered(&view)).await? {
            self.volumes.delete_previous(self.cluster).await?;
        } else {
            self.volumes.reserve_previous(self.cluster).await?;
        }
        Ok(INTERVAL)
    }
}

impl Task for PreviousVolumes {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration, ClusterError> {
        if !self.is_open {
            self.volumes.open_previous().await;
            self.is_open = true;
        }
        let delay = self.reserve_or_delete().await?;
        match self.volumes.previous_failure().await {
            Some(message) => Err(Failure::new(ErrorKind::Unavailable, ErrorCode::VolumeNotOpen, message).into()),
            None => Ok(delay),
        }
    }
}
