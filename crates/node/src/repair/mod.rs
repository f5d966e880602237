//! Copies that this node lacks are made again (rule P12).
//!
//! The replicated state has a queue for each node, in which those blocks come first of which the fewest copies are
//! left. This node works through its own from the front.
//!
//! **Order.** The stored bytes come from another holder as they are; the volume checks their CRC-32s (law 3) and syncs
//! them; then an operation takes them from the queue. A crash before that leaves them there, and the next look finds
//! that they are on the disk, as it does with copies that came late.
//!
//! **Bounds.** Some copies at a time, with pauses that keep the configured rate, whatever becomes of the bytes. What cannot
//! be had now, or has no room, is passed over until the next lap, and not faster than others can well be asked for it.
//! After a lap in which nothing could be had the node rests, each time for longer.

mod destination;
mod search;

use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, StreamExt as _};
use namespace::{Repair, View};
use runtime::metrics::{Counter, Metrics};
use tokio::time::Instant;
use types::{BlockId, CopyOperation, NodeId, Operation, PlacementGroup, SessionId};

use self::destination::{Attempt, Destination};
use self::search::Search;
use crate::NodeError;
use crate::compact::pause;
use crate::fetching::{self, Reach};
use crate::member::Member;
use crate::replication::StoredBlock;
use crate::volumes::mebibytes;

/// Copies that one operation takes from the queue.
const COPIES_PER_STEP: usize = 64;
/// Copies on their way at a time, of at most 4 MiB each: enough to hide a disk's and a peer's latency.
const COPIES_IN_FLIGHT: usize = 8;
/// For each block that was asked for in vain. So others answer a thousand such questions a second, which they do not feel,
/// and what can be had is met behind a hundred thousand blocks that cannot after some minutes.
const PAUSE_IN_VAIN: Duration = Duration::from_millis(1);
/// Between two looks when nothing is missing.
const PERIOD: Duration = Duration::from_secs(1);
/// After the longest of fruitless laps: whoever comes back waits no longer to be asked.
const REST_MAX: Duration = Duration::from_secs(30);
/// What is new and urgent stands at the front, and is met after this time at the latest, unless laps are longer.
const LAP_MIN: Duration = Duration::from_secs(60);

/// What this node has made again.
pub struct Repairs {
    copies: Counter,
    bytes: Counter,
}

impl Repairs {
    /// Figures that Prometheus sees.
    #[must_use]
    pub fn new(metrics: &Metrics) -> Self {
        Self {
            copies: metrics.counter("node_repaired_copies", "Missing copies that this node has by now"),
            bytes: metrics.counter("node_repaired_bytes", "Stored bytes that it fetched to make them"),
        }
    }
}

/// Runs until the member stops.
pub async fn run(member: Arc<Member>) {
    let shutdown = member.front.shutdown();
    let mut lap = Lap::new(member.platform.clock.now());
    while !shutdown.is_cancelled() {
        let pause = match shutdown.unless_cancelled(Box::pin(step(&member, &mut lap))).await {
            Some(Ok(pause)) => pause,
            Some(Err(error)) => {
                tracing::info!(%error, "cannot make missing copies now");
                PERIOD
            }
            None => return,
        };
        shutdown.unless_cancelled(member.platform.clock.sleep(pause)).await;
    }
}

