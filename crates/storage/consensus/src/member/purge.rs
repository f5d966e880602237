//! Log purging, bounded by the last state store flush (docs/protocols/storage-cluster.md#write-ahead-log).
//!
//! Each pass flushes the state store, limits the purge to the index applied before that flush, makes sure openraft has
//! a snapshot at or after that index (it purges nothing otherwise), and then purges. If a received snapshot replaces
//! the store during the flush, the pass is skipped. A later replacement is harmless: it is durable and includes every
//! entry applied before.
//!
//! The purge stays far behind the applied index (see [`crate::Retention`]) and spares entries that lagging members need
//! (see [`LaggingMembers`] and [`AbsentMembers`]).

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use runtime::{Clock, OnError, Tasks, blocking};
use tracing::{info, warn};
use types::NodeId;

use crate::Retention;
use crate::apply::Raft;
use crate::log::LogStore;
use crate::member::absent::AbsentMembers;
use crate::raft::status_of;
use crate::snapshot::{LaggingMembers, SnapshotCache, SnapshotReceiver};
use crate::state::StateError;

/// How long to wait for a snapshot before postponing the purge.
const SNAPSHOT_DEADLINE: Duration = Duration::from_secs(120);

/// Flushes the state store and returns the highest purgeable index, like [`crate::state::StateStore::flush`]. Blocks.
pub(crate) type Flush = Arc<dyn Fn() -> Result<Option<u64>, StateError> + Send + Sync>;

/// The log purging task.
pub(crate) struct LogPurger {
    pub retention: Retention,
    pub raft: Raft,
    pub log: LogStore,
    pub flush: Flush,
    /// The checkpoints to drop when they are idle.
    pub caches: [SnapshotCache; 2],
    pub lagging: LaggingMembers,
    pub absent: AbsentMembers,
    pub receiver: Arc<SnapshotReceiver>,
    pub clock: Clock,
    /// The last purge index requested from openraft.
    pub requested: Option<u64>,
}

impl LogPurger {
    pub fn start(mut self, tasks: &Tasks) {
        let shutdown = tasks.shutdown();
        tasks.spawn("log-retention", OnError::Exit, async move {
            let mut ticks = self.clock.interval(self.retention.period);
            while shutdown.unless_cancelled(ticks.tick()).await.is_some() {
                let Some(result) = shutdown.unless_cancelled(self.run_once()).await else { break };
                result?;
            }
            Ok::<_, StateError>(())
        });
    }

    async fn run_once(&mut self) -> Result<(), StateError> {
        let caches = self.caches.clone();
        let receiver = Arc::clone(&self.receiver);
        blocking(move || {
            caches.iter().for_each(SnapshotCache::drop_idle);
            receiver.drop_idle();
        })
        .await;
        self.abandon_slow_members();
        let Some(wanted) = self.wanted_bound() else { return Ok(()) };
        let status = status_of(self.absent.options.node, &self.raft.metrics().borrow_watched());
        let limit = self.absent.purge_limit(&status, self.lagging.slowest(), &self.log).await;
        let wanted = limit.map_or(wanted, |limit| limit.min(wanted));
        if wanted <= status.purged.unwrap_or(0) {
            return Ok(());
        }
        let flush = Arc::clone(&self.flush);
        let Some(flushed) = blocking(move || flush()).await? else { return Ok(()) };
        let bound = wanted.min(flushed);
        if !self.ensure_snapshot(bound).await {
            warn!(bound, "timed out waiting for a snapshot; postponing the log purge");
            return Ok(());
        }
        // During the flush and snapshot, a member may have started receiving an older snapshot.
        if self.wanted_bound().is_none_or(|wanted| wanted < bound) {
            return Ok(());
        }
        info!(bound, bytes = self.log.bytes(), "purging the log");
        // The core monitor reports a stopped core.
        let _ = self.raft.trigger().purge_log(bound).await;
        self.requested = Some(bound);
        Ok(())
    }

    /// Abandons replication to members that block a requested purge while the log exceeds its size limit.
    fn abandon_slow_members(&self) {
        let bytes = self.log.bytes();
        let purged = self.log.purged().map(|purged| purged.index);
        if let Some(requested) =
            self.requested.filter(|requested| bytes > self.retention.log_bytes && purged < Some(*requested))
        {
            warn!(entry = requested, bytes, "member is too slow to follow the log and will be sent a snapshot");
            self.lagging.abandon(requested);
        }
    }

