//! Sets a hold if the cluster runs on older metadata than its volumes have seen
//! (docs/protocols/storage-cluster.md#reverted-metadata). Such metadata would take every newer block for an orphan.
//!
//! A node commits a revision as a volume's [`Stamp`], and then writes it to the volume. A crash thus leaves the volume behind the
//! metadata, and never ahead. A process compares the two before it collects garbage or stamps again, so older metadata does not
//! catch up with a volume merely by running.
//!
//! If the volume is ahead, one update sets the hold and raises the stamp. The node then skips revisions, or its next start does.
//! No volume is stamped during that hold, which therefore leaves no trace once the right data directory is back.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use blockstore::volumes::Volumes;
use control::hold::{Cause, Finding, Hold};
use control::{By, Task};
use futures::future::join_all;
use namespace::{StoreError, View};
use parking_lot::Mutex;
use runtime::Clock;
use serde::{Deserialize, Serialize};
use types::{Condition, NodeId, Record, RecordUpdate, Revision, VolumeId};

use crate::membership::{GAP, skip_to, unknown_session};
use crate::net::{Eviction, Processes};
use crate::{ClusterError, ReplicatedState, Result};

/// How often the volumes are stamped while files or blocks change. A revert to a copy from the last such interval before a crash
/// can go unnoticed.
const STAMP_INTERVAL: Duration = Duration::from_secs(2);
/// How often a suspended collector asks whether it may continue.
const SUSPENDED_INTERVAL: Duration = Duration::from_secs(1);
/// With this fault point, stamps and newer copies of the metadata are ignored. The simulator enables it only to test its checkers.
pub(crate) const PLANTED_BUG: &str = "planted-unnoticed-revert";

/// The highest revision on a volume that the metadata accounts for. The record's name is the volume's ID.
#[derive(Serialize, Deserialize)]
pub(crate) struct Stamp {
    revision: Revision,
}

impl Record for Stamp {
    const KIND: &'static str = "volume stamp";
}

impl Stamp {
    /// The name of the record that applies to every volume.
    const ALL: &'static str = "all";

    /// Adds the write that accounts for up to `revision` on every volume. `update` must set a hold.
    pub(crate) fn raise_all(update: RecordUpdate, revision: Revision) -> RecordUpdate {
        update.put(Self::ALL, &Self { revision }, Condition::Any)
    }

    /// Adds the write that accounts for up to `limit` on one volume.
    fn raise(view: &View, update: RecordUpdate, volume: VolumeId, limit: Revision) -> Result<RecordUpdate, StoreError> {
        let name = volume.to_string();
        let stored = view.record::<Self>(&name)?;
        let revision = stored.as_ref().map_or(limit, |stored| stored.value.revision.max(limit));
        Ok(update.put(&name, &Self { revision }, Condition::as_read(stored.as_ref())))
    }

    fn of(view: &View, volume: VolumeId) -> Result<Revision, StoreError> {
        let stamps = [view.record::<Self>(&volume.to_string())?, view.record::<Self>(Self::ALL)?];
        Ok(stamps.into_iter().flatten().map(|stored| stored.value.revision).max().unwrap_or(Revision(0)))
    }
}

/// What an open volume says about the history of the metadata.
#[derive(Clone)]
struct Evidence {
    volume: VolumeId,
    /// Its directory and node.
    place: String,
    /// The revision on the volume, or 0 if none is readable.
    stamped: Revision,
    /// The revision that opened a session which has blocks on the volume, and is later than the metadata.
    unknown_session: Option<Revision>,
    /// Whether the search for such a session has succeeded.
    is_listed: bool,
}

/// Returns the update that sets a hold for the volumes that the metadata does not account for, if there are any.
fn judge(view: &View, volumes: &[Evidence]) -> Result<RecordUpdate, StoreError> {
    let mut is_reverted = Cause::MetadataReverted.is_held(view)?;
    let mut unexplained = Vec::new();
    for found in volumes {
        let is_ahead = found.stamped > Stamp::of(view, found.volume)? && !runtime::host::fault_point(PLANTED_BUG);
        // A more distant session follows a skip, as when an older copy has run before the right one was put back.
        is_reverted |= is_ahead || found.unknown_session.is_some_and(|opened| opened.0 < view.revision().0 + GAP / 2);
        if is_ahead || found.unknown_session.is_some() {
            tracing::error!(place = found.place, "a volume is newer than the metadata; its blocks will be held");
            unexplained.push(found);
        }
    }
    let revisions = unexplained.iter().flat_map(|found| [Some(found.stamped), found.unknown_session]);
    let Some(used) = revisions.flatten().max() else { return Ok(RecordUpdate::default()) };
    let cause = if is_reverted { Cause::MetadataReverted } else { Cause::UnknownBlocks };
    let places = unexplained.iter().map(|found| found.place.clone()).collect();
    let hold = Finding { cause, places }.hold(view, Revision(used.0.saturating_add(GAP)))?;
    unexplained.iter().try_fold(hold, |update, found| Stamp::raise(view, update, found.volume, found.stamped))
}

