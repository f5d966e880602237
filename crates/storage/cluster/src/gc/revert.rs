//! Stops garbage collection while the cluster runs on older metadata than its volumes have seen
//! (docs/protocols/storage-cluster.md#reverted-metadata). Such metadata would take every newer block for an orphan.
//!
//! Each volume records the revision that its node has applied. A process compares that with the metadata before it
//! collects garbage, skips revisions or records a revision itself. If the volume is ahead, the node commits a
//! [`VolumeDoubt`], and only then skips revisions. After a crash between the two, the next start skips them.
//!
//! The doubt is part of the older metadata, and no volume's revision changes while it exists. It therefore survives
//! restarts, and leaves no trace once the right data directory is back.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use blockstore::volumes::Volumes;
use control::{By, StateError, Task};
use namespace::{StoreError, View};
use parking_lot::Mutex;
use runtime::Clock;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use types::{Action, Condition, NodeId, Principal, Record, RecordUpdate, Revision, Stored, VolumeId};
use wire::{AlertCode, v1};

use crate::membership::{later_session, skip_past};
use crate::{ClusterError, ReplicatedState};

/// How often a volume's revision is brought up to date. A revert to a copy from the last such interval before a crash can go
/// unnoticed.
const RECORD_INTERVAL: Duration = Duration::from_secs(10);
/// How often a suspended collector asks whether it may continue.
const SUSPENDED_INTERVAL: Duration = Duration::from_secs(1);

/// Says that the metadata is not known to include the revision on a volume. The record's name is the volume's ID.
///
/// A volume records no revision while its doubt exists. So the revision that created the doubt is the limit for the volume's,
/// however far the metadata has advanced since.
#[derive(Serialize, Deserialize)]
struct VolumeDoubt {
    node: NodeId,
    /// The volume's directory, for the alert.
    dir: String,
    /// Whether the volume has proved to be newer than the metadata. Otherwise it was not open when its node checked.
    is_newer: bool,
}

impl Record for VolumeDoubt {
    const KIND: &'static str = "volume doubt";
}

/// Compares a node's volumes with the metadata, and keeps their revisions up to date. Clones share the results.
#[derive(Clone)]
pub struct RevertGuard {
    state: ReplicatedState,
    volumes: Arc<Volumes>,
    /// The volumes that this process has checked, each with whether it was open then.
    checked: Arc<Mutex<BTreeMap<VolumeId, bool>>>,
    /// Admits one check at a time, so that revisions are skipped once.
    checking: Arc<Semaphore>,
}

impl RevertGuard {
    /// Creates the guard of a node that has just started.
    pub fn new(state: ReplicatedState, volumes: Arc<Volumes>) -> Self {
        Self { state, volumes, checked: Arc::default(), checking: Arc::new(Semaphore::new(1)) }
    }

    /// Checks the volumes that are new to this process, or have opened since their check. It must precede any skip of
    /// revisions, which would make older metadata look recent.
    ///
    /// # Errors
    /// There is no leader.
    pub async fn check(&self) -> Result<(), ClusterError> {
        let _permit = self.checking.acquire().await.expect("the semaphore is never closed");
        let mut unchecked = self.unchecked();
        if unchecked.is_empty() {
            return Ok(());
        }
        // Without a readable revision, as on the volumes of release 0.3.0, the session of a block still proves one. The
        // listing precedes the view below, which therefore includes every session of this history that it finds.
        for Unchecked { volume, recorded, .. } in &mut unchecked {
            if *recorded == Some(Revision(0)) {
                let revision = self.state.latest().await?.revision();
                let session = later_session(&self.volumes, &[*volume], revision).await;
                *recorded = Some(Revision(session.map_or(0, |session| session.0)));
            }
        }
        // One view serves all volumes, because the doubt about one advances the revision.
        let view = self.state.latest().await?;
        let mut update = RecordUpdate::default();
        let mut newest = None;
        for Unchecked { volume, dir, recorded } in &unchecked {
            let name = volume.to_string();
            let doubt = view.record::<VolumeDoubt>(&name)?;
            let condition = Condition::as_read(doubt.as_ref());
            let limit = doubt.as_ref().map_or(view.revision(), |doubt| doubt.created);
            let was_newer = doubt.as_ref().is_some_and(|doubt| doubt.value.is_newer);
            let is_newer = was_newer || recorded.is_some_and(|recorded| recorded > limit);
            if is_newer {
                tracing::error!(%volume, dir, "a volume is newer than the metadata; no block will be deleted");
                newest = newest.max(*recorded);
            }
            if is_newer || recorded.is_none() {
                let doubt = VolumeDoubt { node: self.state.node, dir: dir.clone(), is_newer };
                update = update.put(&name, &doubt, condition);
            } else if doubt.is_some() {
                update = update.delete::<VolumeDoubt>(&name, condition);
            }
        }
        if !update.writes.is_empty() {
            self.state.propose(update).await?;
            // Collectors look for doubts in the local state, which must have applied these.
            let revision = self.state.latest().await?.revision();
            if let Some(newest) = newest.filter(|newest| *newest > revision) {
                skip_past(&self.state, revision, newest).await?;
            }
        }
        self.checked.lock().extend(unchecked.iter().map(|checked| (checked.volume, checked.recorded.is_some())));
        Ok(())
    }

