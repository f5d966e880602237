//! A cache of attributes with a time to live, and the stamps that order responses with local changes.
//!
//! A response can be overtaken by a local change: the server answers a read, the change commits and invalidates the entry,
//! and only then is the old response inserted. Each entry therefore carries a [`Stamp`] taken *before* its request was sent,
//! and is valid only if the inode has not been invalidated since.
//!
//! The cache never returns an older revision of an inode than any response has shown. Close-to-open consistency depends on
//! that: `open` learns the current revision, and the reads that follow take the revision of their data from this cache.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quick_cache::sync::Cache;
use quick_cache::{DefaultHashBuilder, Lifecycle, UnitWeighter};
use runtime::Clock;
use tokio::time::Instant;
use types::{Attributes, Lin, Name};

use crate::Node;
use crate::lease::tree::Entry;

/// How long cached metadata may hide another client's changes.
pub const CACHE_TTL: Duration = Duration::from_secs(1);

/// Invalidations are recorded per bucket of LINs. A collision only costs a cache miss.
const BUCKETS: usize = 4093;
/// About 16 MiB.
const ENTRIES_MAX: usize = 65_536;
const RECENT_LOOKUPS_MAX: usize = 1024;

/// The moment before a request was sent.
#[derive(Clone, Copy, Debug)]
pub struct Stamp {
    sequence: u64,
    pub(crate) time: Instant,
}

impl Stamp {
    /// Returns whether this stamp was taken before `event`, which [`Invalidations::advance`] returned.
    pub(crate) const fn precedes(self, event: Self) -> bool {
        self.sequence < event.sequence
    }
}

/// Records when each inode was last invalidated.
pub struct Invalidations {
    clock: Clock,
    sequence: AtomicU64,
    /// The sequence number of each bucket's latest invalidation.
    buckets: Vec<AtomicU64>,
}

impl Invalidations {
    pub fn new(clock: &Clock) -> Self {
        let buckets = std::iter::repeat_with(AtomicU64::default).take(BUCKETS).collect();
        Self { clock: clock.clone(), sequence: AtomicU64::new(0), buckets }
    }

    pub fn stamp(&self) -> Stamp {
        Stamp { sequence: self.sequence.load(Ordering::SeqCst), time: self.clock.now() }
    }

    /// Returns a stamp that all earlier ones precede.
    pub fn advance(&self) -> Stamp {
        Stamp { sequence: self.sequence.fetch_add(1, Ordering::SeqCst) + 1, time: self.clock.now() }
    }

    pub fn invalidate(&self, lin: Lin) {
        self.bucket(lin).fetch_max(self.advance().sequence, Ordering::SeqCst);
    }

    /// Returns whether an inode has not been invalidated since `stamp`.
    pub fn is_unchanged(&self, lin: Lin, stamp: Stamp) -> bool {
        self.bucket(lin).load(Ordering::SeqCst) <= stamp.sequence
    }

    #[expect(clippy::indexing_slicing, reason = "the index is reduced modulo the length")]
    fn bucket(&self, lin: Lin) -> &AtomicU64 {
        &self.buckets[(lin.get() % BUCKETS as u64) as usize]
    }
}

/// The newest revision of an inode that any response has shown.
#[derive(Clone)]
struct Newest {
    attributes: Attributes,
    /// When its request was sent. Unless that is set and fresh, the entry only keeps older revisions out.
    sent: Option<Stamp>,
    /// The sequence number of its arrival. Only a request that was sent before that can return an older revision.
    arrival: u64,
}

/// Records when evicted entries had arrived. The responses that were in flight then can no longer be compared with
/// them, so they must not be cached.
#[derive(Clone)]
struct Evictions(Arc<Invalidations>);

impl Lifecycle<Node, Newest> for Evictions {
    type RequestState = ();

    // Unlike `on_evict`, this is not called when an entry is replaced.
    fn before_evict(&self, _: &mut (), node: &Node, evicted: &mut Newest) {
        self.0.bucket(node.lin).fetch_max(evicted.arrival, Ordering::SeqCst);
    }
}

/// The attributes of inodes that no lease covers, and the latest lookups in such directories.
pub struct AttributeCache {
    entries: Cache<Node, Newest, UnitWeighter, DefaultHashBuilder, Evictions>,
    evictions: Evictions,
    /// Makes the comparison with an entry and its replacement atomic.
    updating: Mutex<()>,
    recent_lookups: Cache<(Lin, Name), (Stamp, Entry)>,
    invalidations: Invalidations,
}

