//! Counts the bytes that each hold keeps on this node, for `holdfast cluster holds`.

use std::sync::Arc;
use std::time::Duration;

use blockstore::volumes::Volumes;
use control::hold::{Cause, Hold};
use control::{By, Task};
use namespace::View;
use runtime::Clock;
use types::{Condition, RecordUpdate, Stored, VolumeId};

use crate::{ClusterError, ReplicatedState, Result};

const INTERVAL_MIN: Duration = Duration::from_secs(5);
/// The pause after a count is this many times as long as the count.
const IDLE_FACTOR: u32 = 20;
const PAGE: usize = 1000;
/// Limits a count to 10,000 blocks per second.
const PAGE_PAUSE: Duration = Duration::from_millis(100);

/// The task that keeps this node's entries of [`Hold::kept_bytes`] up to date.
pub struct HoldMeter {
    /// The state that has the holds.
    pub state: ReplicatedState,
    /// This node's volumes.
    pub volumes: Arc<Volumes>,
}

impl Task for HoldMeter {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration> {
        let started = clock.now();
        for Stored { value: hold, .. } in self.state.read_local(|view| view.records::<Hold>()).await? {
            let bytes = self.count(&hold, clock).await?;
            if hold.kept_bytes.get(&self.state.node.0) != Some(&bytes) {
                self.publish(hold.cause, bytes).await?;
            }
        }
        Ok(INTERVAL_MIN.max((clock.now() - started) * IDLE_FACTOR))
    }
}

impl HoldMeter {
    async fn count(&self, hold: &Hold, clock: &Clock) -> Result<u64> {
        if hold.cause == Cause::VolumesReused {
            return Ok(self.volumes.previous_bytes().await);
        }
        let mut bytes = 0;
        for volume in self.volumes.ids() {
            match self.count_on(volume, hold, clock).await {
                // A failing disk has alerts of its own.
                Err(ClusterError::Volume(error)) => tracing::debug!(%volume, %error, "failed to count held blocks"),
                counted => bytes += counted?,
            }
        }
        Ok(bytes)
    }

    /// Returns the bytes of the blocks that the hold covers, and that the metadata does not assign to the volume.
    async fn count_on(&self, volume: VolumeId, hold: &Hold, clock: &Clock) -> Result<u64> {
        let mut bytes = 0;
        let mut after = None;
        loop {
            let mut page = self.volumes.list(volume, after, PAGE).await?;
            // Blocks are listed by session, so no later page has a covered block unless this one is full of them.
            page.retain(|block| hold.covers(*block));
            after = page.get(PAGE - 1).copied();
            let kept = self.state.read_local(move |view| view.unassigned_blocks(volume, &page)).await?;
            bytes += self.volumes.stored_bytes(volume, kept).await?;
            if after.is_none() {
                return Ok(bytes);
            }
            clock.sleep(PAGE_PAUSE).await;
        }
    }

    async fn publish(&self, cause: Cause, bytes: u64) -> Result<()> {
        let read = move |view: &View| view.record::<Hold>(cause.id());
        let plan = |stored: Option<Stored<Hold>>| {
            let mut update = RecordUpdate::default();
            if let Some(Stored { value: mut hold, modified, .. }) = stored {
                hold.kept_bytes.insert(self.state.node.0, bytes);
                update = update.put(cause.id(), &hold, Condition::Unchanged(modified));
            }
            Ok((update, ()))
        };
        <dyn control::State>::transact(&self.state, By::NODE, read, plan).await
    }
}
