//! One whole pass over a volume, at an administrator's request (docs/protocols/storage-data.md#block-integrity).
//!
//! It reads the blocks that the volume has, and then looks for those that it should have. It reports both kinds of loss
//! before it returns, so that the replicated state is exact afterwards. It keeps no position, and can be dropped at any
//! point.

use std::sync::Arc;
use std::time::Duration;

use blockstore::ScrubProgress;
use blockstore::volumes::Volumes;
use namespace::View;
use parking_lot::Mutex;
use types::{BlockId, ErrorKind, VolumeId};
use wire::{ErrorCode, Failure, v1};

use super::scrub::STEP_BLOCKS;
use crate::pacing::{CurrentPace, transfer_time};
use crate::repair::{Activity, LossReporter};
use crate::{ClusterError, ReplicatedState, Result};

/// A disk that takes longer for one step counts as hung.
const STEP_TIMEOUT: Duration = Duration::from_secs(300);
/// Blocks per lookup; one operation can report all of them.
const PAGE: usize = 1000;

/// Scrubs the volumes of this node on request.
pub struct RequestedScrub {
    /// Lists the replicas that a volume should have.
    pub state: ReplicatedState,
    /// The volumes.
    pub volumes: Arc<Volumes>,
    /// Queues the repairs.
    pub losses: LossReporter,
    /// Records when each volume was scrubbed.
    pub activity: Activity,
    /// The rate limit, and the period after which the next scrub is overdue.
    pub pace: CurrentPace,
}

impl RequestedScrub {
    /// Checks a volume, and adds what it finds to `totals` as it goes.
    ///
    /// # Errors
    /// The volume has failed or hangs, or there is no leader.
    pub async fn run(&self, volume: VolumeId, totals: &Mutex<v1::NodeScrub>) -> Result<()> {
        // An open descriptor would still read a segment whose file has been deleted.
        let detection = self.volumes.detect_lost_segments(volume);
        self.state.clock.timeout(STEP_TIMEOUT, detection).await.map_err(|_| hung())??;
        Box::pin(self.read_blocks(volume, totals)).await?;
        Box::pin(self.find_missing(volume, totals)).await?;
        self.record_completion(volume).await
    }

    async fn read_blocks(&self, volume: VolumeId, totals: &Mutex<v1::NodeScrub>) -> Result<()> {
        let clock = &self.state.clock;
        let mut after = None;
        loop {
            let started = clock.now();
            let step = self.volumes.scrub(volume, after, STEP_BLOCKS);
            let scrubbed = clock.timeout(STEP_TIMEOUT, step).await.map_err(|_| hung())??;
            let bad: Vec<BlockId> = scrubbed.bad.iter().map(|block| block.id).collect();
            let damaged = self.report_damage(volume, &bad).await?;
            {
                let mut totals = totals.lock();
                totals.blocks += scrubbed.blocks;
                totals.bytes += scrubbed.bytes;
                totals.damaged += damaged;
            }
            after = scrubbed.next;
            if after.is_none() {
                return Ok(());
            }
            let rate = self.pace.borrow().scrub_rate;
            clock.sleep_until(started + transfer_time(scrubbed.bytes, rate)).await;
        }
    }

    /// Queues the repair of bad blocks, and returns how many of them the volume must have. The others await deletion.
    async fn report_damage(&self, volume: VolumeId, bad: &[BlockId]) -> Result<u64> {
        let node = self.state.node;
        let mut damaged = 0;
        for page in bad.chunks(PAGE) {
            let blocks = page.to_vec();
            let read = move |view: View| {
                let unassigned = view.unassigned_blocks(volume, &blocks)?.len();
                Ok::<_, ClusterError>((blocks.len() - unassigned, view.expected_replicas(node, volume, &blocks)?))
            };
            let (assigned, unreported) = self.state.read(read).await?;
            self.losses.report(volume, unreported).await?;
            damaged += assigned as u64;
        }
        Ok(damaged)
    }

    async fn find_missing(&self, volume: VolumeId, totals: &Mutex<v1::NodeScrub>) -> Result<()> {
        let node = self.state.node;
        // The damage that was just reported must not be counted again.
        self.state.latest().await?;
        let mut after = None;
        loop {
            let read = move |view: View| view.next_expected_replicas(node, volume, after, PAGE);
            let (expected, next) = self.state.read_local(read).await?;
            let absent = self.volumes.absent_from(volume, expected).await?;
            totals.lock().missing += absent.len() as u64;
            self.losses.report(volume, absent).await?;
            after = next;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    async fn record_completion(&self, volume: VolumeId) -> Result<()> {
        let now = self.state.clock.wall().seconds;
        let saved = self.volumes.scrub_progress(volume).await?;
        let mut progress = saved.unwrap_or(ScrubProgress { started_seconds: now, ..ScrubProgress::default() });
        progress.completed_seconds = Some(now);
        self.activity.record_scrub(volume, self.pace.borrow().scrub_state(&progress));
        // A volume that is full or read-only has been checked all the same.
        if let Err(error) = self.volumes.save_scrub_progress(volume, progress).await {
            tracing::info!(%volume, %error, "cannot save the time of the scrub");
        }
        Ok(())
    }
}

fn hung() -> Failure {
    Failure::new(ErrorKind::Unavailable, ErrorCode::NoAnswer, "the disk does not respond")
}
