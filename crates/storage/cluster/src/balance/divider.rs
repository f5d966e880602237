//! The leader's task that moves blocks out of oversized placement groups
//! (docs/protocols/storage-data.md#oversized-groups).
//!
//! A pass searches the extents for the blocks of all such groups, and ends early once they are small enough. It plans each step
//! from the present topology. Nothing but the moves is replicated: each is one conditional relocation, a crash leaves only orphans,
//! and a new leader starts a pass of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use control::Task;
use namespace::{GroupSearch, PlacedBlock, View};
use placement::{Division, SizeFloor};
use runtime::Clock;
use types::{ErrorKind, PgId, WritePriority};

use super::observe::{observe, read_topology};
use crate::data::{BlockMover, MoveTarget};
use crate::pacing::{CurrentPace, transfer_time};
use crate::{ClusterError, ReplicatedState, Result};

const INTERVAL: Duration = Duration::from_secs(5);
const INTERVAL_MAX: Duration = Duration::from_hours(1);
/// The pause after a pass is this many times what it spent searching.
const IDLE_FACTOR: u32 = 10;
/// The blocks that are found for a group move once they have this many bytes, or are this many.
const BATCH_BYTES: u64 = 16 << 20;
const BATCH_BLOCKS: usize = 4096;
/// A nearly full volume deletes freed replicas within this time.
const RECLAIM_PAUSE: Duration = Duration::from_secs(3);

/// The task that divides oversized placement groups.
pub struct Divider {
    state: ReplicatedState,
    mover: BlockMover,
    pace: CurrentPace,
}

/// The blocks of one group that have been found, but not moved yet.
#[derive(Default)]
struct Batch {
    blocks: Vec<PlacedBlock>,
    bytes: u64,
}

impl Batch {
    fn push(&mut self, block: PlacedBlock) {
        // The extents of one block usually follow each other. The mover ignores any other repetition.
        if self.blocks.last() != Some(&block) {
            self.bytes += u64::from(block.bytes);
            self.blocks.push(block);
        }
    }

    const fn is_full(&self) -> bool {
        self.bytes >= BATCH_BYTES || self.blocks.len() >= BATCH_BLOCKS
    }

    /// Removes the first blocks, up to `bytes_max` together but at least one.
    fn take(&mut self, bytes_max: u64) -> Self {
        let mut bytes = 0;
        let fitting = self.blocks.iter().take_while(|block| {
            bytes += u64::from(block.bytes);
            bytes <= bytes_max
        });
        let count = fitting.count().max(1).min(self.blocks.len());
        let blocks: Vec<_> = self.blocks.drain(..count).collect();
        let bytes = blocks.iter().map(|block| u64::from(block.bytes)).sum();
        self.bytes -= bytes;
        Self { blocks, bytes }
    }
}

impl Divider {
    /// Creates the task, which keeps to the rate limit of repair.
    pub const fn new(state: ReplicatedState, mover: BlockMover, pace: CurrentPace) -> Self {
        Self { state, mover, pace }
    }

    /// Returns the oversized groups whose blocks have somewhere to go.
    async fn groups_to_divide(&self, floor: SizeFloor) -> Result<Vec<PgId>> {
        let suspects = move |view: View| Ok::<_, ClusterError>(read_topology(&view)?.oversized_groups(floor));
        if self.state.read_local(suspects).await?.is_empty() {
            return Ok(Vec::new());
        }
        let topology = observe(&self.mover.survey).await?;
        let select = move || {
            let mut groups = topology.oversized_groups(floor);
            groups.retain(|pg| topology.division(*pg, floor).is_some());
            groups
        };
        Ok(runtime::blocking(select).await)
    }

    /// Runs a pass, and returns the time that it spent searching.
    async fn divide(&self, groups: Vec<PgId>, floor: SizeFloor, clock: &Clock) -> Result<Duration> {
        let mut batches: BTreeMap<PgId, Batch> = groups.into_iter().map(|pg| (pg, Batch::default())).collect();
        let mut searching = Duration::ZERO;
        let mut rest = Some(GroupSearch::default());
        while let Some(search) = rest.take().filter(|_| !batches.is_empty() && self.state.consensus.is_leader()) {
            let groups: BTreeSet<PgId> = batches.keys().copied().collect();
            let started = clock.now();
            let found;
            (found, rest) = self.state.read_local(move |view| view.blocks_in(&groups, search)).await?;
            searching += clock.now() - started;
            for block in found {
                if let Some(batch) = batches.get_mut(&block.pg) {
                    batch.push(block);
                }
            }
            let mut unfinished = BTreeMap::new();
            for (pg, mut batch) in batches {
                if self.flush(pg, &mut batch, rest.is_none(), floor, clock).await {
                    unfinished.insert(pg, batch);
                }
            }
            batches = unfinished;
        }
        Ok(searching)
    }

    /// Moves blocks while the batch is full or, at the end of the search, until it is empty. Returns whether this pass should
    /// look for more blocks of the group.
    async fn flush(&self, pg: PgId, batch: &mut Batch, is_last: bool, floor: SizeFloor, clock: &Clock) -> bool {
        while batch.is_full() || (is_last && !batch.blocks.is_empty()) {
            match Box::pin(self.move_some(pg, batch, floor, clock)).await {
                Ok(true) => {}
                Ok(false) => return false,
                Err(error) => {
                    tracing::info!(%pg, %error, "cannot move blocks out of an oversized placement group");
                    // A lost block must not hold back the others.
                    if error.kind() != ErrorKind::Corrupt {
                        return false;
                    }
                }
            }
        }
        true
    }

    /// Takes the next step with the first blocks of a batch. Returns `false` if there is none.
    async fn move_some(&self, pg: PgId, batch: &mut Batch, floor: SizeFloor, clock: &Clock) -> Result<bool> {
        let topology = observe(&self.mover.survey).await?;
        let step = runtime::blocking(move || topology.division(pg, floor)).await;
        let Some(Division { to, bytes, priority }) = step.filter(|_| self.state.consensus.is_leader()) else {
            return Ok(false);
        };
        let Batch { blocks, bytes } = batch.take(bytes);
        let earliest_end = clock.now() + transfer_time(bytes, self.pace.borrow().repair_rate);
        let blocks = blocks.iter().map(|found| (found.block, Some(found.digest))).collect();
        let moved = self.mover.convert(BTreeSet::from([pg]), MoveTarget { pg: to, priority }, blocks).await?;
        tracing::debug!(from = %pg, %to, moved, "moved blocks out of an oversized placement group");
        let reclaim = if priority == WritePriority::Replacement { RECLAIM_PAUSE } else { Duration::ZERO };
        clock.sleep_until(earliest_end.max(clock.now() + reclaim)).await;
        Ok(true)
    }
}

impl Task for Divider {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration> {
        if !self.state.consensus.is_leader() {
            return Ok(INTERVAL);
        }
        let floor = if runtime::host::fault_point("eager-division") { SizeFloor::Absent } else { SizeFloor::Movable };
        let groups = self.groups_to_divide(floor).await?;
        if groups.is_empty() {
            return Ok(INTERVAL);
        }
        tracing::info!(?groups, "dividing oversized placement groups");
        let searching = self.divide(groups, floor, clock).await?;
        Ok((searching * IDLE_FACTOR).clamp(INTERVAL, INTERVAL_MAX))
    }
}
