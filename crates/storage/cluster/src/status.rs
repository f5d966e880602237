//! Builds the cluster status from the local state and from what each node reports.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use auth::{Credentials, Identity};
use blockstore::volumes::{FailedVolume, VolumeSpace, Volumes, VolumesStatus};
use consensus::CopyStatus;
use futures::future::BoxFuture;
use namespace::{Backlog, TimeJump, View};
use runtime::{TaskReport, Tasks, WallTime};
use tokio::sync::watch;
use types::{Divergence, Node, NodeId, PlacementGroup, Pool, ReplicaState, Timestamp};
use wire::v1;

use crate::device::DeviceCache;
use crate::maintenance::{MetadataSpace, StateSamples};
use crate::membership::NodeStates;
use crate::net::{LocalStatus, Survey, node_id};
use crate::repair::{Activity, discount_unneeded_damage};
use crate::secrets::Keyring;
use crate::time::ClockTracker;
use crate::{ClusterError, ReplicatedState, Result, alerts};

/// How long a node tries to confirm with a quorum that its state is current.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(3);
/// The corrupt blocks of a volume that its status names.
const CORRUPT_BLOCKS_MAX: usize = 100;

/// Returns those certificates of a node's HTTPS listeners that, at the given time, have expired or soon will.
pub type ExpiryCheck = Box<dyn Fn(Timestamp) -> Vec<v1::ListenerCertificate> + Send + Sync>;

/// The components that contribute to this node's own status.
pub struct NodeReporter {
    /// Reports capacity and failures.
    pub volumes: Arc<Volumes>,
    /// Reports the lag of the copies of the metadata.
    pub consensus: consensus::Handle,
    /// The data directory.
    pub data_dir: PathBuf,
    /// Reports the devices of the directories.
    pub devices: DeviceCache,
    /// Reports the space of the data directory.
    pub metadata_space: MetadataSpace,
    /// Reports the rate of repair and the scrubs.
    pub activity: Activity,
    /// Reports missing secrets.
    pub keyring: Keyring,
    /// The node's current certificate.
    pub credentials: watch::Receiver<Credentials>,
    /// Reports the certificates of the console and of share links.
    pub expiring_certificates: ExpiryCheck,
    /// Provides the clock report.
    pub clock: Arc<ClockTracker>,
    /// Provides the samples for consistency checks.
    pub samples: Arc<StateSamples>,
    /// Provides the reports of the background tasks.
    pub tasks: Tasks,
    /// The `host:port` at which this node serves NFS, if it does.
    pub nfs_address: Option<String>,
    /// The public URL at which this node serves share links, if it does.
    pub share_url: watch::Receiver<Option<String>>,
    /// The newest format level that this program supports.
    pub format_level: u32,
}

impl LocalStatus for NodeReporter {
    fn status(&self) -> BoxFuture<'_, Result<v1::NodeStatus>> {
        Box::pin(async move {
            let VolumesStatus { capacity, volumes, damaged_blocks, unreconciled, suspect, failed } =
                self.volumes.status().await;
            let system = self.devices.get(None, Some(self.data_dir.as_path())).await;
            let copies = self.consensus.copies();
            let clock = self.clock.report();
            let now = Timestamp { seconds: clock.now.unwrap_or_default().seconds, nanoseconds: 0 };
            let mut reported = Vec::new();
            for space in volumes {
                // The directory of a failed volume may be a bare mount point, which is on another drive.
                let works = failed.iter().all(|failed| failed.volume != space.volume);
                let device = self.devices.get(Some(space.volume), works.then_some(space.dir.as_path())).await;
                let integrity = self.integrity(&space, damaged_blocks > 0, now).await;
                reported.push(v1::VolumeStatus {
                    volume: space.volume.to_string(),
                    dir: space.dir.display().to_string(),
                    capacity_bytes: space.capacity.capacity_bytes,
                    free_bytes: space.capacity.free_bytes,
                    block_bytes: space.capacity.block_bytes,
                    luks: device.luks,
                    disk_class: device.class.map(|class| class.to_string()),
                    device: device.drives,
                    serial_number: device.serial_numbers,
                    latency: self.volumes.latency(space.volume).map(wire::duration_message),
                    separate: device.file_system.zip(system.file_system).is_some_and(|(own, other)| own != other),
                    metadata_copy_lag: copies.get(&space.volume).and_then(CopyStatus::lag).map(wire::duration_message),
                    ..integrity
                });
            }
            // The certificate was parsed when it was loaded.
            let expiry = self.credentials.borrow().imminent_expiry(now).unwrap_or_default();
            Ok(v1::NodeStatus {
                capacity_bytes: capacity.capacity_bytes,
                free_bytes: capacity.free_bytes,
                block_bytes: capacity.block_bytes,
                missing_secrets: self.keyring.missing().await?.iter().map(ToString::to_string).collect(),
                failed_volumes: failed.into_iter().map(failed_volume).collect(),
                volumes: reported,
                data_dir: Some(self.metadata_space.report()),
                data_dir_luks: system.luks,
                damaged_blocks,
                repair_bytes_per_second: self.activity.repair_rate(),
                unreconciled_volumes: unreconciled.iter().map(ToString::to_string).collect(),
                suspect_volumes: suspect.iter().map(ToString::to_string).collect(),
                clock: Some(clock),
                certificate_expiry_time: expiry.map(Into::into),
                expiring_certificates: (self.expiring_certificates)(now),
                state_samples: self.samples.samples(),
                tasks: self.tasks.reports().into_iter().map(task_status).collect(),
                nfs_address: self.nfs_address.clone().unwrap_or_default(),
                share_url: self.share_url.borrow().clone().unwrap_or_default(),
                // Keeps the version a string in the optimized program, where a test edits it to imitate another release.
                version: std::hint::black_box(env!("CARGO_PKG_VERSION")).to_owned(),
                format_level: self.format_level,
                ..Default::default()
            })
        })
    }
}

