//! Deletes orphaned blocks and stray replicas from this node's volumes.
//!
//! An **orphan** is a block that was written but can no longer be published (docs/protocols/storage-data.md#orphans),
//! for example because its client died or retried in another placement group.
//!
//! A **stray replica** belongs to a live block in a placement group that its volume is not, or no longer, part of. It
//! may be the only copy, so it is kept until every replica of the group has the block
//! (docs/protocols/storage-data.md#replica-moves) on a volume that is reachable, working and reconciled.
//!
//! A pass checks the blocks that were written since the last one, those of the placement groups that have or may have left, and
//! those that an earlier pass could not decide on. It checks all blocks only if a volume is opened with an unexpected
//! number of them, after a hold is released, and once a week.
//!
//! Orphans enter quarantine, and are deleted once a later pass and a linearizable read both confirm that they are still
//! unneeded. The quarantine and the blocks to check are in memory and bounded; a restart only delays deletion.
//!
//! The blocks of a failed write need none: those written since the volume was opened are checked every second until they are
//! published or abandoned. A block that was published and then freed keeps the quarantine of [`super::FreedCollector`].
//!
//! A block that has been given up is no orphan for as long as a file uses it. A pass that finds one, as on a disk that has returned,
//! stores it again.
//!
//! Stray replicas need no quarantine, because readers find the other replicas. So that a move frees its source promptly,
//! a pass starts early when a group that used to be on this node has settled elsewhere.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use blockstore::volumes::Volumes;
use blockstore::{BlockRanges, Selection};
use control::Task;
use control::hold::{self, Hold};
use namespace::View;
use parking_lot::Mutex;
use runtime::metrics::{Counter, Gauge, Metrics};
use runtime::{Clock, TaskReporter};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use types::{
    BlockId, BlockLocation, NodeId, PgId, PgVersion, PlacementGroup, Replica, ReplicaState, Revision, VolumeId,
};

use super::new_blocks::NewBlocks;
use crate::data::BlockMover;
use crate::membership::NodeStates;
use crate::net::reliable_volumes;
use crate::time::QUARANTINE_TICKS;
use crate::{ClusterError, ReplicatedState, Result};

const PAGE: usize = 1000;
/// Limits a pass to 10,000 blocks per second.
const PAUSE_PER_BLOCK: Duration = Duration::from_micros(100);
/// The delay between passes, in ticks.
const PASS_INTERVAL_TICKS: u32 = 10;
/// The delay between passes over all blocks. They find whatever the selection of candidates has missed.
const FULL_PASS_INTERVAL: Duration = Duration::from_hours(7 * 24);
/// How often to look for moves that have finished.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before another pass for stray replicas that had to be kept. It doubles up to the regular interval.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(2);
/// The delay before another attempt to store the blocks that were given up, and that a volume has but could not read.
const REVIVAL_INTERVAL: Duration = Duration::from_hours(24);
/// Bounds the quarantine to a few MiB of memory. Further blocks wait for a later pass.
const QUARANTINE_MAX: usize = 65_536;

/// How long the other nodes' volume status is cached, to avoid a survey for each page.
const STATUS_TTL: Duration = Duration::from_secs(10);

/// The cluster's working, reconciled volumes.
type ReliableVolumes = Arc<BTreeSet<VolumeId>>;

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
    mover: BlockMover,
    volumes: Arc<Volumes>,
    locks: Arc<RemovalLocks>,
    interval: Duration,
    /// The start of the next pass, unless a move ends first.
    due: Option<Instant>,
    retry_delay: Duration,
    /// The start of the last pass over all blocks.
    full_pass: Option<Instant>,
    /// The highest [`Hold::through`] seen since the last release. Passes forget the blocks that it covers.
    held: Option<Revision>,
    hosted: Hosted,
    versions: GroupVersions,
    pending: BTreeMap<VolumeId, Pending>,
    /// The volumes that have been opened or recovered since their last pass.
    opened: BTreeSet<VolumeId>,
    /// The new blocks that may still be published.
    unpublished: BTreeMap<VolumeId, BlockRanges>,
    /// When the blocks on each volume that had been given up were last stored again.
    revived: BTreeMap<VolumeId, Instant>,
    quarantine: Quarantine,
    reliable: Option<(Instant, ReliableVolumes)>,
    quarantined: Gauge,
    removed: Counter,
    /// Passes have a report of their own, because the steps between two failed ones succeed.
    passes: TaskReporter,
}