/// Makes some copies, and says how long to wait before the next ones.
async fn step(member: &Arc<Member>, lap: &mut Lap) -> Result<Duration, NodeError> {
    let now = member.platform.clock.now();
    let (node, after) = (member.node(), lap.position(now));
    if after.is_none() {
        lap.search.begin_lap(others_there(member), now);
    }
    if member.read_local(move |view| view.repairs(node, after, 1)).await?.is_empty() {
        return Ok(lap.end(now));
    }
    // This node's own state may not know yet what the last step has made.
    let Some(batch) = member.read(move |view| Batch::read(&view, node, after)).await? else { return Ok(lap.end(now)) };
    let Some(destination) = batch.destination(member).await else {
        lap.pass(batch.end_of_group());
        return Ok(Duration::ZERO);
    };
    // A copy that is being removed because this node had no replica must not count as made now that it has one.
    let _kept = member.orphans.hold_off(destination.volume()).await;
    let Made { blocks, fetched_bytes } = make(member, &batch, &destination, lap.search.reach()).await;
    let in_vain = batch.repairs.len().saturating_sub(blocks.len());
    if in_vain > 0 {
        lap.pass(batch.last);
    }
    member.repairs.bytes.inc_by(fetched_bytes);
    if !blocks.is_empty() {
        lap.note_success();
        let copies = blocks.len() as u64;
        tracing::debug!(copies, fetched_bytes, "made missing copies");
        member.repairs.copies.inc_by(copies);
        member.propose(Operation::Copies(CopyOperation::Made { node, blocks })).await?;
        member.losses.note_made(copies);
    }
    let pause = pause(fetched_bytes, mebibytes(member.config.blocks.repair_mib_per_second));
    Ok(pause.max(PAUSE_IN_VAIN * u32::try_from(in_vain).unwrap_or(u32::MAX)))
}

/// The other nodes that are there, with a replica or without.
fn others_there(member: &Member) -> Vec<NodeId> {
    let nodes = member.registry.nodes().into_iter().map(|node| node.id);
    nodes.filter(|node| *node != member.node() && member.liveness.is_alive(*node)).collect()
}

/// What came of a batch.
#[derive(Default)]
struct Made {
    /// The blocks of which there are copies now.
    blocks: Vec<BlockId>,
    /// Stored bytes that were fetched, for these and for others.
    fetched_bytes: u64,
}

/// Makes those copies of a batch that can be had now.
async fn make(member: &Member, batch: &Batch, destination: &Destination<'_>, reach: Reach) -> Made {
    let blocks: Vec<BlockId> = batch.repairs.iter().map(|repair| repair.block).collect();
    let attempts = stream::iter(blocks).map(|block| async move {
        let fetching = Box::pin(fetch(member, &batch.group, block, reach));
        (block, destination.make_copy(block, fetching).await)
    });
    let attempts: Vec<_> = attempts.buffer_unordered(COPIES_IN_FLIGHT).collect().await;
    let mut all = Made::default();
    for (block, Attempt { fetched_bytes, made }) in attempts {
        all.fetched_bytes += fetched_bytes;
        match made {
            Ok(()) => all.blocks.push(block),
            Err(error) => tracing::debug!(%block, %error, "a copy cannot be made now"),
        }
    }
    all
}

/// A block from another node, else from another volume of this one: its replica may have been there before.
async fn fetch(
    member: &Member,
    group: &PlacementGroup,
    block: BlockId,
    reach: Reach,
) -> Result<StoredBlock, NodeError> {
    let fetched = match fetching::fetch_from_others(member, group, block, reach).await {
        Ok(fetched) => fetched,
        Err(error) => match member.volumes.get(block).await {
            Ok(Some(found)) => fetching::message(block, found),
            Ok(None) | Err(_) => return Err(error),
        },
    };
    Ok(fetched.try_into()?)
}

/// Copies of one placement group that this node lacks, all as urgent.
struct Batch {
    group: PlacementGroup,
    repairs: Vec<Repair>,
    last: Repair,
}

impl Batch {
    fn read(view: &View, node: NodeId, after: Option<Repair>) -> Result<Option<Self>, NodeError> {
        let mut repairs = view.repairs(node, after, COPIES_PER_STEP)?;
        let Some(first) = repairs.first().copied() else { return Ok(None) };
        repairs.retain(|repair| (repair.left, repair.pg) == (first.left, first.pg));
        let last = repairs.last().copied().unwrap_or(first);
        Ok(Some(Self { group: view.placement_group(first.pg)?, repairs, last }))
    }

