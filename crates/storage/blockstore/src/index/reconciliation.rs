//! Transitions of the [`Reconciled`] marker.

use super::{Index, Reconciled, keys};
use crate::BlockStoreError;

/// What changes whether a volume is reconciled.
#[derive(Clone, Copy, Debug)]
pub enum ReconcileEvent {
    /// Blocks may have been lost. This invalidates any run in progress.
    Required,
    /// A run has started.
    Started,
    /// The run has found a missing replica. After a routine start, the volume is then suspect until the run ends.
    LossFound,
    /// The run has completed at this Unix time, in seconds. This is ignored if the run has been invalidated.
    Completed(i64),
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
            (ReconcileEvent::Completed(seconds), _) => {
                changes.reconcile(Reconciled::Yes);
                changes.set_reconciled_seconds(seconds);
            }
        }
        changes.commit()?;
        // These events are rare, and repeating a reconciliation can take hours.
        self.flush()
    }

    /// Sets whether the volume has been closed while it was reconciled, and returns the former value. Needs a flush.
    pub(crate) fn swap_closed(&self, is_closed: bool) -> Result<bool, BlockStoreError> {
        let was_closed = self.get(keys::CLOSED)?.is_some();
        let mut batch = rocksdb::WriteBatch::default();
        if is_closed && self.reconciled()? == Reconciled::Yes {
            batch.put(keys::CLOSED, []);
        } else if was_closed {
            batch.delete(keys::CLOSED);
        }
        self.write(batch).map(|()| was_closed)
    }

    /// Marks a new volume as reconciled: it cannot be missing anything.
    pub(crate) fn mark_new_volume_reconciled(&self) -> Result<(), BlockStoreError> {
        let mut changes = self.changes();
        changes.reconcile(Reconciled::Yes);
        changes.commit()?;
        self.flush()
    }
}
