//! Deletes the replicas of freed blocks from this node's volumes.
//!
//! A freed replica is a row in the replicated state until its node acknowledges the deletion
//! (docs/protocols/storage-data.md#freed-blocks). The replica is deleted first, so a crash only repeats the deletion.
//! Replicas on a read-only volume are retried in the next pass.
//!
//! A freed replica stays readable for a quarantine period, for readers that listed a file's extents just before it
//! changed. This is best effort: a nearly full volume deletes its freed replicas immediately, oldest first.
//!
//! A replica that a hold covers is acknowledged but not deleted. That makes it an orphan, which is collected after the release.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use blockstore::volumes::{Removal, Volumes};
use control::{Task, hold};
use namespace::View;
use runtime::{Clock, TaskReporter};
use types::{BlockId, BlockLocation, Change, FreedReplica, Operation};

use crate::time::QUARANTINE_TICKS;
use crate::{ClusterError, ReplicatedState, Result};

const INTERVAL: Duration = Duration::from_secs(2);
/// Added to the delay between passes for each page that will be scanned again; about ten times the cost of the scan.
const DELAY_PER_PAGE: Duration = Duration::from_millis(100);
/// Bounds how long deleting files takes to free space on a full volume.
const DELAY_MAX: Duration = Duration::from_secs(60);
/// Replicas acknowledged per operation.
const PAGE: usize = 1000;

/// The task that deletes freed replicas.
pub struct FreedCollector {
    state: ReplicatedState,
    volumes: Arc<Volumes>,
    after: Option<FreedReplica>,
    /// Pages of this pass that were searched for a full volume, or that a volume failed to delete.
    costly_pages: u32,
    /// Why a deletion of this pass failed.
    failure: Option<String>,
    /// Passes have a report of their own, because the steps continue after a failed deletion.
    passes: TaskReporter,
}

impl FreedCollector {
    /// Creates the task. `passes` receives the outcome of each pass.
    pub const fn new(state: ReplicatedState, volumes: Arc<Volumes>, passes: TaskReporter) -> Self {
        Self { state, volumes, after: None, costly_pages: 0, failure: None, passes }
    }

    /// Reports the outcome of a pass, and returns the delay until the next.
    fn end_pass(&mut self) -> Duration {
        super::report_pass(&mut self.passes, self.failure.take());
        pass_delay(self.costly_pages)
    }
}

impl Task for FreedCollector {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration> {
        let node = self.state.node;
        let after = self.after;
        if after.is_none() {
            self.costly_pages = 0;
        }
        let read = move |view: View| view.freed(node, after, PAGE).map(|freed| (freed, view.ticks()));
        let (freed, now) = self.state.read_local(read).await?;
        let mut replicas = due(&freed, now);
        let mut last = replicas.last().copied();
        if replicas.is_empty()
            && !freed.is_empty()
            && let Some(urgent) = self.volumes.on_full_volumes(&blocks(&freed)).await
        {
            self.costly_pages += 1;
            last = freed.last().copied();
            // The orphan collector deletes a full volume's new blocks as soon as they are freed, but does not acknowledge them.
            let deleted = self.volumes.absent(&blocks(&freed)).await;
            replicas = freed;
            replicas.retain(|replica| urgent.contains(&replica.block) || deleted.contains(&replica.block));
        }
        self.after = last;
        if replicas.is_empty() {
            return Ok(if last.is_some() { Duration::ZERO } else { self.end_pass() });
        }
        let candidates = blocks(&replicas);
        let unwanted = self.state.read_local(move |view| deletable(&view, candidates)).await?;
        self.state.wait_for_copies().await;
        let mut remaining = BTreeSet::from_iter(unwanted.iter().copied());
        let Removal { removed, failure } = self.volumes.remove(unwanted).await;
        for block in &removed {
            remaining.remove(block);
        }
        replicas.retain(|replica| !remaining.contains(&replica.block));
        if !replicas.is_empty() {
            tracing::debug!(replicas = replicas.len(), "deleted freed replicas");
            self.state.propose(Operation::Change(Change::AcknowledgeFreed { node, replicas })).await?;
        }
        if let Some(error) = failure {
            // Continue with the next page: one failed volume must not delay the others.
            tracing::debug!(%error, "failed to delete freed replicas");
            self.failure = Some(error.to_string());
            self.costly_pages += 1;
        }
        Ok(Duration::ZERO)
    }

    fn on_error(&self, error: &ClusterError) -> Duration {
        tracing::info!(%error, "garbage collection failed");
        INTERVAL
    }
}

/// Returns the freed replicas that may be deleted. A block that has been given up stays, because a disk with an intact replica of it
/// may have returned since. It becomes an orphan once no file uses it.
fn deletable(view: &View, freed: Vec<BlockId>) -> Result<Vec<BlockId>> {
    let mut blocks = Vec::new();
    for block in hold::not_held(view, freed)? {
        if view.block_location(block)? != Some(BlockLocation::Lost) {
            blocks.push(block);
        }
    }
    Ok(blocks)
}

/// Returns the replicas that have no quarantine, or whose quarantine has ended at the tick `now`.
fn due(freed: &[FreedReplica], now: u64) -> Vec<FreedReplica> {
    let is_due = |replica: &FreedReplica| {
        replica.since == FreedReplica::NO_QUARANTINE || now.saturating_sub(replica.since) >= QUARANTINE_TICKS
    };
    freed.iter().copied().filter(is_due).collect()
}

fn pass_delay(costly_pages: u32) -> Duration {
    (DELAY_PER_PAGE * costly_pages).clamp(INTERVAL, DELAY_MAX)
}

fn blocks(replicas: &[FreedReplica]) -> Vec<BlockId> {
    replicas.iter().map(|replica| replica.block).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn costly_pass_lengthens_delay() {
        assert_eq!([0, 1, 20, 100, 600, 10_000].map(|pages| pass_delay(pages).as_secs()), [2, 2, 2, 10, 60, 60]);
    }
}
