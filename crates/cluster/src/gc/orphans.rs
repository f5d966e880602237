//! Deletes orphaned blocks and stray replicas from this node's volumes.
//!
//! An **orphan** is a block that was written but can no longer be published (docs/protocols.md#orphans), for example
//! because its client died or retried in another placement group.
//!
//! A **stray replica** belongs to a live block in a placement group that its volume is not, or no longer, part of. It
//! may be the only copy, so it is kept until every replica of the group has the block (docs/protocols.md#replica-moves)
//! on a volume that is reachable, working and reconciled.
//!
//! Each pass checks all block IDs on each volume against the replicated state. Orphans enter quarantine, and are deleted
//! once a later pass and a linearizable read both confirm that they are still unneeded. The quarantine is in memory and
//! bounded; a restart only delays deletion.
//!
//! Stray replicas need no quarantine, because readers find the other replicas. So that a move frees its source promptly,
//! a pass starts early when a group that used to be on this node has settled elsewhere.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use blockstore::volumes::Volumes;
use control::Task;
use namespace::View;
use parking_lot::Mutex;
use runtime::Clock;
use runtime::metrics::{Counter, Gauge, Metrics};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use types::{BlockId, PgId, Replica, ReplicaState, VolumeId};

use crate::net::{Survey, reliable_volumes};
use crate::time::QUARANTINE_TICKS;
use crate::{ClusterError, ReplicatedState};

const PAGE: usize = 1000;
/// Limits a pass to 10,000 blocks per second.
const PAGE_PAUSE: Duration = Duration::from_millis(100);
/// The delay between passes, in ticks.
const PASS_INTERVAL_TICKS: u32 = 10;
/// How often to look for moves that have finished.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before another pass for stray replicas that had to be kept. It doubles up to the regular interval.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(2);
/// Bounds the quarantine to a few MiB of memory. Further blocks wait for a later pass.
const QUARANTINE_MAX: usize = 65_536;

/// How long the other nodes' volume status is cached, to avoid a survey for each page.
const STATUS_TTL: Duration = Duration::from_secs(10);

/// Per-volume locks that order orphan deletion against repair. A hung volume does not block the others.
#[derive(Default)]
pub struct RemovalLocks(Mutex<BTreeMap<VolumeId, Arc<Semaphore>>>);

impl RemovalLocks {
    /// Prevents orphan deletion on `volume` while the permit is held.
    pub(crate) async fn lock(&self, volume: VolumeId) -> Option<OwnedSemaphorePermit> {
        let lock = Arc::clone(self.0.lock().entry(volume).or_insert_with(|| Arc::new(Semaphore::new(1))));
        // The semaphore is never closed.
        lock.acquire_owned().await.ok()
    }
}

/// The task that deletes orphans and stray replicas.
pub struct OrphanCollector {
    state: ReplicatedState,
    survey: Survey,
    volumes: Arc<Volumes>,
    locks: Arc<RemovalLocks>,
    interval: Duration,
    /// The start of the next pass, unless a move ends first.
    due: Option<Instant>,
    retry_delay: Duration,
    /// The placement groups that are, or were until their backfill ended, on each local volume.
    hosted: BTreeSet<(PgId, VolumeId)>,
    quarantine: Quarantine,
    reliable: Option<(Instant, Arc<BTreeSet<VolumeId>>)>,
    quarantined: Gauge,
    removed: Counter,
}

impl Task for OrphanCollector {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration, ClusterError> {
        if self.has_move_ended().await? {
            self.retry_delay = RETRY_DELAY_MIN;
        } else if self.due.is_some_and(|due| clock.now() < due) {
            return Ok(POLL_INTERVAL.min(self.interval));
        }
        self.reliable = None;
        let mut has_strays = false;
        for volume in self.volumes.ids() {
            match self.scan(volume, clock).await {
                Ok(kept_strays) => has_strays |= kept_strays,
                Err(error) => tracing::info!(%volume, %error, "orphan scan failed"),
            }
        }
        self.quarantine.end_pass();
        self.quarantined.set(i64::try_from(self.quarantine.since.len()).unwrap_or(i64::MAX));
        self.due = Some(clock.now() + if has_strays { self.retry_delay.min(self.interval) } else { self.interval });
        self.retry_delay = self.retry_delay.saturating_mul(2);
        Ok(POLL_INTERVAL.min(self.interval))
    }
}

