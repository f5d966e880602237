//! Moves existing blocks into the pools that the rules assign.
//!
//! The leader takes the [`PlacementCheck`] records in turn, walks the file or tree that each names, and deletes the
//! record once it has found every block in place. The position of a walk is not replicated: a new leader starts over,
//! which costs only metadata reads for what has been moved already.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use control::Task;
use namespace::{MisplacedBlock, PlacementWalk, View};
use placement::{PlacementKey, PlacementMap};
use runtime::Clock;
use tokio::time::Instant;
use types::{
    BlockId, Condition, Digest, ErrorKind, Lin, Operation, PgId, PlacementCheck, PlacementRule, PoolId, PoolOperation,
    RecordUpdate, Stored,
};
use wire::{ErrorCode, Failure};

use super::targets::placement_map;
use crate::data::BlockMover;
use crate::pacing::{CurrentPace, transfer_time};
use crate::{ClusterError, ReplicatedState, Result};

const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a round in which some check failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// A new pool is unused until the rule for which it was created is stored.
const POOL_GRACE: Duration = Duration::from_secs(10);
/// The placement groups tried for a block before its check fails.
const ATTEMPTS: u32 = 3;
/// The blocks moved between two pauses of the rate limit.
const BATCH_BLOCKS: usize = 32;

/// Blocks, with their digests and lengths.
type Blocks = BTreeSet<(BlockId, Digest, u32)>;

/// The task that processes placement checks, and removes rules and pools that are no longer used.
pub struct RuleEnforcer {
    state: ReplicatedState,
    mover: BlockMover,
    pace: CurrentPace,
    /// The name of the last check taken in this round.
    cursor: String,
    has_failed: bool,
    unused_since: BTreeMap<PoolId, Instant>,
}

impl RuleEnforcer {
    /// Creates the task, which keeps to the rate limit of repair.
    pub const fn new(state: ReplicatedState, mover: BlockMover, pace: CurrentPace) -> Self {
        Self { state, mover, pace, cursor: String::new(), has_failed: false, unused_since: BTreeMap::new() }
    }

    /// Walks the tree of a check. A failure to move some blocks does not keep the others from moving.
    async fn run(&mut self, check: Stored<PlacementCheck>, clock: &Clock) -> Result<()> {
        let root: Lin = check.name.parse().unwrap_or_default();
        let mut walk = PlacementWalk::new(root);
        let mut error = None;
        // The blocks of an open file without a name stay where they are.
        let is_named = self.state.read_local(move |view| view.is_named(root)).await?;
        while is_named && !walk.is_finished() {
            if !self.state.consensus.is_leader() {
                return Ok(());
            }
            error = self.advance(&mut walk, clock).await?.or(error);
        }
        self.has_failed |= error.is_some();
        let name = &check.name;
        let unchanged = Condition::Unchanged(check.modified);
        let update = match error {
            None => RecordUpdate::default().delete::<PlacementCheck>(name, unchanged),
            error if error == check.value.error => return Ok(()),
            error => RecordUpdate::default().put(name, &PlacementCheck { error }, unchanged),
        };
        // A check that has been requested again runs in the next round.
        self.state.update_if_current(update).await
    }

    /// Repeats a step of the walk until it finds nothing misplaced. Returns the reason if blocks had to be left behind.
    async fn advance(&self, walk: &mut PlacementWalk, clock: &Clock) -> Result<Option<String>> {
        let start = walk.clone();
        let mut attempt = 0;
        let mut reason = "the files kept changing".to_owned();
        loop {
            let mut next = start.clone();
            let read = move |view: View| {
                let misplaced = view.misplaced_blocks(&mut next)?;
                Ok::<_, ClusterError>((next, misplaced, placement_map(&view, &view.placement_groups()?)?))
            };
            let (next, misplaced, map) = self.state.read_local(read).await?;
            if misplaced.is_empty() || attempt == ATTEMPTS {
                *walk = next;
                return Ok((!misplaced.is_empty()).then_some(reason));
            }
            for (target, blocks) in by_target(misplaced, &map, attempt) {
                if let Err(error) = self.move_blocks(target, blocks, clock).await {
                    tracing::info!(%error, "cannot move blocks to the pool of their placement rule");
                    reason = error.to_string();
                }
            }
            attempt += 1;
        }
    }

