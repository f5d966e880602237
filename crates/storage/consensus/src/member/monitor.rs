//! Monitors the Raft core and publishes the current leader.
//!
//! A process whose core has stopped would accept requests but never complete them, so it shuts down. The next start
//! verifies the log and state store.

use openraft::async_runtime::watch::WatchReceiver;
use runtime::{OnError, Tasks};
use thiserror::Error;
use tokio::sync::watch;
use types::NodeId;

use crate::apply::Raft;
use crate::raft::Fatal;

#[derive(Debug, Error)]
enum CoreStopped {
    #[error("Raft core stopped: {0}")]
    Failed(Fatal),
    #[error("Raft core exited without reporting an error")]
    Vanished,
}

/// Starts the task that shuts the process down if the core stops unexpectedly. Returns a channel that changes only with
/// the leader, so that waiters are not woken by every entry.
pub(crate) fn monitor_core(tasks: &Tasks, raft: &Raft) -> watch::Receiver<Option<NodeId>> {
    // The full metrics change several times per entry; the server metrics do not.
    let mut updates = raft.server_metrics();
    let raft = raft.clone();
    let shutdown = tasks.shutdown();
    let (leader, known) = watch::channel(updates.borrow_watched().current_leader.map(NodeId));
    tasks.spawn("raft-core", OnError::Exit, async move {
        loop {
            let current = updates.borrow_and_update().current_leader.map(NodeId);
            leader.send_if_modified(|known| std::mem::replace(known, current) != current);
            match shutdown.unless_cancelled(updates.changed()).await {
                None => return Ok(()),
                Some(Ok(())) => {}
                Some(Err(_)) => break,
            }
        }
        // The core has exited; its final metrics hold the cause.
        match raft.metrics().borrow_watched().running_state.clone() {
            _ if shutdown.is_cancelled() => Ok(()),
            Err(fatal) => Err(CoreStopped::Failed(fatal)),
            Ok(()) => Err(CoreStopped::Vanished),
        }
    });
    known
}
