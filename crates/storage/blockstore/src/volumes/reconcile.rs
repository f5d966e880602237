//! Support for reconciling a volume's contents with the replicas that the cluster expects on it.

use types::{BlockId, VolumeId};

use super::{VolumeError, Volumes, WRITE_TIMEOUT};

impl Volumes {
    /// Returns whether the volume has been reconciled since it last may have lost data.
    pub async fn is_reconciled(&self, volume: VolumeId) -> Result<bool, VolumeError> {
        let found = &self.volume(volume)?;
        self.with_read_timeout(found, found.store()?.is_reconciled()).await
    }

    /// Returns the Unix time, in seconds, at which the last reconciliation ended.
    pub async fn reconciled_seconds(&self, volume: VolumeId) -> Result<Option<i64>, VolumeError> {
        let found = &self.volume(volume)?;
        self.with_read_timeout(found, found.store()?.reconciled_seconds()).await
    }

    /// Detects missing segment files and drops their blocks from the index. Has no timeout.
    pub async fn detect_lost_segments(&self, volume: VolumeId) -> Result<(), VolumeError> {
        Ok(self.volume(volume)?.store()?.detect_lost_segments().await?)
    }

    /// Durably marks the volume as possibly having unreported losses.
    pub async fn require_reconciliation(&self, volume: VolumeId) -> Result<(), VolumeError> {
        let found = &self.volume(volume)?;
        self.with_timeout(WRITE_TIMEOUT, found, found.store()?.require_reconciliation()).await
    }

    /// Records the start of a reconciliation.
    pub async fn begin_reconciliation(&self, volume: VolumeId) -> Result<(), VolumeError> {
        let found = &self.volume(volume)?;
        self.with_timeout(WRITE_TIMEOUT, found, found.store()?.begin_reconciliation()).await
    }

    /// Records that the running reconciliation has found a missing replica.
    pub async fn record_loss_found(&self, volume: VolumeId) -> Result<(), VolumeError> {
        let found = &self.volume(volume)?;
        self.with_timeout(WRITE_TIMEOUT, found, found.store()?.record_loss_found()).await
    }

    /// Records the end of a reconciliation at Unix time `now_seconds`, unless data was lost since it started.
    pub async fn end_reconciliation(&self, volume: VolumeId, now_seconds: i64) -> Result<(), VolumeError> {
        let found = &self.volume(volume)?;
        self.with_timeout(WRITE_TIMEOUT, found, found.store()?.end_reconciliation(now_seconds)).await
    }

    /// Returns those of `blocks` that have no intact replica on the volume.
    pub async fn absent_from(&self, volume: VolumeId, blocks: Vec<BlockId>) -> Result<Vec<BlockId>, VolumeError> {
        let found = &self.volume(volume)?;
        self.with_read_timeout(found, found.store()?.missing(blocks)).await
    }
}
