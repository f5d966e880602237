//! POSIX file operations on a Holdfast cluster, with caching and write-back. Protocol front ends such as FUSE only
//! translate their requests into calls on [`Vfs`].
//!
//! - **Directory leases** let a client that is alone in a directory answer from its cache, and commit changes in the
//!   background through an ordered log; see [`lease`] and [`log`]. [`Vfs::sync`] makes them durable, and in a
//!   [file server](FrontEnd::SmbServer) so does [`Vfs::flush`].
//! - **Without an exclusive lease, metadata changes are synchronous.** The exception is [`Vfs::set_attributes_buffered`].
//! - **File data has close-to-open consistency**, as in NFS. Writes are buffered until [`Vfs::flush`], or for about a second.
//!   [`Vfs::open`] revalidates the file, and so does acquiring a lock.
//! - **Without any lease, attributes are cached for [`CACHE_TTL`]** and names not at all. Extents and extended attributes are
//!   cached as long as the inode's [`Version`] stays the same. Blocks are immutable, so the block cache never goes stale.
//! - **An accepted change reaches the cluster or a rescue directory,** after which the mount refuses all further ones; see
//!   [`Vfs::stop_after_loss`].
//! - **Permissions are not checked here.** The front end (for FUSE, the kernel) checks mode bits and ACLs. In an export
//!   the cluster checks them too, for the [`Requester`] of the calling task; write-back and read-ahead keep that requester.
//!   The exception is a client that is pinned to an account; see [`Vfs::is_pinned`].
//!
//! `docs/semantics.md` states these guarantees for users.

mod access;
mod access_lists;
mod allowance;
mod attributes;
mod cache;
mod directory;
mod error;
mod export;
mod fail_stop;
mod file;
mod front_end;
mod ignore_case;
mod lease;
mod log;
mod namespace;
mod node;
mod program;
mod server;
mod session;
mod snapshots;
mod windows_acl;
mod xattr;

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use client::Client;
use parking_lot::Mutex;
use quick_cache::sync::Cache;
use runtime::{Clock, OnError, Tasks};
use rustix::io::Errno;
use tokio::time::Instant;
use types::{FileKind, Lin, Snapshot, Timestamp};

pub use attributes::{Stat, Version};
pub use cache::{CACHE_TTL, Stamp};
pub use client::StatFs;
pub use directory::{DirectoryEntry, DirectoryReader, Listing};
pub use error::{Error, Result};
pub use fail_stop::check_rescue_directory;
pub use file::{Fallocate, FileHandle, OpenMode, WriteMode};
pub use front_end::FrontEnd;
pub use lease::client_caches::BreakLeases;
pub use namespace::{NewFile, Renamed};
pub use node::{Node, SNAPSHOT_DIRECTORY, View};
pub use program::{Job, Program};
pub use session::{Backlog, MOUNT_LABEL};
pub use windows_acl::{AclUpdate, FileAcls, WINDOWS_ACL, WindowsAcls};
pub use wire::{Relay, RequestId, Requester};

use crate::access::AccessTracker;
use crate::access_lists::KnownLists;
use crate::allowance::Allowance;
use crate::attributes::{DetailsCache, details_cache};
use crate::cache::AttributeCache;
use crate::directory::OpenDirectory;
use crate::fail_stop::FailStop;
use crate::file::{BlockCache, ExtentCache, LockShares, OpenFile};
use crate::lease::Local;
use crate::lease::client_caches::ClientCaches;
use crate::log::Signals;
use crate::session::Sessions;
use crate::snapshots::SnapshotNames;
use crate::xattr::ListedFiles;

/// One client's view of the file system. With the default of [`client::Options::buffer_bytes`], caches and write buffers together
/// take about 400 MiB.
///
/// Locks are taken in this order: `client_caches`, `open_files`, a file's own state, `local`, any other.
pub struct Vfs {
    this: Weak<Self>,
    client: Client,
    sessions: Sessions,
    clock: Clock,
    tasks: Tasks,
    front_end: FrontEnd,
    /// A server's temporary directories, each with the count of losses from before its creation.
    temporary: Cache<Lin, u64>,
    /// A server's latest answers of [`Self::stat_fs`], each with the time at which it expires.
    recent_usage: Cache<Node, (Instant, StatFs)>,
    client_caches: OnceLock<ClientCaches>,
    local: Mutex<Local>,
    signals: Signals,
    allowance: Allowance,
    lock_shares: Mutex<LockShares>,
    attributes: AttributeCache,
    details: DetailsCache,
    listed: ListedFiles,
    extents: ExtentCache,
    blocks: BlockCache,
    accesses: AccessTracker,
    access_lists: Mutex<KnownLists>,
    open_files: Mutex<HashMap<Lin, Arc<OpenFile>>>,
    /// By the front end's handle.
    open_directories: Mutex<BTreeMap<u64, OpenDirectory>>,
    /// Bytes that have been written but neither logged nor committed, over all files.
    dirty_bytes: AtomicUsize,
    /// See [`Version`].
    discards: AtomicU64,
    fail_stop: OnceLock<FailStop>,
    snapshot_names: Mutex<Vec<Arc<SnapshotNames>>>,
    rename_snapshots: OnceLock<fn(&mut [Snapshot])>,
    windows_acls: Mutex<Option<Arc<dyn WindowsAcls>>>,
}

