//! The task that converts blocks to shards, and back. Each node converts its part of them, and only the leader changes
//! requests and pools.
//!
//! A pass empties the shard pools that are no longer wanted, searches all files if that was requested, and then takes the
//! [`ErasureCheck`] records of files in turn. A record is deleted once its file has no block left for any node. No position
//! is replicated: each batch is one atomic relocation, and a later pass skips what has moved. Files that wait are
//! not read again until one of them is due, or something has changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use blockstore::volumes::Volumes;
use control::hold::Hold;
use control::{Task, optional};
use futures::future::join_all;
use namespace::{ExtentSearch, UncodedBlock, View};
use runtime::Clock;
use serde::{Deserialize, Serialize};
use types::{
    BlockId, ClusterRole, Condition, ErasureCheck, ErrorKind, Lin, Operation, PgId, Pool, PoolId, PoolOperation,
    Record, RecordUpdate, Revision, Timestamp, WritePriority,
};

use super::assignment::Assignment;
use super::batch::{BATCH_BYTES, Batch, Candidate};
use super::choose_group;
use super::waiting::{self, Waiting};
use crate::balance::observe;
use crate::data::{BlockMover, MoveTarget};
use crate::net::{Peers, Survey};
use crate::pacing::{CurrentPace, transfer_time};
use crate::{ClusterError, ReplicatedState, Result};

const INTERVAL: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(600);
/// The pause after a pass is this many times what it spent reading metadata.
const IDLE_FACTOR: u32 = 10;
/// The least pause after a pass in which blocks could not be moved.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The records read at a time.
const PAGE: usize = 256;
/// Bounds the batches that a node has in memory.
const BATCHES_MAX: usize = 8;
/// With less free space on a volume, each step waits until the space of its replicas has returned.
const LOW_SPACE_BYTES: u64 = 64 << 20;
/// A nearly full volume deletes freed replicas within this time.
const RECLAIM_PAUSE: Duration = Duration::from_secs(3);
/// A pass gives up on a pool after this many consecutive batches without room. Other blocks may be on other volumes.
const REFUSALS_MAX: u32 = 64;

/// Tells which files have a verified backup. The methods block.
pub trait BackedUp: Send + Sync + 'static {
    /// Is called regularly on every node while some pool depends on backups. Returns a value that changes whenever
    /// `contains` may change for an unchanged file.
    fn observe(&self, view: &View) -> Result<Vec<Revision>>;
    /// Returns whether the file, as it is now, is in a verified backup.
    fn contains(&self, view: &View, lin: Lin) -> Result<bool>;
}

/// The dependencies of [`Converter`].
pub struct ConverterContext {
    /// Holds the settings and the requests.
    pub state: ReplicatedState,
    /// Reports which volumes are online.
    pub survey: Survey,
    /// Moves the blocks.
    pub mover: BlockMover,
    /// Reports which nodes are online.
    pub peers: Peers,
    /// The node moves as many batches at once as it has volumes, up to a limit.
    pub volumes: Arc<Volumes>,
    /// Decides what may have a single parity shard.
    pub backed_up: Arc<dyn BackedUp>,
    /// The rate limit.
    pub pace: CurrentPace,
}

/// The task that keeps blocks in the form that their pool's setting asks for.
pub struct Converter {
    context: ConverterContext,
    pass: Pass,
    /// Counts batches, to spread them over the placement groups.
    turn: u64,
    /// For each pool name, why the last batch found no room.
    waiting: BTreeMap<String, String>,
    /// What the last complete pass over the files started from.
    examined: Option<Inputs>,
    /// The earliest state time at which one of those files is due.
    due: Option<Timestamp>,
}

/// The state that each pass starts afresh.
#[derive(Default)]
struct Pass {
    /// The blocks to move next, by the pool that they are in.
    batches: BTreeMap<PoolId, Batch>,
    /// The time spent on moves and the pauses after them.
    moving: Duration,
    /// The pools for which there is no destination.
    stalled: BTreeSet<PoolId>,
    /// For each pool name, the number of consecutive batches that found no room.
    refusals: BTreeMap<String, u32>,
    /// The last error, other than a lack of space.
    failure: Option<ClusterError>,
}

/// What a pass over the files depends on, apart from the time.
#[derive(PartialEq)]
struct Inputs {
    term: u64,
    is_leader: bool,
    last_change: Revision,
    pools: Vec<Pool>,
    /// When a search of all files was requested.
    search: Option<Revision>,
    /// See [`LastSearch`].
    last_search: Option<Revision>,
    backups: Vec<Revision>,
    /// A hold would keep the former replicas beside the shards, so none are coded. Unwanted shard pools are still emptied,
    /// because the removal of nodes can depend on that.
    is_held: bool,
}

