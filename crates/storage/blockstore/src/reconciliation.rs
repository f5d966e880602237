//! Reconciliation state (check a volume for missing replicas after any possible loss; see
//! docs/protocols/storage-data.md#reconciliation).
//!
//! When an index or part of a segment is lost, the volume cannot name the missing blocks, and the cluster would keep
//! counting them as replicas. The node must then compare the volume with the replicated state. A marker in the index
//! records that this was done. A rebuilt index has no marker, and losing a segment clears it. A loss during
//! reconciliation invalidates that run. Opening the volume again requires a routine run, which does not make it suspect.

use crate::Result;
use crate::index::{ReconcileEvent, Reconciled};
use crate::store::BlockStore;
use crate::writer::Writer;

impl BlockStore {
    /// Returns whether the volume has been reconciled since the last possible loss.
    pub async fn is_reconciled(&self) -> Result<bool> {
        self.read(|reader| Ok(reader.index.reconciled()? == Reconciled::Yes)).await
    }

    /// Returns the Unix time of the last completed reconciliation in seconds, if known.
    pub async fn reconciled_seconds(&self) -> Result<Option<i64>> {
        self.read(|reader| reader.index.reconciled_seconds()).await
    }

    /// Checks for segment files deleted or truncated while the volume was open. Quarantines their blocks and requires
    /// reconciliation. Puts wait meanwhile.
    ///
    /// # Errors
    /// The segments cannot be listed, the index failed, or the volume is closed.
    pub async fn detect_lost_segments(&self) -> Result<()> {
        self.write(Writer::detect_lost_segments).await
    }

    /// Durably records `event`.
    ///
    /// # Errors
    /// The index cannot be updated, or the volume is closed.
    pub async fn record_reconciliation(&self, event: ReconcileEvent) -> Result<()> {
        self.write(move |writer| writer.index.record_reconciliation(event)).await
    }
}