impl Vfs {
    /// Opens a session named `label` and starts background write-back in `tasks`. `front_end` decides which
    /// leases the client takes, and when its changes are durable.
    ///
    /// # Errors
    /// The session cannot be opened.
    #[runtime::boxed]
    pub async fn new(
        client: Client,
        label: String,
        front_end: FrontEnd,
        clock: Clock,
        tasks: Tasks,
    ) -> Result<Arc<Self>, client::ClientError> {
        let sessions = Sessions::open(&client, label, clock.clone()).await?;
        let local = Local::new(sessions.id(), client.attachment().cloned(), clock.now() + clock.suspended());
        let vfs = Arc::new_cyclic(|this| Self {
            this: Weak::clone(this),
            sessions,
            front_end,
            temporary: Cache::new(server::TEMPORARY_DIRECTORIES_MAX),
            recent_usage: Cache::new(server::USAGES_MAX),
            client_caches: OnceLock::new(),
            local: Mutex::new(local),
            signals: Signals::default(),
            allowance: Allowance::default(),
            lock_shares: Mutex::default(),
            attributes: AttributeCache::new(&clock),
            details: details_cache(),
            listed: ListedFiles::default(),
            extents: ExtentCache::new(&clock),
            blocks: BlockCache::new(client.buffer_bytes() as u64),
            accesses: AccessTracker::new(),
            access_lists: Mutex::default(),
            open_files: Mutex::default(),
            open_directories: Mutex::default(),
            dirty_bytes: AtomicUsize::new(0),
            discards: AtomicU64::new(0),
            fail_stop: OnceLock::new(),
            snapshot_names: Mutex::default(),
            rename_snapshots: OnceLock::new(),
            windows_acls: Mutex::default(),
            client,
            clock,
            tasks,
        });
        if front_end.strongest_lease().is_some() {
            vfs.refresh_access_lists().await?;
        }
        vfs.repeat("allowance", allowance::RELEASE_INTERVAL, Self::release_allowance_if_due);
        vfs.spawn_until_shutdown("change log", vfs.shared().send_log());
        vfs.repeat("write-back", file::WRITE_BACK_INTERVAL, Self::write_back_old_buffers);
        vfs.repeat("open handles", file::HANDLE_UPDATE_INTERVAL, |vfs| async move { vfs.register_open_files() });
        vfs.repeat("report reads", access::REPORT_INTERVAL, |vfs| async move { vfs.report_reads().await });
        vfs.repeat("keepalive", types::LOCK_LEASE / 5, Self::keep_alive);
        if front_end.strongest_lease().is_some() {
            vfs.spawn_until_shutdown("recalls", vfs.shared().answer_recalls());
        }
        Ok(vfs)
    }

    /// Returns a reference for a background task.
    fn shared(&self) -> Arc<Self> {
        self.this.upgrade().expect("a `Vfs` exists only in its `Arc`")
    }

    /// Runs `round` after each `pause`, until shutdown.
    fn repeat<F: Future<Output = ()> + Send + 'static>(&self, name: &str, pause: Duration, round: fn(Arc<Self>) -> F) {
        let vfs = self.shared();
        self.spawn_until_shutdown(name, async move {
            loop {
                vfs.clock.sleep(pause).await;
                round(Arc::clone(&vfs)).await;
            }
        });
    }

    fn spawn_until_shutdown(&self, name: &str, task: impl Future<Output = ()> + Send + 'static) {
        let shutdown = self.tasks.shutdown();
        let task = Box::pin(task);
        self.tasks.spawn(name, OnError::Log, async move { shutdown.unless_cancelled(task).await.unwrap_or(()) });
    }

    /// Commits all changes and closes the session, which releases its leases, locks and open handles.
    ///
    /// # Errors
    /// Changes could not be committed, now or earlier, or the cluster is unreachable.
    #[runtime::boxed]
    pub async fn shutdown(&self) -> Result<()> {
        self.sessions.begin_close();
        let is_committed = !self.has_uncommitted();
        let flushed = self.flush_all().await;
        let discarded = self.local.lock().losses.first.map_or(Ok(()), Err);
        self.rescue_and_report(fail_stop::FINAL_REPORT_WAIT).await;
        self.report_reads().await;
        let closed = self.sessions.close().await;
        // A client whose export or user is gone cannot return its handles or its session. Those expire, which costs no data.
        let is_harmless = |error: Error| is_committed && error.0 == Errno::ACCESS;
        let excuse = |result: Result<()>| result.or_else(|error| if is_harmless(error) { Ok(()) } else { Err(error) });
        excuse(flushed).and(discarded).and(excuse(closed))
    }

    /// Returns the capacity and usage of the file system, or of the tightest quota that applies to a directory. A server's
    /// answer may be [`CACHE_TTL`] old.
    ///
    /// # Errors
    /// `EIO` if the cluster is unreachable.
    pub async fn stat_fs(&self, node: Node) -> Result<StatFs> {
        if self.is_smb_server() { self.recent_usage(node).await } else { self.fetch_usage(node).await }
    }

    async fn fetch_usage(&self, node: Node) -> Result<StatFs> {
        self.drain_log().await?;
        let is_directory = self.attributes(node).await?.kind == FileKind::Directory;
        Ok(self.client.stat_fs((is_directory && node.view == View::Head).then_some(node.lin)).await?)
    }

    /// Returns whether this client may have a file open.
    pub fn may_have_open(&self, lin: Lin) -> bool {
        self.open_files.lock().contains_key(&lin)
    }

    /// Returns this machine's wall-clock time.
    pub fn now(&self) -> Timestamp {
        let now = self.clock.wall();
        Timestamp { seconds: now.seconds, nanoseconds: now.nanoseconds }
    }
}