/// Is rewritten when a search of all files ends, so that every node reads the requests again. A follower may never see the
/// request for the search, and its cause, such as a recall, changes no file.
#[derive(Serialize, Deserialize)]
struct LastSearch {}

impl Record for LastSearch {
    const KIND: &'static str = "erasure search";
}

impl Converter {
    /// Creates the task.
    pub fn new(context: ConverterContext) -> Self {
        // Nodes that started with the same group would keep writing to the same disks.
        let turn = context.state.node.0 * 11;
        Self { context, pass: Pass::default(), turn, waiting: BTreeMap::new(), examined: None, due: None }
    }

    fn is_leader(&self) -> bool {
        self.context.state.consensus.is_leader()
    }

    /// Reads the local state, together with this node's current part of the work.
    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&View, &Assignment) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let state = self.context.state.clone();
        let peers = self.context.peers.clone();
        self.context.state.read_local(move |view| read(&view, &Assignment::new(&state, peers))).await
    }

    /// Moves the blocks out of the shard pools that nothing converts to, and deletes those that are empty.
    async fn retire(&mut self, clock: &Clock) -> Result<()> {
        let mut after = None;
        loop {
            let read = move |view: &View, assignment: &Assignment| {
                let (groups, empty) = retired(view)?;
                let page = (!groups.is_empty()).then(|| view.moved_blocks(after, |pg| groups.contains_key(&pg)));
                let mut page = page.transpose()?.unwrap_or_default();
                for (block, pg, share) in std::mem::take(&mut page.blocks) {
                    page.blocks.extend(assignment.includes(view, pg, block)?.then_some((block, pg, share)));
                }
                Ok((page, groups, empty))
            };
            let (page, groups, empty) = self.read(read).await?;
            for pool in if self.is_leader() { empty } else { BTreeSet::new() } {
                self.context.state.propose(Operation::Pool(PoolOperation::Delete { pool })).await?;
            }
            for (block, pg, share) in page.blocks {
                let Some(pool) = groups.get(&pg) else { continue };
                let bytes = u64::from(share) * u64::from(pool.data_shards());
                self.add(pool.id, block, Candidate { digest: None, bytes }, false, clock).await;
            }
            after = page.next;
            if after.is_none() || groups.values().all(|pool| self.pass.stalled.contains(&pool.id)) {
                return Ok(());
            }
        }
    }

    /// If a search of all files is requested, replaces that request with one for each file that has blocks to convert.
    async fn search(&self) -> Result<()> {
        let state = &self.context.state;
        let request = state.read_local(|view| view.record::<ErasureCheck>(ErasureCheck::ALL)).await?;
        let Some(request) = request else { return Ok(()) };
        let mut rest = Some(ExtentSearch::new(None));
        while let Some(search) = rest {
            if !self.is_leader() {
                return Ok(());
            }
            let read = move |view: View| {
                let (blocks, rest) = view.uncoded_blocks(search)?;
                let mut update = RecordUpdate::default();
                for name in blocks.iter().map(|block| block.lin.to_string()).collect::<BTreeSet<_>>() {
                    if view.record::<ErasureCheck>(&name)?.is_none() {
                        update = update.put(&name, &ErasureCheck {}, Condition::Any);
                    }
                }
                Ok::<_, ClusterError>((update, rest))
            };
            let update;
            (update, rest) = state.read_local(read).await?;
            self.update(update).await?;
        }
        let unchanged = Condition::Unchanged(request.modified);
        let update = RecordUpdate::default().delete::<ErasureCheck>(ErasureCheck::ALL, unchanged);
        self.update(update.put(ErasureCheck::ALL, &LastSearch {}, Condition::Any)).await
    }

    /// Converts the due blocks of the files that have a request.
    async fn convert(&mut self, clock: &Clock) -> Result<()> {
        let mut after = String::new();
        loop {
            let read = move |view: View| view.records_after::<ErasureCheck>(&after, PAGE);
            let checks = self.context.state.read_local(read).await?;
            let Some(last) = checks.last() else { return Ok(()) };
            after = last.name.clone();
            let mut finished = RecordUpdate::default();
            for check in checks {
                if let Ok(lin) = check.name.parse()
                    && self.convert_file(lin, clock).await?
                    && self.is_leader()
                {
                    finished = finished.delete::<ErasureCheck>(&check.name, Condition::Unchanged(check.modified));
                }
            }
            self.update(finished).await?;
        }
    }

    /// Returns whether the file had no block left to convert, due or not.
    async fn convert_file(&mut self, lin: Lin, clock: &Clock) -> Result<bool> {
        let mut is_finished = true;
        let mut rest = Some(ExtentSearch::new(Some(lin)));
        while let Some(search) = rest {
            let backed_up = Arc::clone(&self.context.backed_up);
            let page =
                self.read(move |view, assignment| FilePage::read(view, assignment, lin, search, &*backed_up)).await?;
            is_finished &= !page.has_uncoded;
            self.due = self.due.into_iter().chain(page.revisit).min();
            if page.has_uncoded && !page.has_due {
                return Ok(false);
            }
            for UncodedBlock { block, digest, length, pool, policy, .. } in page.assigned {
                let candidate = Candidate { digest: Some(digest), bytes: length.into() };
                self.add(pool, block, candidate, policy.needs_backup(), clock).await;
            }
            rest = page.rest;
        }
        Ok(is_finished)
    }

    /// Ignores a record that has been requested again: the next pass sees it.
    async fn update(&self, update: RecordUpdate) -> Result<()> {
        if update.writes.is_empty() {
            return Ok(());
        }
        self.context.state.update_if_current(update).await
    }

    async fn add(&mut self, pool: PoolId, block: BlockId, candidate: Candidate, is_backed_up: bool, clock: &Clock) {
        let batch = self.pass.batches.entry(pool).or_default();
        batch.add(block, candidate, is_backed_up);
        if batch.bytes >= BATCH_BYTES * self.context.volumes.ids().len().min(BATCHES_MAX) as u64 {
            self.flush(pool, clock).await;
        }
    }

    /// Moves the batch of a pool. A failure leaves its blocks for the next pass, and does not hold back the others.
    async fn flush(&mut self, pool: PoolId, clock: &Clock) {
        let Some(batch) = self.pass.batches.remove(&pool) else { return };
        if self.pass.stalled.contains(&pool) {
            return;
        }
        let started = clock.now();
        let least = transfer_time(batch.bytes, self.context.pace.borrow().repair_rate);
        let reclaim = Box::pin(self.move_batch(pool, batch)).await.unwrap_or_else(|error| {
            tracing::info!(%pool, %error, "failed to convert blocks; retrying later");
            self.pass.failure = Some(error);
            Duration::ZERO
        });
        let worked = clock.now() - started;
        clock.sleep(reclaim.max(least.saturating_sub(worked))).await;
        self.pass.moving += clock.now() - started;
    }

    /// The destination follows from the current settings, which may have changed since the batch was begun. Returns
    /// the time that the volumes need to reclaim space before the next batch.
    async fn move_batch(&mut self, pool: PoolId, batch: Batch) -> Result<Duration> {
        let topology = observe(&self.context.survey).await?;
        let Some(source) = topology.pool(pool) else { return Ok(Duration::ZERO) };
        let Some(target) = destination(&topology.pools, source, batch.is_backed_up) else { return Ok(Duration::ZERO) };
        let first = self.turn;
        self.turn += (batch.bytes / BATCH_BYTES).max(1);
        let groups: Result<Vec<_>, _> = (first..self.turn).map(|turn| choose_group(&topology, target, turn)).collect();
        // The pool is new or nodes are down, which other alerts report, or a hold has begun during the pass.
        let Some(groups) = groups.ok().filter(|_| !topology.is_held || source.shards.is_some()) else {
            self.pass.stalled.insert(pool);
            return Ok(Duration::ZERO);
        };
        let is_saving = saves_space(source, target);
        let priority = if is_saving { WritePriority::Repair } else { WritePriority::Background };
        let room = groups.iter().map(|group| topology.room_in(group, WritePriority::Client)).min();
        let room = room.filter(|_| is_saving).unwrap_or(u64::MAX);
        // A shard has at most half of a block, so the steps of all nodes leave clients at least half of the free space.
        let bytes_max = room / (self.context.peers.online_others().len() as u64 + 1);
        let blocks = Vec::from_iter(batch.step(self.turn, bytes_max));
        let mut moves = Vec::new();
        for (blocks, group) in blocks.chunks(blocks.len().div_ceil(groups.len())).zip(groups) {
            let from = topology.groups_of(source).map(|group| group.id).collect();
            let to = MoveTarget { pg: group.id, priority };
            moves.push(self.context.mover.convert(from, to, blocks.iter().copied().collect()));
        }
        let moved: Result<u64> = join_all(moves).await.into_iter().sum();
        if let Err(error) = &moved
            && error.kind() == ErrorKind::NoSpace
        {
            self.record_refusal(source, error, if is_saving { REFUSALS_MAX } else { 1 });
            return Ok(Duration::ZERO);
        }
        moved?;
        self.pass.refusals.remove(&source.name());
        self.waiting.remove(&source.name());
        self.report_waiting().await?;
        Ok(if room < LOW_SPACE_BYTES { RECLAIM_PAUSE } else { Duration::ZERO })
    }

    fn record_refusal(&mut self, source: &Pool, error: &ClusterError, refusals_max: u32) {
        self.waiting.insert(source.name(), error.to_string());
        let refusals = self.pass.refusals.entry(source.name()).or_default();
        *refusals += 1;
        if *refusals >= refusals_max {
            self.pass.stalled.insert(source.id);
        }
    }

    async fn report_waiting(&self) -> Result<()> {
        let reasons = self.waiting.clone();
        self.update(self.read(move |view, assignment| waiting::update(view, assignment, reasons)).await?).await
    }

    /// Reports what waits for space, and returns the pause until the next pass or, after that pause, the pass's failure.
    async fn end_pass(&mut self, reading: Duration, clock: &Clock) -> Result<Duration> {
        self.waiting.retain(|pool, _| self.pass.refusals.contains_key(pool));
        self.report_waiting().await?;
        let is_blocked = self.pass.failure.is_some() || !self.pass.stalled.is_empty() || !self.pass.refusals.is_empty();
        let pause = (reading * IDLE_FACTOR).clamp(if is_blocked { RETRY_INTERVAL } else { INTERVAL }, INTERVAL_MAX);
        let Some(failure) = self.pass.failure.take() else { return Ok(pause) };
        clock.sleep(pause).await;
        Err(failure)
    }
}