/// What the next pass checks on a volume.
#[derive(Default)]
struct Pending {
    blocks: BlockRanges,
    /// The placement groups that have left, or may have.
    groups: BTreeSet<PgId>,
    /// Whether a stray replica had to be kept because another volume is not known to be reliable.
    has_strays: bool,
    /// Whether one of `blocks` has been given up.
    has_given_up: bool,
}

impl Task for OrphanCollector {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration> {
        self.check_new_blocks(clock).await;
        self.follow_holds().await?;
        if self.has_move_ended().await? {
            self.retry_delay = RETRY_DELAY_MIN;
        } else if self.due.is_some_and(|due| clock.now() < due) {
            return Ok(POLL_INTERVAL.min(self.interval));
        }
        self.reliable = None;
        let is_full = clock.now() - *self.full_pass.get_or_insert(clock.now()) >= FULL_PASS_INTERVAL;
        if is_full {
            self.full_pass = Some(clock.now());
            self.pending.values_mut().for_each(|pending| pending.blocks = BlockRanges::all());
        }
        let volumes = self.volumes.ids();
        self.pending.retain(|volume, _| volumes.contains(volume));
        self.check_volumes(volumes, clock).await;
        let is_unfinished = |(volume, pending): (&VolumeId, &Pending)| {
            pending.has_strays || (pending.has_given_up && !self.revived.contains_key(volume))
        };
        let retries = self.pending.iter().any(is_unfinished);
        self.quarantine.end_pass();
        self.quarantined.set(i64::try_from(self.quarantine.since.len()).unwrap_or(i64::MAX));
        self.due = Some(clock.now() + if retries { self.retry_delay.min(self.interval) } else { self.interval });
        self.retry_delay = self.retry_delay.saturating_mul(2);
        Ok(POLL_INTERVAL.min(self.interval))
    }
}

impl OrphanCollector {
    /// Creates the task and registers its metrics. `tick` is the length of a lease tick. `passes` receives the outcome
    /// of each pass.
    pub fn new(
        state: ReplicatedState,
        mover: BlockMover,
        volumes: Arc<Volumes>,
        locks: Arc<RemovalLocks>,
        tick: Duration,
        metrics: &Metrics,
        passes: TaskReporter,
    ) -> Self {
        // The first step may be delayed. A write that fails meanwhile must still be told from the blocks that were there.
        let opened = volumes.ids().into_iter().filter(|volume| volumes.take_unchecked(*volume).is_ok()).collect();
        Self {
            state,
            mover,
            volumes,
            locks,
            interval: tick * PASS_INTERVAL_TICKS,
            due: None,
            retry_delay: RETRY_DELAY_MIN,
            full_pass: None,
            held: None,
            hosted: Hosted::default(),
            versions: GroupVersions::default(),
            pending: BTreeMap::new(),
            opened,
            unpublished: BTreeMap::new(),
            revived: BTreeMap::new(),
            quarantine: Quarantine::default(),
            reliable: None,
            quarantined: metrics.gauge("node_orphans_quarantined", "Orphaned blocks awaiting deletion"),
            removed: metrics.counter("node_orphans_removed", "Orphaned and stray replicas deleted"),
            passes,
        }
    }

    /// Returns the gauge of blocks in quarantine.
    pub fn quarantined(&self) -> Gauge {
        self.quarantined.clone()
    }

    /// Makes a pass over all blocks due if a hold has been released.
    async fn follow_holds(&mut self) -> Result<()> {
        let held = self.state.read_local(|view| Hold::widest(&view)).await?.map(|hold| hold.through);
        if held < std::mem::replace(&mut self.held, held) {
            self.due = None;
            for volume in self.volumes.ids() {
                self.pending.entry(volume).or_default().blocks = BlockRanges::all();
            }
        }
        Ok(())
    }

    /// Returns whether a placement group has left a local volume, and finished its backfill, since the last call.
    async fn has_move_ended(&mut self) -> Result<bool> {
        let groups = self.state.read_local(|view| view.placement_groups()).await?;
        let ended = self.hosted.update(self.state.node, &groups);
        for &(pg, volume) in &ended {
            self.pending.entry(volume).or_default().groups.insert(pg);
        }
        let skipped = self.versions.update(&groups);
        for volume in self.volumes.ids() {
            self.pending.entry(volume).or_default().groups.extend(&skipped);
        }
        Ok(!ended.is_empty())
    }

