//! Replica repair: fetches the blocks that this node should have but lacks.
//!
//! The replicated state holds a repair queue for each node, ordered so that blocks with the fewest remaining replicas
//! come first (docs/protocols/storage-data.md#write-quorum). Each node works through its own queue. It copies the
//! encoded bytes from another node and verifies them against the digest in the state. The volume syncs them, and only
//! then an operation removes the entries. After a crash the entries remain and the next pass finds the blocks already on
//! disk.
//!
//! A member of a coded group copies its shard in the same way, or computes it from the other shards.
//!
//! Transfers are rate-limited, and while clients are active they get only a share of the time. Each block comes from the
//! nearest replica that has it. Blocks that are unavailable or do not fit are skipped until the next pass, and passes
//! that make no progress back off exponentially.

mod destination;
mod digests;
mod search;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use blockstore::volumes::Volumes;
use control::Task;
use futures::stream::{self, StreamExt as _};
use namespace::{Repair, View};
use runtime::Clock;
use runtime::metrics::{Counter, Metrics};
use tokio::time::Instant;
use types::{
    BlockId, Digest, NodeId, Operation, PgId, PlacementGroup, ReplicaOperation, ReplicaState, SessionId, VolumeId,
};

use self::destination::{Attempt, Destination, Expected};
use self::digests::DigestSearch;
use self::search::StraySearch;
use super::{Activity, LossReporter};
use crate::balance::recovery_settings;
use crate::data::{BlockReader, SearchScope, StoredBlock};
use crate::gc::RemovalLocks;
use crate::net::Peers;
use crate::pacing::transfer_time;
use crate::{ClusterError, ReplicatedState, rules};

/// Queue entries per operation.
const BATCH_SIZE: usize = 64;
/// Concurrent transfers of up to 4 MiB each; enough to hide disk and network latency.
const CONCURRENCY: usize = 8;
/// Limits failed lookups to 1,000 per second: a negligible load for peers, yet 100,000 unavailable blocks are skipped
/// within minutes.
const DELAY_PER_FAILURE: Duration = Duration::from_millis(1);
/// The poll interval while the queue is empty.
const INTERVAL: Duration = Duration::from_secs(1);
/// Bounds the delay between a node's return and repair from it.
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// Bounds the pause for clients after a batch that was slow because of timeouts.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// A pass restarts from the front after this long, to pick up newly endangered blocks.
const PASS_LIMIT: Duration = Duration::from_secs(60);

/// The dependencies of [`Repairer`].
pub struct RepairContext {
    /// Holds the repair queue.
    pub state: ReplicatedState,
    /// Reports which nodes are online.
    pub peers: Peers,
    /// Fetches blocks from other nodes.
    pub reader: BlockReader,
    /// Receives the repaired replicas.
    pub volumes: Arc<Volumes>,
    /// Excludes orphan collection during a repair.
    pub removal_locks: Arc<RemovalLocks>,
    /// Is credited with repaired replicas.
    pub losses: LossReporter,
    /// Makes repair yield to clients.
    pub activity: Activity,
    /// The rate limit.
    pub bytes_per_second: u64,
}

/// The task that works through this node's repair queue.
pub struct Repairer {
    context: RepairContext,
    pass: Pass,
    digest_search: DigestSearch,
    repaired_replicas: Counter,
    repaired_bytes: Counter,
}

impl Repairer {
    /// Creates the task and registers its metrics.
    pub fn new(context: RepairContext, clock: &Clock, metrics: &Metrics) -> Self {
        Self {
            context,
            pass: Pass::new(clock.now()),
            digest_search: DigestSearch::default(),
            repaired_replicas: metrics.counter("node_repaired_replicas", "Block replicas repaired on this node"),
            repaired_bytes: metrics.counter("node_repaired_bytes", "Bytes fetched for replica repair"),
        }
    }
}

