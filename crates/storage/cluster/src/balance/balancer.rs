//! The leader's task that carries out the placement planner's decisions.
//!
//! Every change is conditional on the version of its placement group and is checked by the state machine, so a stale
//! plan or a deposed leader does no harm, and a new leader simply continues.
//!
//! A second task advances backfills (docs/protocols/storage-data.md#replica-moves).

use std::time::Duration;

use control::Task;
use namespace::View;
use placement::Topology;
use runtime::Clock;
use tokio::time::Instant;
use types::{Condition, Operation, PgId, RecordUpdate, ReplicaOperation};

use super::observe::{Balanced, observe, read_topology};
use crate::net::Survey;
use crate::repair::{MISSING_MAX, losses};
use crate::{ClusterError, ReplicatedState, Result};

const INTERVAL: Duration = Duration::from_millis(500);
/// Limits the rate of surveys while plans follow each other.
const PAUSE: Duration = Duration::from_millis(100);
/// Sizes and free space change gradually, so on their own they cause a new plan only this often.
const IDLE_INTERVAL: Duration = Duration::from_secs(15);
/// The same while a move is in progress or a volume is offline.
const BUSY_INTERVAL: Duration = Duration::from_secs(1);
/// Operations per log entry.
const BATCH_SIZE: usize = 64;
/// Small, because each step delays the client operations that follow it in the log.
const BACKFILL_STEP_BLOCKS: u32 = 1000;
/// Leaves most of the state machine's time to clients.
const BACKFILL_PAUSE: Duration = Duration::from_millis(50);

/// The task that adds, moves and removes replicas of placement groups.
pub struct Balancer {
    state: ReplicatedState,
    survey: Survey,
    /// The layout for which the last plan was empty, and when to plan again regardless.
    idle: Option<(Topology, Instant)>,
}

impl Balancer {
    /// Creates the task.
    pub const fn new(state: ReplicatedState, survey: Survey) -> Self {
        Self { state, survey, idle: None }
    }
}

impl Task for Balancer {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration> {
        if !self.state.consensus.is_leader() {
            return Ok(INTERVAL);
        }
        let mut layout = self.state.read_local(|view| read_topology(&view)).await?;
        layout.usage.clear();
        let is_unchanged = self.idle.as_ref().is_some_and(|(known, until)| *known == layout && clock.now() < *until);
        if is_unchanged || layout.pools.is_empty() {
            return Ok(INTERVAL);
        }
        let topology = observe(&self.survey).await?;
        let (plan, topology) = runtime::blocking(move || (topology.plan(), topology)).await;
        if !plan.operations.is_empty() {
            tracing::info!(changes = plan.operations.len(), move_bytes = plan.move_bytes, "changing placement");
            self.idle = None;
            for batch in plan.operations.chunks(BATCH_SIZE) {
                let batch = batch.iter().cloned().map(Operation::Pool).collect();
                // The operations are independent. A rejected one was planned for a state that has since changed.
                for error in self.state.submit_all(batch).await?.into_iter().filter_map(Result::err) {
                    tracing::debug!(%error, "placement change was rejected");
                }
            }
            return Ok(PAUSE);
        }
        let fingerprint = topology.fingerprint();
        if plan.is_complete && !topology.is_held && topology.balanced.as_ref() != Some(&fingerprint) {
            let update = RecordUpdate::default().put(Balanced::NAME, &Balanced { fingerprint }, Condition::Any);
            self.state.propose(update).await?;
        }
        self.idle = Some((layout, clock.now() + if plan.is_complete { IDLE_INTERVAL } else { BUSY_INTERVAL }));
        Ok(INTERVAL)
    }
}

/// The task that queues the blocks of new replicas for repair, and activates the replicas that have them all.
pub struct Backfiller {
    /// The state to maintain.
    pub state: ReplicatedState,
}

impl Task for Backfiller {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration> {
        if !self.state.consensus.is_leader() {
            return Ok(INTERVAL);
        }
        let groups = self.state.read_local(|view| next_groups(&view)).await?;
        if groups.is_empty() {
            return Ok(INTERVAL);
        }
        let step = ReplicaOperation::Backfill { groups, blocks_max: BACKFILL_STEP_BLOCKS };
        self.state.propose(Operation::Replicas(step)).await?;
        Ok(BACKFILL_PAUSE)
    }
}

/// Returns the placement groups for the next backfill step. Performs blocking I/O.
///
/// A scan normally pauses while its node's repair queue is full. One that has no source to copy from continues, because
/// the queue would never drain, and the blocks written to the new replica would count as lost for as long.
fn next_groups(view: &View) -> Result<Vec<PgId>> {
    let groups = view.next_backfills(MISSING_MAX)?;
    if groups.is_empty() && view.backlogs()?.iter().any(|backlog| backlog.replicas >= MISSING_MAX) {
        return Ok(losses(view)?.groups_awaiting_scan());
    }
    Ok(groups)
}
