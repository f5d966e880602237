//! Reports lost replicas to the replicated state, which queues them for [repair](super::repairer).
//!
//! Each reported replica occupies rows in the state until it is repaired, and a disk can lose millions at once, so
//! reports are throttled to the pace of repair. The first reports always pass, however long the node's repair queue is,
//! because they may concern the most endangered blocks.
//!
//! While reports are deferred the volume stays marked as unreconciled, so that garbage collection on other nodes does
//! not rely on its replicas.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use blockstore::ReconcileEvent;
use blockstore::volumes::Volumes;
use types::{BlockId, Operation, ReplicaOperation, VolumeId};

use crate::{ReplicatedState, Result};

/// The repair queue length above which no more work is queued for a node: enough to keep repair busy without bloating
/// the state.
pub(crate) const MISSING_MAX: u64 = 100_000;

/// The result of [`LossReporter::report`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Report {
    /// The losses were recorded, or there were none.
    Done,
    /// The caller must report them again later.
    Deferred,
}

/// Reports the lost replicas of this node. Clones share the throttle.
#[derive(Clone)]
pub struct LossReporter {
    pub(super) state: ReplicatedState,
    pub(super) volumes: Arc<Volumes>,
    pub(super) throttle: Arc<Throttle>,
}

impl LossReporter {
    /// Creates a reporter.
    pub fn new(state: ReplicatedState, volumes: Arc<Volumes>) -> Self {
        Self { state, volumes, throttle: Arc::default() }
    }

    /// Reports that the replicas of `blocks` on a volume are lost, unless throttled.
    pub(crate) async fn report(&self, volume: VolumeId, blocks: Vec<BlockId>) -> Result<Report> {
        if blocks.is_empty() {
            return Ok(Report::Done);
        }
        let node = self.state.node;
        let missing = self.state.read_local(move |view| view.missing_replicas(node)).await?;
        if !self.throttle.admits(missing) {
            self.volumes.record_reconciliation(volume, ReconcileEvent::Required).await?;
            return Ok(Report::Deferred);
        }
        self.throttle.add_reported(blocks.len() as u64);
        self.state.propose(Operation::Replicas(ReplicaOperation::Lost { node, blocks })).await?;
        Ok(Report::Done)
    }
}

/// Replicas reported since the repair queue was last short, minus those repaired since.
#[derive(Debug, Default)]
pub(super) struct Throttle(AtomicU64);

impl Throttle {
    /// Returns whether a node with `missing` queued repairs may report more.
    fn admits(&self, missing: u64) -> bool {
        if missing < MISSING_MAX {
            self.0.store(0, Ordering::Relaxed);
        }
        self.0.load(Ordering::Relaxed) < MISSING_MAX
    }

    fn add_reported(&self, replicas: u64) {
        self.0.fetch_add(replicas, Ordering::Relaxed);
    }

    /// Credits repaired replicas. Without this, a node whose queue is stuck on offline peers could never report new
    /// losses.
    pub fn add_repaired(&self, replicas: u64) {
        let subtract = |reported: u64| Some(reported.saturating_sub(replicas));
        let _before = self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, subtract);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mass_loss_is_throttled_until_queue_shrinks() {
        let throttle = Throttle::default();
        assert!(throttle.admits(10 * MISSING_MAX), "the first reports always pass");
        throttle.add_reported(MISSING_MAX - 1);
        assert!(throttle.admits(10 * MISSING_MAX));
        throttle.add_reported(1);
        assert!(!throttle.admits(10 * MISSING_MAX) && !throttle.admits(MISSING_MAX));
        assert!(throttle.admits(MISSING_MAX - 1) && throttle.admits(MISSING_MAX));
    }

    #[test]
    fn repairs_earn_credit_for_reports() {
        let throttle = Throttle::default();
        throttle.add_reported(MISSING_MAX + 1);
        throttle.add_repaired(1);
        assert!(!throttle.admits(10 * MISSING_MAX));
        throttle.add_repaired(1);
        assert!(throttle.admits(10 * MISSING_MAX));
        throttle.add_repaired(2 * MISSING_MAX);
        throttle.add_reported(MISSING_MAX);
        assert!(!throttle.admits(10 * MISSING_MAX), "credit does not accumulate");
    }
}