    /// Deletes the blocks of failed writes, and leaves the other new blocks that need a decision to the next pass.
    async fn check_new_blocks(&mut self, clock: &Clock) {
        let mut before = std::mem::take(&mut self.unpublished);
        for volume in self.volumes.ids() {
            // All blocks of a volume are unchecked once it opens.
            let Ok(mut blocks) = self.volumes.take_unchecked(volume) else { continue };
            blocks.merge(before.remove(&volume).unwrap_or_default());
            if blocks.is_all() {
                self.opened.insert(volume);
                // A disk that has returned may have blocks that were given up.
                (self.due, self.retry_delay) = (None, RETRY_DELAY_MIN);
            } else if let Err(error) = self.release_abandoned(volume, &blocks, clock).await {
                tracing::info!(%volume, %error, "failed to check new blocks");
                self.pending.entry(volume).or_default().blocks.merge(blocks);
            }
        }
    }

    async fn release_abandoned(&mut self, volume: VolumeId, blocks: &BlockRanges, clock: &Clock) -> Result<()> {
        let node = self.state.node;
        let selections: Vec<_> = blocks.selections().collect();
        for selection in selections {
            let page = self.volumes.select(volume, selection, None, BlockRanges::RANGE_BLOCKS_MAX).await?;
            let pause = PAUSE_PER_BLOCK * u32::try_from(page.len()).unwrap_or(u32::MAX);
            let mut found = self.state.read_local(move |view| NewBlocks::read(&view, node, volume, &page)).await?;
            if !found.maybe_freed.is_empty() {
                found.abandoned.extend(self.volumes.on_full_volumes(&found.maybe_freed).await.unwrap_or_default());
            }
            if !found.abandoned.is_empty() {
                self.remove(volume, found.abandoned, Arc::default()).await?;
            }
            self.unpublished.entry(volume).or_default().extend(found.unpublished);
            self.pending.entry(volume).or_default().blocks.extend(found.maybe_freed.into_iter().chain(found.elsewhere));
            clock.sleep(pause).await;
        }
        Ok(())
    }

    /// Checks each volume, also after another has failed, and reports the outcome.
    async fn check_volumes(&mut self, volumes: Vec<VolumeId>, clock: &Clock) {
        let mut failure = None;
        for volume in volumes {
            if let Err(error) = self.check_volume(volume, clock).await {
                tracing::info!(%volume, %error, "orphan scan failed");
                failure = Some(format!("volume {volume}: {error}"));
            }
        }
        super::report_pass(&mut self.passes, failure);
    }

    /// Checks the pending blocks of a volume. After an error, all of them stay pending.
    async fn check_volume(&mut self, volume: VolumeId, clock: &Clock) -> Result<()> {
        let mut checked = self.pending.remove(&volume).unwrap_or_default();
        checked.has_strays = false;
        if self.opened.remove(&volume) {
            self.revived.remove(&volume);
            match self.groups_if_little_garbage(volume).await {
                Some(groups) => checked.groups.extend(groups),
                None => checked.blocks = BlockRanges::all(),
            }
        }
        let result = Box::pin(self.check_pending(volume, &mut checked, clock)).await;
        // New blocks may have become pending meanwhile.
        checked.blocks.merge(self.pending.remove(&volume).unwrap_or_default().blocks);
        let has_given_up = checked.has_given_up;
        self.pending.insert(volume, checked);
        result?;
        if has_given_up && self.revived.get(&volume).is_none_or(|last| clock.now() - *last >= REVIVAL_INTERVAL) {
            Box::pin(crate::repair::revive(&self.mover, &self.volumes, volume)).await?;
            self.revived.insert(volume, clock.now());
        }
        Ok(())
    }

    /// Returns the groups that may have left a volume, if its number of blocks is within a thousandth of the expected one. So few
    /// orphans can wait for the weekly pass.
    async fn groups_if_little_garbage(&self, volume: VolumeId) -> Option<BTreeSet<PgId>> {
        let node = self.state.node;
        let expected = self.state.read_local(move |view| view.expected_replica_count(node, volume)).await.ok()?;
        let mut others: BTreeSet<PgId> = self.versions.0.keys().copied().collect();
        self.hosted.current.iter().filter(|(_, on, _)| *on == volume).for_each(|(pg, ..)| _ = others.remove(pg));
        (self.volumes.usage(volume).await.ok()?.blocks.abs_diff(expected) < expected / 1000).then_some(others)
    }

