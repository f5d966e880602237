//! Capacity accounting and detection of nearly full volumes.

use std::collections::BTreeSet;

use futures::future::join_all;
use types::BlockId;

use super::{STATUS_TIMEOUT, Volumes};
use crate::Usage;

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
}

/// The threshold exceeds what can be written between two checks.
fn is_nearly_full(usage: &Usage) -> bool {
    usage.available_bytes() < (usage.capacity_bytes / 20).clamp(64 << 20, 4 << 30)
}
