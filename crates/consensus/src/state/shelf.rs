//! The newest copy of the state, kept while a member may go on with it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use runtime::Clock;
use tokio::time::Instant;

use super::Checkpoint;

/// How long an unused copy stays: a transfer that was cut off can go on with the same files. It holds the space of
/// files that the store itself has dropped since.
const IDLE: Duration = Duration::from_secs(600);

/// The newest copy of the state; clones share it.
#[derive(Clone)]
pub(crate) struct Shelf {
    clock: Clock,
    kept: Arc<Mutex<Option<Kept>>>,
}

struct Kept {
    checkpoint: Arc<Checkpoint>,
    used: Instant,
}

impl Shelf {
    pub fn new(clock: Clock) -> Self {
        Self { clock, kept: Arc::default() }
    }

    /// The copy, if there is one that nobody doubts. It is asked for again and again for a member that is away: that keeps it no
    /// longer.
    pub fn get(&self) -> Option<Arc<Checkpoint>> {
        self.last().filter(|copy| !copy.is_doubted())
    }

    /// The copy, be it doubted: the next one learns from it.
    pub fn last(&self) -> Option<Arc<Checkpoint>> {
        self.kept().as_ref().map(|kept| Arc::clone(&kept.checkpoint))
    }

    /// Replaces the copy.
    pub fn put(&self, checkpoint: Arc<Checkpoint>) {
        let old = self.kept().replace(Kept { checkpoint, used: self.clock.now() });
        drop(old);
    }

    /// Drops the copy: the state was replaced.
    pub fn clear(&self) {
        let old = self.kept().take();
        drop(old);
    }

    /// Drops the copy if no member took anything of it for long. Blocks.
    pub fn drop_idle(&self) {
        let now = self.clock.now();
        let old = self.kept().take_if(|kept| {
            if kept.checkpoint.take_use() {
                kept.used = now;
            }
            now.saturating_duration_since(kept.used) > IDLE
        });
        drop(old);
    }

    fn kept(&self) -> MutexGuard<'_, Option<Kept>> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use runtime::Files;

    use super::*;
    use crate::state::Stores;

    #[tokio::test(start_paused = true)]
    async fn a_copy_stays_while_a_member_takes_it_and_not_because_it_is_asked_for() {
        let dir = tempfile::tempdir().expect("a directory");
        let stores = Stores::open(&Files::real(), &dir.path().join("state")).expect("a store");
        let (clock, half) = (Clock::real(), IDLE / 2 + Duration::from_secs(1));
        let shelf = Shelf::new(clock.clone());
        shelf.put(Arc::new(stores.checkpoint().expect("a copy")));
        clock.sleep(half).await;
        shelf.get().expect("the copy").note_use();
        clock.sleep(half).await;
        shelf.drop_idle();
        assert!(shelf.get().is_some(), "a member took it");
        clock.sleep(half).await;
        shelf.drop_idle();
        assert!(shelf.get().is_some(), "that was not long ago");
        clock.sleep(half).await;
        shelf.drop_idle();
        assert!(shelf.get().is_none(), "nobody takes it");
    }

    #[tokio::test(start_paused = true)]
    async fn a_copy_stays_while_its_digests_are_taken() {
        let dir = tempfile::tempdir().expect("a directory");
        let stores = Stores::open(&Files::real(), &dir.path().join("state")).expect("a store");
        let clock = Clock::real();
        let shelf = Shelf::new(clock.clone());
        shelf.put(Arc::new(stores.checkpoint().expect("a copy")));
        clock.sleep(IDLE + Duration::from_secs(1)).await;
        shelf.get().expect("the copy").contents().expect("described");
        shelf.drop_idle();
        assert!(shelf.get().is_some(), "a member is about to get it");
    }
}
