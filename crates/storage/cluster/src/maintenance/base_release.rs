//! Deletes the base snapshots of policies when their space is needed
//! (docs/protocols/protection-backups.md#base-snapshot). Runs on the leader.
//!
//! The next backup then has to examine every file, so a base is deleted only if that frees a useful amount. Otherwise a
//! cluster that stays nearly full would never make an incremental backup.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use control::Task;
use namespace::{StoreError, View};
use runtime::Clock;
use tokio::time::Instant;
use types::{Change, Operation, Revision, SiteId, Snapshot, SnapshotId, TieredUsage};
use wire::v1;

use super::SpaceMeter;
use crate::alerts::{VOLUME_FREE_MIN, is_nearly_full};
use crate::net::{Peers, Survey, node_id};
use crate::{ClusterError, ReplicatedState, Result};

const INTERVAL: Duration = Duration::from_secs(1);
/// On a nearly full disk, it is useful to free this fraction of the available space.
const USEFUL_DIVISOR: u64 = 10;
/// The size of a large row: a file or tail that is stored in the namespace.
const ROW_BYTES: u64 = 4096;
/// Freeing this many rows is useful on any nearly full data directory.
const USEFUL_ROWS_MAX: usize = 100_000;
/// The pause after a search is this many times its duration, while a disk is nearly full and while none is.
const URGENT_PAUSE_FACTOR: u32 = 4;
const PAUSE_FACTOR: u32 = 100;

/// The task that deletes base snapshots.
pub struct BaseReleaser {
    state: ReplicatedState,
    peers: Peers,
    survey: Survey,
    meter: SpaceMeter,
    /// The end and the duration of the last search.
    searched: Option<(Instant, Duration)>,
    /// The bytes that each base held at the last measurement.
    measured: Option<(Inputs, BTreeMap<SnapshotId, u64>)>,
}

/// What the space that bases hold depends on.
#[derive(PartialEq)]
struct Inputs {
    last_change: Revision,
    has_deferred_work: bool,
    snapshots: Vec<Snapshot>,
    bases: BTreeSet<SnapshotId>,
    tiered: BTreeMap<SiteId, TieredUsage>,
}

impl Inputs {
    fn of(view: View) -> Result<Self, StoreError> {
        Ok(Self {
            last_change: view.last_change(),
            has_deferred_work: view.has_deferred_work(),
            snapshots: view.snapshots()?,
            bases: view.base_snapshots()?,
            tiered: view.tiered_usage()?,
        })
    }
}

/// The least that a base must hold for its deletion to help some disk.
#[derive(Debug, Default, PartialEq, Eq)]
struct Need {
    /// In blocks, before compression.
    bytes: Option<u64>,
    rows: Option<usize>,
    is_urgent: bool,
}

impl Need {
    /// Assumes that what a base holds is spread over the volumes like all `data_bytes` of the cluster's blocks.
    fn of(nodes: &[v1::NodeStatus], data_bytes: u64) -> Self {
        let volumes = nodes.iter().flat_map(|node| &node.volumes).filter(|volume| volume.capacity_bytes > 0);
        let volumes = volumes.filter(|volume| !volume.retiring);
        let is_low = |volume: &v1::VolumeStatus| {
            volume.free_bytes < VOLUME_FREE_MIN || is_nearly_full(volume.capacity_bytes, volume.free_bytes)
        };
        let bytes = volumes.clone().filter_map(|volume| {
            let useful = if is_low(volume) { volume.free_bytes / USEFUL_DIVISOR } else { volume.free_bytes };
            let bytes = (u128::from(useful) * u128::from(data_bytes)).checked_div(volume.block_bytes.into())?;
            u64::try_from(bytes).ok().filter(|bytes| *bytes <= data_bytes)
        });
        let data_dirs = nodes.iter().filter_map(|node| node.data_dir);
        let low = data_dirs.filter(|space| is_nearly_full(space.capacity_bytes, space.free_bytes));
        let rows = low.map(|space| space.free_bytes / USEFUL_DIVISOR / ROW_BYTES).min();
        Self {
            bytes: bytes.min(),
            rows: rows.map(|rows| usize::try_from(rows).unwrap_or(usize::MAX).clamp(1, USEFUL_ROWS_MAX)),
            is_urgent: rows.is_some() || volumes.into_iter().any(is_low),
        }
    }
}

impl BaseReleaser {
    /// Creates the task.
    pub const fn new(state: ReplicatedState, peers: Peers, survey: Survey, meter: SpaceMeter) -> Self {
        Self { state, peers, survey, meter, searched: None, measured: None }
    }

