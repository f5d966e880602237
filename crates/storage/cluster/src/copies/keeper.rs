//! Writes the copy on one of this node's volumes while that is appointed, and deletes it once it has been succeeded.
//!
//! A copy that the node's log does not continue may be all that is left of newer metadata. It stays as it is during any hold, and one
//! that has provably diverged sets a hold first.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use blockstore::volumes::Volumes;
use consensus::{CopyHistory, CopyOptions, CopyStatus, OpenCopy};
use control::hold::{Cause, Finding, Hold};
use control::{By, Task};
use namespace::{StoreError, View};
use runtime::Clock;
use tokio::time::Instant;
use types::{ClusterId, Condition, ErrorKind, RecordUpdate, VolumeId};
use wire::{ErrorCode, Failure};

use super::{Appointments, LAG_MAX, Phase};
use crate::gc::{RevertGuard, UNNOTICED_REVERT};
use crate::{ClusterError, ReplicatedState, Result};

const INTERVAL: Duration = Duration::from_secs(1);
/// The pause between two attempts to open a copy.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// A copy counts again once it is within this lag.
const LAG_USUAL: Duration = Duration::from_secs(5);
/// The interval at which the volume's reserve follows the size of the state.
const RESERVE_INTERVAL: Duration = Duration::from_secs(10);

/// The task that looks after the copy on one volume.
pub struct CopyKeeper {
    state: ReplicatedState,
    guard: RevertGuard,
    volumes: Arc<Volumes>,
    volume: VolumeId,
    cluster: ClusterId,
    node_name: String,
    /// When a copy was last opened, or that has failed.
    tried_at: Option<Instant>,
    /// When the reserve was last adjusted.
    reserved_at: Option<Instant>,
    /// Whether the volume is known to have no copy.
    is_clean: bool,
    has_caught_up: bool,
}

impl CopyKeeper {
    /// Creates the task.
    pub fn new(
        state: ReplicatedState,
        guard: RevertGuard,
        volumes: Arc<Volumes>,
        volume: VolumeId,
        cluster: ClusterId,
        node_name: String,
    ) -> Self {
        Self {
            state,
            guard,
            volumes,
            volume,
            cluster,
            node_name,
            tried_at: None,
            reserved_at: None,
            is_clean: false,
            has_caught_up: false,
        }
    }

    /// Stops the copy, and deletes it unless a hold keeps it. Another volume must have taken over.
    ///
    /// # Errors
    /// The disk has failed, there is no leader, or a hold keeps the copy.
    #[runtime::boxed]
    pub async fn discard(&mut self) -> Result<()> {
        self.stop();
        if self.volumes.has_metadata_copy(self.volume).await? {
            self.open().await?.delete().await?;
            tracing::info!(volume = %self.volume, "deleted a copy of the metadata that another has succeeded");
        }
        self.is_clean = true;
        Ok(())
    }

    fn stop(&mut self) {
        self.state.consensus.stop_copy(self.volume);
        if self.reserved_at.take().is_some() {
            self.volumes.reserve_for_metadata(self.volume, 0);
        }
    }

    /// Waits until any hold for the volumes has been set, and the log has every committed entry that a copy of this history can have.
    async fn catch_up(&self) -> Result<()> {
        self.guard.check().await?;
        self.state.latest().await.map(drop)
    }

    /// Opens the copy if it may be changed.
    async fn open(&self) -> Result<OpenCopy> {
        let place = self.volumes.metadata_place(self.volume).await?;
        let dir = place.dir.clone();
        let options = CopyOptions { cluster: self.cluster, volume: self.volume, dir, margin_bytes: place.margin_bytes };
        self.catch_up().await?;
        let opened = self.state.clock.timeout(LAG_MAX, self.state.consensus.open_copy(options)).await;
        let copy = opened.map_err(|_| refusal("its disk does not respond"))??;
        if matches!(copy.history, CopyHistory::Diverged) && !runtime::host::fault_point(UNNOTICED_REVERT) {
            self.hold_for(&place.dir).await?;
        }
        let is_own = matches!(copy.history, CopyHistory::Absent | CopyHistory::Continued);
        match self.state.read(|view| Hold::widest(&view)).await? {
            Some(hold) if !is_own || hold.cause == Cause::MetadataReverted => {
                Err(refusal("a hold keeps an earlier one"))
            }
            Some(_) | None => Ok(copy),
        }
    }