    /// Where the copies go; none if nobody is there who could have them, or the volume takes none.
    async fn destination<'a>(&self, member: &'a Member) -> Option<Destination<'a>> {
        let volume = self.group.replica_of(member.node())?.volume;
        if others_there(member).is_empty() || !member.volumes.takes_writes(volume) {
            return None;
        }
        let found = Destination::new(&member.volumes, volume, self.group.id).await;
        found.inspect_err(|error| tracing::debug!(%volume, %error, "a volume cannot be filled now")).ok()
    }

    /// Behind all that is as urgent and of the same group.
    fn end_of_group(&self) -> Repair {
        Repair { block: BlockId { session: SessionId(u64::MAX), sequence: u64::MAX }, ..self.last }
    }
}

/// How this node goes through its queue. What it makes is gone from there, so the front is where it works; only behind
/// what could not be had it goes on from a position.
#[derive(Debug)]
struct Lap {
    passed: Option<Repair>,
    began: Instant,
    length: Duration,
    rest: Duration,
    search: Search,
}

impl Lap {
    fn new(now: Instant) -> Self {
        Self { passed: None, began: now, length: LAP_MIN, rest: PERIOD, search: Search::default() }
    }

    /// Behind what to go on. A long lap is broken off for what is urgent by now; the next one may then be longer, so
    /// that each comes to what is behind that which cannot be had.
    fn position(&mut self, now: Instant) -> Option<Repair> {
        if self.passed.is_none() {
            self.began = now;
        } else if now.duration_since(self.began) > self.length {
            (self.passed, self.began, self.length) = (None, now, self.length.saturating_mul(2));
        }
        self.passed
    }

    const fn pass(&mut self, last: Repair) {
        self.passed = Some(last);
    }

    const fn note_success(&mut self) {
        self.rest = PERIOD;
    }

    /// Ends the lap and says how long to rest.
    fn end(&mut self, now: Instant) -> Duration {
        self.length = LAP_MIN;
        if self.passed.take().is_none() {
            // Nothing is missing, and nobody was asked for what will be.
            self.search = Search::default();
            return PERIOD;
        }
        self.search.end_lap(now);
        let rest = self.rest;
        self.rest = rest.saturating_mul(2).min(REST_MAX);
        rest
    }
}

#[cfg(test)]
mod tests {
    use runtime::Clock;
    use types::PgId;

    use super::*;

    fn repair(sequence: u64) -> Repair {
        Repair { left: 2, pg: PgId(1), block: BlockId { session: SessionId(1), sequence } }
    }

    #[test]
    fn fruitless_laps_are_followed_by_longer_rests() {
        let now = Clock::real().now();
        let mut lap = Lap::new(now);
        let mut fruitless = |count| {
            let rests = (0..count).map(|_| {
                lap.pass(repair(1));
                lap.end(now).as_secs()
            });
            rests.collect::<Vec<_>>()
        };
        assert_eq!(fruitless(7), [1, 2, 4, 8, 16, 30, 30]);
        lap.note_success();
        lap.pass(repair(1));
        assert_eq!((lap.end(now), lap.end(now)), (PERIOD, PERIOD));
        assert_eq!(lap.position(now), None);
    }

    #[test]
    fn a_long_lap_is_broken_off_for_what_is_urgent_and_the_next_one_comes_further() {
        let begin = Clock::real().now();
        let mut lap = Lap::new(begin);
        let after = |seconds| begin + Duration::from_secs(seconds);
        assert_eq!(lap.position(after(100)), None, "the front is always new");
        lap.pass(repair(1));
        assert_eq!(lap.position(after(160)), Some(repair(1)));
        assert_eq!(lap.position(after(161)), None);
        lap.pass(repair(2));
        assert_eq!(lap.position(after(281)), Some(repair(2)));
        assert_eq!(lap.position(after(282)), None);
    }
}