    async fn need(&self) -> Result<Need> {
        let mut nodes = self.survey.last_known().await?;
        nodes.retain(|node| node_id(node) == self.state.node || self.peers.is_online(node_id(node)));
        let groups = self.state.read_local(|view| view.group_usage()).await?;
        Ok(Need::of(&nodes, groups.values().map(|usage| usage.live.bytes).sum()))
    }

    async fn bytes_by_base(&mut self) -> Result<&BTreeMap<SnapshotId, u64>> {
        let inputs = self.state.read_local(Inputs::of).await?;
        let held = match self.measured.take().filter(|(before, _)| *before == inputs) {
            Some((_, held)) => held,
            None => self.meter.measure().await?.bytes_by_base,
        };
        Ok(&self.measured.insert((inputs, held)).1)
    }

    /// Returns the unused bases that meet the need.
    async fn search(&mut self, Need { bytes, rows, .. }: Need) -> Result<Vec<SnapshotId>> {
        let mut large = BTreeSet::new();
        if let Some(needed) = bytes {
            let held = self.bytes_by_base().await?;
            large.extend(held.iter().filter(|(_, held)| **held >= needed).map(|(base, _)| *base));
        }
        let read = move |view: View| {
            let mut found = Vec::new();
            for base in unused_bases(&view)? {
                let has_rows = |needed| view.rows_held_by_base(base, 2 * USEFUL_ROWS_MAX).map(|held| held >= needed);
                if large.contains(&base) || rows.map_or(Ok(false), has_rows)? {
                    found.push(base);
                }
            }
            Ok::<_, StoreError>(found)
        };
        self.state.read_local(read).await
    }
}

impl Task for BaseReleaser {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration> {
        if !self.state.consensus.is_leader() || self.state.read_local(|view| view.base_snapshots()).await?.is_empty() {
            return Ok(INTERVAL);
        }
        let need = self.need().await?;
        let factor = if need.is_urgent { URGENT_PAUSE_FACTOR } else { PAUSE_FACTOR };
        let started = clock.now();
        if self.searched.is_some_and(|(end, duration)| started < end + duration * factor) {
            return Ok(INTERVAL);
        }
        let found = self.search(need).await?;
        self.searched = Some((clock.now(), clock.now() - started));
        for snapshot in found {
            // This is rejected if a backup has started meanwhile.
            self.state.propose(Operation::Change(Change::DeleteSnapshot { snapshot })).await?;
            tracing::warn!(%snapshot, "deleted the base snapshot of a policy, because space is low");
        }
        Ok(INTERVAL)
    }

    fn on_error(&self, error: &ClusterError) -> Duration {
        tracing::info!(%error, "failed to release a base snapshot");
        INTERVAL
    }
}

/// Returns the bases that can be deleted now. Each attempt on another would add a record to the audit log.
fn unused_bases(view: &View) -> Result<BTreeSet<SnapshotId>, StoreError> {
    let mut bases = view.base_snapshots()?;
    let targets = view.policies()?.into_iter().flat_map(|policy| policy.targets);
    let busy = targets.filter(|target| target.open_job.is_some()).filter_map(|target| target.base_snapshot);
    let copied = view.open_jobs()?.into_iter().map(|job| job.snapshot);
    let locked = view.snapshots()?.into_iter().filter(|snapshot| snapshot.locked_until.is_some());
    for used in busy.chain(copied).chain(locked.map(|snapshot| snapshot.id)).chain(view.pin_counts()?.into_keys()) {
        bases.remove(&used);
    }
    Ok(bases)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn base_must_hold_a_useful_amount() {
        // The volume has half of the cluster's blocks.
        let need = |block_bytes, free_bytes| {
            let volume = v1::VolumeStatus { capacity_bytes: 100 * GIB, free_bytes, block_bytes, ..Default::default() };
            Need::of(&[v1::NodeStatus { volumes: vec![volume], ..Default::default() }], 2 * block_bytes)
        };
        assert_eq!(need(40 * GIB, 60 * GIB), Need::default());
        assert_eq!(need(70 * GIB, 30 * GIB), Need { bytes: Some(60 * GIB), rows: None, is_urgent: false });
        assert_eq!(need(90 * GIB, 10 * GIB), Need { bytes: Some(2 * GIB), rows: None, is_urgent: true });
        assert_eq!(need(GIB / 2, 10 * GIB).bytes, None, "other programs have filled the disk");

        let rows = |free_bytes| {
            let data_dir = Some(v1::DataDirSpace { capacity_bytes: 100 * GIB, free_bytes, full: free_bytes == 0 });
            Need::of(&[v1::NodeStatus { data_dir, ..Default::default() }], 0).rows
        };
        assert_eq!([16 * GIB, 15 * GIB, GIB, 0].map(rows), [None, Some(USEFUL_ROWS_MAX), Some(26_214), Some(1)]);
    }
}
