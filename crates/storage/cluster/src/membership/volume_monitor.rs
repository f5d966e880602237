//! Reports this node's volumes as lost once they have been failing for the down timeout, and as usable when they recover.
//! Also returns a volume to service whose replacement was cancelled or has failed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use blockstore::volumes::Volumes;
use control::Task;
use namespace::View;
use runtime::Clock;
use tokio::time::Instant;
use types::VolumeId;

use super::{Mode, NodeState, NodeStates, Replacement, down_timeout};
use crate::{ClusterError, ReplicatedState};

const INTERVAL: Duration = Duration::from_secs(2);

/// The task that maintains [`NodeState::lost`]. It needs no agreement, because a node knows its own disks best.
pub struct VolumeMonitor {
    state: ReplicatedState,
    volumes: Arc<Volumes>,
    failing_since: BTreeMap<VolumeId, Instant>,
}

impl VolumeMonitor {
    /// Creates the task.
    pub const fn new(state: ReplicatedState, volumes: Arc<Volumes>) -> Self {
        Self { state, volumes, failing_since: BTreeMap::new() }
    }
}

impl Task for VolumeMonitor {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration, ClusterError> {
        let node = self.state.node;
        let read = move |view: View| {
            let states = NodeStates::read(&view)?;
            let state = Replacement::without_ended(&view, states.of(node).clone())?;
            Ok::<_, ClusterError>((view.nodes()?, states, state, down_timeout(&view)?))
        };
        let (nodes, states, state, timeout) = self.state.read_local(read).await?;
        let Some(record) = nodes.into_iter().find(|record| record.id == node) else { return Ok(INTERVAL) };
        let failed = self.volumes.status().await.failed;
        let attached = self.volumes.ids();
        let now = clock.now();
        let is_failing =
            |volume: &VolumeId| !attached.contains(volume) || failed.iter().any(|found| found.volume == *volume);
        let since = |volume: VolumeId| (volume, self.failing_since.get(&volume).copied().unwrap_or(now));
        self.failing_since = record.volumes.into_iter().filter(is_failing).map(since).collect();

        let is_lost = |volume: &VolumeId, since: Instant| {
            // Rebuilding an index can take hours, but ends by itself.
            let is_expected = state.mode == Mode::Maintenance || self.volumes.is_opening(*volume);
            let is_leaving = state.mode.is_leaving() || state.retiring.contains(volume);
            state.lost.contains(volume) || is_leaving || (now - since >= timeout && !is_expected)
        };
        let lost = self.failing_since.iter().filter(|(volume, since)| is_lost(volume, **since));
        let lost: BTreeSet<VolumeId> = lost.map(|(volume, _)| *volume).collect();
        if lost != state.lost {
            tracing::warn!(?lost, "the set of lost volumes has changed");
        }
        let state = NodeState { lost, ..state };
        if state != *states.of(node) {
            self.state.propose(states.update(node, &state)).await?;
        }
        Ok(INTERVAL)
    }
}
