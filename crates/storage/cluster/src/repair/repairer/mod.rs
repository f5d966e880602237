//! Replica repair: fetches the blocks that this node should have but lacks.
//!
//! The replicated state holds a repair queue for each node, ordered so that blocks with the fewest remaining replicas
//! come first (docs/protocols/storage-data.md#write-quorum). Each volume has a *lane*: a task that works through its part of that queue,
//! with several batches in progress so that the sources, the network and the disk all stay busy. It copies the
//! encoded bytes from another node and verifies them against the digest in the state. The volume syncs them, and only
//! then an operation removes the entries. After a crash the entries remain and the next pass finds the blocks already on
//! disk.
//!
//! A member of a coded group copies its shard in the same way, or computes it from the other shards.
//!
//! Reads and writes yield to clients on each disk. Each block comes from the
//! nearest replica that has it. Blocks that are unavailable or do not fit are skipped until the next pass, and passes
//! that make no progress back off exponentially.

mod destination;
mod queue;
mod search;
mod uncopied;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use blockstore::volumes::{Requester, Volumes};
use control::Task;
use futures::stream::{self, StreamExt as _};
use namespace::{Repair, StoreError, View};
use runtime::metrics::{Counter, Metrics};
use runtime::{ByteBudget, Clock};
use tokio::sync::{Mutex, Semaphore, watch};
use tokio::time::Instant;
use types::{BlockId, Digest, ErrorKind, Operation, PlacementGroup, ReplicaOperation, VolumeId};

use self::destination::{Attempt, Destination, Expected, Verified};
use self::queue::{BATCH_BYTES, Batch, Position, read_batches};
use self::search::StraySearch;
pub use self::uncopied::Uncopied;
use super::{Activity, LossReporter};
use crate::balance::recovery_settings;
use crate::data::{BlockReader, SearchScope, StoredBlock, not_found};
use crate::gc::RemovalLocks;
use crate::net::Peers;
use crate::pacing::{CurrentPace, transfer_time};
use crate::{ClusterError, ReplicatedState, Result};

/// The batches of a lane that are in progress at once: some share a sync while others are read, transferred or committed.
const BATCHES_IN_FLIGHT: usize = 8;
/// The batches that a lane fetches at once. More would only wait for the same disks, and hold back the other lanes.
const LANE_FETCHES_MAX: usize = 4;
/// The batches that all lanes fetch at once. It leaves clients some of the data connections to each peer.
const FETCHES_MAX: u64 = 14;
/// The memory of all lanes' batches.
const MEMORY_BYTES_MAX: u64 = 256 << 20;
/// The most batches of one step, at whose end the disk is briefly idle.
const STEP_BATCHES: usize = 128;
/// A step starts no batch after this time, so that it delays neither more urgent blocks nor orphan collection for long.
const STEP_LIMIT: Duration = Duration::from_secs(10);
/// The blocks of a batch that are verified, or searched for, at once.
const CONCURRENCY: usize = 4;
/// Limits failed lookups to 1,000 per second: a negligible load for peers, yet 100,000 unavailable blocks are skipped
/// within minutes.
const DELAY_PER_FAILURE: Duration = Duration::from_millis(1);
/// The poll interval while the queue is empty.
const INTERVAL: Duration = Duration::from_secs(1);
/// Bounds the delay between a node's return and repair from it.
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// A pass restarts from the front after this long, to pick up newly endangered blocks.
const PASS_LIMIT: Duration = Duration::from_secs(60);

/// What the lanes of a node share.
pub struct Lanes {
    /// Excludes orphan collection during a repair.
    pub removal_locks: Arc<RemovalLocks>,
    pace: CurrentPace,
    memory: ByteBudget,
    fetches: Semaphore,
    /// The time by which the rate limit allows the bytes fetched so far.
    due: Mutex<Option<Instant>>,
    /// Has a receiver for each batch in progress that cannot wait.
    urgent: watch::Sender<()>,
    repaired_replicas: Counter,
    repaired_bytes: Counter,
}

impl Lanes {
    /// Registers the metrics.
    pub fn new(pace: CurrentPace, metrics: &Metrics) -> Self {
        Self {
            removal_locks: Arc::default(),
            pace,
            memory: ByteBudget::new(MEMORY_BYTES_MAX),
            fetches: Semaphore::new(FETCHES_MAX as usize),
            due: Mutex::default(),
            urgent: watch::Sender::new(()),
            repaired_replicas: metrics.counter("node_repaired_replicas", "Block replicas repaired on this node"),
            repaired_bytes: metrics.counter("node_repaired_bytes", "Bytes fetched for replica repair"),
        }
    }

    /// Runs the fetch of a batch within the node's limits. A rate limit admits only about a second's worth of batches at once.
    async fn paced(&self, fetch: impl Future<Output = Vec<Verified>>, clock: &Clock) -> Vec<Verified> {
        let permits = (FETCHES_MAX * u64::from(BATCH_BYTES)).checked_div(self.pace.borrow().repair_rate);
        let _permits = self.fetches.acquire_many(permits.unwrap_or(1).clamp(1, FETCHES_MAX) as u32).await;
        let started = clock.now();
        let copies = fetch.await;
        let bytes = copies.iter().map(|found| found.copy.stored.len() as u64).sum();
        let mut due = self.due.lock().await;
        let end = started.max(due.unwrap_or(started)) + transfer_time(bytes, self.pace.borrow().repair_rate);
        if *due.insert(end) > clock.now() {
            clock.sleep_until(end).await;
        }
        copies
    }
}