    /// Replaces `pending` by what is still undecided. That can take hours, so it keeps releasing the blocks of failed writes.
    async fn check_pending(&mut self, volume: VolumeId, pending: &mut Pending, clock: &Clock) -> Result<()> {
        if !pending.groups.is_empty() {
            // The listing of a group omits them.
            pending.blocks.extend(self.volumes.bad_blocks(volume, None, QUARANTINE_MAX).await?.blocks);
        }
        let groups = pending.groups.iter().copied().map(Selection::Group);
        let selections: Vec<_> = groups.chain(pending.blocks.selections()).collect();
        let mut undecided = Pending::default();
        let mut released = clock.now();
        for selection in selections {
            let mut after = None;
            loop {
                let page = self.volumes.select(volume, selection.clone(), after, PAGE).await?;
                let pause = PAUSE_PER_BLOCK * u32::try_from(page.len()).unwrap_or(u32::MAX);
                after = page.get(PAGE - 1).copied();
                self.check_page(volume, page, &mut undecided, clock.now()).await?;
                clock.sleep(pause).await;
                if clock.now() - released >= POLL_INTERVAL {
                    self.check_new_blocks(clock).await;
                    released = clock.now();
                }
                if after.is_none() {
                    break;
                }
            }
        }
        *pending = undecided;
        Ok(())
    }

    /// Deletes the unneeded blocks of a page, and adds those that may yet become so to `undecided`.
    async fn check_page(
        &mut self,
        volume: VolumeId,
        mut page: Vec<BlockId>,
        undecided: &mut Pending,
        now: Instant,
    ) -> Result<()> {
        if let Some(hold) = self.state.read_local(|view| Hold::widest(&view)).await? {
            self.held = self.held.max(Some(hold.through));
            let held: Vec<BlockId> = page.extract_if(.., |block| hold.covers(*block)).collect();
            undecided.has_given_up |= self.state.read_local(move |view| Unused::read(&view, &held)).await?.has_given_up;
        }
        let read = move |view: View| {
            let unassigned = view.unassigned_blocks(volume, &page)?;
            let orphans = Unused::read(&view, &unassigned)?;
            let strays = view.stray_replicas(volume, &unassigned, |_| true)?;
            Ok::<_, ClusterError>((unassigned, orphans, strays, view.ticks()))
        };
        let (mut unassigned, Unused { orphans, has_given_up }, strays, ticks) = self.state.read_local(read).await?;
        undecided.has_given_up |= has_given_up;
        let strays = if strays.is_empty() || self.keeps_strays(volume).await? { Vec::new() } else { strays };
        let candidates = [self.quarantine.admit(orphans, ticks), strays].concat();
        if !candidates.is_empty() {
            let count = candidates.len();
            let reliable = self.reliable_volumes(now).await;
            let removed = BTreeSet::from_iter(self.remove(volume, candidates, reliable).await?);
            undecided.has_strays |= removed.len() < count;
            unassigned.retain(|block| !removed.contains(block));
        }
        undecided.blocks.extend(unassigned);
        Ok(())
    }

    /// Returns whether the volume may have been taken back recently, and still has a fifth of its space free.
    async fn keeps_strays(&self, volume: VolumeId) -> Result<bool> {
        let node = self.state.node;
        let read = move |view: View| NodeStates::read(&view).map(|all| all.of(node).keeps_strays(view.state_time()));
        // Linearizable, because a node that has just joined replays the log from before its join.
        if !self.state.read(read).await? {
            return Ok(false);
        }
        let usage = self.volumes.usage(volume).await?;
        Ok(usage.available_bytes() >= usage.live_bytes / 4)
    }

    /// Deletes the blocks that a linearizable read confirms as unneeded; this node may have rejoined their placement
    /// group. Returns them.
    async fn remove(&self, volume: VolumeId, blocks: Vec<BlockId>, reliable: ReliableVolumes) -> Result<Vec<BlockId>> {
        let _lock = self.locks.lock(volume).await;
        let is_reliable = move |replica: &Replica| reliable.contains(&replica.volume);
        let blocks = self.state.read(move |view| unneeded(&view, volume, &blocks, is_reliable)).await?;
        if blocks.is_empty() {
            return Ok(blocks);
        }
        // A later pass tries again, because repair waits for the lock.
        self.state.sync_copies().await?;
        self.volumes.remove_from_volume(volume, &blocks).await?;
        self.removed.inc_by(blocks.len() as u64);
        tracing::info!(%volume, replicas = blocks.len(), "deleted orphaned and stray replicas");
        Ok(blocks)
    }

