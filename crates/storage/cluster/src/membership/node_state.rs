//! The replicated state of each node: what administrators have decided, and what its peers agree on
//! (docs/protocols/storage-cluster.md#failure-detection).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use namespace::{StoreError, View};
use placement::{Classes, Disposition};
use serde::{Deserialize, Serialize};
use types::{Condition, NodeId, Record, RecordUpdate, Revision, Stored, Timestamp, VolumeId};
use wire::v1;

use super::{Disk, Replacement};
use crate::Result;

/// The state of a node. A node without this record is in service and up.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeState {
    /// Set by administrators.
    pub mode: Mode,
    /// Set by the failure detector.
    pub health: Health,
    /// Whether a new cluster was forced without the node. No node talks to it, although it is still registered.
    pub fenced: bool,
    /// Volumes that are being emptied by `disk remove`. See also [`Self::is_retiring`].
    pub retiring: BTreeSet<VolumeId>,
    /// Volumes that have been failing for longer than the down timeout, as reported by the node itself.
    pub lost: BTreeSet<VolumeId>,
    /// Volumes whose blocks may be given up while they are unavailable, even if no other replica has them.
    pub accept_loss: BTreeSet<VolumeId>,
    /// What is known about the disk of each volume.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub disks: BTreeMap<VolumeId, Disk>,
    /// For each volume that a job is replacing, the volume that takes its replicas.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub successors: BTreeMap<VolumeId, VolumeId>,
    /// When the node last brought a volume that already had blocks, in cluster time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub took_back: Option<Timestamp>,
    /// The start of the period that `outages` covers; `None` until the node has been seen up.
    pub observed_since: Option<Timestamp>,
    /// The most recent outages, oldest first.
    pub outages: Vec<Outage>,
}

impl Record for NodeState {
    const KIND: &'static str = "node state";
}

/// What an administrator has decided about a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
pub enum Mode {
    /// Normal operation.
    #[default]
    #[display("in service")]
    InService,
    /// The node is expected to return, so it is never marked out.
    #[display("in maintenance")]
    Maintenance,
    /// Its replicas and its vote move to other nodes.
    #[display("draining")]
    Draining,
    /// It is drained and then removed.
    #[display("being removed")]
    Removing,
}

/// What a node's peers agree on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Health {
    /// It responds.
    #[default]
    Up,
    /// It does not respond, but keeps its replicas and its vote.
    Down,
    /// It has been down for longer than the down timeout.
    Out,
}

/// A period in which a node was down or out, by the leader's wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outage {
    /// When the node was found to be down.
    pub start: Timestamp,
    /// When it returned; `None` if it has not.
    pub end: Option<Timestamp>,
    /// Whether the node was out of service when the outage began.
    pub planned: bool,
}

impl NodeState {
    /// Returns what is known about the disk of a volume.
    pub fn disk(&self, volume: VolumeId) -> Disk {
        self.disks.get(&volume).cloned().unwrap_or_default()
    }

    /// Returns whether a volume is being emptied, for its removal or its replacement.
    pub fn is_retiring(&self, volume: VolumeId) -> bool {
        self.retiring.contains(&volume) || self.successors.contains_key(&volume)
    }

    /// Returns what placement must do with one of this node's volumes.
    pub fn disposition(&self, volume: VolumeId) -> Disposition {
        let is_leaving = self.mode.is_leaving() || self.is_retiring(volume);
        let is_lost = match self.health {
            Health::Up => self.lost.contains(&volume),
            Health::Down => self.lost.contains(&volume) || is_leaving,
            Health::Out => true,
        };
        match (is_lost, is_leaving) {
            (true, _) if self.accept_loss.contains(&volume) => Disposition::Abandoned,
            (true, _) => Disposition::Lost,
            (false, true) => Disposition::Evacuate,
            (false, false) if self.is_serving() => Disposition::Target,
            (false, false) => Disposition::Keep,
        }
    }

    /// Returns whether the node has taken a volume back within the day before `now`. Its stray replicas stay for that
    /// long, because placement groups may return to it, and the other replicas may turn out to be damaged.
    pub fn keeps_strays(&self, now: Timestamp) -> bool {
        const DAY_SECONDS: u64 = 86_400;
        self.took_back.is_some_and(|since| now.seconds.abs_diff(since.seconds) < DAY_SECONDS)
    }

    /// Returns whether the node is in service and up.
    pub fn is_serving(&self) -> bool {
        self.mode == Mode::InService && self.health == Health::Up
    }
}

impl Mode {
    /// Returns whether the node gives up its replicas and its vote.
    pub const fn is_leaving(self) -> bool {
        matches!(self, Self::Draining | Self::Removing)
    }
}

impl From<Mode> for v1::NodeMode {
    fn from(mode: Mode) -> Self {
        match mode {
            Mode::InService => Self::InService,
            Mode::Maintenance => Self::Maintenance,
            Mode::Draining => Self::Draining,
            Mode::Removing => Self::Removing,
        }
    }
}

impl From<Health> for v1::NodeHealth {
    fn from(health: Health) -> Self {
        match health {
            Health::Up => Self::Up,
            Health::Down => Self::Down,
            Health::Out => Self::Out,
        }
    }
}

/// The states of all nodes at one revision.
#[derive(Clone, Debug, Default)]
pub struct NodeStates {
    /// Each state with the revision of its last change.
    stored: BTreeMap<NodeId, (NodeState, Revision)>,
    initial: NodeState,
}

impl NodeStates {
    /// Reads all states.
    pub fn read(view: &View) -> Result<Self, StoreError> {
        let entry =
            |stored: Stored<NodeState>| Some((NodeId(stored.name.parse().ok()?), (stored.value, stored.modified)));
        let mut records = view.records::<NodeState>()?;
        records.iter_mut().try_for_each(|stored| Replacement::forget_ended(view, &mut stored.value))?;
        Ok(Self { stored: records.into_iter().filter_map(entry).collect(), ..Self::default() })
    }

    /// Returns the state of a node.
    pub fn of(&self, node: NodeId) -> &NodeState {
        self.stored.get(&node).map_or(&self.initial, |(state, _)| state)
    }

    /// Returns the classes of all nodes' volumes.
    pub fn classes(&self) -> Classes {
        Classes(self.disks().filter_map(|(volume, disk)| Some((*volume, disk.class?))).collect())
    }

    /// Returns the slow volumes of all nodes.
    pub fn slow_volumes(&self) -> BTreeSet<VolumeId> {
        self.disks().filter(|(_, disk)| disk.is_slow).map(|(volume, _)| *volume).collect()
    }

    fn disks(&self) -> impl Iterator<Item = (&VolumeId, &Disk)> {
        self.stored.values().flat_map(|(state, _)| &state.disks)
    }

    /// Returns an update that replaces the state of a node, unless that has changed since it was read.
    pub fn update(&self, node: NodeId, state: &NodeState) -> RecordUpdate {
        let condition =
            self.stored.get(&node).map_or(Condition::Absent, |(_, modified)| Condition::Unchanged(*modified));
        RecordUpdate::default().put(&node.to_string(), state, condition)
    }
}

/// Returns how long a node or volume may be down before its replicas are replaced.
pub fn down_timeout(view: &View) -> Result<Duration> {
    Ok(Duration::from_secs(crate::balance::recovery_settings(view)?.down_timeout_seconds))
}