/// The dependencies of [`Repairer`].
pub struct RepairContext {
    /// Holds the repair queue.
    pub state: ReplicatedState,
    /// Reports which nodes are online.
    pub peers: Peers,
    /// Fetches blocks from other nodes.
    pub reader: BlockReader,
    /// The volumes of this node.
    pub volumes: Arc<Volumes>,
    /// Receives the repaired replicas.
    pub volume: VolumeId,
    /// Is shared with the other volumes.
    pub lanes: Arc<Lanes>,
    /// Is credited with repaired replicas.
    pub losses: LossReporter,
    /// Measures the rate.
    pub activity: Activity,
}

/// The lane of one volume. It also passes the recovery share on to that volume.
pub struct Repairer {
    context: RepairContext,
    pass: Pass,
    /// Whether the volume may have an [`Uncopied`] record.
    has_uncopied: bool,
}

impl Repairer {
    /// Creates the task.
    pub fn new(context: RepairContext, clock: &Clock) -> Self {
        Self { context, pass: Pass::new(clock.now()), has_uncopied: true }
    }
}

impl Task for Repairer {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration> {
        let Self { context, pass, has_uncopied } = self;
        let now = clock.now();
        let after = pass.position(now);
        if after.is_none() {
            pass.search.begin_pass(context.peers.online_others(), now);
        }
        let batches = context.next_batches(after).await?;
        if batches.is_empty() {
            let delay = pass.end(now);
            if after.is_some() || *has_uncopied {
                *has_uncopied = Box::pin(context.report_uncopied()).await?;
            }
            return Ok(delay);
        }
        let Ok(destination) = Destination::new(&context.volumes, context.volume).await else { return Ok(INTERVAL) };
        let blocks = batches.iter().flat_map(|batch| &batch.repairs).map(|(repair, _)| repair.block).collect();
        let view = context.state.view()?;
        let digests = runtime::blocking(move || digests_of(&view, blocks)).await?;
        // A stray replica that is being deleted must not be counted as repaired.
        let _lock = context.lanes.removal_locks.lock(context.volume).await;
        let fetches = Semaphore::new(LANE_FETCHES_MAX);
        let step = Step { context, destination, digests, fetches, scope: pass.search.scope() };
        Box::pin(step.run(batches, pass, clock)).await
    }
}

impl RepairContext {
    async fn next_batches(&self, after: Option<Position>) -> Result<Vec<Batch>> {
        let node = self.state.node;
        let volume = self.volume;
        let volumes = Arc::clone(&self.volumes);
        let is_idle = move |view: View| {
            volumes.set_background_share(volume, recovery_settings(&view)?.share_percent);
            let is_idle = view.missing_replicas(node)? == 0 || !volumes.is_writable(volume);
            Ok::<_, ClusterError>(is_idle || read_batches(&view, node, volume, after, 1)?.is_empty())
        };
        if self.state.read_local(is_idle).await? {
            return Ok(Vec::new());
        }
        // Linearizable, because the local state may not include the previous step's result yet.
        self.state.read(move |view| read_batches(&view, node, volume, after, STEP_BATCHES)).await
    }
}

fn digests_of(view: &View, blocks: Vec<BlockId>) -> Result<BTreeMap<BlockId, Digest>, StoreError> {
    let with_digest = |block| Some(view.block_digest(block).transpose()?.map(|digest| (block, digest)));
    blocks.into_iter().filter_map(with_digest).collect()
}

/// What the batches of one step share.
struct Step<'a> {
    context: &'a RepairContext,
    destination: Destination<'a>,
    /// A block without a digest has been freed since its batch was read, and is skipped.
    digests: BTreeMap<BlockId, Digest>,
    fetches: Semaphore,
    scope: SearchScope,
}

