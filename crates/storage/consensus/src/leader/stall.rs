//! Transfers leadership away from a leader with a hung disk.
//!
//! Such a leader keeps sending heartbeats, so no election starts although no write completes. This task watches the log
//! writer and the state store, where RocksDB stalls writes when it cannot flush. A slow flush alone only delays log
//! purging. A disk that returns errors shuts the process down instead.

use std::sync::Arc;

use tracing::warn;

use crate::Timing;
use crate::log::LogStore;
use crate::member::LocalMember;
use crate::raft::BusyTimer;

/// The apply stall threshold in election timeouts. It is higher than the log's, because an expensive entry would be
/// just as slow on the next leader.
const APPLY_STALL_FACTOR: u32 = 5;

impl LocalMember {
    /// The stall detection task.
    pub async fn watch_for_stalls(self: Arc<Self>, log: LogStore, applying: BusyTimer) {
        let Timing { heartbeat, election_max, .. } = self.options.timing;
        let mut ticks = self.clock.interval(heartbeat);
        loop {
            ticks.tick().await;
            let now = self.clock.now();
            let components = [
                // The time after which followers would replace a dead leader.
                ("the log", log.busy_for(now), election_max),
                ("the state store", applying.elapsed(now), election_max * APPLY_STALL_FACTOR),
            ];
            // If the transfer fails and this node is re-elected, a later tick retries.
            if let Some((what, elapsed, _)) = components.iter().find(|(_, elapsed, limit)| elapsed > limit)
                && self.leader_transfer.begin()
            {
                warn!(?elapsed, "{what} is stalled; transferring leadership");
            }
        }
    }
}
