//! Transfers leadership away from a leader with a hung disk.
//!
//! Such a leader keeps sending heartbeats, so no election starts although no write completes. This task watches the log
//! writer and the state store, where RocksDB stalls writes when it cannot flush. A slow flush alone only delays log
//! purging. A disk that returns errors shuts the process down instead.

use std::time::Duration;

use runtime::{Clock, OnError, Tasks};
use tracing::warn;

use crate::leader::LeaderTransfer;
use crate::log::LogStore;
use crate::options::Timing;
use crate::raft::BusyTimer;

/// The apply stall threshold in election timeouts. It is higher than the log's, because an expensive entry would be
/// just as slow on the next leader.
const APPLY_STALL_FACTOR: u32 = 5;

/// The stall detection task.
pub(crate) struct StallDetector {
    pub leader_transfer: LeaderTransfer,
    pub log: LogStore,
    pub applying: BusyTimer,
    pub clock: Clock,
    pub timing: Timing,
}

impl StallDetector {
    pub fn start(self, tasks: &Tasks) {
        let shutdown = tasks.shutdown();
        tasks.spawn("stall-watch", OnError::Exit, async move {
            let mut ticks = self.clock.interval(self.timing.heartbeat);
            while shutdown.unless_cancelled(ticks.tick()).await.is_some() {
                // If the transfer fails and this node is re-elected, a later tick retries.
                if let Some((what, elapsed)) = self.stalled()
                    && self.leader_transfer.begin()
                {
                    warn!(?elapsed, "{what} is stalled; transferring leadership");
                }
            }
        });
    }

    /// Returns the stalled component, if any, and the duration of the stall.
    fn stalled(&self) -> Option<(&'static str, Duration)> {
        let now = self.clock.now();
        // The time after which followers would replace a dead leader.
        let log = self.log.busy_for(now);
        if log > self.timing.election_max {
            return Some(("the log", log));
        }
        let applying = self.applying.elapsed(now);
        (applying > self.timing.election_max * APPLY_STALL_FACTOR).then_some(("the state store", applying))
    }
}
