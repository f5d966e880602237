//! Flushes the state of the only voter every minute (docs/protocols/storage-cluster.md#write-ahead-log).
//!
//! Until a flush, the log has the only durable copy of a change, and a damaged entry costs all later ones. A member with
//! other voters would get them again, so it is spared the small tables and their compaction.

use std::sync::Arc;
use std::time::Duration;

use runtime::blocking;

use super::LocalMember;
use crate::state::StateError;

/// Leaves the flush itself some seconds of the minute.
const INTERVAL: Duration = Duration::from_secs(55);

impl LocalMember {
    /// The task that flushes the state while this member is the only voter.
    pub(super) async fn flush_periodically(self: Arc<Self>) {
        loop {
            self.clock.sleep(INTERVAL).await;
            let is_alone = self.status().voters().eq([self.options.node]);
            // A damaged store is never compacted, so its tables would pile up.
            if is_alone
                && self.store.damage().is_none()
                && let Err(error) = self.flush_if_room().await
            {
                tracing::warn!(%error, "cannot flush the state store");
            }
        }
    }

    async fn flush_if_room(&self) -> Result<(), StateError> {
        let options = self.options.clone();
        let files = self.files.clone();
        let store = self.store.clone();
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
