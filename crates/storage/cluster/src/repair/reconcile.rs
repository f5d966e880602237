//! Queues repair for expected replicas that are absent from a volume. One task runs per volume.
//!
//! A volume that lost its index or part of a segment, or is an older copy of itself, cannot name the blocks it lost. It
//! durably marks itself as unreconciled instead, also whenever it is opened. This task then checks every block of the
//! placement groups on the volume and reports the absent ones for [repair](super::repairer). Until it finishes,
//! garbage collection on other nodes does not rely on the volume's replicas. The cluster is degraded meanwhile only if
//! there is evidence of a loss. A large volume that is as a shutdown left it needs no such check.
//!
//! Reconciliation also runs routinely, because a disk can lose files silently and a block can be lost between its write and
//! its publication. Segment files are checked daily, and the blocks of a large volume less often. The volume stores the time of
//! the last pass. After a crash the pass starts over.

use std::sync::Arc;
use std::time::Duration;

use blockstore::ReconcileEvent;
use blockstore::volumes::Volumes;
use control::Task;
use namespace::{ReplicaCursor, View};
use runtime::Clock;
use tokio::time::Instant;
use types::{ClusterId, VolumeId};

use super::losses::{LossReporter, Report};
use crate::gc::RevertGuard;
use crate::{ClusterError, ReplicatedState, Result};

/// How often to check whether a pass is due.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
const SECONDS_PER_DAY: i64 = 86_400;
/// Routine passes are spaced so that they check this many blocks a day on average, but by at most [`PERIOD_DAYS_MAX`].
const BLOCKS_PER_DAY: u64 = 500_000;
const PERIOD_DAYS_MAX: i64 = 30;
/// A pass that follows a loss is repeated after this time, for the lost blocks that had been written but not yet published.
const REPEAT_DELAY: Duration = Duration::from_secs(30);
/// Blocks per page; one operation can report all of them.
const PAGE: usize = 1000;
/// Limits a pass to 10,000 blocks per second.
const PAGE_PAUSE: Duration = Duration::from_millis(100);

/// The task that reconciles one volume.
pub struct Reconciler {
    state: ReplicatedState,
    volumes: Arc<Volumes>,
    losses: LossReporter,
    guard: RevertGuard,
    volume: VolumeId,
    cluster: ClusterId,
    pass: Option<Pass>,
    /// Whether the volume has been marked as suspect because the node was rolled back.
    has_recorded_rollback: bool,
    /// When the last pass is to be repeated; see [`REPEAT_DELAY`].
    repeat_at: Option<Instant>,
    /// The Unix time at which the segment files were last checked without a pass.
    checked_seconds: Option<i64>,
}

/// The progress of a running pass.
#[derive(Clone, Copy, Default)]
struct Pass {
    after: Option<ReplicaCursor>,
    absent: usize,
}

impl Reconciler {
    /// Creates the task for `volume`, which belongs to `cluster`.
    pub fn new(losses: LossReporter, guard: RevertGuard, volume: VolumeId, cluster: ClusterId) -> Self {
        Self {
            state: losses.state.clone(),
            volumes: Arc::clone(&losses.volumes),
            losses,
            guard,
            volume,
            cluster,
            pass: None,
            has_recorded_rollback: false,
            repeat_at: None,
            checked_seconds: None,
        }
    }

    /// Returns whether a routine pass is due. On the days between two passes, checks the segment files instead.
    async fn check_daily(&mut self, now_seconds: i64) -> Result<bool> {
        let node = self.state.node;
        let volume = self.volume;
        let last = self.volumes.reconciled_seconds(volume).await?;
        if !is_due(last, now_seconds, 0) || !is_due(self.checked_seconds, now_seconds, 0) {
            return Ok(false);
        }
        let expected = self.state.read_local(move |view| view.expected_replica_count(node, volume)).await?;
        if is_due(last, now_seconds, expected) {
            return Ok(true);
        }
        // A loss marks the volume as unreconciled.
        self.volumes.detect_lost_segments(volume).await?;
        self.checked_seconds = Some(now_seconds);
        Ok(false)
    }

    /// Returns whether a volume that has just been opened is as a shutdown left it, and too large to check anyway.
    async fn is_unchanged(&self) -> Result<bool> {
        let node = self.state.node;
        let volume = self.volume;
        let expected = self.state.read_local(move |view| view.expected_replica_count(node, volume)).await?;
        let Ok(usage) = self.volumes.usage(volume).await else { return Ok(false) };
        let is_complete = !usage.is_suspect && (PAGE as u64..=usage.blocks).contains(&expected);
        Ok(usage.was_closed && self.guard.take_current(volume).await? && is_complete)
    }

