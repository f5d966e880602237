//! Caches the newest snapshot so that transfers can resume.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use runtime::Clock;
use tokio::time::Instant;

use crate::state::Checkpoint;

/// How long an unused snapshot is kept. It pins SSTs that the store has since deleted.
const IDLE: Duration = Duration::from_secs(600);

/// Holds the newest snapshot. Clones share it.
#[derive(Clone)]
pub(crate) struct SnapshotCache {
    clock: Clock,
    cached: Arc<Mutex<Option<Cached>>>,
}

struct Cached {
    checkpoint: Arc<Checkpoint>,
    used: Instant,
}

impl SnapshotCache {
    pub fn new(clock: Clock) -> Self {
        Self { clock, cached: Arc::default() }
    }

    /// Returns the snapshot unless its digests are suspect. Does not count as use, because openraft polls it for
    /// offline members.
    pub fn get(&self) -> Option<Arc<Checkpoint>> {
        self.last().filter(|snapshot| !snapshot.is_suspect())
    }

    /// Returns the snapshot even if it is suspect, so that the next one can inherit from it.
    pub fn last(&self) -> Option<Arc<Checkpoint>> {
        self.cached.lock().as_ref().map(|cached| Arc::clone(&cached.checkpoint))
    }

    /// Replaces the snapshot. The old one is deleted outside the lock.
    pub fn put(&self, checkpoint: Arc<Checkpoint>) {
        let old = self.cached.lock().replace(Cached { checkpoint, used: self.clock.now() });
        drop(old);
    }

    /// Drops the snapshot after the state was replaced.
    pub fn clear(&self) {
        let old = self.cached.lock().take();
        drop(old);
    }

    /// Drops the snapshot unless a transfer has used it since this or [`Self::drop_idle`] was last called. Blocks.
    pub fn drop_unused(&self) {
        let old = self.cached.lock().take_if(|cached| !cached.checkpoint.take_used());
        drop(old);
    }

    /// Drops the snapshot if no transfer has used it for [`IDLE`]. Blocks.
    pub fn drop_idle(&self) {
        let now = self.clock.now();
        let old = self.cached.lock().take_if(|cached| {
            if cached.checkpoint.take_used() {
                cached.used = now;
            }
            now.saturating_duration_since(cached.used) > IDLE
        });
        drop(old);
    }
}

#[cfg(test)]
mod tests {
    use runtime::Files;

    use super::*;
    use crate::state::StateStore;

    #[tokio::test(start_paused = true)]
    async fn only_transfers_keep_snapshot_cached() {
        let dir = tempfile::tempdir().unwrap();
        let store = StateStore::open(&Files::real(), &dir.path().join("state")).unwrap();
        let clock = Clock::real();
        let half = IDLE / 2 + Duration::from_secs(1);
        let cache = SnapshotCache::new(clock.clone());
        cache.put(Arc::new(store.checkpoint().unwrap()));
        clock.sleep(half).await;
        cache.get().unwrap().mark_used();
        clock.sleep(half).await;
        cache.drop_idle();
        assert!(cache.get().is_some(), "used by a transfer");
        clock.sleep(half).await;
        cache.drop_idle();
        assert!(cache.get().is_some(), "used recently");
        clock.sleep(half).await;
        cache.drop_idle();
        assert!(cache.get().is_none(), "idle");
    }

    #[tokio::test(start_paused = true)]
    async fn hashing_keeps_snapshot_cached() {
        let dir = tempfile::tempdir().unwrap();
        let store = StateStore::open(&Files::real(), &dir.path().join("state")).unwrap();
        let clock = Clock::real();
        let cache = SnapshotCache::new(clock.clone());
        cache.put(Arc::new(store.checkpoint().unwrap()));
        clock.sleep(IDLE + Duration::from_secs(1)).await;
        cache.get().unwrap().manifest().unwrap();
        cache.drop_idle();
        assert!(cache.get().is_some(), "a transfer is about to start");
    }
}
