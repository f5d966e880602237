//! The caches of a file server's own clients, which last only as long as the server's lease on the file's directory
//! (docs/protocols/access.md#smb-leases).

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use quick_cache::sync::Cache;
use tokio::time::Instant;
use types::{Change, LEASED_LINKS_MAX, LeaseMode, Lin, Recall};

use super::CONTENTION_TTL;
use crate::{Node, Requester, Vfs};

/// How long a recall waits for the clients. With the shorter waits that follow, it stays below the time until a revocation.
const BREAK_WAIT_MAX: Duration = Duration::from_secs(4);
/// The server grants a client's lease after the open has returned, so an earlier break can miss it.
const GRANT_DELAY_MAX: Duration = Duration::from_secs(1);
/// An open asks for its directory's lease this many times. The pause lets the change for which it was recalled commit first.
const ACQUIRE_ATTEMPTS: u32 = 40;
const ACQUIRE_PAUSE: Duration = Duration::from_millis(50);
const BREAK_INTERVAL: Duration = Duration::from_millis(50);
const REMEMBERED_MAX: usize = 65_536;

/// Breaks the clients' leases on some files, and returns those of which a client may still have cached writes.
pub type BreakLeases = Arc<dyn Fn(BTreeSet<Lin>) -> BoxFuture<'static, BTreeSet<Lin>> + Send + Sync>;

/// The latest open of a file that a client may be caching.
#[derive(Clone, Copy)]
struct Opened {
    time: Instant,
    /// The lease on the directory that the cache needs. It is exclusive if a client may cache writes.
    mode: LeaseMode,
    /// Whether it has so many links that no lease covers it. Another session's change would then break nothing.
    has_many_links: bool,
}

pub struct ClientCaches {
    break_leases: BreakLeases,
    /// The exports whose clients may cache.
    exports: Mutex<BTreeSet<String>>,
    /// The files that a client may be caching.
    opened: Mutex<HashMap<Lin, Opened>>,
    /// The directory in which each file was last seen.
    parents: Cache<Lin, Lin>,
    /// The directories for whose lease an open has waited in vain, and until when no other does.
    unavailable: Cache<Lin, Instant>,
}

impl Vfs {
    /// Declares the exports whose clients may cache the files that they open. The `break_leases` of the first call then runs
    /// before another session can change or lock such a file, or read one that is open for writing.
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

    /// Returns whether a client may cache the files that it opens.
    pub(crate) fn may_cache(&self, client: Option<&Requester>) -> bool {
        self.client_caches.get().zip(client).is_some_and(|(caches, it)| caches.exports.lock().contains(&it.export))
    }

    /// Gets the lease that protects a client's cache of an open file. Without it, the cache ends at the next poll.
    pub(crate) async fn protect_client_cache(&self, lin: Lin, mode: LeaseMode) {
        let Some(caches) = self.client_caches.get() else { return };
        let is_available = |lin: &Lin| caches.unavailable.get(lin).is_none_or(|until| until <= self.clock.now());
        // The server asks in its own name, because a user who may write a file need not be allowed to change its directory.
        if let Some(directory) = self.directory_of(caches, lin).filter(is_available)
            && !Requester::scope_of(None, Box::pin(self.insist_on_lease(directory, lin, mode))).await
            && self.is_connected()
        {
            caches.unavailable.insert(directory, self.clock.now() + CONTENTION_TTL);
        }
        let attributes = Box::pin(self.attributes(Node::head(lin))).await;
        let has_many_links = attributes.is_ok_and(|file| file.nlink > LEASED_LINKS_MAX);
        let mut opened = caches.opened.lock();
        let mode = opened.get(&lin).map_or(mode, |earlier| earlier.mode.max(mode));
        opened.insert(lin, Opened { time: self.clock.now(), mode, has_many_links });
    }

    /// Returns false if the cluster has kept refusing.
    async fn insist_on_lease(&self, directory: Lin, file: Lin, mode: LeaseMode) -> bool {
        for _ in 0..ACQUIRE_ATTEMPTS {
            if self.acquire(directory, mode).await {
                return true;
            }
            self.clock.sleep(ACQUIRE_PAUSE).await;
            // The read recalls an exclusive lease of another client. The open reports any error.
            if self.fetch_inode(Node::head(file), false).await.is_err() {
                return true;
            }
            if mode == LeaseMode::Exclusive {
                // Outside the log, this recalls the shared ones too. The next attempt shows whether it has succeeded.
                let request = Change::AcquireLeases { directories: vec![directory], mode };
                let _ = self.sessions.current().execute_one("recall the leases on a directory", request).await;
            }
            self.local.lock().refusals.remove(&directory);
        }
        false
    }

    /// Ends the clients' caches under the leases that are about to be returned. Those stay in use meanwhile, because a process
    /// of the server that waits in an open cannot pass a break on.
    pub(super) async fn end_recalled_caches(&self, recalls: &[Recall]) {
        let recalled: BTreeMap<_, _> = recalls.iter().filter_map(|it| Some((it.directory?, it.keep_shared))).collect();
        let is_recalled = |directory: Lin, mode: LeaseMode| {
            recalled.get(&directory).is_some_and(|keep_shared| !keep_shared || mode == LeaseMode::Exclusive)
        };
        let unanswered = Vec::from_iter(Box::pin(self.end_caches(BREAK_WAIT_MAX, is_recalled)).await);
        let Some(caches) = self.client_caches.get().filter(|_| !unanswered.is_empty()) else { return };
        // A conflict copy needs the name, even if the file is about to be removed.
        self.remember_names(&self.local.lock().tree, &[], &unanswered);
        // They get a last chance once the lease is out of use.
        let opened = Opened { time: self.clock.now(), mode: LeaseMode::Exclusive, has_many_links: false };
        caches.opened.lock().extend(unanswered.into_iter().map(|lin| (lin, opened)));
    }

    /// Ends the clients' caches that no lease protects, and suspends the writes of the clients that do not answer.
    pub(super) async fn end_unprotected_caches(&self) {
        let is_unprotected = |directory: Lin, mode: LeaseMode| !self.local.lock().holds(directory, mode);
        let unanswered = Box::pin(self.end_caches(GRANT_DELAY_MAX, is_unprotected)).await;
        futures::future::join_all(unanswered.into_iter().map(|lin| self.suspend_cached_writes(lin))).await;
    }

    /// Returns the files whose clients have not answered within `limit`.
    async fn end_caches(&self, limit: Duration, is_selected: impl Fn(Lin, LeaseMode) -> bool) -> BTreeSet<Lin> {
        let mut files = BTreeSet::new();
        let Some(caches) = self.client_caches.get() else { return files };
        let now = self.clock.now();
        caches.opened.lock().retain(|&lin, opened| {
            if self.open_file(Node::head(lin)).is_none() {
                return false;
            }
            let directory = self.directory_of(caches, lin).filter(|_| !opened.has_many_links);
            let ends = directory.is_none_or(|directory| is_selected(directory, opened.mode));
            files.extend(ends.then_some(lin));
            !ends || now < opened.time + GRANT_DELAY_MAX
        });
        if files.is_empty() {
            return files;
        }
        let answered = async {
            loop {
                files = (caches.break_leases)(files.clone()).await;
                if files.is_empty() {
                    break;
                }
                self.clock.sleep(BREAK_INTERVAL).await;
            }
        };
        if self.clock.timeout(limit, answered).await.is_err() {
            tracing::warn!(?files, "a client has not acknowledged the break of its lease in time");
        }
        // The files' handles report a failure.
        let _ = self.clock.timeout(GRANT_DELAY_MAX, self.flush_all()).await;
        files
    }
}