impl Step<'_> {
    /// Returns the delay until the next step. Every batch that starts also ends here, under the removal lock.
    async fn run(&self, batches: Vec<Batch>, pass: &mut Pass, clock: &Clock) -> Result<Duration> {
        let deadline = clock.now() + STEP_LIMIT;
        let attempt = |batch: Batch| async move {
            if clock.now() < deadline { Some((Box::pin(self.repair(&batch, clock)).await, batch)) } else { None }
        };
        let results: Vec<_> = stream::iter(batches).map(attempt).buffer_unordered(BATCHES_IN_FLIGHT).collect().await;
        let mut failed = 0;
        for (repaired, batch) in results.into_iter().flatten() {
            let repaired = repaired?;
            if repaired > 0 {
                pass.reset_backoff();
            }
            if repaired < batch.repairs.len() {
                failed += batch.repairs.len() - repaired;
                pass.skip_past(batch.last);
            }
        }
        Ok(DELAY_PER_FAILURE * u32::try_from(failed).unwrap_or(u32::MAX))
    }

    /// Returns how many replicas of a batch were repaired.
    async fn repair(&self, batch: &Batch, clock: &Clock) -> Result<usize> {
        let RepairContext { state, lanes, activity, losses, volume, .. } = self.context;
        let started = clock.now();
        let (requester, _urgent) = if batch.last.can_wait {
            // The lanes share the network and their sources. The limit keeps one that is stuck from stopping the others.
            let _overdue = clock.timeout(STEP_LIMIT, lanes.urgent.closed()).await;
            (Requester::Background, None)
        } else {
            (Requester::Urgent, Some(lanes.urgent.subscribe()))
        };
        let turn = self.fetches.acquire().await;
        let memory = lanes.memory.acquire(batch.memory_bytes()).await;
        let fetch = |wanted| async move {
            let _turn = turn;
            lanes.paced(Box::pin(self.fetch_all(&batch.group, wanted, requester)), clock).await
        };
        let Attempt { fetched_bytes, repaired } = self.destination.repair(self.expected(batch), requester, fetch).await;
        drop(memory);
        lanes.repaired_bytes.inc_by(fetched_bytes);
        if !repaired.is_empty() {
            let replicas = repaired.len() as u64;
            tracing::debug!(replicas, fetched_bytes, "repaired replicas");
            lanes.repaired_replicas.inc_by(replicas);
            activity.record_repair(started, repaired.iter().map(|replica| u64::from(replica.length)).sum());
            let blocks = repaired.iter().map(|replica| replica.id).collect();
            let operation = ReplicaOperation::Repaired { node: state.node, volume: *volume, blocks };
            state.propose(Operation::Replicas(operation)).await?;
            losses.throttle.add_repaired(replicas);
        }
        Ok(repaired.len())
    }

    fn expected(&self, Batch { group, repairs, .. }: &Batch) -> Vec<Expected> {
        let describe = |&(Repair { pg, block, .. }, length): &(Repair, u32)| {
            let own = group.replica_of(self.context.state.node)?;
            let shard = group.scheme.map(|scheme| (scheme, own.shard));
            let digest = *self.digests.get(&block)?;
            Some(Expected { block, id: group.stored_id(own, block), pg, digest, length, shard })
        };
        repairs.iter().filter_map(describe).collect()
    }

    /// Returns a verified copy of each replica that is available.
    async fn fetch_all(&self, group: &PlacementGroup, wanted: Vec<Expected>, requester: Requester) -> Vec<Verified> {
        let blocks: Vec<_> = wanted.iter().map(|expected| expected.block).collect();
        let index = group.replica_of(self.context.state.node).map(|own| own.shard);
        let prefetched = &self.context.reader.prefetch(group, &blocks, index, requester).await;
        let fetch = |expected: Expected| async move {
            let copy = match Box::pin(self.fetch(prefetched, group, expected)).await {
                // The prefetched copy may be the very one that must be replaced.
                Err(error) if error.kind() == ErrorKind::Corrupt => {
                    Box::pin(self.fetch(&self.context.reader, group, expected)).await
                }
                copy => copy,
            };
            copy.inspect_err(|error| tracing::debug!(block = %expected.id, %error, "failed to fetch replica")).ok()
        };
        let copies: Vec<_> = stream::iter(wanted).map(fetch).buffered(CONCURRENCY).collect().await;
        copies.into_iter().flatten().collect()
    }

    /// Also tries the other local volumes, one of which may have held this replica before.
    async fn fetch(&self, reader: &BlockReader, group: &PlacementGroup, expected: Expected) -> Result<Verified> {
        let Expected { block, digest, .. } = expected;
        let reader = reader.expecting(digest);
        let copy = match expected.shard {
            Some((scheme, index)) => reader.recover_shard(group, scheme, block, index, self.scope).await?,
            None => match reader.search(group, block.into(), self.scope).await {
                Ok(Some(fetched)) => fetched.try_into()?,
                failed => {
                    let error = failed.err().unwrap_or_else(|| not_found(block, group.id).into());
                    let local = self.context.volumes.get(block).await.ok().flatten().ok_or(error)?;
                    StoredBlock { id: block, digest: local.digest, stored: local.stored }
                }
            },
        };
        expected.verify(copy).await
    }
}

/// A pass over the queue. Repaired entries leave the queue, so a cursor is needed only to skip failed ones.
#[derive(Debug)]
struct Pass {
    cursor: Option<Position>,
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
    fn position(&mut self, now: Instant) -> Option<Position> {
        if self.cursor.is_none() {
            self.started = now;
        } else if now.duration_since(self.started) > self.limit {
            (self.cursor, self.started, self.limit) = (None, now, self.limit.saturating_mul(2));
        }
        self.cursor
    }

    fn skip_past(&mut self, last: Position) {
        self.cursor = self.cursor.max(Some(last));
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
    use types::{PgId, SessionId};

    use super::*;

    fn repair(sequence: u64) -> Position {
        let block = BlockId { session: SessionId(1), sequence };
        Position { can_wait: true, repair: Repair { replicas_left: 2, pg: PgId(1), block } }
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