    /// Sets a hold for a copy that has entries which the node lacks, unless one has accounted for it.
    async fn hold_for(&self, dir: &Path) -> Result<()> {
        let (volume, places) = (self.volume, vec![format!("{} on {}", dir.display(), self.node_name)]);
        let prepare = move |view: &View| -> Result<RecordUpdate, StoreError> {
            let stored = view.record::<Appointments>(Appointments::NAME)?;
            let condition = Condition::as_read(stored.as_ref());
            let mut record = stored.map(|stored| stored.value).unwrap_or_default();
            if !record.held.insert(volume) {
                return Ok(RecordUpdate::default());
            }
            let hold = match Hold::widest(view)? {
                Some(_) => RecordUpdate::default(),
                None => Finding { cause: Cause::MetadataReverted, places }.hold(view, view.revision())?,
            };
            Ok(hold.put(Appointments::NAME, &record, condition))
        };
        <dyn control::State>::transact(&self.state, By::NODE, prepare, |update| Ok((update, ()))).await
    }

    /// Keeps the copy running, and returns its phase unless that is as before.
    async fn maintain(&mut self, clock: &Clock, is_current: bool) -> Result<Option<Phase>> {
        self.is_clean = false;
        // Files that are open stay writable after their disk has been unmounted or emptied.
        self.volumes.metadata_place(self.volume).await?;
        self.reserve_room(clock.now()).await?;
        match self.state.consensus.copies().remove(&self.volume) {
            None if self.may_retry(clock.now()) => self.state.consensus.start_copy(self.open().await?),
            Some(CopyStatus::Following(lag)) if lag <= LAG_USUAL => return Ok(Some(Phase::Current)),
            Some(CopyStatus::Following(lag)) if lag > LAG_MAX => return Err(refusal("its disk is too slow")),
            Some(CopyStatus::Failed(reason)) => return Err(refusal(&reason)),
            // A copy that is written again from the start must not hold up all deletions meanwhile.
            Some(CopyStatus::Starting) if self.tried_at.is_some_and(|at| clock.now() - at > LAG_MAX) => {
                return Ok(is_current.then_some(Phase::Starting));
            }
            None | Some(CopyStatus::Starting | CopyStatus::Following(_)) => {}
        }
        Ok(None)
    }

    fn may_retry(&mut self, now: Instant) -> bool {
        let is_due = self.tried_at.is_none_or(|last| now - last >= RETRY_DELAY);
        if is_due {
            self.tried_at = Some(now);
        }
        is_due
    }

    /// Keeps blocks out of the space for a second checkpoint and the log.
    async fn reserve_room(&mut self, now: Instant) -> Result<()> {
        if self.reserved_at.is_none_or(|last| now - last >= RESERVE_INTERVAL) {
            let bytes = self.state.consensus.state_bytes().await?;
            self.volumes.reserve_for_metadata(self.volume, bytes + bytes / 2);
            self.reserved_at = Some(now);
        }
        Ok(())
    }

    async fn report(&self, phase: Phase) -> Result<()> {
        tracing::info!(volume = %self.volume, ?phase, "the copy of the metadata has changed");
        let (node, volume) = (self.state.node, self.volume);
        let change = |record: &mut Appointments| {
            let own = record.copies.iter_mut().filter(|copy| copy.node == node && copy.volume == volume);
            own.for_each(|copy| copy.phase = phase.clone());
            if phase == Phase::Current {
                record.held.remove(&volume);
            }
        };
        <dyn control::State>::update(&self.state, Appointments::NAME, By::NODE, change).await?;
        // It lacks the deletions that did not wait for it until it has this record.
        self.state.latest().await?;
        self.state.sync_own_copies().await
    }
}

impl Task for CopyKeeper {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration> {
        // Otherwise the election after a start would count as a failure of the copy.
        if !self.has_caught_up {
            self.catch_up().await?;
            self.has_caught_up = true;
        }
        let read =
            |view: View| Ok::<_, StoreError>((Appointments::read(&view)?, Cause::MetadataReverted.is_held(&view)?));
        let (record, is_reverted) = self.state.read_local(read).await?;
        let Some(appointment) = record.of(self.state.node, self.volume) else {
            self.stop();
            let is_succeeded =
                record.current().next().is_some() && record.volumes().count() == record.current().count();
            if is_succeeded
                && !self.is_clean
                && self.may_retry(clock.now())
                && let Err(error) = self.discard().await
            {
                tracing::debug!(%error, "cannot delete a copy of the metadata");
            }
            return Ok(INTERVAL);
        };
        let outcome = if is_reverted {
            Err(refusal("a hold keeps an earlier one"))
        } else {
            self.maintain(clock, appointment.phase == Phase::Current).await
        };
        let phase = outcome.unwrap_or_else(|error| {
            self.state.consensus.stop_copy(self.volume);
            (!appointment.is_retired()).then(|| Phase::Retired { reason: error.to_string() })
        });
        let is_news = |phase: &Phase| *phase != appointment.phase || record.held.contains(&self.volume);
        if let Some(phase) = phase.filter(is_news) {
            self.report(phase).await?;
        }
        Ok(INTERVAL)
    }
}

fn refusal(reason: &str) -> ClusterError {
    Failure::new(ErrorKind::Unavailable, ErrorCode::Node, reason.to_owned()).into()
}