    async fn move_blocks(&self, target: Option<PgId>, blocks: Blocks, clock: &Clock) -> Result<()> {
        let unwritable =
            || Failure::new(ErrorKind::Unavailable, ErrorCode::NoPlacement, "the pool has no writable placement group");
        let pg = target.ok_or_else(unwritable)?;
        let mut result = Ok(());
        for batch in Vec::from_iter(blocks).chunks(BATCH_BLOCKS) {
            let ids: Vec<_> = batch.iter().map(|&(block, digest, _)| (block, digest)).collect();
            let bytes: u64 = batch.iter().map(|(.., length)| u64::from(*length)).sum();
            let earliest_end = clock.now() + transfer_time(bytes, self.pace.borrow().repair_rate);
            match self.mover.move_to(pg, &ids).await {
                Ok(_) => {}
                // A lost block must not hold back the other batches.
                Err(error) if error.kind() == ErrorKind::Corrupt => result = Err(error),
                Err(error) => return Err(error),
            }
            clock.sleep_until(earliest_end).await;
        }
        result
    }

    /// Deletes the rules of directories that not even a snapshot contains, and the empty pools that no rule names.
    async fn remove_unused(&mut self, now: Instant) -> Result<()> {
        let (rules, pools) = self.state.read_local(|view| unused(&view)).await?;
        if !rules.writes.is_empty() {
            self.state.propose(rules).await?;
        }
        self.unused_since.retain(|pool, _| pools.contains(pool));
        for pool in pools {
            if now - *self.unused_since.entry(pool).or_insert(now) >= POOL_GRACE {
                self.state.propose(Operation::Pool(PoolOperation::Delete { pool })).await?;
            }
        }
        Ok(())
    }
}

impl Task for RuleEnforcer {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration> {
        if !self.state.consensus.is_leader() {
            return Ok(IDLE_INTERVAL);
        }
        let cursor = std::mem::take(&mut self.cursor);
        let mut next = self.state.read_local(move |view| view.records_after::<PlacementCheck>(&cursor, 1)).await?;
        if let Some(check) = next.pop() {
            self.cursor.clone_from(&check.name);
            self.run(check, clock).await?;
            return Ok(Duration::ZERO);
        }
        self.remove_unused(clock.now()).await?;
        Ok(if std::mem::take(&mut self.has_failed) { RETRY_INTERVAL } else { IDLE_INTERVAL })
    }
}

/// Groups blocks by the placement group to which they should move.
fn by_target(misplaced: Vec<MisplacedBlock>, map: &PlacementMap, attempt: u32) -> BTreeMap<Option<PgId>, Blocks> {
    let mut targets = BTreeMap::<_, BTreeSet<_>>::new();
    for MisplacedBlock { lin, offset, block, digest, length, pool } in misplaced {
        let target = map.choose(pool, PlacementKey::of_file(lin, offset), attempt).map(|group| group.id);
        targets.entry(target).or_default().insert((block, digest, length));
    }
    targets
}

/// Returns the deletion of the unused rules, and the unused pools.
fn unused(view: &View) -> Result<(RecordUpdate, BTreeSet<PoolId>)> {
    let mut deletion = RecordUpdate::default();
    // A shard pool counts as part of its parent.
    let owners: BTreeMap<PoolId, PoolId> = view.pools()?.iter().map(|pool| (pool.id, pool.owner())).collect();
    let mut unused: BTreeSet<PoolId> = owners.values().copied().collect();
    unused.remove(&PoolId::DEFAULT);
    for rule in view.records::<PlacementRule>()? {
        unused.remove(&rule.value.pool);
        if !view.is_named(rule.name.parse().unwrap_or_default())? {
            deletion = deletion.delete::<PlacementRule>(&rule.name, Condition::Any);
        }
    }
    if !unused.is_empty() {
        let usage = view.group_usage()?;
        for group in view.placement_groups()? {
            if usage.get(&group.id).is_some_and(|usage| usage.live.blocks > 0) {
                unused.remove(owners.get(&group.pool).unwrap_or(&group.pool));
            }
        }
    }
    Ok((deletion, unused))
}
