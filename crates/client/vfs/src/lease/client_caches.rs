//! The caches of a file server's own clients, which last only as long as the server's lease on the file's directory
//! (docs/protocols/access.md#smb-leases).

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use quick_cache::sync::Cache;
use tokio::time::Instant;
use types::{LeaseMode, Lin, Recall};

use super::CONTENTION_TTL;
use crate::{Node, Requester, Vfs};

/// How long a recall waits for the clients. With the shorter waits that follow, it stays below the time until a revocation.
const BREAK_WAIT_MAX: Duration = Duration::from_secs(5);
/// The server grants a client's lease after the open has returned, so an earlier break can miss it.
const GRANT_DELAY_MAX: Duration = Duration::from_secs(1);
/// An open asks for its directory's lease this many times. The pause lets the change for which it was recalled commit first.
const ACQUIRE_ATTEMPTS: u32 = 40;
const ACQUIRE_PAUSE: Duration = Duration::from_millis(50);
const REMEMBERED_MAX: usize = 65_536;

/// Breaks the clients' leases on some files, and returns once they have sent their cached writes.
pub type BreakLeases = Arc<dyn Fn(BTreeSet<Lin>) -> BoxFuture<'static, ()> + Send + Sync>;

pub struct ClientCaches {
    break_leases: BreakLeases,
    /// The exports whose clients may cache.
    exports: Mutex<BTreeSet<String>>,
    /// The files that a client may be caching, with the time of their latest open.
    opened: Mutex<HashMap<Lin, Instant>>,
    /// The directory in which each file was last seen.
    parents: Cache<Lin, Lin>,
    /// The directories for whose lease an open has waited in vain, and until when no other does.
    unavailable: Cache<Lin, Instant>,
}

impl Vfs {
    /// Declares the exports whose clients may cache the files that they open. The `break_leases` of the first call then runs
    /// before another session can change or lock such a file.
    pub fn allow_client_caches(&self, exports: BTreeSet<String>, break_leases: BreakLeases) {
        let caches = self.client_caches.get_or_init(|| ClientCaches {
            break_leases,
            exports: Mutex::default(),
            opened: Mutex::default(),
            parents: Cache::new(REMEMBERED_MAX),
            unavailable: Cache::new(REMEMBERED_MAX),
        });
        *caches.exports.lock() = exports;
    }

    pub(crate) fn note_parent(&self, lin: Lin, parent: Node) {
        if let (Some(caches), Ok(parent)) = (self.client_caches.get(), parent.writable()) {
            caches.parents.insert(lin, parent);
        }
    }

    fn directory_of(&self, caches: &ClientCaches, lin: Lin) -> Option<Lin> {
        self.local.lock().tree.covered(lin).map(|covered| covered.directory).or_else(|| caches.parents.get(&lin))
    }

    /// Gets the lease that protects a client's cache of a file that is being opened. Without it, the cache ends at the next poll.
    pub(crate) async fn protect_client_cache(&self, lin: Lin) {
        let Some(caches) = self.client_caches.get() else { return };
        if !Requester::current().is_some_and(|client| caches.exports.lock().contains(&client.export)) {
            return;
        }
        caches.opened.lock().insert(lin, self.clock.now());
        let is_available = |lin: &Lin| caches.unavailable.get(lin).is_none_or(|until| until <= self.clock.now());
        let Some(directory) = self.directory_of(caches, lin).filter(is_available) else { return };
        if !Box::pin(self.insist_on_lease(directory, lin)).await {
            caches.unavailable.insert(directory, self.clock.now() + CONTENTION_TTL);
        }
        caches.opened.lock().insert(lin, self.clock.now());
    }

    /// Returns false if the cluster has kept refusing.
    async fn insist_on_lease(&self, directory: Lin, file: Lin) -> bool {
        for _ in 0..ACQUIRE_ATTEMPTS {
            if self.acquire(directory, LeaseMode::Shared).await {
                return true;
            }
            self.clock.sleep(ACQUIRE_PAUSE).await;
            // The read recalls an exclusive lease of another client. The open reports any error.
            if self.fetch_inode(Node::head(file), false).await.is_err() {
                return true;
            }
            self.local.lock().refusals.remove(&directory);
        }
        false
    }

    /// Ends the clients' caches under the leases that are about to be returned. Those stay in use meanwhile, because a process
    /// of the server that waits in an open cannot pass a break on.
    pub(super) async fn end_recalled_caches(self: &Arc<Self>, recalls: &[Recall]) {
        let recalled: BTreeSet<_> = recalls.iter().filter(|it| !it.keep_shared).filter_map(|it| it.directory).collect();
        self.end_caches(BREAK_WAIT_MAX, |directory| recalled.contains(&directory)).await;
    }

    /// Ends the clients' caches that no lease protects.
    pub(super) async fn end_unprotected_caches(self: &Arc<Self>) {
        self.end_caches(GRANT_DELAY_MAX, |directory| !self.local.lock().holds(directory, LeaseMode::Shared)).await;
    }

    async fn end_caches(self: &Arc<Self>, limit: Duration, is_selected: impl Fn(Lin) -> bool) {
        let Some(caches) = self.client_caches.get() else { return };
        let now = self.clock.now();
        let mut files = BTreeSet::new();
        caches.opened.lock().retain(|&lin, opened| {
            if self.open_file(Node::head(lin)).is_none() {
                return false;
            }
            let ends = self.directory_of(caches, lin).is_none_or(&is_selected);
            files.extend(ends.then_some(lin));
            !ends || now < *opened + GRANT_DELAY_MAX
        });
        if files.is_empty() {
            return;
        }
        if self.clock.timeout(limit, (caches.break_leases)(files)).await.is_err() {
            tracing::warn!("a client has not acknowledged the break of its lease in time");
        }
        // The files' handles report a failure.
        let _ = self.clock.timeout(GRANT_DELAY_MAX, self.flush_all()).await;
    }
}
