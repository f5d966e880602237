//! Reports this node's volumes as lost once they have been failing for the down timeout, and as usable when they recover.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use blockstore::volumes::Volumes;
use control::Task;
use namespace::View;
use runtime::Clock;
use tokio::time::Instant;
use types::VolumeId;

use super::{Mode, NodeState, NodeStates, down_timeout};
use crate::{ClusterError, ReplicatedState, Result};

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

    async fn step(&mut self, clock: &Clock) -> Result<Duration> {
        let node = self.state.node;
        let read = |view: View| Ok::<_, ClusterError>((view.nodes()?, NodeStates::read(&view)?, down_timeout(&view)?));
        let (nodes, states, timeout) = self.state.read_local(read).await?;
        let state = states.of(node);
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
            let is_leaving = state.mode.is_leaving() || state.is_retiring(*volume);
            // The volume that it was to replace still has the blocks, so waiting would save no copying.
            let is_dead_successor = state.successors.values().any(|new| new == volume)
                && failed.iter().any(|found| found.volume == *volume && !found.transient);
            state.lost.contains(volume) || is_leaving || is_dead_successor || (now - since >= timeout && !is_expected)
        };
        let lost = self.failing_since.iter().filter(|(volume, since)| is_lost(volume, **since));
        let lost: BTreeSet<VolumeId> = lost.map(|(volume, _)| *volume).collect();
        if lost != state.lost {
            tracing::warn!(?lost, "the set of lost volumes has changed");
            let before = state.clone();
            let after = self.state.read_local(move |view| with_lost(&view, before, lost)).await?;
            self.state.propose(states.update(node, &after)).await?;
        }
        Ok(INTERVAL)
    }
}

/// Sets the lost volumes, and records how much each new one has before its groups are rebuilt elsewhere.
fn with_lost(view: &View, mut state: NodeState, lost: BTreeSet<VolumeId>) -> Result<NodeState> {
    let groups = view.placement_groups()?;
    let usage = view.group_usage()?;
    for volume in &lost - &state.lost {
        let own = groups.iter().filter(|group| group.replicas.iter().any(|replica| replica.volume == volume));
        let bytes = own.filter_map(|group| usage.get(&group.id)).map(|usage| usage.live.bytes);
        state.disks.entry(volume).or_default().bytes_when_lost = bytes.sum();
    }
    Ok(NodeState { lost, ..state })
}
