//! Log purging, bounded by the last state store flush (docs/protocols/storage-cluster.md#write-ahead-log).
//!
//! Each pass flushes the state store, limits the purge to the index applied before that flush, makes sure openraft has
//! a snapshot at or after that index (it purges nothing otherwise), and then purges. If a received snapshot replaces
//! the store during the flush, the pass is skipped. A later replacement is harmless: it is durable and includes every
//! entry applied before.
//!
//! The purge stays far behind the applied index (see [`crate::Retention`]) and spares entries that lagging members need
//! (see [`LaggingMembers`](crate::snapshot::LaggingMembers) and [`AbsentMembers`]), or that a [copy](crate::copy) has yet to sync.
//!
//! While the disk is down to its reserve, changes are refused, and none arrive that would make the log or RocksDB give up space.
//! A pass then purges all that no member needs, drops the snapshot, and compacts the rows that have been deleted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use runtime::{OnError, blocking};
use tracing::{info, warn};
use types::NodeId;

use super::LocalMember;
use crate::Retention;
use crate::log::LogStore;
use crate::member::absent::AbsentMembers;
use crate::snapshot::SnapshotCache;
use crate::state::StateError;

/// How long to wait for a snapshot before postponing the purge.
const SNAPSHOT_DEADLINE: Duration = Duration::from_secs(120);
/// A flush leaves at least the reserve divided by this. RocksDB refuses all writes after one that ran out of space.
const FLUSH_MARGIN_DIVISOR: u64 = 8;
/// A member that is short of space keeps the reserve divided by this for those that lag, which may have no room for a snapshot.
const LAGGING_SHARE_DIVISOR: u64 = 4;

/// Flushes the state store and returns the highest purgeable index, like [`crate::state::StateStore::flush`]. Blocks.
pub(crate) type Flush = Arc<dyn Fn() -> Result<Option<u64>, StateError> + Send + Sync>;

/// The log purging task.
pub(crate) struct LogPurger {
    member: Arc<LocalMember>,
    log: LogStore,
    flush: Flush,
    /// Holds the snapshot for other members, which is dropped when it is idle.
    cache: SnapshotCache,
    absent: AbsentMembers,
    /// The last purge index requested from openraft.
    requested: Option<u64>,
}

impl LogPurger {
    pub fn start(member: &Arc<LocalMember>, log: LogStore, flush: Flush, cache: SnapshotCache) {
        let absent = AbsentMembers { member: Arc::clone(member), positions: BTreeMap::new() };
        let mut purger = Self { member: Arc::clone(member), log, flush, cache, absent, requested: None };
        let shutdown = member.tasks.shutdown();
        member.tasks.spawn("log-retention", OnError::Exit, async move {
            let mut ticks = purger.member.clock.interval(purger.member.options.retention.period);
            while shutdown.unless_cancelled(ticks.tick()).await.is_some() {
                let Some(result) = shutdown.unless_cancelled(purger.run_once()).await else { break };
                result?;
            }
            Ok::<_, StateError>(())
        });
    }

    async fn run_once(&mut self) -> Result<(), StateError> {
        let caches = [self.cache.clone(), self.member.verified.clone()];
        let member = Arc::clone(&self.member);
        let can_reclaim = blocking(move || {
            let can_reclaim = member.can_reclaim().unwrap_or(false);
            caches.iter().for_each(if can_reclaim { SnapshotCache::drop_unused } else { SnapshotCache::drop_idle });
            member.receiver.drop_idle();
            if let Err(error) = member.merge_small_tables() {
                warn!(%error, "cannot merge the small tables of the state store");
            }
            can_reclaim
        })
        .await;
        self.abandon_slow_members(can_reclaim);
        if can_reclaim {
            return self.reclaim().await;
        }
        let Some(wanted) = self.wanted_bound() else { return Ok(()) };
        let status = self.member.status();
        let limit = self.absent.purge_limit(&status, self.member.lagging.slowest(), &self.log).await;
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
        self.request_purge(bound).await;
        Ok(())
    }

