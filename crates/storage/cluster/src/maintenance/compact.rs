//! Compacts sparsely used segments. One task runs per volume.
//!
//! Compaction proceeds in steps of a few MiB at the configured rate. It is not urgent, because hole punching has
//! already returned most of the space. The block store finishes an interrupted step when it next opens.

use std::sync::Arc;
use std::time::Duration;

use blockstore::volumes::Volumes;
use control::Task;
use runtime::Clock;
use types::VolumeId;

use crate::pacing::{CurrentPace, transfer_time};
use crate::{ClusterError, Result};

/// Approximate bytes copied per step.
const STEP_BYTES: u64 = 4 << 20;
/// The minimum delay between steps; even a step that copies nothing reads thousands of headers.
const STEP_PAUSE: Duration = Duration::from_millis(20);
const PASS_INTERVAL: Duration = Duration::from_secs(10);

/// The task that compacts one volume.
pub struct Compactor {
    /// The node's volumes.
    pub volumes: Arc<Volumes>,
    /// The volume to compact.
    pub volume: VolumeId,
    /// The rate limit.
    pub pace: CurrentPace,
}

impl Task for Compactor {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration> {
        let mut point = None;
        let mut removed = 0;
        loop {
            let step = self.volumes.compact(self.volume, point, STEP_BYTES).await?;
            removed += step.segments_removed;
            let Some(next) = step.next else { break };
            point = Some(next);
            let rate = self.pace.borrow().compaction_rate;
            clock.sleep(transfer_time(step.copied_bytes, rate).max(STEP_PAUSE)).await;
        }
        if removed > 0 {
            tracing::info!(volume = %self.volume, removed, "compacted segments");
        }
        Ok(PASS_INTERVAL)
    }

    fn on_error(&self, error: &ClusterError) -> Duration {
        tracing::info!(volume = %self.volume, %error, "compaction failed");
        PASS_INTERVAL
    }
}
