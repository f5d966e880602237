//! Transitions of the [`Reconciled`] marker.

use super::{Index, Reconciled, keys, row};
use crate::Result;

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
    pub(crate) fn record_reconciliation(&self, event: ReconcileEvent) -> Result<()> {
        match (event, self.reconciled()?) {
            (ReconcileEvent::Started, Reconciled::No | Reconciled::Yes)
            | (ReconcileEvent::LossFound, Reconciled::Routine) => self.set_reconciled(Reconciled::Running)?,
            (ReconcileEvent::Started | ReconcileEvent::LossFound, _) | (_, Reconciled::No) => return Ok(()),
            (ReconcileEvent::Required, _) => self.set_reconciled(Reconciled::No)?,
            (ReconcileEvent::Completed(seconds), _) => {
                self.set(keys::RECONCILED_AT, Some(row::timestamp_to_bytes(seconds)))?;
                self.set_reconciled(Reconciled::Yes)?;
            }
        }
        // These events are rare, and repeating a reconciliation can take hours.
        self.flush()
    }

    /// Sets whether the volume has been closed while it was reconciled, and returns the former value. Needs a flush.
    pub(crate) fn swap_closed(&self, is_closed: bool) -> Result<bool> {
        let was_closed = self.get(keys::CLOSED)?.is_some();
        if was_closed != (is_closed && self.reconciled()? == Reconciled::Yes) {
            self.set(keys::CLOSED, (!was_closed).then(Vec::new))?;
        }
        Ok(was_closed)
    }

    pub(crate) fn set_reconciled(&self, reconciled: Reconciled) -> Result<()> {
        self.set(keys::RECONCILED, reconciled.to_bytes())
    }
}