    fn unchecked(&self) -> Vec<Unchecked> {
        let unchecked = |(volume, dir): (VolumeId, PathBuf)| {
            let recorded = self.volumes.recorded_revision(volume).ok();
            let is_checked = self.checked.lock().get(&volume) == Some(&recorded.is_some());
            (!is_checked).then(|| Unchecked { volume, dir: dir.display().to_string(), recorded })
        };
        self.volumes.dirs().into_iter().filter_map(unchecked).collect()
    }

    /// Returns whether this node has checked its volumes, and no volume of any node is newer than the metadata.
    async fn allows_deletion(&self) -> Result<bool, ClusterError> {
        Ok(self.unchecked().is_empty() && self.state.read_local(|view| newer_volumes(&view)).await?.is_empty())
    }

    /// Records the applied revision on a volume, unless the metadata is in doubt. A failure is only logged: the
    /// volume's earlier revision stays valid, and a failing disk has alerts of its own.
    pub async fn record(&self, volume: VolumeId) {
        if self.checked.lock().get(&volume) != Some(&true) {
            return;
        }
        let read = move |view: View| {
            let is_in_doubt =
                view.record::<VolumeDoubt>(&volume.to_string())?.is_some() || !newer_volumes(&view)?.is_empty();
            Ok::<_, StoreError>((!is_in_doubt).then(|| view.revision()))
        };
        let recording = async {
            if let Some(revision) = self.state.read_local(read).await? {
                self.volumes.record_revision(volume, revision).await?;
            }
            Ok::<_, ClusterError>(())
        };
        if let Err(error) = recording.await {
            tracing::debug!(%volume, %error, "failed to record the revision");
        }
    }
}

/// A volume that this process has yet to compare with the metadata.
struct Unchecked {
    volume: VolumeId,
    dir: String,
    /// The revision on the volume; `None` if it is not open.
    recorded: Option<Revision>,
}

/// The task that checks one volume, and then keeps recording the applied revision on it.
pub struct RevisionRecorder {
    /// The node's guard.
    pub guard: RevertGuard,
    /// The volume to write to.
    pub volume: VolumeId,
}

impl Task for RevisionRecorder {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration, ClusterError> {
        self.guard.check().await?;
        self.guard.record(self.volume).await;
        Ok(RECORD_INTERVAL)
    }
}

/// Runs a task that deletes blocks only while the metadata is known to be as recent as the volumes.
pub struct UnlessReverted<T> {
    /// The node's guard.
    pub guard: RevertGuard,
    /// The collector to run.
    pub task: T,
}

impl<T: Task<Error = ClusterError>> Task for UnlessReverted<T> {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration, ClusterError> {
        if self.guard.allows_deletion().await? { self.task.step(clock).await } else { Ok(SUSPENDED_INTERVAL) }
    }

    fn on_error(&self, error: &ClusterError) -> Duration {
        self.task.on_error(error)
    }
}

fn newer_volumes(view: &View) -> Result<Vec<Stored<VolumeDoubt>>, StoreError> {
    let mut doubts = view.records::<VolumeDoubt>()?;
    doubts.retain(|doubt| doubt.value.is_newer);
    Ok(doubts)
}

/// Returns the alert `metadata_reverted` while some volume is newer than the metadata. Performs blocking I/O.
///
/// # Errors
/// The state cannot be read.
pub fn revert_alert(view: &View) -> Result<Option<v1::Alert>, ClusterError> {
    let newer = newer_volumes(view)?;
    if newer.is_empty() {
        return Ok(None);
    }
    let nodes = view.nodes()?;
    let place = |Stored { value: doubt, .. }: &Stored<VolumeDoubt>| {
        let node = nodes.iter().find(|node| node.id == doubt.node);
        format!("{} on {}", doubt.dir, node.map_or("a removed node", |node| &node.name))
    };
    let places: Vec<_> = newer.iter().map(place).collect();
    let summary =
        format!("The metadata is an older copy: these volumes have seen later changes: {}.", places.join(", "));
    Ok(Some(AlertCode::MetadataReverted.alert("", summary)))
}

/// Gives up the changes that the metadata lacks, which ends the alert and lets garbage collection delete their blocks.
///
/// # Errors
/// There is no leader.
pub async fn accept_revert(state: &(dyn control::State + 'static), principal: Principal) -> Result<(), StateError> {
    let delete_all = |doubts: Vec<Stored<VolumeDoubt>>| {
        let mut update = RecordUpdate::default();
        for doubt in doubts {
            update = update.delete::<VolumeDoubt>(&doubt.name, Condition::Unchanged(doubt.modified));
        }
        Ok::<_, StateError>((update, ()))
    };
    let by = By::user(principal, Action::DismissAlert, AlertCode::MetadataReverted.name());
    state.transact(by, newer_volumes, delete_all).await
}
