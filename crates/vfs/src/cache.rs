//! A size-bounded cache of per-inode metadata with a time to live.
//!
//! A response can be overtaken by a local change: the server answers a read, the change commits and invalidates the entry,
//! and only then is the old response inserted. Each entry therefore carries a [`Stamp`] taken *before* its request was sent,
//! and is valid only if the inode has not been invalidated since.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quick_cache::Weighter;
use quick_cache::sync::Cache;
use runtime::Clock;
use tokio::time::Instant;
use types::Lin;

use crate::Node;

/// How long cached metadata may hide another client's changes.
pub const CACHE_TTL: Duration = Duration::from_secs(1);

/// Invalidations are recorded per bucket of LINs. A collision only costs a cache miss.
const BUCKETS: usize = 4093;
/// The approximate size of an entry without its heap data, in bytes.
const ENTRY_BYTES: u64 = 256;

/// The moment before a request was sent.
#[derive(Clone, Copy, Debug)]
pub struct Stamp {
    sequence: u64,
    time: Instant,
}

pub struct TtlCache<V> {
    clock: Clock,
    entries: Cache<Node, (Stamp, V), HeapSize<V>>,
    sequence: AtomicU64,
    /// The sequence number of each bucket's latest invalidation.
    invalidated: Vec<AtomicU64>,
}

#[derive(Clone)]
struct HeapSize<V>(fn(&V) -> usize);

impl<V> Weighter<Node, (Stamp, V)> for HeapSize<V> {
    fn weight(&self, _: &Node, (_, value): &(Stamp, V)) -> u64 {
        ENTRY_BYTES + self.0(value) as u64
    }
}

impl<V: Clone> TtlCache<V> {
    pub fn new(clock: &Clock, capacity_bytes: u64, heap_size: fn(&V) -> usize) -> Self {
        Self {
            clock: clock.clone(),
            entries: Cache::with_weighter(BUCKETS, capacity_bytes, HeapSize(heap_size)),
            sequence: AtomicU64::new(0),
            invalidated: std::iter::repeat_with(AtomicU64::default).take(BUCKETS).collect(),
        }
    }

    pub fn stamp(&self) -> Stamp {
        Stamp { sequence: self.sequence.load(Ordering::SeqCst), time: self.clock.now() }
    }

    /// Returns whether a response to a request sent at `stamp` may still be used.
    pub fn is_fresh(&self, lin: Lin, stamp: Stamp) -> bool {
        self.bucket(lin).load(Ordering::SeqCst) <= stamp.sequence && self.clock.now() < stamp.time + CACHE_TTL
    }

    pub fn get(&self, node: Node) -> Option<V> {
        self.get_stamped(node).map(|(_, value)| value)
    }

    pub fn get_stamped(&self, node: Node) -> Option<(Stamp, V)> {
        self.entries.get(&node).filter(|(stamp, _)| self.is_fresh(node.lin, *stamp))
    }

    pub fn insert(&self, node: Node, stamp: Stamp, value: V) {
        self.entries.insert(node, (stamp, value));
    }

    pub fn invalidate(&self, lin: Lin) {
        let sequence = self.sequence.fetch_add(1, Ordering::SeqCst) + 1;
        self.bucket(lin).fetch_max(sequence, Ordering::SeqCst);
    }

    /// Replaces an entry that was read by [`Self::get_stamped`] before a local change, without extending its lifetime.
    /// Only invalidates it if another change has intervened.
    pub fn replace(&self, node: Node, read: Stamp, value: V) {
        let sequence = self.sequence.fetch_add(1, Ordering::SeqCst) + 1;
        if self.bucket(node.lin).fetch_max(sequence, Ordering::SeqCst) <= read.sequence {
            self.insert(node, Stamp { sequence, ..read }, value);
        }
    }

    #[expect(clippy::indexing_slicing, reason = "the index is reduced modulo the length")]
    fn bucket(&self, lin: Lin) -> &AtomicU64 {
        &self.invalidated[(lin.get() % BUCKETS as u64) as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: Node = Node::head(Lin(7));

    #[tokio::test(start_paused = true)]
    async fn entries_expire() {
        let clock = Clock::real();
        let cache = TtlCache::new(&clock, 1 << 20, |_| 0);
        cache.insert(NODE, cache.stamp(), "value");
        assert_eq!(cache.get(NODE), Some("value"));
        clock.sleep(CACHE_TTL).await;
        assert_eq!(cache.get(NODE), None);
    }

    #[tokio::test(start_paused = true)]
    async fn response_overtaken_by_invalidation_is_ignored() {
        let cache = TtlCache::new(&Clock::real(), 1 << 20, |_| 0);
        let before_request = cache.stamp();
        cache.invalidate(NODE.lin);
        cache.insert(NODE, before_request, "stale");
        assert_eq!(cache.get(NODE), None);
        cache.insert(NODE, cache.stamp(), "fresh");
        assert_eq!(cache.get(NODE), Some("fresh"));
    }
}
