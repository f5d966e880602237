//! The leader's task that advances backfills (docs/protocols/storage-data.md#replica-moves).

use std::time::Duration;

use control::Task;
use runtime::Clock;
use types::{Operation, ReplicaOperation};

use crate::repair::MISSING_MAX;
use crate::{ClusterError, ReplicatedState};

const INTERVAL: Duration = Duration::from_millis(500);
/// Small, because each step delays the client operations that follow it in the log.
const BLOCKS_PER_STEP: u32 = 1000;
/// Leaves most of the state machine's time to clients.
const PAUSE: Duration = Duration::from_millis(50);

/// The task that queues the blocks of new replicas for repair, and activates the replicas that have them all.
pub struct Backfiller {
    /// The state to maintain.
    pub state: ReplicatedState,
}

impl Task for Backfiller {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration, ClusterError> {
        if !self.state.consensus.is_leader() {
            return Ok(INTERVAL);
        }
        let groups = self.state.read_local(|view| view.next_backfills(MISSING_MAX)).await?;
        if groups.is_empty() {
            return Ok(INTERVAL);
        }
        let step = ReplicaOperation::Backfill { groups, blocks_max: BLOCKS_PER_STEP };
        self.state.propose(Operation::Replicas(step)).await?;
        Ok(PAUSE)
    }
}