    async fn start_pass_if_due(&mut self, now_seconds: i64) -> Result<Option<Pass>> {
        let volume = self.volume;
        let is_repeat_due = self.repeat_at.is_some_and(|time| time <= self.state.clock.now());
        if !is_repeat_due && self.volumes.is_reconciled(volume).await? && !self.check_daily(now_seconds).await? {
            return Ok(None);
        }
        let volumes = &self.volumes;
        // A disk that cannot be written must still be checked.
        if let Err(error) = volumes.set_owner(volume, self.cluster).await {
            tracing::warn!(%volume, %error, "failed to record the volume's cluster");
        }
        // Catch up on blocks published while this node was offline.
        self.state.latest().await?;
        // The pass consults the index, which does not know about deleted segment files.
        volumes.detect_lost_segments(volume).await?;
        if !volumes.is_reconciled(volume).await? {
            if let Some(last) = volumes.reconciled_seconds(volume).await?
                && self.is_unchanged().await?
            {
                volumes.record_reconciliation(volume, ReconcileEvent::Completed(last)).await?;
                return Ok(None);
            }
            volumes.record_reconciliation(volume, ReconcileEvent::Started).await?;
        }
        Ok(Some(Pass::default()))
    }
}

impl Task for Reconciler {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration> {
        if !self.has_recorded_rollback && self.state.consensus.rollback().is_some() {
            self.volumes.record_reconciliation(self.volume, ReconcileEvent::Required).await?;
            self.has_recorded_rollback = true;
            self.pass = None;
        }
        let pass = match self.pass {
            None => self.start_pass_if_due(clock.wall().seconds).await?,
            running => running,
        };
        let Some(pass) = pass else { return Ok(POLL_INTERVAL) };
        let node = self.state.node;
        let volume = self.volume;
        let read = move |view: View| view.next_expected_replicas(node, volume, pass.after, PAGE);
        let (expected, next) = self.state.read_local(read).await?;
        let blocks = self.volumes.absent_from(volume, expected).await?;
        if pass.absent == 0 && !blocks.is_empty() {
            self.volumes.record_reconciliation(volume, ReconcileEvent::LossFound).await?;
        }
        let absent = pass.absent + blocks.len();
        if self.losses.report(volume, blocks).await? == Report::Deferred {
            self.pass = Some(pass);
            return Ok(POLL_INTERVAL);
        }
        if next.is_some() {
            self.pass = Some(Pass { after: next, absent });
            return Ok(PAGE_PAUSE);
        }
        let follows_loss = (absent > 0 || self.has_recorded_rollback) && !self.volumes.is_reconciled(volume).await?;
        self.repeat_at = follows_loss.then(|| clock.now() + REPEAT_DELAY);
        self.volumes.record_reconciliation(volume, ReconcileEvent::Completed(clock.wall().seconds)).await?;
        if absent > 0 {
            tracing::error!(%volume, absent, "queued absent replicas for repair");
        }
        self.pass = None;
        Ok(POLL_INTERVAL)
    }

    fn on_error(&self, error: &ClusterError) -> Duration {
        tracing::debug!(volume = %self.volume, %error, "reconciliation failed");
        POLL_INTERVAL
    }
}

/// Returns whether a check of so many blocks is due. A last one in the future means that the clock was set back, and makes it due.
fn is_due(last_seconds: Option<i64>, now_seconds: i64, blocks: u64) -> bool {
    let days = i64::try_from(blocks.div_ceil(BLOCKS_PER_DAY)).unwrap_or(i64::MAX).clamp(1, PERIOD_DAYS_MAX);
    last_seconds.is_none_or(|last| !(last..last.saturating_add(days * SECONDS_PER_DAY)).contains(&now_seconds))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn period_grows_with_the_blocks() {
        let last = 1_700_000_000;
        for (blocks, days) in [(0, 1), (3 * BLOCKS_PER_DAY, 3), (u64::MAX, PERIOD_DAYS_MAX)] {
            let next = last + days * SECONDS_PER_DAY;
            let due = [last - 1, last, next - 1, next].map(|now| is_due(Some(last), now, blocks));
            assert_eq!(due, [true, false, false, true]);
            assert!(is_due(None, last, blocks));
        }
    }
}