    /// Frees what the log and the state store can do without.
    async fn reclaim(&mut self) -> Result<(), StateError> {
        let status = self.member.status();
        let applied = self.member.raft.metrics().borrow_watched().last_applied.as_ref().map_or(0, |last| last.index);
        if applied <= status.purged.unwrap_or(0) {
            return Ok(());
        }
        let flush = Arc::clone(&self.flush);
        let Some(flushed) = blocking(move || flush()).await? else { return Ok(()) };
        let slowest = self.absent.slowest(&status, self.member.lagging.slowest()).await;
        let too_old = self.log.index_with_bytes_behind(self.member.options.reserve_bytes / LAGGING_SHARE_DIVISOR);
        let bound = applied.min(flushed).min(slowest.map_or(u64::MAX, |slowest| slowest.max(too_old.unwrap_or(0))));
        let bound = self.within_copies(bound);
        if bound > status.purged.unwrap_or(0) && self.ensure_snapshot(bound).await {
            self.request_purge(bound).await;
        }
        let (cache, store) = (self.cache.clone(), self.member.store.current());
        let compacted = blocking(move || {
            // Its links would keep the old tables.
            cache.drop_unused();
            store.compact_deleted()
        });
        if let Err(error) = compacted.await {
            warn!(%error, "cannot compact the state store");
        }
        Ok(())
    }

    async fn request_purge(&mut self, bound: u64) {
        info!(bound, bytes = self.log.bytes(), "purging the log");
        // The core monitor reports a stopped core.
        let _ = self.member.raft.trigger().purge_log(bound).await;
        self.requested = Some(bound);
    }

    /// Abandons replication to members that block a requested purge while the log exceeds its size limit, or space is short.
    fn abandon_slow_members(&self, is_short_of_space: bool) {
        let bytes = self.log.bytes();
        let purged = self.log.purged().map(|purged| purged.index);
        let is_too_long = is_short_of_space || bytes > self.member.options.retention.log_bytes;
        if let Some(requested) = self.requested.filter(|requested| is_too_long && purged < Some(*requested)) {
            warn!(entry = requested, bytes, "member is too slow to follow the log and will be sent a snapshot");
            self.member.lagging.abandon(requested);
        }
    }

    /// Returns the index to purge up to, if a purge is due.
    fn wanted_bound(&self) -> Option<u64> {
        let retention = &self.member.options.retention;
        let (applied, purged, purge_limit) = {
            let metrics = self.member.raft.metrics();
            let metrics = metrics.borrow_watched();
            let applied = metrics.last_applied.as_ref()?.index;
            let purged = metrics.purged.as_ref();
            let matched = |node: NodeId| Some(metrics.replication.as_ref()?.get(&node.get())?.as_ref()?.index);
            let purge_limit = self.member.lagging.purge_limit(applied.saturating_sub(retention.keep_entries), matched);
            (applied, purged.map_or(0, |purged| purged.index), purge_limit)
        };
        let log = &self.log;
        let wanted =
            bound(retention, (applied, purged), purge_limit, log.bytes(), |bytes| log.index_with_bytes_behind(bytes));
        wanted.map(|wanted| self.within_copies(wanted))
    }

    /// Lowers a bound to what all copies of the metadata have synced.
    fn within_copies(&self, bound: u64) -> u64 {
        self.member.copies.purge_limit().map_or(bound, |limit| limit.min(bound))
    }

    /// Makes sure that openraft has a snapshot at or after `bound`. Returns false on timeout or shutdown.
    async fn ensure_snapshot(&self, bound: u64) -> bool {
        let LocalMember { raft, clock, .. } = &*self.member;
        let is_built = || raft.metrics().borrow_watched().snapshot.is_some_and(|snapshot| snapshot.index >= bound);
        if is_built() {
            return true;
        }
        if raft.trigger().snapshot().await.is_err() {
            return false;
        }
        let mut updates = raft.metrics();
        let built = async { while !is_built() && updates.changed().await.is_ok() {} };
        clock.timeout(SNAPSHOT_DEADLINE, built).await.is_ok() && is_built()
    }
}

impl LocalMember {
    /// Merges the tables that frequent flushes have left, if the store is intact and the disk has room. Blocks.
    fn merge_small_tables(&self) -> Result<(), StateError> {
        if self.store.damage().is_none() && self.files.free_space(&self.options.dir)?.free > self.options.reserve_bytes
        {
            self.store.current().merge_small_tables()?;
        }
        Ok(())
    }

    /// Returns whether the disk is down to the reserve, but has room for a flush. A damaged store is never compacted, and its
    /// repair needs the log. Blocks.
    fn can_reclaim(&self) -> Result<bool, StateError> {
        let reserve = self.options.reserve_bytes;
        let free = self.files.free_space(&self.options.dir)?.free;
        if free >= reserve || self.store.damage().is_some() {
            return Ok(false);
        }
        Ok(free >= self.store.current().unflushed_bytes()? + reserve / FLUSH_MARGIN_DIVISOR)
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