impl OrphanCollector {
    /// Creates the task and registers its metrics. `tick` is the length of a lease tick.
    pub fn new(
        state: ReplicatedState,
        survey: Survey,
        volumes: Arc<Volumes>,
        locks: Arc<RemovalLocks>,
        tick: Duration,
        metrics: &Metrics,
    ) -> Self {
        Self {
            state,
            survey,
            volumes,
            locks,
            interval: tick * PASS_INTERVAL_TICKS,
            due: None,
            retry_delay: RETRY_DELAY_MIN,
            hosted: BTreeSet::new(),
            quarantine: Quarantine::default(),
            reliable: None,
            quarantined: metrics.gauge("node_orphans_quarantined", "Orphaned blocks awaiting deletion"),
            removed: metrics.counter("node_orphans_removed", "Orphaned and stray replicas deleted"),
        }
    }

    /// Returns the gauge of blocks in quarantine.
    pub fn quarantined(&self) -> Gauge {
        self.quarantined.clone()
    }

    /// Returns whether a placement group has left a local volume, and finished its backfill, since the last call.
    async fn has_move_ended(&mut self) -> Result<bool, ClusterError> {
        let node = self.state.node;
        let read = |view: View| view.placement_groups();
        let mut hosted = BTreeSet::new();
        for group in self.state.read_local(read).await? {
            hosted.extend(group.replica_of(node).map(|replica| (group.id, replica.volume)));
            if group.replicas.iter().any(|replica| replica.state != ReplicaState::Active) {
                hosted.extend(self.hosted.iter().filter(|(pg, _)| *pg == group.id));
            }
        }
        let before = std::mem::replace(&mut self.hosted, hosted);
        Ok(!before.is_subset(&self.hosted))
    }

    /// Returns whether a stray replica had to be kept because another volume is not known to be reliable.
    async fn scan(&mut self, volume: VolumeId, clock: &Clock) -> Result<bool, ClusterError> {
        let mut after = None;
        let mut kept_strays = false;
        loop {
            let page = self.volumes.list(volume, after, PAGE).await?;
            let Some(&last) = page.last() else { return Ok(kept_strays) };
            after = Some(last);
            let read = move |view: View| {
                Ok::<_, ClusterError>((
                    view.orphaned_blocks(&page)?,
                    view.stray_replicas(volume, &page, |_| true)?,
                    view.ticks(),
                ))
            };
            let (orphans, strays, ticks) = self.state.read_local(read).await?;
            let candidates = [self.quarantine.admit(orphans, ticks), strays].concat();
            if !candidates.is_empty() {
                let count = candidates.len();
                let reliable = self.reliable_volumes(clock.now()).await;
                kept_strays |= self.remove(volume, candidates, reliable).await? < count;
            }
            clock.sleep(PAGE_PAUSE).await;
        }
    }

    /// Deletes the blocks that a linearizable read confirms as unneeded; this node may have rejoined their placement
    /// group. Returns their number.
    async fn remove(
        &self,
        volume: VolumeId,
        blocks: Vec<BlockId>,
        reliable: Arc<BTreeSet<VolumeId>>,
    ) -> Result<usize, ClusterError> {
        let _lock = self.locks.lock(volume).await;
        let is_reliable = move |replica: &Replica| reliable.contains(&replica.volume);
        let blocks = self.state.read(move |view| unneeded(&view, volume, &blocks, is_reliable)).await?;
        if blocks.is_empty() {
            return Ok(0);
        }
        self.volumes.remove_from_volume(volume, &blocks).await?;
        self.removed.inc_by(blocks.len() as u64);
        tracing::info!(%volume, replicas = blocks.len(), "deleted orphaned and stray replicas");
        Ok(blocks.len())
    }