impl Task for Converter {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration> {
        let backed_up = Arc::clone(&self.context.backed_up);
        let is_leader = self.is_leader();
        let term = self.context.state.consensus.status().term;
        let work = move |view: &View, _: &Assignment| {
            let pools = view.pools()?;
            let needs_backup = pools.iter().any(|pool| pool.erasure.is_some_and(|policy| policy.needs_backup()));
            let backups = if needs_backup { backed_up.observe(view)? } else { Vec::new() };
            let has_shards = pools.iter().any(|pool| pool.shards.is_some());
            let has_work = has_shards || !view.records_after::<ErasureCheck>("", 1)?.is_empty();
            if !has_work && view.records::<Waiting>()?.is_empty() {
                return Ok::<_, ClusterError>(None);
            }
            let is_held = Hold::widest(view)?.is_some();
            let search = view.record::<ErasureCheck>(ErasureCheck::ALL)?.map(|request| request.modified);
            let last_search = view.record::<LastSearch>(ErasureCheck::ALL)?.map(|ended| ended.modified);
            let last_change = view.last_change();
            let inputs = Inputs { term, is_leader, last_change, pools, search, last_search, backups, is_held };
            Ok(Some((inputs, view.state_time())))
        };
        let Some((inputs, now)) = self.read(work).await? else { return Ok(INTERVAL) };
        let started = clock.now();
        self.pass = Pass::default();
        self.retire(clock).await?;
        let has_changed = self.examined.take().is_none_or(|before| before != inputs);
        if !inputs.is_held && (has_changed || self.due.is_some_and(|due| due <= now)) {
            self.due = None;
            // A follower that is catching up could take a deleted backup for a present one.
            self.context.state.latest().await?;
            self.search().await?;
            self.convert(clock).await?;
        }
        self.examined = Some(inputs);
        while let Some(&pool) = self.pass.batches.keys().next() {
            self.flush(pool, clock).await;
        }
        let reading = (clock.now() - started).saturating_sub(self.pass.moving);
        self.end_pass(reading, clock).await
    }
}

