//! Counts accesses in memory, and adds them to the replicated [`Figures`] in batches.
//!
//! A batch is repeated until it is known to have applied, and each record remembers its last batch from every node, so nothing
//! is counted twice. A crash loses the accesses since the last batch.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster::{ClusterError, ReplicatedState};
use control::{By, State};
use namespace::View;
use parking_lot::Mutex;
use runtime::{Clock, Seed};
use types::{Condition, NodeId, RecordUpdate};

use crate::figures::{Counts, Figures};

/// The least time between batches.
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);
/// The most that visitors can make a node add to the Raft log, in the long run.
const FLUSH_BYTES_PER_SECOND: u64 = 32 << 10;
/// Even the largest records then fit in a log entry.
const BATCH_LINKS_MAX: usize = 32;
/// Accesses to further links are not counted until some have been flushed.
const PENDING_LINKS_MAX: usize = 4096;
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The accesses that are in no batch yet, by link ID. Clones share them.
#[derive(Clone, Default)]
pub struct Counter(Arc<Mutex<BTreeMap<String, Figures>>>);

impl Counter {
    pub fn add(&self, link: &str, content: &str, region: &str, counts: Counts) {
        let mut pending = self.0.lock();
        if pending.len() < PENDING_LINKS_MAX || pending.contains_key(link) {
            let figures = pending.entry(link.to_owned()).or_default();
            figures.contents.add(content, counts);
            figures.regions.add(region, counts);
        }
    }

    /// Removes the next links in a round robin, so that busy ones cannot starve the others.
    fn take_after(&self, last: &str) -> Vec<(String, Figures)> {
        let mut pending = self.0.lock();
        let (earlier, later): (Vec<_>, Vec<_>) = pending.keys().cloned().partition(|id| id.as_str() <= last);
        later.iter().chain(&earlier).take(BATCH_LINKS_MAX).filter_map(|id| pending.remove_entry(id)).collect()
    }
}

struct Batch {
    id: u64,
    links: Vec<(String, Figures)>,
}

impl Batch {
    /// Returns the writes that have not applied yet. The figures of a deleted link are dropped.
    fn update(&self, view: &View, node: NodeId) -> Result<RecordUpdate, ClusterError> {
        let mut update = RecordUpdate::default();
        for (link, added) in &self.links {
            let Some(mut stored) = view.record::<Figures>(link)? else { continue };
            if stored.value.batches.insert(node, self.id) != Some(self.id) {
                stored.value.add(added);
                update = update.put(link, &stored.value, Condition::Unchanged(stored.modified));
            }
        }
        Ok(update)
    }
}

/// Writes a [`Counter`] to the replicated state.
pub struct Flusher {
    counter: Counter,
    state: ReplicatedState,
    clock: Clock,
    seed: Seed,
    /// The batch whose outcome is not known yet.
    batch: Option<Arc<Batch>>,
    last_link: String,
}

impl Flusher {
    pub const fn new(counter: Counter, state: ReplicatedState, clock: Clock, seed: Seed) -> Self {
        Self { counter, state, clock, seed, batch: None, last_link: String::new() }
    }

    /// Flushes at a limited rate, until the future is dropped.
    pub async fn run(&mut self) {
        loop {
            let bytes = self.flush().await.unwrap_or(0);
            self.clock.sleep(FLUSH_INTERVAL.max(Duration::from_secs(bytes / FLUSH_BYTES_PER_SECOND))).await;
        }
    }

    /// Flushes everything.
    pub async fn drain(&mut self) {
        while self.flush().await.is_some() {}
    }

    /// Writes one batch and returns its size in bytes, or `None` if nothing is pending. Cancel-safe.
    async fn flush(&mut self) -> Option<u64> {
        if self.batch.is_none() {
            let links = self.counter.take_after(&self.last_link);
            self.last_link.clone_from(&links.last()?.0);
            self.batch = Some(Arc::new(Batch { id: self.seed.u64(), links }));
        }
        let mut delay = RETRY_DELAY;
        loop {
            match self.write(self.batch.clone()?).await {
                Ok(bytes) => {
                    self.batch = None;
                    return Some(bytes);
                }
                Err(error) => tracing::debug!(%error, "cannot store access figures; retrying"),
            }
            self.clock.sleep(delay).await;
            delay = (delay * 2).min(10 * FLUSH_INTERVAL);
        }
    }

    async fn write(&self, batch: Arc<Batch>) -> Result<u64, ClusterError> {
        let node = self.state.node;
        let read = move |view: &View| batch.update(view, node);
        let with_size = |update: RecordUpdate| {
            let bytes = update.writes.iter().flat_map(|write| &write.value).map(|value| value.len() as u64).sum();
            Ok((update, bytes))
        };
        <dyn State>::transact(&self.state, By::NODE, read, with_size).await
    }
}
