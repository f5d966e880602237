//! Support for reconciling a volume's contents with the replicas that the cluster expects on it.

use types::{BlockId, VolumeId};

use super::{Result, Volumes, WRITE_TIMEOUT};
use crate::ReconcileEvent;

impl Volumes {
    /// Returns whether the volume has been reconciled since it last may have lost data.
    pub async fn is_reconciled(&self, volume: VolumeId) -> Result<bool> {
        let found = &self.volume(volume)?;
        self.with_read_timeout(found, found.store()?.is_reconciled()).await
    }

    /// Returns the Unix time, in seconds, at which the last reconciliation ended.
    pub async fn reconciled_seconds(&self, volume: VolumeId) -> Result<Option<i64>> {
        let found = &self.volume(volume)?;
        self.with_read_timeout(found, found.store()?.reconciled_seconds()).await
    }

    /// Detects missing segment files and drops their blocks from the index. Has no timeout.
    pub async fn detect_lost_segments(&self, volume: VolumeId) -> Result<()> {
        Ok(self.volume(volume)?.store()?.detect_lost_segments().await?)
    }

    /// Durably records an event that changes whether the volume is reconciled.
    pub async fn record_reconciliation(&self, volume: VolumeId, event: ReconcileEvent) -> Result<()> {
        let found = &self.volume(volume)?;
        self.with_timeout(WRITE_TIMEOUT, found, found.store()?.record_reconciliation(event)).await
    }

    /// Returns those of `blocks` that have no intact replica on the volume.
    pub async fn absent_from(&self, volume: VolumeId, blocks: Vec<BlockId>) -> Result<Vec<BlockId>> {
        let found = &self.volume(volume)?;
        self.with_read_timeout(found, found.store()?.missing(blocks)).await
    }
}
