//! Transitions of the [`Reconciled`] marker.

use super::{Index, Reconciled};
use crate::BlockStoreError;

#[derive(Clone, Copy, Debug)]
pub(crate) enum ReconcileEvent {
    /// Blocks may have been lost.
    Required,
    Started,
    /// Completed at this Unix time.
    Completed {
        seconds: i64,
    },
}

impl Index {
    /// Durably records `event`. Completion is ignored if blocks may have been lost since the run started.
    pub(crate) fn record_reconciliation(&self, event: ReconcileEvent) -> Result<(), BlockStoreError> {
        let mut changes = self.changes();
        match event {
            ReconcileEvent::Started => changes.reconcile(Reconciled::Running),
            _ if self.reconciled()? == Reconciled::No => return Ok(()),
            ReconcileEvent::Required => changes.reconcile(Reconciled::No),
            ReconcileEvent::Completed { seconds } => {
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