/// Sets the hold for a node that has another history, accounts for the stamps on its volumes, and skips its revisions
/// (docs/protocols/storage-cluster.md#diverged-histories).
pub(crate) async fn hold_for_diverged(state: &ReplicatedState, id: NodeId) -> Result<()> {
    let cause = Cause::MetadataDiverged;
    let prepare = move |view: &View| -> Result<(RecordUpdate, Revision), StoreError> {
        let Some(node) = view.nodes()?.into_iter().find(|node| node.id == id) else {
            return Ok((RecordUpdate::default(), view.revision()));
        };
        // Half of the gap, and once however often the node starts. A cluster that is forced on that node then skips further.
        let held = view.record::<Hold>(cause.id())?;
        let through = held.map_or(Revision(view.revision().0 + GAP / 2), |held| held.value.through);
        let mut update = Finding { cause, places: vec![format!("node {}", node.name)] }.hold(view, through)?;
        for volume in node.volumes {
            update = Stamp::raise(view, update, volume, through)?;
        }
        Ok((update, through))
    };
    let through = <dyn control::State>::transact(state, By::NODE, prepare, Ok::<_, ClusterError>).await?;
    skip_to(state, through).await
}

/// A summary of a node's data. While it stays the same, a new stamp would protect nothing more.
#[derive(PartialEq, Eq)]
struct Contents {
    volumes: Vec<VolumeId>,
    last_change: Revision,
    /// Shows moves of blocks, which change no file.
    block_bytes: u64,
}

/// A stamp that has been committed.
struct Committed {
    contents: Contents,
    revision: Revision,
    /// The volumes that still lack it.
    unwritten: Vec<VolumeId>,
}

/// Compares a node's volumes with the metadata, and stamps them. Clones share the results.
#[derive(Clone)]
pub struct RevertGuard {
    state: ReplicatedState,
    volumes: Arc<Volumes>,
    processes: Processes,
    node_name: String,
    repair_report: PathBuf,
    memory: Arc<Memory>,
}

/// What a process has found out about its volumes, and done to them.
#[derive(Default)]
struct Memory {
    /// The volumes that this process has checked, each with [`Evidence::is_listed`].
    checked: Mutex<BTreeMap<VolumeId, bool>>,
    /// The volumes that had their latest stamp when they were first checked.
    current: Mutex<BTreeSet<VolumeId>>,
    /// Admits one check at a time, so that revisions are skipped once.
    checking: tokio::sync::Mutex<()>,
    last_stamp: Mutex<Option<Committed>>,
}

impl RevertGuard {
    /// Creates the guard of a node that has just started. `repair_report` is where `holdfastd --repair` lists its losses.
    pub fn new(
        state: ReplicatedState,
        volumes: Arc<Volumes>,
        processes: Processes,
        node_name: String,
        repair_report: PathBuf,
    ) -> Self {
        Self { state, volumes, processes, node_name, repair_report, memory: Arc::default() }
    }

    /// Checks the volumes that have opened since the last call. Afterwards no new session gets the ID of blocks on them.
    ///
    /// # Errors
    /// There is no leader.
    #[runtime::boxed]
    pub async fn check(&self) -> Result<()> {
        let _permit = self.memory.checking.lock().await;
        let evidence = self.gather().await?;
        if evidence.is_empty() {
            return Ok(());
        }
        let checked: Vec<_> = evidence.iter().map(|found| (found.volume, found.is_listed)).collect();
        let mut new = evidence.clone();
        new.retain(|found| !self.memory.checked.lock().contains_key(&found.volume));
        let prepare = move |view: &View| -> Result<(RecordUpdate, Vec<Evidence>), StoreError> {
            new.retain(|found| Stamp::of(view, found.volume).is_ok_and(|stamp| stamp == found.stamped));
            Ok((judge(view, &evidence)?, new))
        };
        let current = <dyn control::State>::transact(&self.state, By::NODE, prepare, Ok::<_, ClusterError>).await?;
        self.hold_for_report().await?;
        // After this read, collectors also find the holds in the local state.
        if let Some(hold) = self.state.read(|view| Hold::widest(&view)).await? {
            skip_to(&self.state, hold.through).await?;
            self.state.hold_copies(checked.iter().map(|(volume, _)| *volume).collect()).await?;
        } else {
            self.memory.current.lock().extend(current.iter().map(|found| found.volume));
        }
        self.memory.checked.lock().extend(checked);
        Ok(())
    }

    /// Returns whether a volume was opened with its latest stamp, which an older copy lacks. It answers `true` only once.
    pub(crate) async fn take_current(&self, volume: VolumeId) -> Result<bool> {
        self.check().await.map(|()| self.memory.current.lock().remove(&volume))
    }

