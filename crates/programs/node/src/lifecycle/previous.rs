//! Opens the volumes that `--reuse-volumes` has set aside, and holds what a recovery leaves on them
//! (docs/protocols/storage-cluster.md#returning-volumes).

use std::sync::Arc;
use std::time::Duration;

use cluster::ClusterError;
use control::Task;
use control::hold::{Cause, Finding};
use runtime::Clock;
use types::ErrorKind;
use wire::{ErrorCode, Failure};

use crate::daemon::Member;

const INTERVAL: Duration = Duration::from_secs(2);
/// The interval once no previous volume is left. It is long because a member never gets new ones.
const IDLE_INTERVAL: Duration = Duration::from_hours(24);

/// The task that keeps the previous volumes for as long as a recovery or an administrator may need them.
pub struct PreviousVolumes {
    pub member: Arc<Member>,
    pub is_open: bool,
}

impl PreviousVolumes {
    /// Returns the delay until the next step.
    async fn hold_or_delete(&self) -> Result<Duration, ClusterError> {
        if !self.member.volumes.has_previous() {
            return Ok(IDLE_INTERVAL);
        }
        if !self.member.state.read(|view| import::is_recovered(&view)).await? {
            return Ok(INTERVAL);
        }
        let cause = Cause::VolumesReused;
        let remaining = self.member.volumes.previous_with_blocks().await;
        for (volume, dir) in &remaining {
            let places = vec![format!("{} on {}", dir.display(), self.member.config.name)];
            Finding { cause, places }.hold_once(&self.member.state, format!("previous volume {volume}")).await?;
        }
        if remaining.is_empty() || !self.member.state.read(move |view| cause.is_held(&view)).await? {
            self.member.volumes.delete_previous().await?;
        }
        Ok(INTERVAL)
    }
}

impl Task for PreviousVolumes {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration, ClusterError> {
        if !self.is_open {
            self.member.volumes.open_previous().await;
            self.is_open = true;
        }
        let delay = self.hold_or_delete().await?;
        match self.member.volumes.previous_failure().await {
            Some(message) => Err(Failure::new(ErrorKind::Unavailable, ErrorCode::VolumeNotOpen, message).into()),
            None => Ok(delay),
        }
    }
}
