//! Flushes the state of the only voter every minute (docs/protocols/storage-cluster.md#write-ahead-log).
//!
//! Until a flush, the log has the only durable copy of a change, and a damaged entry costs all later ones. A member with
//! other voters would get them again, so it is spared the small tables and their compaction.

use std::sync::Arc;
use std::time::Duration;

use runtime::{Files, OnError, blocking};

use super::LocalMember;
use crate::state::StateError;

/// Leaves the flush itself some seconds of the minute.
const INTERVAL: Duration = Duration::from_secs(55);

impl LocalMember {
    /// Starts the task that flushes the state while this member is the only voter.
    pub(super) fn flush_periodically(self: &Arc<Self>, files: Files) {
        let member = Arc::clone(self);
        let shutdown = self.tasks.shutdown();
        self.tasks.spawn("state-flush", OnError::Log, async move {
            while shutdown.unless_cancelled(member.clock.sleep(INTERVAL)).await.is_some() {
                if let Some(Err(error)) = shutdown.unless_cancelled(member.flush_if_alone(files.clone())).await {
                    tracing::warn!(%error, "cannot flush the state store");
                }
            }
        });
    }

    async fn flush_if_alone(&self, files: Files) -> Result<(), StateError> {
        let is_alone = self.status().voters().eq([self.options.node]);
        // A damaged store is never compacted, so its tables would pile up.
        if !is_alone || self.store.damage().is_some() {
            return Ok(());
        }
        let store = self.store.clone();
        let options = self.options.clone();
        blocking(move || {
            // RocksDB refuses all writes after a flush that ran out of space.
            if files.free_space(&options.dir)?.free > options.reserve_bytes {
                store.flush()?;
            }
            Ok(())
        })
        .await
    }
}