impl AttributeCache {
    pub fn new(clock: &Clock) -> Self {
        let evictions = Evictions(Arc::new(Invalidations::new(clock)));
        let hasher = DefaultHashBuilder::default();
        Self {
            entries: Cache::with(ENTRIES_MAX, ENTRIES_MAX as u64, UnitWeighter, hasher, evictions.clone()),
            evictions,
            updating: Mutex::default(),
            recent_lookups: Cache::new(RECENT_LOOKUPS_MAX),
            invalidations: Invalidations::new(clock),
        }
    }

    pub fn stamp(&self) -> Stamp {
        self.invalidations.stamp()
    }

    pub fn advance(&self) -> Stamp {
        self.invalidations.advance()
    }

    pub fn invalidate(&self, lin: Lin) {
        self.invalidations.invalidate(lin);
    }

    /// Returns whether a response to a request sent at `stamp` may still be used.
    pub fn is_fresh(&self, lin: Lin, stamp: Stamp) -> bool {
        self.invalidations.is_unchanged(lin, stamp) && self.invalidations.clock.now() < stamp.time + CACHE_TTL
    }

    pub fn get(&self, node: Node) -> Option<Attributes> {
        self.get_stamped(node).map(|(_, value)| value)
    }

    /// Returns whether an entry has been inserted within its time to live, even if it has been invalidated since.
    pub fn is_recent(&self, node: Node) -> bool {
        let stamp = self.entries.peek(&node).and_then(|newest| newest.sent);
        stamp.is_some_and(|stamp| self.invalidations.clock.now() < stamp.time + CACHE_TTL)
    }

    pub fn get_stamped(&self, node: Node) -> Option<(Stamp, Attributes)> {
        let Newest { attributes, sent, .. } = self.entries.get(&node)?;
        Some((sent.filter(|sent| self.is_fresh(node.lin, *sent))?, attributes))
    }

    /// Caches the response to a request that was sent at `stamp`. Returns `false`, and does not, if a response with a newer
    /// revision may have overtaken it.
    pub fn insert(&self, node: Node, stamp: Stamp, value: Attributes) -> bool {
        let _updating = self.updating.lock();
        if self.entries.peek(&node).is_some_and(|newest| newest.attributes.revision > value.revision) {
            return false;
        }
        let sent = self.evictions.0.is_unchanged(node.lin, stamp).then_some(stamp);
        self.store(node, sent, value);
        sent.is_some()
    }

    /// Records a response that is not to be cached here, so that no older revision of its inode is returned from now on.
    pub fn supersede(&self, node: Node, value: &Attributes) {
        let _updating = self.updating.lock();
        if self.entries.peek(&node).is_none_or(|newest| newest.attributes.revision < value.revision) {
            self.store(node, None, value.clone());
        }
    }

    fn store(&self, node: Node, sent: Option<Stamp>, attributes: Attributes) {
        self.entries.insert(node, Newest { attributes, sent, arrival: self.advance().sequence });
    }

    pub fn insert_lookup(&self, parent: Lin, name: &Name, sent: Stamp, entry: Entry) {
        self.recent_lookups.insert((parent, name.clone()), (sent, entry));
    }

    /// Tells a removal or rename which inode it affects. Never used to answer a lookup.
    pub fn recent_lookup(&self, parent: Lin, name: &Name) -> Entry {
        match self.recent_lookups.get(&(parent, name.clone())) {
            // Any change of the directory by this client invalidates its attributes.
            Some((sent, entry)) if self.is_fresh(parent, sent) => entry,
            _ => Entry::Unknown,
        }
    }