    /// Returns the index to purge up to, if a purge is due.
    fn wanted_bound(&self) -> Option<u64> {
        let (applied, purged, purge_limit) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            let applied = metrics.last_applied.as_ref()?.index;
            let purged = metrics.purged.as_ref();
            let matched = |node: NodeId| Some(metrics.replication.as_ref()?.get(&node.get())?.as_ref()?.index);
            let purge_limit = self.lagging.purge_limit(applied.saturating_sub(self.retention.keep_entries), matched);
            (applied, purged.map_or(0, |purged| purged.index), purge_limit)
        };
        let log = &self.log;
        bound(&self.retention, (applied, purged), purge_limit, log.bytes(), |bytes| log.index_with_bytes_behind(bytes))
    }

    /// Makes sure that openraft has a snapshot at or after `bound`. Returns false on timeout or shutdown.
    async fn ensure_snapshot(&self, bound: u64) -> bool {
        let known = |raft: &Raft| raft.metrics().borrow_watched().snapshot.as_ref().map(|snapshot| snapshot.index);
        if known(&self.raft).is_some_and(|built| built >= bound) {
            return true;
        }
        if self.raft.trigger().snapshot().await.is_err() {
            return false;
        }
        let mut updates = self.raft.metrics();
        let built =
            async { while known(&self.raft).is_none_or(|built| built < bound) && updates.changed().await.is_ok() {} };
        self.clock.timeout(SNAPSHOT_DEADLINE, built).await.is_ok() && known(&self.raft) >= Some(bound)
    }
}

/// Chooses the purge index: by entry count, capped at `purge_limit`, or by log size, which ignores that cap.
fn bound(
    retention: &Retention,
    (applied, purged): (u64, u64),
    purge_limit: Option<u64>,
    log_bytes: u64,
    index_with_bytes_behind: impl FnOnce(u64) -> Option<u64>,
) -> Option<u64> {
    let by_entries = applied.saturating_sub(retention.keep_entries).min(purge_limit.unwrap_or(u64::MAX));
    let by_entries = (by_entries >= purged + retention.purge_entries).then_some(by_entries);
    let by_bytes =
        if log_bytes > retention.log_bytes { index_with_bytes_behind(retention.log_bytes / 2) } else { None };
    let by_bytes = by_bytes.map(|index| index.min(applied.saturating_sub(retention.keep_entries_min)));
    by_entries.max(by_bytes).filter(|bound| *bound > purged)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn retention() -> Retention {
        Retention {
            keep_entries: 100,
            purge_entries: 50,
            log_bytes: 1000,
            keep_entries_min: 10,
            ..Retention::default()
        }
    }

    #[test]
    fn purges_only_in_full_steps() {
        assert_eq!(bound(&retention(), (149, 0), None, 0, |_| None), None);
        assert_eq!(bound(&retention(), (150, 0), None, 0, |_| None), Some(50));
        assert_eq!(bound(&retention(), (199, 50), None, 0, |_| None), None);
        assert_eq!(bound(&retention(), (200, 50), None, 0, |_| None), Some(100));
    }

    #[test]
    fn size_limit_purges_down_to_keep_entries_min() {
        let half = |bytes: u64| {
            assert_eq!(bytes, 500);
            Some(60)
        };
        assert_eq!(bound(&retention(), (80, 0), None, 1001, half), Some(60));
        assert_eq!(bound(&retention(), (65, 0), None, 1001, half), Some(55));
        assert_eq!(bound(&retention(), (80, 60), None, 1001, half), None, "already purged");
        assert_eq!(bound(&retention(), (80, 0), None, 1000, |_| None), None);
    }

    #[test]
    fn lagging_member_limits_purge_until_size_limit() {
        assert_eq!(bound(&retention(), (900, 0), Some(70), 1000, |_| None), Some(70));
        assert_eq!(bound(&retention(), (900, 50), Some(70), 1000, |_| None), None);
        assert_eq!(bound(&retention(), (900, 50), Some(70), 1001, |_| Some(600)), Some(600));
    }
}
