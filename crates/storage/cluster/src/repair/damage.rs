//! Reports corrupt and unreadable replicas for [repair](super::repairer). One task runs per volume.
//!
//! Scrubs, reads and startup checks find bad blocks, and the volume lists them until a good replica replaces them. This
//! task pages through that list and reports the blocks that the replicated state still counts as replicas. It keeps no
//! durable state.

use std::collections::BTreeSet;
use std::time::Duration;

use blockstore::volumes::{BadBlocks, Volumes};
use control::Task;
use namespace::{StoreError, View};
use runtime::Clock;
use types::{BlockId, VolumeId};
use wire::v1;

use super::losses::{LossReporter, Report};
use crate::net::node_id;
use crate::{ClusterError, Result};

/// Between passes. A pass over a healthy volume costs one index lookup.
const INTERVAL: Duration = Duration::from_secs(2);
/// Blocks per report.
const PAGE: usize = 500;
/// Limits the scan to 5,000 blocks per second.
const PAGE_PAUSE: Duration = Duration::from_millis(100);

/// The task that reports the bad blocks of one volume.
pub struct DamageReporter {
    losses: LossReporter,
    volume: VolumeId,
    after: Option<BlockId>,
}

impl DamageReporter {
    /// Creates the task for `volume`.
    pub const fn new(losses: LossReporter, volume: VolumeId) -> Self {
        Self { losses, volume, after: None }
    }
}

impl Task for DamageReporter {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration> {
        let Self { losses, volume, after } = self;
        report_page(&losses.volumes, *volume, after, PAGE, |blocks| report_counted(losses, *volume, blocks)).await
    }

    fn on_error(&self, error: &ClusterError) -> Duration {
        tracing::debug!(volume = %self.volume, %error, "failed to report corrupt replicas");
        INTERVAL
    }
}

/// Reports one page of bad blocks and returns the delay until the next. Advances `after` unless the report was
/// deferred.
async fn report_page<T: Future<Output = Result<Report>>>(
    volumes: &Volumes,
    volume: VolumeId,
    after: &mut Option<BlockId>,
    limit: usize,
    report: impl FnOnce(Vec<BlockId>) -> T,
) -> Result<Duration> {
    let BadBlocks { blocks, next } = volumes.bad_blocks(volume, *after, limit).await?;
    if !blocks.is_empty() && report(blocks).await? == Report::Deferred {
        return Ok(INTERVAL);
    }
    *after = next;
    Ok(next.map_or(INTERVAL, |_| PAGE_PAUSE))
}

async fn report_counted(losses: &LossReporter, volume: VolumeId, blocks: Vec<BlockId>) -> Result<Report> {
    let node = losses.state.node;
    let blocks = losses.state.read_local(move |view| view.expected_replicas(node, volume, &blocks)).await?;
    let replicas = blocks.len();
    let report = losses.report(volume, blocks).await?;
    if replicas > 0 && report == Report::Done {
        tracing::warn!(replicas, "queued corrupt replicas for repair");
    }
    Ok(report)
}

/// Returns the volumes that have lost blocks which `view` still counts as replicas. No decision may rely on them.
pub(crate) fn doubtful_volumes(view: &View, nodes: &[v1::NodeStatus]) -> Result<BTreeSet<VolumeId>, StoreError> {
    let mut doubtful = BTreeSet::new();
    for node in nodes {
        for status in &node.volumes {
            let Ok(volume) = status.volume.parse::<VolumeId>() else { continue };
            let corrupt: Vec<BlockId> = status.corrupt_blocks.iter().copied().map(BlockId::from).collect();
            if node.suspect_volumes.contains(&status.volume)
                || !view.expected_replicas(node_id(node), volume, &corrupt)?.is_empty()
            {
                doubtful.insert(volume);
            }
        }
    }
    Ok(doubtful)
}

/// Removes from a node's count of corrupt blocks those that nothing repairs, such as the blocks of deleted files. They stay
/// on the volume until garbage collection, and endanger no data. Blocks that the status does not name remain counted.
pub(crate) fn discount_unneeded_damage(view: &View, node: &mut v1::NodeStatus) -> Result<(), StoreError> {
    let mut named = 0;
    let mut unneeded = 0;
    for status in &node.volumes {
        let Ok(volume) = status.volume.parse::<VolumeId>() else { continue };
        let corrupt: Vec<BlockId> = status.corrupt_blocks.iter().copied().map(BlockId::from).collect();
        named += corrupt.len() as u64;
        unneeded += view.unassigned_blocks(volume, &corrupt)?.len() as u64;
    }
    // The status also names unreadable blocks, which it does not count.
    node.damaged_blocks = node.damaged_blocks.min(node.damaged_blocks.max(named) - unneeded);
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use blockstore::volumes::fixture::{Fixture, id};

    use super::*;

    #[test]
    fn corrupt_blocks_that_no_file_uses_are_not_counted() {
        let dir = tempfile::tempdir().unwrap();
        let store = namespace::Store::open(dir.path().join("state")).unwrap();
        let view = store.view().unwrap();
        let remaining = |damaged_blocks| {
            let volume = v1::VolumeStatus {
                volume: VolumeId(uuid::Uuid::from_u128(1)).to_string(),
                corrupt_blocks: vec![id(1).into(), id(2).into()],
                ..Default::default()
            };
            let mut node = v1::NodeStatus { damaged_blocks, volumes: vec![volume], ..Default::default() };
            discount_unneeded_damage(&view, &mut node).unwrap();
            node.damaged_blocks
        };
        assert_eq!([1, 2, 5].map(remaining), [0, 0, 3]);
    }

    #[tokio::test]
    async fn deferred_pages_are_retried_and_reported_once() {
        let mut fixture = Fixture::new(testkit::tasks()).await;
        for sequence in 1..=5 {
            fixture.put(fixture.first, sequence).await.unwrap();
        }
        fixture.reopen_after(|files, dir| files.remove_dir_all(&dir.join("segments")).unwrap()).await;

        let mut after = None;
        let mut reported = Vec::new();
        let mut pauses = Vec::new();
        for outcome in [Report::Done, Report::Deferred, Report::Deferred, Report::Done, Report::Done] {
            let report = |blocks: Vec<BlockId>| {
                reported.extend(blocks.into_iter().filter(|_| outcome == Report::Done));
                ready(Ok(outcome))
            };
            pauses.push(report_page(&fixture.volumes, fixture.first, &mut after, 2, report).await.unwrap());
        }
        assert_eq!(reported, [1, 2, 3, 4, 5].map(id));
        assert_eq!(pauses, [PAGE_PAUSE, INTERVAL, INTERVAL, PAGE_PAUSE, INTERVAL]);
        assert_eq!(after, None, "the next pass starts from the beginning");
        fixture.close().await;
    }
}