/// A page of the extents of a file.
#[derive(Default)]
struct FilePage {
    has_uncoded: bool,
    /// Whether any node has blocks to convert now.
    has_due: bool,
    /// Those of this node.
    assigned: Vec<UncodedBlock>,
    /// When to read the page again even if nothing changes.
    revisit: Option<Timestamp>,
    rest: Option<ExtentSearch>,
}

impl FilePage {
    fn read(
        view: &View,
        assignment: &Assignment,
        lin: Lin,
        search: ExtentSearch,
        backed_up: &dyn BackedUp,
    ) -> Result<Self> {
        let Some(attributes) = optional(view.attributes(lin))? else { return Ok(Self::default()) };
        let (mut due, rest) = view.uncoded_blocks(search)?;
        let has_uncoded = !due.is_empty();
        let now = view.state_time();
        let changed = attributes.ctime;
        // A time in the future can only have come from a backup.
        let due_time = |block: &UncodedBlock| changed.plus(Duration::from_secs(block.policy.after_seconds));
        let next_due = due.iter().map(due_time).filter(|time| *time > now).min();
        due.retain(|block| changed > now || due_time(block) <= now);
        // While a recovery keeps the cluster read-only, every file is in the backup that it comes from.
        let is_recovering = view.is_recovering()? && matches!(view.role()?, None | Some(ClusterRole::Standby { .. }));
        if !is_recovering && due.iter().any(|block| block.policy.needs_backup()) && !backed_up.contains(view, lin)? {
            due.retain(|block| !block.policy.needs_backup());
        }
        if !due.is_empty() && view.awaits_defragmentation(lin)? {
            return Ok(Self { has_uncoded, revisit: Some(now.plus(RETRY_INTERVAL)), rest, ..Self::default() });
        }
        let revisit = if due.is_empty() { next_due } else { Some(now) };
        let mut assigned = Vec::new();
        for block in &due {
            assigned.extend(assignment.includes(view, block.pg, block.block)?.then_some(*block));
        }
        Ok(Self { has_uncoded, has_due: !due.is_empty(), assigned, revisit, rest })
    }
}

