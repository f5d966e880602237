//! Records the class and the drives of this node's volumes, and which of them are slow
//! (docs/protocols/storage-data.md#disk-classes).

use std::collections::BTreeMap;
use std::time::Duration;

use control::Task;
use runtime::Clock;
use serde::{Deserialize, Serialize};
use types::{DiskClass, VolumeId};
use wire::v1;

use super::NodeStates;
use crate::net::{Survey, node_id};
use crate::{ClusterError, ReplicatedState, Result};

const INTERVAL: Duration = Duration::from_secs(5);
/// The interval until the disks can be recorded, which a rule that names a class depends on.
const FIRST_INTERVAL: Duration = Duration::from_millis(500);
/// A disk becomes slow at this multiple of the usual latency of its class.
const SLOW_FACTOR: u32 = 5;
/// It stays slow down to this multiple, so that the alert does not flap.
const RECOVERED_FACTOR: u32 = 3;
/// The consecutive measurements that it takes to change the verdict: a minute in which the disk is used.
const MEASUREMENTS: u32 = 12;
/// A latency expires after this many intervals without a new one, which is an hour. Reads avoid a slow disk, so nothing else might
/// show that it has recovered.
const AGE_MAX: u32 = 720;
/// The least that counts as usual for an SSD. A lower median says more about caches than about the disks.
const SSD_LATENCY_MIN: Duration = Duration::from_millis(2);
/// The same for any other disk.
const LATENCY_MIN: Duration = Duration::from_millis(10);

/// What the cluster remembers about the disk of a volume, also after it has failed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Disk {
    /// Detected once. Afterwards only an administrator changes it, so a new driver or controller moves no data.
    pub class: Option<DiskClass>,
    /// The paths of its drives, separated by commas; empty if unknown.
    pub device: String,
    /// Their serial numbers, likewise.
    pub serial_number: String,
    /// Whether its latency has stayed far above that of its class.
    pub is_slow: bool,
    /// Whether it is on another file system than its node's data directory.
    pub is_separate: bool,
    /// The bytes of its placement groups, before compression, when it was last marked as lost.
    pub bytes_when_lost: u64,
}

impl Disk {
    /// Adds what the disk's node has detected, if anything.
    pub(crate) fn updated_from(self, reported: &v1::VolumeStatus) -> Self {
        if reported.device.is_empty() {
            return self;
        }
        let class = self.class.or(DiskClass::from_name(reported.disk_class()));
        Self { class, device: reported.device.clone(), serial_number: reported.serial_number.clone(), ..self }
    }
}

/// The recent measurements of one disk.
#[derive(Default)]
struct Trend {
    latency: Duration,
    /// The intervals since it has changed.
    age: u32,
    /// How many in a row have contradicted the recorded verdict.
    contradictions: u32,
}

impl Trend {
    /// Returns whether a disk is slow, given the latencies of the `others` of its class.
    fn judge(&mut self, disk: &Disk, latency: Duration, mut others: Vec<Duration>) -> bool {
        others.sort_unstable();
        let least = if disk.class == Some(DiskClass::Ssd) { SSD_LATENCY_MIN } else { LATENCY_MIN };
        let factor = if disk.is_slow { RECOVERED_FACTOR } else { SLOW_FACTOR };
        let is_high = others.get(others.len() / 2).is_some_and(|median| latency / factor >= least.max(*median));
        // An idle disk keeps reporting its last latency, which is no further evidence against it.
        let is_new = std::mem::replace(&mut self.latency, latency) != latency;
        self.age = if is_new { 0 } else { self.age.saturating_add(1) };
        let seems_slow = is_high && self.age < AGE_MAX;
        self.contradictions =
            if seems_slow == disk.is_slow { 0 } else { self.contradictions + u32::from(is_new || !seems_slow) };
        if self.contradictions >= MEASUREMENTS { seems_slow } else { disk.is_slow }
    }
}

/// The task that maintains this node's [`Disk`]s.
pub struct DiskMonitor {
    state: ReplicatedState,
    survey: Survey,
    trends: BTreeMap<VolumeId, Trend>,
}

impl DiskMonitor {
    /// Creates the task.
    pub const fn new(state: ReplicatedState, survey: Survey) -> Self {
        Self { state, survey, trends: BTreeMap::new() }
    }
}

impl Task for DiskMonitor {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration> {
        let node = self.state.node;
        let states = self.state.read_local(|view| NodeStates::read(&view)).await?;
        let nodes = self.survey.last_known().await?;
        let Some(own) = nodes.iter().find(|status| node_id(status) == node) else { return Ok(FIRST_INTERVAL) };
        let latencies: BTreeMap<_, _> = nodes.iter().flat_map(|status| &status.volumes).filter_map(latency).collect();
        let classes = states.classes().0;
        let mut state = states.of(node).clone();
        state.disks.retain(|id, _| own.failed_volumes.iter().any(|failed| failed.volume == id.to_string()));
        for reported in &own.volumes {
            let Ok(volume) = reported.volume.parse::<VolumeId>() else { continue };
            let mut disk = states.of(node).disk(volume).updated_from(reported);
            disk.is_separate = reported.separate;
            let latency = latencies.get(&volume).copied().unwrap_or_default();
            let is_peer = |other: VolumeId| other != volume && classes.get(&other).copied() == disk.class;
            let others = latencies.iter().filter(|(other, _)| is_peer(**other)).map(|(_, time)| *time).collect();
            disk.is_slow = self.trends.entry(volume).or_default().judge(&disk, latency, others);
            state.disks.insert(volume, disk);
        }
        state.disks.retain(|_, disk| *disk != Disk::default());
        self.trends.retain(|volume, _| latencies.contains_key(volume) || state.disks.contains_key(volume));
        if state != *states.of(node) {
            tracing::info!(disks = ?state.disks, "recording the disks");
            self.state.update_if_current(states.update(node, &state)).await?;
            // The update may have lost a race, which the next step makes up for.
            return Ok(FIRST_INTERVAL);
        }
        Ok(if runtime::host::fault_point("short-disk-interval") { FIRST_INTERVAL } else { INTERVAL })
    }
}

fn latency(status: &v1::VolumeStatus) -> Option<(VolumeId, Duration)> {
    Some((status.volume.parse().ok()?, status.latency?.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verdict_needs_a_run_of_new_measurements() {
        let after = |is_slow, milliseconds: &[u64]| {
            let disk = Disk { is_slow, ..Disk::default() };
            let mut trend = Trend::default();
            let run = milliseconds.iter().copied().map(Duration::from_millis).cycle().take(MEASUREMENTS as usize);
            run.fold(is_slow, |_, latency| trend.judge(&disk, latency, vec![LATENCY_MIN]))
        };
        assert!(after(false, &[50, 51]) && !after(false, &[50, 49]));
        assert!(!after(false, &[900]), "an idle disk repeats one measurement");
        assert!(after(true, &[30]) && !after(true, &[29]));

        let slow = Disk { is_slow: true, ..Disk::default() };
        let mut trend = Trend::default();
        assert!((0..1000).any(|_| !trend.judge(&slow, Duration::from_secs(1), vec![LATENCY_MIN])), "evidence expires");
    }
}