    /// Returns the cluster's working, reconciled volumes; none if the survey fails.
    async fn reliable_volumes(&mut self, now: Instant) -> ReliableVolumes {
        if let Some((fetched, volumes)) = &self.reliable
            && now.duration_since(*fetched) < STATUS_TTL
        {
            return Arc::clone(volumes);
        }
        let nodes =
            self.mover.survey.nodes().await.inspect_err(|error| tracing::info!(%error, "failed to survey volumes"));
        let volumes = Arc::new(nodes.unwrap_or_default().iter().flat_map(reliable_volumes).collect());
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
) -> Result<Vec<BlockId>> {
    let unused = [Unused::read(view, blocks)?.orphans, view.stray_replicas(volume, blocks, is_reliable)?].concat();
    Ok(hold::not_held(view, unused)?)
}

/// Those of some blocks that the state lists in no placement group, and that can never be published.
struct Unused {
    orphans: Vec<BlockId>,
    /// Whether files still use some of them, which are not among `orphans`.
    has_given_up: bool,
}

impl Unused {
    fn read(view: &View, blocks: &[BlockId]) -> Result<Self> {
        let mut found = Self { orphans: Vec::new(), has_given_up: false };
        for block in view.orphaned_blocks(blocks)? {
            if view.block_location(block)? == Some(BlockLocation::Lost) {
                found.has_given_up = true;
            } else {
                found.orphans.push(block);
            }
        }
        Ok(found)
    }
}

/// The memberships of a node's volumes, each with its shard index.
#[derive(Default)]
struct Hosted {
    current: BTreeSet<(PgId, VolumeId, u8)>,
    /// Former memberships in groups that are still being backfilled.
    leaving: BTreeSet<(PgId, VolumeId)>,
}

impl Hosted {
    /// Returns the former memberships whose groups have settled, or have been deleted, since the last call.
    fn update(&mut self, node: NodeId, groups: &[PlacementGroup]) -> BTreeSet<(PgId, VolumeId)> {
        let membership = |group: &PlacementGroup| group.replica_of(node).map(|own| (group.id, own.volume, own.shard));
        let before = std::mem::replace(&mut self.current, groups.iter().filter_map(membership).collect());
        self.leaving.extend(before.difference(&self.current).map(|&(pg, volume, _)| (pg, volume)));
        let is_moving =
            |group: &&PlacementGroup| group.replicas.iter().any(|replica| replica.state != ReplicaState::Active);
        let moving: BTreeSet<PgId> = groups.iter().filter(is_moving).map(|group| group.id).collect();
        let ended;
        (self.leaving, ended) = self.leaving.iter().partition(|(pg, _)| moving.contains(pg));
        ended
    }
}

/// The last version seen of each placement group.
#[derive(Default)]
struct GroupVersions(BTreeMap<PgId, PgVersion>);

impl GroupVersions {
    /// Returns the groups that have changed more than once since the last call.
    ///
    /// Such a group may have left this node and come back. Meanwhile, its blocks were freed only on its other members.
    fn update(&mut self, groups: &[PlacementGroup]) -> Vec<PgId> {
        let before = std::mem::replace(&mut self.0, groups.iter().map(|group| (group.id, group.version)).collect());
        let has_skipped =
            |group: &&PlacementGroup| before.get(&group.id).is_some_and(|old| group.version.0 > old.0 + 1);
        groups.iter().filter(has_skipped).map(|group| group.id).collect()
    }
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
    use types::{PoolId, SessionId};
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
    fn group_that_may_have_left_and_returned_is_checked_once() {
        let groups = |versions: [u64; 3]| -> Vec<_> {
            let group = |(id, version)| PlacementGroup {
                id: PgId(id),
                pool: PoolId(1),
                version: PgVersion(version),
                replicas: Vec::new(),
                scheme: None,
            };
            (1..).zip(versions).map(group).collect()
        };
        let mut versions = GroupVersions::default();
        assert_eq!(versions.update(&groups([5, 5, 5])), []);
        assert_eq!(versions.update(&groups([5, 6, 7])), [PgId(3)]);
        assert_eq!(versions.update(&groups([5, 6, 7])), []);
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