impl NodeReporter {
    /// Returns the fields of a volume's status that concern scrubs and corrupt blocks.
    async fn integrity(&self, space: &VolumeSpace, has_damage: bool, now: Timestamp) -> v1::VolumeStatus {
        let mut status = v1::VolumeStatus::default();
        if let Some(scrub) = self.activity.scrub_state(space.volume) {
            status.scrub_time = scrub.completed_seconds.map(|seconds| Timestamp { seconds, nanoseconds: 0 }.into());
            status.scrub_overdue = now.seconds > scrub.due_seconds;
        }
        // A volume that has not reported its capacity may hang.
        if has_damage
            && space.capacity.capacity_bytes > 0
            && let Ok(bad) = self.volumes.bad_blocks(space.volume, None, CORRUPT_BLOCKS_MAX).await
        {
            status.corrupt_blocks = bad.blocks.into_iter().map(Into::into).collect();
        }
        status
    }
}

fn task_status(report: TaskReport) -> v1::TaskStatus {
    let timestamp = |WallTime { seconds, nanoseconds }| Timestamp { seconds, nanoseconds }.into();
    v1::TaskStatus {
        name: report.name,
        last_success_time: report.last_success.map(timestamp),
        errors: report.errors,
        consecutive_errors: report.consecutive_errors,
        failing_seconds: report.failing_for.as_secs(),
        last_error_time: report.last_error.as_ref().map(|error| timestamp(error.time)),
        last_error: report.last_error.map(|error| error.message).unwrap_or_default(),
    }
}

fn failed_volume(FailedVolume { volume, dir, reason, transient }: FailedVolume) -> v1::FailedVolume {
    v1::FailedVolume { volume: volume.to_string(), dir: dir.display().to_string(), reason, transient }
}

/// Which nodes a status covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Only this node, in response to another node's survey.
    ThisNode,
    /// All nodes.
    AllNodes,
}

/// Returns the cluster status as this node sees it. Works without a leader.
pub async fn cluster_status(survey: &Survey, identity: &Identity, scope: Scope) -> Result<v1::ClusterStatus> {
    let state = &survey.state;
    let is_current = scope == Scope::AllNodes && confirm(state).await;
    let records = state.read_local(Records::read).await?;
    let raft = state.consensus.status();
    let mut nodes = match scope {
        Scope::ThisNode => vec![survey.query_local(records.nodes.iter().find(|node| node.id == state.node)).await?],
        Scope::AllNodes => survey.query(&records.nodes).await?,
    };
    nodes.iter_mut().for_each(|status| records.annotate(status, scope));
    let time_jump =
        |jump: TimeJump| v1::TimeJump { from: Some(jump.from.into()), shown: Some(jump.leader_clock.into()) };
    let mut status = v1::ClusterStatus {
        cluster: identity.cluster.to_string(),
        answered_by: state.node.0,
        leader: raft.leader.map(NodeId::get),
        term: raft.term,
        applied_index: raft.applied.unwrap_or_default(),
        bootstrap_expect: identity.bootstrap_expect.into(),
        ready: !records.pools.is_empty(),
        nodes,
        pools: records.pools.into_iter().map(Into::into).collect(),
        placement_groups: u32::try_from(records.groups.len()).unwrap_or(u32::MAX),
        state_time: Some(records.state_time.into()),
        time_jump: records.time_jump.map(time_jump),
        format_level: records.format_level,
        ..Default::default()
    };
    if scope == Scope::ThisNode {
        return Ok(status);
    }
    // A node that has just finished a reconciliation has reported its losses, which the assessment must see.
    let is_current = is_current && confirm(state).await;
    let divergent = records.divergent;
    let assess = move |view: View| {
        for node in &mut status.nodes {
            discount_unneeded_damage(&view, node)?;
        }
        status.alerts = alerts::of_nodes(&status, is_current);
        status.alerts.extend(alerts::of_divergence(&status.nodes, &status.pools, &divergent));
        status.alerts.extend(v1::Alert::of_check("placement rules", crate::rules::alerts(&view)));
        status.alerts.extend(v1::Alert::of_check("holds", control::hold::alerts(&view)));
        crate::health::assess(&mut status, &view)?;
        Ok::<_, ClusterError>(status)
    };
    state.read_local(assess).await
}

