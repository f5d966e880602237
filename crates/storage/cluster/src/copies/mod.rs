//! Keeps two copies of the metadata on the cluster's volumes (docs/protocols/storage-cluster.md#copies-of-the-metadata).
//!
//! One record lists the volumes that are appointed. The leader's [`CopyAppointer`] adds and drops them, and the [`CopyKeeper`] of each
//! writes its copy and reports the outcome there. Whatever deletes blocks or repository objects first waits until all current copies
//! have the decision, because an import of one that lacked it would refer to what is gone.

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is deleted")]

mod appointer;
mod keeper;
mod status;

use std::collections::BTreeSet;
use std::time::Duration;

use control::By;
use futures::future::join_all;
use namespace::{StoreError, View};
use serde::{Deserialize, Serialize};
use types::{ErrorKind, NodeId, Record, VolumeId};
use wire::{ErrorCode, Failure};

pub use self::appointer::CopyAppointer;
pub use self::keeper::CopyKeeper;
pub(crate) use self::status::assess;
use crate::{ReplicatedState, Result};

/// A copy that is this far behind, or whose node has been down for this long, is retired. Deletions wait for it until then.
const LAG_MAX: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long a stamp waits for the copies on its node.
const OWN_SYNC_TIMEOUT: Duration = Duration::from_secs(2);
/// With this fault point, deletions do not wait. The simulator enables it only to test its checkers.
const PLANTED_BUG: &str = "planted-uncopied-deletion";

/// The record of the volumes that keep copies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Appointments {
    copies: Vec<Appointment>,
    /// The volumes that were open during a hold, and have had no current copy since. The hold has accounted for whatever their copies
    /// have, so those set no further one after its release.
    held: BTreeSet<VolumeId>,
}

impl Record for Appointments {
    const KIND: &'static str = "metadata copies";
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Appointment {
    node: NodeId,
    volume: VolumeId,
    phase: Phase,
}

/// What the node has last reported about a copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Phase {
    /// It has yet to catch up.
    Starting,
    /// It follows the log, and deletions wait for it.
    Current,
    /// It does not count, for this reason. The node keeps trying.
    Retired { reason: String },
}

impl Appointments {
    const NAME: &str = "copies";

    /// Reads the record. Performs blocking I/O.
    pub(crate) fn read(view: &View) -> Result<Self, StoreError> {
        Ok(view.record::<Self>(Self::NAME)?.map(|stored| stored.value).unwrap_or_default())
    }

    /// Returns the volumes that must stay registered until they have a successor.
    pub(crate) fn volumes(&self) -> impl Iterator<Item = VolumeId> {
        self.copies.iter().filter(|copy| !copy.is_retired()).map(|copy| copy.volume)
    }

    fn current(&self) -> impl Iterator<Item = &Appointment> {
        self.copies.iter().filter(|copy| copy.phase == Phase::Current)
    }

    fn of(&self, node: NodeId, volume: VolumeId) -> Option<&Appointment> {
        self.copies.iter().find(|copy| copy.node == node && copy.volume == volume)
    }
}

impl Appointment {
    const fn is_retired(&self) -> bool {
        matches!(self.phase, Phase::Retired { .. })
    }
}

impl ReplicatedState {
    /// Makes every current copy of the metadata sync all that this node has applied.
    ///
    /// # Errors
    /// `Unavailable` if one has not done so within seconds.
    #[runtime::boxed]
    pub(crate) async fn sync_copies(&self) -> Result<()> {
        if runtime::host::fault_point(PLANTED_BUG) {
            return Ok(());
        }
        let read = |view: View| Appointments::read(&view).map(|record| (record, view.applied_index()));
        let (record, index) = self.read_local(read).await?;
        let syncs = record.current().map(|copy| self.consensus.sync_copy(copy.node, copy.volume, index));
        if join_all(syncs).await.into_iter().all(|is_synced| is_synced) {
            return Ok(());
        }
        let text = "a copy of the metadata has yet to catch up, or to be retired";
        Err(Failure::new(ErrorKind::Unavailable, ErrorCode::Consensus, text).into())
    }

    /// Makes the current copies on this node sync all that it has applied, as far as that takes at most seconds. It also waits for
    /// one that the node has yet to open after its start.
    #[runtime::boxed]
    pub(crate) async fn sync_own_copies(&self) -> Result<()> {
        let read = |view: View| Appointments::read(&view).map(|record| (record, view.applied_index()));
        let (record, index) = self.read_local(read).await?;
        let sync = |volume| async move {
            while !self.consensus.sync_copy(self.node, volume, index).await {
                self.clock.sleep(RETRY_DELAY).await;
            }
        };
        let syncs: Vec<_> =
            record.current().filter(|copy| copy.node == self.node).map(|copy| sync(copy.volume)).collect();
        let _timed_out = self.clock.timeout(OWN_SYNC_TIMEOUT, join_all(syncs)).await;
        Ok(())
    }

    /// Records that a hold has accounted for the copies on these volumes.
    #[runtime::boxed]
    pub(crate) async fn hold_copies(&self, volumes: Vec<VolumeId>) -> Result<()> {
        let change = |record: &mut Appointments| record.held.extend(&volumes);
        Ok(<dyn control::State>::update(self, Appointments::NAME, By::NODE, change).await?)
    }

    /// Repeats [`Self::sync_copies`] until it succeeds, which takes at most until a copy that is behind has been retired.
    pub(crate) async fn wait_for_copies(&self) {
        while let Err(error) = self.sync_copies().await {
            tracing::debug!(%error, "a deletion is waiting");
            self.clock.sleep(RETRY_DELAY).await;
        }
    }
}
