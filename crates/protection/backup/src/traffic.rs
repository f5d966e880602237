//! What a node keeps in memory to count and limit its requests to sites.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quick_cache::sync::Cache;
use runtime::Clock;
use site::{Pacer, Recording, Site, Usage};
use types::{JobId, PolicyId, RepositoryId};

use crate::rpc::{Budget, Reservation};

/// Limits whose reservations are remembered. A limit that is in use is not evicted.
const PACERS_MAX: usize = 1024;

/// A kind of work that uses a site.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, derive_more::Display)]
#[display(rename_all = "lowercase")]
#[expect(missing_docs, reason = "named after the work")]
pub enum Activity {
    #[display("backup")]
    Backup(JobId),
    #[display("journal")]
    Journal(PolicyId),
    Prune,
    Verify,
    Rebuild,
    Locks,
    Tiering,
    Restore,
    Move,
    #[default]
    Other,
}

impl Activity {
    /// Returns whether bandwidth limits apply. They spare what users wait for, and what keeps backups safe.
    pub(crate) const fn is_limited(self) -> bool {
        matches!(self, Self::Backup(_) | Self::Journal(_) | Self::Prune | Self::Verify | Self::Rebuild | Self::Move)
    }
}

/// Usage by the name of the kind of work.
pub(crate) type UsageByWork = BTreeMap<String, Usage>;
type Counters = BTreeMap<(RepositoryId, String), Recording>;

/// Counts a node's requests. Clones share the counters.
#[derive(Clone, Default)]
pub struct Meter(Arc<Mutex<Counters>>);

impl Meter {
    /// Returns the same site, whose requests are counted. Apply it before retries, so that each attempt counts.
    pub fn count(&self, site: &Site, repository: RepositoryId, activity: Activity) -> Site {
        site.recorded(self.0.lock().entry((repository, activity.to_string())).or_default())
    }

    /// Returns and resets the counts.
    pub(crate) fn take(&self) -> BTreeMap<RepositoryId, UsageByWork> {
        let mut taken = BTreeMap::<_, UsageByWork>::new();
        for ((repository, work), recording) in self.0.lock().iter() {
            let requests = recording.take();
            if requests.total() > 0 {
                taken.entry(*repository).or_default().insert(work.clone(), Usage::from(&requests));
            }
        }
        taken
    }
}

/// The work that a context opens sites for, and the node's reservations of bandwidth, which clones share.
#[derive(Clone)]
pub struct Traffic {
    pub(crate) activity: Activity,
    pacers: Arc<Cache<Budget, Arc<Mutex<Pacer>>>>,
}

impl Default for Traffic {
    fn default() -> Self {
        Self { activity: Activity::default(), pacers: Arc::new(Cache::new(PACERS_MAX)) }
    }
}

impl Traffic {
    /// Returns how long to wait before a transfer.
    pub(crate) fn reserve(&self, Reservation { budget, bytes, limit }: Reservation, clock: &Clock) -> Duration {
        let Ok(pacer) = self.pacers.get_or_insert_with(&budget, || Ok::<_, std::convert::Infallible>(Arc::default()));
        pacer.lock().reserve(bytes, limit, clock)
    }
}