    /// Returns the cluster's working, reconciled volumes; none if the survey fails.
    async fn reliable_volumes(&mut self, now: Instant) -> Arc<BTreeSet<VolumeId>> {
        if let Some((fetched, volumes)) = &self.reliable
            && now.duration_since(*fetched) < STATUS_TTL
        {
            return Arc::clone(volumes);
        }
        let nodes = self.survey.nodes().await.unwrap_or_else(|error| {
            tracing::info!(%error, "failed to survey volumes");
            Vec::new()
        });
        let volumes = Arc::new(nodes.iter().flat_map(reliable_volumes).collect());
        self.reliable = Some((now, Arc::clone(&volumes)));
        volumes
    }
}

/// Returns those of `blocks` that `volume` need not keep, counting only replicas that satisfy `is_reliable`.
fn unneeded(
    view: &View,
    volume: VolumeId,
    blocks: &[BlockId],
    is_reliable: impl Fn(&Replica) -> bool,
) -> Result<Vec<BlockId>, ClusterError> {
    Ok([view.orphaned_blocks(blocks)?, view.stray_replicas(volume, blocks, is_reliable)?].concat())
}

/// Blocks awaiting deletion, with the tick at which each was first found.
#[derive(Default)]
struct Quarantine {
    since: BTreeMap<BlockId, u64>,
    /// Blocks found in the current pass. Those not found again leave the quarantine.
    found: BTreeMap<BlockId, u64>,
}

impl Quarantine {
    /// Adds blocks and returns those whose quarantine has expired.
    fn admit(&mut self, orphans: Vec<BlockId>, ticks: u64) -> Vec<BlockId> {
        let mut expired = Vec::new();
        for orphan in orphans {
            let since = self.since.get(&orphan).copied().unwrap_or(ticks);
            if ticks.saturating_sub(since) >= QUARANTINE_TICKS {
                expired.push(orphan);
            } else if self.found.len() < QUARANTINE_MAX {
                self.found.insert(orphan, since);
            }
        }
        expired
    }

    fn end_pass(&mut self) {
        self.since = std::mem::take(&mut self.found);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use types::SessionId;
    use uuid::Uuid;

    use super::*;

    fn blocks(sequences: impl IntoIterator<Item = u64>) -> Vec<BlockId> {
        sequences.into_iter().map(|sequence| BlockId { session: SessionId(1), sequence }).collect()
    }

    #[test]
    fn removal_locks_are_per_volume() {
        let [first, second] = [1, 2].map(|number| VolumeId(Uuid::from_u128(number)));
        let locks = RemovalLocks::default();
        let permit = |volume| locks.lock(volume).now_or_never().flatten();
        let held = permit(first);
        assert!(held.is_some() && permit(first).is_none() && permit(second).is_some());
    }

    #[test]
    fn orphan_expires_only_if_found_in_every_pass() {
        let mut quarantine = Quarantine::default();
        assert!(quarantine.admit(blocks([1, 2]), 5).is_empty());
        quarantine.end_pass();
        assert!(quarantine.admit(blocks([1, 3]), 5 + QUARANTINE_TICKS - 1).is_empty());
        quarantine.end_pass();
        assert_eq!(
            quarantine.admit(blocks([1, 2, 3]), 5 + QUARANTINE_TICKS),
            blocks([1]),
            "block 2 was not found in one pass"
        );
        quarantine.end_pass();
        assert_eq!(quarantine.since.len(), 2);
    }

    #[test]
    fn quarantine_is_bounded() {
        let mut quarantine = Quarantine::default();
        let many = QUARANTINE_MAX as u64 + 1;
        assert!(quarantine.admit(blocks(0..many), 0).is_empty());
        quarantine.end_pass();
        assert_eq!(quarantine.admit(blocks(0..many), QUARANTINE_TICKS).len(), QUARANTINE_MAX);
        quarantine.end_pass();
        assert_eq!(quarantine.since.len(), 1);
    }
}