/// Returns whether the local state includes everything that was committed before the call.
async fn confirm(state: &ReplicatedState) -> bool {
    state.consensus.status().leader.is_some()
        && matches!(state.clock.timeout(CONFIRMATION_TIMEOUT, state.latest()).await, Ok(Ok(_)))
}

/// The parts of the replicated state that the status shows.
struct Records {
    nodes: Vec<Node>,
    states: NodeStates,
    pools: Vec<Pool>,
    groups: Vec<PlacementGroup>,
    backlogs: Vec<Backlog>,
    divergent: BTreeMap<NodeId, Divergence>,
    state_time: Timestamp,
    time_jump: Option<TimeJump>,
    format_level: u32,
}

impl Records {
    fn read(view: View) -> Result<Self> {
        Ok(Self {
            nodes: view.nodes()?,
            states: NodeStates::read(&view)?,
            pools: view.pools()?,
            groups: view.placement_groups()?,
            backlogs: view.backlogs()?,
            divergent: view.last_consistency_check()?.check.suspects,
            state_time: view.state_time(),
            time_jump: view.time_jump(),
            format_level: crate::format_level::current(&view)?,
        })
    }

    /// Adds what the replicated state knows about a node, even an offline one.
    fn annotate(&self, status: &mut v1::NodeStatus, scope: Scope) {
        let node = node_id(status);
        let backlog = self.backlogs.iter().find(|backlog| backlog.node == node);
        status.missing_replicas = backlog.map_or(0, |backlog| backlog.replicas);
        status.missing_since = backlog.map(|backlog| backlog.since.into());
        let replicas = self.groups.iter().filter_map(|group| group.replica_of(node));
        let backfilling = replicas.filter(|replica| replica.state != ReplicaState::Active).count();
        status.backfilling_groups = u32::try_from(backfilling).unwrap_or(u32::MAX);
        let has_replicas = self.groups.iter().any(|group| group.replica_of(node).is_some());
        status.unused = !self.groups.is_empty() && !has_replicas && status.role() != v1::NodeRole::Voter;
        status.diverged = self.divergent.contains_key(&node);
        let state = self.states.of(node);
        status.set_mode(state.mode.into());
        status.set_health(state.health.into());
        let known = self.volumes(node, &status.volumes);
        // A peer also learns of removed volumes that are still open.
        status.volumes.retain(|open| scope == Scope::ThisNode && known.iter().all(|other| other.volume != open.volume));
        status.volumes.extend(known);
    }

    /// Returns the registered volumes of a node, with what it has `reported` about them.
    fn volumes(&self, node: NodeId, reported: &[v1::VolumeStatus]) -> Vec<v1::VolumeStatus> {
        let registered = self.nodes.iter().filter(|record| record.id == node).flat_map(|record| &record.volumes);
        let describe = |id: &types::VolumeId| {
            let volume = id.to_string();
            let state = self.states.of(node);
            let replicas = self.groups.iter().flat_map(|group| &group.replicas).filter(|replica| replica.volume == *id);
            let reported = reported.iter().find(|found| found.volume == volume).cloned().unwrap_or_default();
            let disk = state.disk(*id).updated_from(&reported);
            v1::VolumeStatus {
                volume,
                disk_class: disk.class.map(|class| class.to_string()),
                device: disk.device,
                serial_number: disk.serial_number,
                slow: disk.is_slow,
                placement_groups: u32::try_from(replicas.count()).unwrap_or(u32::MAX),
                retiring: state.is_retiring(*id),
                out: state.lost.contains(id),
                ..reported
            }
        };
        registered.map(describe).collect()
    }
}