/// Returns the pool to which the blocks of `source` should move, if any.
fn destination<'a>(pools: &'a [Pool], source: &Pool, is_backed_up: bool) -> Option<&'a Pool> {
    let parent = pools.iter().find(|pool| pool.id == source.owner())?;
    let coded = pools.iter().find(|pool| pool.shards.is_some() && pool.shards == parent.conversion_target());
    let is_allowed = is_backed_up || parent.erasure.is_none_or(|policy| !policy.needs_backup());
    match coded {
        Some(coded) if coded.id == source.id => None,
        Some(coded) if is_allowed => Some(coded),
        _ => Some(parent).filter(|parent| parent.id != source.id),
    }
}

/// Returns whether a block takes less space in the pool `target` than in `source`, and is coded there.
fn saves_space(source: &Pool, target: &Pool) -> bool {
    let cost = |pool: &Pool, other: &Pool| u32::from(pool.replicas) * u32::from(other.data_shards());
    target.shards.is_some() && cost(target, source) < cost(source, target)
}

/// Of the shard pools that nothing converts to, returns the groups that have blocks, and the pools that have none.
fn retired(view: &View) -> Result<(BTreeMap<PgId, Pool>, BTreeSet<PoolId>)> {
    let mut pools = view.pools()?;
    let wanted: Vec<_> = pools.iter().filter_map(Pool::conversion_target).collect();
    pools.retain(|pool| pool.shards.is_some_and(|shards| !wanted.contains(&shards)));
    let mut empty: BTreeSet<PoolId> = pools.iter().map(|pool| pool.id).collect();
    let mut groups = BTreeMap::new();
    if !pools.is_empty() {
        let usage = view.group_usage()?;
        for group in view.placement_groups()? {
            if let Some(pool) = pools.iter().find(|pool| pool.id == group.pool)
                && usage.get(&group.id).is_some_and(|usage| usage.live.blocks > 0)
            {
                empty.remove(&pool.id);
                groups.insert(group.id, pool.clone());
            }
        }
    }
    Ok((groups, empty))
}

#[cfg(test)]
mod tests {
    use types::{ErasurePolicy, ShardPool};

    use super::*;

    #[test]
    fn single_parity_needs_a_backup_whatever_the_source() {
        let shard_pool = |id, scheme: &str| Pool {
            shards: Some(ShardPool { parent: PoolId::DEFAULT, scheme: scheme.parse().unwrap() }),
            ..Pool::new(PoolId(id), 0)
        };
        let destinations = |scheme: Option<&str>, is_backed_up| {
            let policy = |scheme: &str| ErasurePolicy {
                scheme: scheme.parse().unwrap(),
                after_seconds: 0,
                without_backup: false,
            };
            let parent = Pool { erasure: scheme.map(policy), ..Pool::new(PoolId::DEFAULT, 3) };
            let pools = [parent, shard_pool(2, "2+1"), shard_pool(3, "4+2")];
            pools.each_ref().map(|source| destination(&pools, source, is_backed_up).map(|pool| pool.id.0))
        };
        assert_eq!(destinations(None, false), [None, Some(1), Some(1)]);
        assert_eq!(destinations(Some("4+2"), false), [Some(3), Some(3), None]);
        assert_eq!(destinations(Some("2+1"), false), [None, None, Some(1)]);
        assert_eq!(destinations(Some("2+1"), true), [Some(2), None, Some(2)]);
    }
}