    /// Returns the evidence of the open volumes that have not been checked in full.
    async fn gather(&self) -> Result<Vec<Evidence>> {
        let open = self.open_volumes();
        self.memory.checked.lock().retain(|volume, _| open.contains(volume));
        let mut evidence = Vec::new();
        for (volume, dir) in self.volumes.dirs() {
            let Ok(stamped) = self.volumes.recorded_revision(volume) else { continue };
            if self.memory.checked.lock().get(&volume) == Some(&true) {
                continue;
            }
            let place = format!("{} on {}", dir.display(), self.node_name);
            let unlisted = Evidence { volume, place, stamped, unknown_session: None, is_listed: false };
            evidence.push(match unknown_session(&self.state, &self.volumes, volume).await {
                Ok(unknown_session) => Evidence { unknown_session, is_listed: true, ..unlisted },
                // A failing disk must not stop the node's other work.
                Err(ClusterError::Volume(_)) => unlisted,
                Err(error) => return Err(error),
            });
        }
        Ok(evidence)
    }

    /// Sets the hold for a report of `holdfastd --repair`, once, so that the blocks of the lost files are kept.
    async fn hold_for_report(&self) -> Result<()> {
        let report = self.repair_report.clone();
        if runtime::blocking(move || report.exists()).await {
            let places = vec![format!("{} on {}", self.repair_report.display(), self.node_name)];
            let key = format!("repair report of node {}", self.state.node);
            Finding { cause: Cause::MetadataRepaired, places }.hold_once(&self.state, key).await?;
        }
        Ok(())
    }

    fn open_volumes(&self) -> Vec<VolumeId> {
        self.volumes.ids().into_iter().filter(|volume| self.volumes.recorded_revision(*volume).is_ok()).collect()
    }

    fn has_checked_all(&self) -> bool {
        self.open_volumes().iter().all(|volume| self.memory.checked.lock().contains_key(volume))
    }

    /// Stamps the checked volumes, if files or blocks have changed. A failed write is repeated by the next call.
    /// Restarts the process instead if a volume has a stamp that it does not know.
    ///
    /// # Errors
    /// There is no leader.
    #[runtime::boxed]
    pub async fn stamp(&self) -> Result<()> {
        let volumes: Vec<VolumeId> = self.memory.checked.lock().keys().copied().collect();
        let block_bytes = self.volumes.status().await.capacity.block_bytes;
        if self.volumes.is_superseded() {
            self.processes.evict(Eviction::Outdated);
            return Ok(());
        }
        let last_change = self.state.read_local(|view| Ok::<_, StoreError>(view.last_change())).await?;
        let contents = Contents { volumes, last_change, block_bytes };
        let last = self.memory.last_stamp.lock().take();
        let stamp = match last {
            Some(last) if last.contents == contents => last,
            _ if contents.volumes.is_empty() => return Ok(()),
            _ => {
                let Some(revision) = self.commit_stamps(contents.volumes.clone()).await? else { return Ok(()) };
                self.state.consensus.sync_commit_hint().await;
                // An import takes a later stamp for a sign that a copy had been retired.
                self.state.sync_own_copies().await?;
                Committed { unwritten: contents.volumes.clone(), contents, revision }
            }
        };
        let failed = join_all(stamp.unwritten.iter().map(|volume| self.write(*volume, &stamp))).await;
        *self.memory.last_stamp.lock() = Some(Committed { unwritten: failed.into_iter().flatten().collect(), ..stamp });
        Ok(())
    }

    /// Writes a stamp to a volume, and returns the volume if that fails. A failing disk has alerts of its own.
    async fn write(&self, volume: VolumeId, stamp: &Committed) -> Option<VolumeId> {
        let written = async {
            self.volumes.record_revision(volume, stamp.revision).await?;
            self.volumes.raise_version(volume).await
        };
        let error = written.await.err()?;
        tracing::debug!(%error, "failed to stamp a volume");
        Some(volume)
    }

    /// Returns the revision that may be written to the volumes, or `None` while the metadata is reverted.
    async fn commit_stamps(&self, volumes: Vec<VolumeId>) -> Result<Option<Revision>> {
        let prepare = move |view: &View| -> Result<(RecordUpdate, Option<Revision>), StoreError> {
            let mut update = RecordUpdate::default();
            if Cause::MetadataReverted.is_held(view)? {
                return Ok((update, None));
            }
            for volume in volumes {
                update = Stamp::raise(view, update, volume, view.revision())?;
            }
            Ok((update, Some(view.revision())))
        };
        <dyn control::State>::transact(&self.state, By::NODE, prepare, Ok).await
    }
}

impl Task for RevertGuard {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration> {
        self.check().await?;
        self.stamp().await?;
        Ok(STAMP_INTERVAL)
    }
}

/// Runs a task that deletes or stores blocks only once the open volumes have been compared with the metadata.
pub struct OnceChecked<T> {
    /// The node's guard.
    pub guard: RevertGuard,
    /// The task to run.
    pub task: T,
}

impl<T: Task> Task for OnceChecked<T> {
    type Error = T::Error;

    async fn step(&mut self, clock: &Clock) -> Result<Duration, T::Error> {
        if self.guard.has_checked_all() { self.task.step(clock).await } else { Ok(SUSPENDED_INTERVAL) }
    }

    fn on_error(&self, error: &T::Error) -> Duration {
        self.task.on_error(error)
    }
}