impl Task for Repairer {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration, ClusterError> {
        let Self { context, pass, digest_search, .. } = self;
        let state = &context.state;
        let now = clock.now();
        let node = state.node;
        let after = pass.position(now);
        if after.is_none() {
            pass.search.begin_pass(context.peers.online_others(), now);
        }
        if state.read_local(move |view| view.repairs(node, after, 1)).await?.is_empty() {
            return Ok(pass.end(now));
        }
        // Linearizable, because the local state may not include the previous step's result yet.
        let Some(batch) = state.read(move |view| Batch::read(&view, node, after)).await? else {
            return Ok(pass.end(now));
        };
        let Some(destination) = context.destination(batch.volume).await else {
            pass.skip_past(batch.end_of_group());
            return Ok(Duration::ZERO);
        };
        let digests = digest_search.digests(state, &batch.repairs, after, clock).await?;
        // A stray replica that is being deleted must not be counted as repaired.
        let volume = destination.volume;
        let _lock = context.removal_locks.lock(volume).await;
        let started = clock.now();
        let (blocks, fetched_bytes) = context.repair(&batch, &digests, &destination, pass.search.scope()).await;
        let pause = context.activity.pause(clock.now().duration_since(started), batch.share_percent).min(PAUSE_MAX);
        let failed = batch.repairs.len().saturating_sub(blocks.len());
        if failed > 0 {
            pass.skip_past(batch.last);
        }
        self.repaired_bytes.inc_by(fetched_bytes);
        if !blocks.is_empty() {
            pass.reset_backoff();
            let replicas = blocks.len() as u64;
            tracing::debug!(replicas, fetched_bytes, "repaired replicas");
            self.repaired_replicas.inc_by(replicas);
            context.activity.record_repair(started, batch.length_of(&blocks));
            state.propose(Operation::Replicas(ReplicaOperation::Repaired { node, volume, blocks })).await?;
            context.losses.throttle.add_repaired(replicas);
        }
        let delay = transfer_time(fetched_bytes, context.bytes_per_second).max(pause);
        Ok(delay.max(DELAY_PER_FAILURE * u32::try_from(failed).unwrap_or(u32::MAX)))
    }
}

impl RepairContext {
    /// Returns `None` if the volume is not writable.
    async fn destination(&self, volume: Option<VolumeId>) -> Option<Destination<'_>> {
        let volume = volume.filter(|volume| self.volumes.is_writable(*volume))?;
        let destination = Destination::new(&self.volumes, volume).await;
        destination.inspect_err(|error| tracing::debug!(%volume, %error, "volume is unavailable for repair")).ok()
    }

    /// Returns the stored IDs of what was repaired and the bytes fetched, including those of failed attempts. Skips the
    /// blocks that are not in `digests`.
    async fn repair(
        &self,
        batch: &Batch,
        digests: &BTreeMap<BlockId, Digest>,
        destination: &Destination<'_>,
        scope: SearchScope,
    ) -> (Vec<BlockId>, u64) {
        let known: Vec<_> =
            batch.repairs.iter().filter_map(|repair| Some((*repair, *digests.get(&repair.block)?))).collect();
        let attempts = stream::iter(known).map(|(Repair { pg, block, .. }, digest)| async move {
            let group = batch.groups.get(&pg).expect("a batch has the groups of its repairs");
            let id = batch.stored_id(self.state.node, pg, block);
            let shard = group.scheme.zip(group.replica_of(self.state.node).map(|own| own.shard));
            let expected = Expected { id, pg, digest, shard };
            (id, destination.repair(expected, Box::pin(self.fetch(group, block, expected, scope))).await)
        });
        let attempts: Vec<_> = attempts.buffer_unordered(CONCURRENCY).collect().await;
        let mut repaired = Vec::new();
        let mut bytes = 0;
        for (block, Attempt { fetched_bytes, result }) in attempts {
            bytes += fetched_bytes;
            match result {
                Ok(()) => repaired.push(block),
                Err(error) => tracing::debug!(%block, %error, "failed to repair replica"),
            }
        }
        (repaired, bytes)
    }

    /// Also tries the other local volumes, one of which may have held this replica before: first if it is being rebuilt.
    async fn fetch(
        &self,
        group: &PlacementGroup,
        block: BlockId,
        expected: Expected,
        scope: SearchScope,
    ) -> Result<StoredBlock, ClusterError> {
        let reader = self.reader.expecting(expected.digest);
        if let Some((scheme, index)) = expected.shard {
            return reader.recover_shard(group, scheme, block, index, scope).await;
        }
        let local = || async {
            let found = self.volumes.get(block).await.ok()?.filter(|found| found.digest == expected.digest)?;
            Some(StoredBlock { id: block, digest: found.digest, stored: found.stored })
        };
        let is_rebuilding = group.replica_of(self.state.node).is_some_and(|own| own.state == ReplicaState::Rebuilding);
        if is_rebuilding && let Some(found) = local().await {
            return Ok(found);
        }
        match reader.read_remote(group, block, scope).await {
            Ok(fetched) => Ok(fetched.try_into()?),
            Err(error) => local().await.ok_or(error),
        }
    }
}

/// Consecutive queue entries for the same volume.
struct Batch {
    /// `None` if this node has left their placement groups, or a placement rule excludes it.
    volume: Option<VolumeId>,
    groups: BTreeMap<PgId, PlacementGroup>,
    repairs: Vec<Repair>,
    /// The length of each block or shard before compression, by its stored ID.
    lengths: BTreeMap<BlockId, u32>,
    last: Repair,
    /// See [`types::RecoverySettings`].
    share_percent: u32,
}

