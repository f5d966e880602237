//! Capacity accounting and detection of nearly full volumes.

use std::collections::BTreeSet;

use futures::future::join_all;
use types::{BlockId, VolumeId, WritePriority};

use super::{Requester, Result, STATUS_TIMEOUT, Volumes, WRITE_TIMEOUT};
use crate::{NewBlock, Usage};

/// The storage capacity of a node, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Capacity {
    /// Total capacity.
    pub capacity_bytes: u64,
    /// Space available for new blocks.
    pub free_bytes: u64,
    /// Stored size of all live blocks.
    pub block_bytes: u64,
}

impl Capacity {
    pub(super) fn add(&mut self, usage: &Usage) {
        self.capacity_bytes = self.capacity_bytes.saturating_add(usage.capacity_bytes);
        self.free_bytes = self.free_bytes.saturating_add(usage.available_bytes());
        self.block_bytes = self.block_bytes.saturating_add(usage.live_bytes);
    }
}

impl Volumes {
    /// Like [`Volumes::put`], but leaves the reserve of `priority` free. The volume's writer checks that, so concurrent puts
    /// cannot overfill it. Keeps to the share of the disk's time that `requester` has.
    pub async fn put_for(
        &self,
        volume: VolumeId,
        blocks: Vec<NewBlock>,
        priority: WritePriority,
        requester: Requester,
    ) -> Result<()> {
        let found = &self.volume(volume)?;
        let bytes = blocks.iter().map(|block| block.stored.len() as u64).sum();
        let request = found.load.admit_write(&self.opener.clock, requester, bytes).await;
        self.with_timeout(WRITE_TIMEOUT, found, found.store()?.put_with(blocks, priority)).await?;
        request.served();
        Ok(())
    }

    /// Fails if a put of `bytes` would not fit now. Reserves nothing.
    pub async fn check_room(&self, volume: VolumeId, bytes: u64, priority: WritePriority) -> Result<()> {
        let found = &self.volume(volume)?;
        self.with_read_timeout(found, found.store()?.write(move |writer| writer.check_space(bytes, priority))).await
    }

    /// Returns those of `ids` that are on nearly full volumes, or `None` if no volume is nearly full.
    pub async fn on_full_volumes(&self, ids: &[BlockId]) -> Option<BTreeSet<BlockId>> {
        let volumes = self.all();
        let usages = join_all(volumes.iter().map(|volume| self.usage_of(volume, STATUS_TIMEOUT))).await;
        let mut found: Option<BTreeSet<BlockId>> = None;
        for (volume, usage) in volumes.iter().zip(usages) {
            if usage.is_ok_and(|usage| is_nearly_full(&usage)) {
                // On error, the caller's next pass retries.
                let present = self.remaining_on(volume, ids).await.unwrap_or_default();
                found.get_or_insert_default().extend(present);
            }
        }
        found
    }

    /// Returns those of `ids` that no volume has; none if a volume cannot be read.
    pub async fn absent(&self, ids: &[BlockId]) -> BTreeSet<BlockId> {
        let mut absent: BTreeSet<BlockId> = ids.iter().copied().collect();
        for volume in &self.all() {
            let Ok(present) = self.remaining_on(volume, ids).await else { return BTreeSet::new() };
            for id in present {
                absent.remove(&id);
            }
        }
        absent
    }
}

/// The threshold exceeds what can be written between two checks, and the reserve at which background work stops.
fn is_nearly_full(usage: &Usage) -> bool {
    let reserve = WritePriority::Background.reserve_bytes(usage.capacity_bytes);
    usage.available_bytes() < (reserve + reserve / 4).max(64 << 20)
}
