//! POSIX file operations on a Holdfast cluster, with caching and write-back. Protocol front ends such as FUSE only
//! translate their requests into calls on [`Vfs`].
//!
//! - **Metadata changes are synchronous.** When a create, rename or `chmod` returns, a quorum has it on disk. The exception
//!   is [`Vfs::set_attributes_buffered`].
//! - **File data has close-to-open consistency**, as in NFS. Writes are buffered and committed by [`Vfs::flush`], or in the
//!   background after about a second. [`Vfs::open`] revalidates the file, and so does acquiring a lock.
//! - **Attributes and extent maps are cached for [`CACHE_TTL`].** Blocks are immutable, so the block cache never goes stale.
//! - **Permissions are not checked here.** The front end (for FUSE, the kernel) checks mode bits and ACLs. In an export
//!   the cluster checks them too, for the [`Requester`] of the calling task; write-back and read-ahead keep that requester.
//!
//! `docs/semantics.md` states these guarantees for users.

mod access;
mod attributes;
mod cache;
mod directory;
mod error;
mod export;
mod file;
mod namespace;
mod node;
mod session;
mod xattr;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use client::{Client, ExtentMap, StatFs};
use parking_lot::Mutex;
use runtime::{Clock, OnError, Tasks};
use types::{Attributes, Lin, Timestamp};

pub use attributes::Stat;
pub use cache::CACHE_TTL;
pub use directory::{DirectoryEntry, DirectoryReader};
pub use error::{Error, Result};
pub use file::{Fallocate, FileHandle, WriteMode};
pub use namespace::{Creator, NewFile};
pub use node::{Node, SNAPSHOT_DIRECTORY, View};
pub use wire::Requester;

use crate::access::AccessTracker;
use crate::cache::TtlCache;
use crate::file::{BlockCache, OpenFile};
use crate::session::Sessions;
use crate::xattr::Xattrs;

const ATTRIBUTE_CACHE_BYTES: u64 = 16 << 20;
const XATTR_CACHE_BYTES: u64 = 16 << 20;
const EXTENT_CACHE_BYTES: u64 = 32 << 20;

/// One client's view of the file system. Caches and write buffers together stay below about 350 MiB.
pub struct Vfs {
    client: Client,
    sessions: Sessions,
    clock: Clock,
    tasks: Tasks,
    attributes: TtlCache<Attributes>,
    xattrs: TtlCache<Xattrs>,
    /// Extent maps, each with the offset that it was listed from.
    extents: TtlCache<(u64, Arc<ExtentMap>)>,
    blocks: BlockCache,
    accesses: AccessTracker,
    open_files: Mutex<HashMap<Lin, Arc<OpenFile>>>,
    /// Bytes that have been written but not committed, over all files.
    dirty_bytes: AtomicUsize,
}

impl Vfs {
    /// Opens a session named `label` and starts background write-back in `tasks`.
    ///
    /// # Errors
    /// The session cannot be opened.
    pub async fn new(
        client: Client,
        label: String,
        clock: Clock,
        tasks: Tasks,
    ) -> Result<Arc<Self>, client::ClientError> {
        let vfs = Arc::new(Self {
            sessions: Sessions::open(&client, label, clock.clone()).await?,
            attributes: TtlCache::new(&clock, ATTRIBUTE_CACHE_BYTES, |_| 0),
            xattrs: TtlCache::new(&clock, XATTR_CACHE_BYTES, xattr::heap_size),
            extents: TtlCache::new(&clock, EXTENT_CACHE_BYTES, |(_, map)| file::heap_size(map)),
            blocks: BlockCache::new(),
            accesses: AccessTracker::new(),
            open_files: Mutex::default(),
            dirty_bytes: AtomicUsize::new(0),
            client,
            clock,
            tasks,
        });
        vfs.tasks.spawn("write-back", OnError::Log, Arc::clone(&vfs).write_back_periodically());
        vfs.tasks.spawn("close idle files", OnError::Log, Arc::clone(&vfs).close_idle_files_periodically());
        vfs.tasks.spawn("report reads", OnError::Log, Arc::clone(&vfs).report_reads_periodically());
        vfs.tasks.spawn("keepalive", OnError::Log, Arc::clone(&vfs).keep_alive());
        Ok(vfs)
    }

    /// Commits all buffered writes and closes the session, which releases its locks and open handles.
    ///
    /// # Errors
    /// Buffered data could not be committed, or the cluster is unreachable.
    pub async fn shutdown(&self) -> Result<()> {
        self.sessions.begin_close();
        let flushed = self.flush_all().await;
        self.report_reads().await;
        flushed.and(self.sessions.close().await)
    }

    /// Returns the capacity and usage of the file system, or of the tightest quota that applies to a directory.
    ///
    /// # Errors
    /// `EIO` if the cluster is unreachable.
    pub async fn stat_fs(&self, node: Node) -> Result<StatFs> {
        let is_directory = self.stat(node).await?.attributes.kind == types::FileKind::Directory;
        Ok(self.client.stat_fs((is_directory && node.view == View::Head).then_some(node.lin)).await?)
    }

    /// Returns this machine's wall-clock time.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        let now = self.clock.wall();
        Timestamp { seconds: now.seconds, nanoseconds: now.nanoseconds }
    }

    /// Discards the cached attributes and extent map of an inode.
    fn invalidate(&self, lin: Lin) {
        self.attributes.invalidate(lin);
        self.extents.invalidate(lin);
    }
}
