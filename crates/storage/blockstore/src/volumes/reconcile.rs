//! Support for reconciling a volume's contents with the replicas that the cluster expects on it.

use types::{BlockId, VolumeId};

use super::{Result, Volumes, WRITE_TIMEOUT};
use crate::ReconcileEvent;
use crate::read::Reader;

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

    /// Returns those of `blocks` that are absent, quarantined or suspect on the volume, in the given order.
    pub async fn absent_from(&self, volume: VolumeId, blocks: Vec<BlockId>) -> Result<Vec<BlockId>> {
        let found = &self.volume(volume)?;
        let find = |reader: &Reader, id| reader.is_available(id).map(|is_there| (!is_there).then_some(id)).transpose();
        let search = move |reader: &Reader| blocks.into_iter().filter_map(|id| find(reader, id)).collect();
        self.with_read_timeout(found, found.store()?.read(search)).await
    }
}
