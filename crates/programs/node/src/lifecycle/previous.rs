//! Opens the volumes that `--reuse-volumes` has set aside, and holds what a recovery leaves on them
//! (docs/protocols/storage-cluster.md#returning-volumes).

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is deleted")]

use std::sync::Arc;
use std::time::Duration;

use blockstore::volumes::Volumes;
use cluster::{ClusterError, ReplicatedState};
use control::Task;
use control::hold::{Cause, Finding};
use runtime::Clock;
use types::ErrorKind;
use wire::{ErrorCode, Failure};

const INTERVAL: Duration = Duration::from_secs(2);
/// The interval once no previous volume is left. It is long because a member never gets new ones.
const IDLE_INTERVAL: Duration = Duration::from_hours(24);

/// The task that keeps the previous volumes for as long as a recovery or an administrator may need them.
pub struct PreviousVolumes {
    state: ReplicatedState,
    volumes: Arc<Volumes>,
    node_name: String,
    is_open: bool,
}

impl PreviousVolumes {
    pub const fn new(state: ReplicatedState, volumes: Arc<Volumes>, node_name: String) -> Self {
        Self { state, volumes, node_name, is_open: false }
    }

    /// Returns the delay until the next step.
    async fn hold_or_delete(&self) -> Result<Duration, ClusterError> {
        if !self.volumes.has_previous() {
            return Ok(IDLE_INTERVAL);
        }
        if !self.state.read(|view| import::is_recovered(&view)).await? {
            return Ok(INTERVAL);
        }
        let cause = Cause::VolumesReused;
        let remaining = self.volumes.previous_with_blocks().await;
        for (volume, dir) in &remaining {
            let places = vec![format!("{} on {}", dir.display(), self.node_name)];
            Finding { cause, places }.hold_once(&self.state, format!("previous volume {volume}")).await?;
        }
        if remaining.is_empty() || !self.state.read(move |view| cause.is_held(&view)).await? {
            self.volumes.delete_previous().await?;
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
        let delay = self.hold_or_delete().await?;
        match self.volumes.previous_failure().await {
            Some(message) => Err(Failure::new(ErrorKind::Unavailable, ErrorCode::VolumeNotOpen, message).into()),
            None => Ok(delay),
        }
    }
}
