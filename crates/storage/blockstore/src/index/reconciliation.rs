//! Transitions of the [`Reconciled`] marker.

use super::{Index, Reconciled};
use crate::BlockStoreError;

#[derive(Clone, Copy, Debug)]
pub(crate) enum ReconcileEvent {
    /// Blocks may have been lost.
    Required,
    Started,
    /// The running reconciliation has found that a replica is missing.
    LossFound,
    /// Completed at this Unix time.
    Completed {
        seconds: i64,
    },
}

impl Index {
    /// Durably records `event`. Completion is ignored if blocks may have been lost since the run started.
    pub(crate) fn record_reconciliation(&self, event: ReconcileEvent) -> Result<(), BlockStoreError> {
        let mut changes = self.changes();
        match (event, self.reconciled()?) {
            (ReconcileEvent::Started, Reconciled::No | Reconciled::Yes)
            | (ReconcileEvent::LossFound, Reconciled::Routine) => {
                changes.reconcile(Reconciled::Running);
            }
            (ReconcileEvent::Started | ReconcileEvent::LossFound, _) | (_, Reconciled::No) => return Ok(()),
            (ReconcileEvent::Required, _) => changes.reconcile(Reconciled::No),
            (ReconcileEvent::Completed { seconds }, _) => {
                changes.reconcile(Reconciled::Yes);
                changes.set_reconciled_seconds(seconds);
            }
        }
        changes.commit()?;
        // These events are rare, and repeating a reconciliation can take hours.
        self.flush()
    }

    /// Marks a new volume as reconciled: it cannot be missing anything.
    pub(crate) fn mark_new_volume_reconciled(&self) -> Result<(), BlockStoreError> {
        let mut changes = self.changes();
        changes.reconcile(Reconciled::Yes);
        changes.commit()?;
        self.flush()
    }
}