    /// Replaces an entry that was read by [`Self::get_stamped`] before a local change, without extending its lifetime.
    /// Only invalidates it if another change has intervened.
    pub fn replace(&self, node: Node, read: Stamp, value: Attributes) {
        let sequence = self.advance().sequence;
        if self.invalidations.bucket(node.lin).fetch_max(sequence, Ordering::SeqCst) <= read.sequence {
            self.insert(node, Stamp { sequence, ..read }, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use types::{FileKind, Revision};

    use super::*;
    use crate::lease::tests::{attributes, name};

    const NODE: Node = Node::head(Lin(7));

    #[tokio::test(start_paused = true)]
    async fn entries_expire() {
        let clock = Clock::real();
        let cache = AttributeCache::new(&clock);
        cache.insert(NODE, cache.stamp(), attributes(NODE.lin, FileKind::File));
        assert!(cache.get(NODE).is_some());
        clock.sleep(CACHE_TTL).await;
        assert_eq!(cache.get(NODE), None);
    }

    #[tokio::test(start_paused = true)]
    async fn response_overtaken_by_invalidation_is_ignored() {
        let cache = AttributeCache::new(&Clock::real());
        let file = attributes(NODE.lin, FileKind::File);
        let before_request = cache.stamp();
        cache.invalidate(NODE.lin);
        cache.insert(NODE, before_request, file.clone());
        assert_eq!(cache.get(NODE), None);
        cache.insert(NODE, cache.stamp(), file.clone());
        assert_eq!(cache.get(NODE), Some(file));
    }

    fn at_revision(revision: u64) -> Attributes {
        Attributes { revision: Revision(revision), ..attributes(NODE.lin, FileKind::File) }
    }

    #[tokio::test(start_paused = true)]
    async fn response_overtaken_by_a_newer_one_is_ignored() {
        let cache = AttributeCache::new(&Clock::real());
        let sent = cache.stamp();
        cache.insert(NODE, sent, at_revision(2));
        cache.insert(NODE, sent, at_revision(1));
        assert_eq!(cache.get(NODE), Some(at_revision(2)));
        cache.insert(NODE, sent, at_revision(3));
        assert_eq!(cache.get(NODE), Some(at_revision(3)));
    }

    #[tokio::test(start_paused = true)]
    async fn older_revision_does_not_return_when_a_newer_one_has_expired() {
        let clock = Clock::real();
        let cache = AttributeCache::new(&clock);
        let first = cache.stamp();
        clock.sleep(CACHE_TTL / 2).await;
        let second = cache.stamp();
        // The cluster has answered the second request first, and that response is delayed.
        cache.insert(NODE, first, at_revision(2));
        clock.sleep(CACHE_TTL / 2).await;
        cache.insert(NODE, second, at_revision(1));
        assert_eq!(cache.get(NODE), None);
    }

    #[tokio::test(start_paused = true)]
    async fn older_revision_does_not_return_when_a_newer_one_has_been_evicted() {
        let cache = AttributeCache::new(&Clock::real());
        let mut others = (100..).map(Lin);
        let mut list_other_files = || {
            for lin in others.by_ref().take(2 * ENTRIES_MAX) {
                assert!(cache.insert(Node::head(lin), cache.stamp(), attributes(lin, FileKind::File)));
            }
        };
        // The entries that first fill the cache count as hot, and a scan would not evict them.
        list_other_files();
        let delayed = cache.stamp();
        cache.insert(NODE, cache.stamp(), at_revision(2));
        list_other_files();
        assert!(!cache.is_recent(NODE), "it has been evicted");

        assert!(!cache.insert(NODE, delayed, at_revision(1)));
        assert_eq!(cache.get(NODE), None);
        assert!(cache.insert(NODE, cache.stamp(), at_revision(2)));
        assert_eq!(cache.get(NODE), Some(at_revision(2)));
    }

    #[tokio::test(start_paused = true)]
    async fn uncached_response_displaces_older_revisions_and_is_not_returned() {
        let cache = AttributeCache::new(&Clock::real());
        let sent = cache.stamp();
        cache.insert(NODE, sent, at_revision(1));
        cache.supersede(NODE, &at_revision(1));
        assert_eq!(cache.get(NODE), Some(at_revision(1)));
        cache.supersede(NODE, &at_revision(2));
        assert!(!cache.insert(NODE, sent, at_revision(1)));
        assert_eq!(cache.get(NODE), None);
        assert!(cache.insert(NODE, sent, at_revision(2)));
        assert_eq!(cache.get(NODE), Some(at_revision(2)));
    }

    #[tokio::test(start_paused = true)]
    async fn replacement_keeps_the_lifetime_and_yields_to_other_changes() {
        let clock = Clock::real();
        let cache = AttributeCache::new(&clock);
        let read = cache.stamp();
        clock.sleep(CACHE_TTL / 2).await;
        cache.replace(NODE, read, at_revision(2));
        assert_eq!(cache.get(NODE), Some(at_revision(2)));
        clock.sleep(CACHE_TTL / 2).await;
        assert_eq!(cache.get(NODE), None);

        let read = cache.stamp();
        cache.invalidate(NODE.lin);
        cache.replace(NODE, read, at_revision(3));
        assert_eq!(cache.get(NODE), None);
    }

    #[tokio::test(start_paused = true)]
    async fn lookup_is_forgotten_when_its_directory_changes_or_it_expires() {
        let clock = Clock::real();
        let cache = AttributeCache::new(&clock);
        let file = name("file");
        cache.insert_lookup(NODE.lin, &file, cache.stamp(), Entry::Absent);
        assert_eq!(cache.recent_lookup(NODE.lin, &file), Entry::Absent);
        cache.invalidate(NODE.lin);
        assert_eq!(cache.recent_lookup(NODE.lin, &file), Entry::Unknown);

        cache.insert_lookup(NODE.lin, &file, cache.stamp(), Entry::Absent);
        clock.sleep(CACHE_TTL).await;
        assert_eq!(cache.recent_lookup(NODE.lin, &file), Entry::Unknown);
    }
}