impl Batch {
    fn read(view: &View, node: NodeId, after: Option<Repair>) -> Result<Option<Self>, ClusterError> {
        let queued = view.repairs(node, after, BATCH_SIZE)?;
        let Some(&first) = queued.first() else { return Ok(None) };
        let volume_in = |group: &PlacementGroup| {
            let is_allowed = !rules::excluded_members(view, &view.pool(group.pool)?, group)?.contains(&node);
            Ok::<_, ClusterError>(group.replica_of(node).filter(|_| is_allowed).map(|replica| replica.volume))
        };
        let mut batch = Self {
            volume: volume_in(&view.placement_group(first.pg)?)?,
            groups: BTreeMap::new(),
            repairs: Vec::new(),
            lengths: BTreeMap::new(),
            last: first,
            share_percent: recovery_settings(view)?.share_percent,
        };
        for repair in queued {
            let group = view.placement_group(repair.pg)?;
            if volume_in(&group)? != batch.volume {
                break;
            }
            batch.groups.insert(repair.pg, group);
            let stored = batch.stored_id(node, repair.pg, repair.block);
            batch.lengths.insert(stored, view.block_length(repair.pg, repair.block)?.unwrap_or_default());
            batch.repairs.push(repair);
            batch.last = repair;
        }
        Ok(Some(batch))
    }

    /// Returns the ID under which `node` stores its part of a block.
    fn stored_id(&self, node: NodeId, pg: PgId, block: BlockId) -> BlockId {
        let stored = |group: &PlacementGroup| Some(group.stored_id(group.replica_of(node)?, block));
        self.groups.get(&pg).and_then(stored).unwrap_or(block)
    }

    fn length_of(&self, blocks: &[BlockId]) -> u64 {
        blocks.iter().filter_map(|block| self.lengths.get(block)).copied().map(u64::from).sum()
    }

    /// Returns a cursor past all entries of the last group with the same urgency.
    fn end_of_group(&self) -> Repair {
        Repair { block: BlockId { session: SessionId(u64::MAX), sequence: u64::MAX }, ..self.last }
    }
}

/// A pass over the queue. Repaired entries leave the queue, so a cursor is needed only to skip failed ones.
#[derive(Debug)]
struct Pass {
    cursor: Option<Repair>,
    started: Instant,
    limit: Duration,
    backoff: Duration,
    search: StraySearch,
}

impl Pass {
    fn new(now: Instant) -> Self {
        Self { cursor: None, started: now, limit: PASS_LIMIT, backoff: INTERVAL, search: StraySearch::default() }
    }

    /// Returns the cursor. A long pass restarts from the front with a doubled time limit, so that it eventually gets
    /// past any number of unavailable blocks.
    fn position(&mut self, now: Instant) -> Option<Repair> {
        if self.cursor.is_none() {
            self.started = now;
        } else if now.duration_since(self.started) > self.limit {
            (self.cursor, self.started, self.limit) = (None, now, self.limit.saturating_mul(2));
        }
        self.cursor
    }

    const fn skip_past(&mut self, last: Repair) {
        self.cursor = Some(last);
    }

    const fn reset_backoff(&mut self) {
        self.backoff = INTERVAL;
    }

    /// Ends the pass and returns the delay until the next.
    fn end(&mut self, now: Instant) -> Duration {
        self.limit = PASS_LIMIT;
        if self.cursor.take().is_none() {
            // The queue is empty, so future entries deserve a fresh search.
            self.search = StraySearch::default();
            return INTERVAL;
        }
        self.search.end_pass(now);
        let backoff = self.backoff;
        self.backoff = backoff.saturating_mul(2).min(BACKOFF_MAX);
        backoff
    }
}

#[cfg(test)]
mod tests {
    use runtime::Clock;

    use super::*;

    fn repair(sequence: u64) -> Repair {
        Repair { replicas_left: 2, pg: PgId(1), block: BlockId { session: SessionId(1), sequence } }
    }

    #[test]
    fn passes_without_progress_back_off() {
        let now = Clock::real().now();
        let mut pass = Pass::new(now);
        let mut without_progress = |count| {
            let delays = (0..count).map(|_| {
                pass.skip_past(repair(1));
                pass.end(now).as_secs()
            });
            delays.collect::<Vec<_>>()
        };
        assert_eq!(without_progress(7), [1, 2, 4, 8, 16, 30, 30]);
        pass.reset_backoff();
        pass.skip_past(repair(1));
        assert_eq!((pass.end(now), pass.end(now)), (INTERVAL, INTERVAL));
        assert_eq!(pass.position(now), None);
    }

    #[test]
    fn long_pass_restarts_with_doubled_limit() {
        let begin = Clock::real().now();
        let mut pass = Pass::new(begin);
        let after = |seconds| begin + Duration::from_secs(seconds);
        assert_eq!(pass.position(after(100)), None, "no time limit applies at the front");
        pass.skip_past(repair(1));
        assert_eq!(pass.position(after(160)), Some(repair(1)));
        assert_eq!(pass.position(after(161)), None);
        pass.skip_past(repair(2));
        assert_eq!(pass.position(after(281)), Some(repair(2)));
        assert_eq!(pass.position(after(282)), None);
    }
}
