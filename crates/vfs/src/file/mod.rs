//! Open files.
//!
//! All handles of an inode share one [`OpenFile`], which owns the write buffer. While it exists, the session keeps the inode
//! open in the cluster, so that it survives the removal of its last name by any client. After its last handle is released
//! the file is *idle*: it stays open for up to a second, so that many files can be closed in one commit.

mod buffer;
mod lock;
mod range;
mod read;
mod stateless;
mod write;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::io::Errno;
use tokio::sync::OwnedMutexGuard;
use types::{Change, LOCK_LEASE, Lin, Name, SPARSE_SIZE_MIN, SessionId};

pub use range::Fallocate;
pub use read::{BlockCache, heap_size};
pub use write::WriteMode;

use self::lock::LockOwner;
use self::write::WriteState;
use crate::{NewFile, Node, Requester, Result, Stat, Vfs};

const CLEANUP_RETRY_DELAY: Duration = Duration::from_secs(1);
const IDLE_CLOSE_INTERVAL: Duration = Duration::from_millis(500);

/// The state that all handles of an inode share.
pub struct OpenFile {
    lin: Lin,
    /// The number of handles. Incremented only while `Vfs::open_files` is locked.
    handles: AtomicUsize,
    /// The session in which the cluster has the file open. The lock orders open and release requests.
    opened_in: Arc<tokio::sync::Mutex<Option<SessionId>>>,
    writes: Mutex<WriteState>,
    /// Serializes write-back, so that overlapping writes commit in order.
    write_back: Arc<tokio::sync::Mutex<()>>,
    /// The owners that may hold locks on the file.
    lock_owners: Mutex<HashMap<u64, LockOwner>>,
    next_handle_id: AtomicU64,
    /// Whether this client has removed or replaced one of the file's names.
    unlinked_here: AtomicBool,
    /// The process that first opened the file, in whose name it is reopened in a new session.
    opener: Option<Requester>,
}

impl OpenFile {
    fn is_idle(&self) -> bool {
        self.handles.load(Ordering::SeqCst) == 0
    }
}

/// An open file description. Pass it to [`Vfs::release`] when done.
///
/// After a write-back failure, or the loss of a lock through session expiry, every write and flush through the handle fails.
/// The error is not cleared once reported, because a forked process that exits would swallow it. Reopen the file to continue.
pub struct FileHandle {
    /// Unique among the handles of the file.
    id: u64,
    node: Node,
    /// `None` in a snapshot.
    file: Option<Arc<OpenFile>>,
    /// The number of write-back failures that preceded the open.
    failures_at_open: u64,
    /// The offset at which the last read ended.
    read_position: AtomicU64,
    opener: Option<Requester>,
}

impl FileHandle {
    fn new(node: Node, file: Option<Arc<OpenFile>>) -> Self {
        let failures_at_open = file.as_ref().map_or(0, |file| file.writes.lock().failures);
        let id = file.as_ref().map_or(0, |file| file.next_handle_id.fetch_add(1, Ordering::Relaxed));
        Self { id, node, file, failures_at_open, read_position: AtomicU64::new(0), opener: Requester::current() }
    }

    /// Returns the requester that opened the handle, if any.
    #[must_use]
    pub const fn opener(&self) -> Option<&Requester> {
        self.opener.as_ref()
    }

    fn writable(&self) -> Result<&Arc<OpenFile>> {
        Ok(self.file.as_ref().ok_or(Errno::ROFS)?)
    }
}

impl Vfs {
    /// Opens a regular file and discards what is cached about it, so that reads see everything that other clients have
    /// flushed.
    ///
    /// # Errors
    /// `ESTALE` if the file has been deleted; `ENFILE` above 65,536 open files.
    pub async fn open(&self, node: Node) -> Result<FileHandle> {
        let Ok(lin) = node.writable() else {
            return self.stat(node).await.map(|_| FileHandle::new(node, None));
        };
        let file = self.add_handle(lin);
        let handle = FileHandle::new(node, Some(Arc::clone(&file)));
        match self.open_in_cluster(&file).await {
            Ok(()) => Ok(handle),
            Err(error) => {
                self.release(&handle).await;
                Err(error)
            }
        }
    }

    async fn open_in_cluster(&self, file: &OpenFile) -> Result<()> {
        let mut opened_in = file.opened_in.lock().await;
        self.invalidate(file.lin);
        let attributes = if *opened_in == Some(self.sessions.id()) {
            self.fetch_inode(Node::head(file.lin)).await?.attributes
        } else {
            let stamp = self.attributes.stamp();
            let attributes = self.commit_inode("open the file", Change::OpenHandle { lin: file.lin }).await?;
            *opened_in = Some(self.sessions.id());
            // The result of a change does not report holes.
            if attributes.size <= SPARSE_SIZE_MIN {
                self.attributes.insert(Node::head(file.lin), stamp, attributes.clone());
            }
            attributes
        };
        // If another client removed the last name, the caller came through a stale one and must look it up again. If this
        // client did, the caller is reopening a descriptor through `/proc`.
        if attributes.nlink == 0 && !file.unlinked_here.load(Ordering::Relaxed) {
            return Err(Errno::STALE.into());
        }
        Ok(())
    }

    /// Creates a regular file and opens it, in one commit.
    ///
    /// # Errors
    /// As [`Vfs::create`].
    pub async fn create_and_open(&self, parent: Node, name: Name, new: NewFile) -> Result<(Stat, FileHandle)> {
        let mut create = self.prepare_create(parent, name, new).await?;
        create.open = true;
        let stat = self.commit_create(create).await?;
        let file = self.add_handle(stat.node.lin);
        *file.opened_in.lock().await = Some(self.sessions.id());
        file.writes.lock().created_in = Some(parent.lin);
        let handle = FileHandle::new(stat.node, Some(file));
        Ok((stat, handle))
    }

    /// Releases a handle and its locks. Call [`Vfs::flush`] first to learn about write errors.
    pub async fn release(&self, handle: &FileHandle) {
        let Some(file) = &handle.file else { return };
        // A failure has been logged, and nobody is left to report it to.
        let _ = self.write_back(file).await;
        self.until_reachable(|| self.unlock_handle(handle)).await;
        let is_last = file.handles.fetch_sub(1, Ordering::SeqCst) == 1;
        // Closing frees the space of a removed file, and forgets write errors.
        if is_last && (file.unlinked_here.load(Ordering::SeqCst) || file.writes.lock().failures > 0) {
            self.close_if_idle(vec![Arc::clone(file)]).await;
        }
    }

    /// Closes, in one commit, those of the files that have no handles.
    async fn close_if_idle(&self, files: Vec<Arc<OpenFile>>) {
        let mut idle = Vec::new();
        for file in files {
            let opened_in = Arc::clone(&file.opened_in).lock_owned().await;
            if file.is_idle() {
                idle.push((file, opened_in));
            }
        }
        let close = |(file, opened_in): &mut (Arc<OpenFile>, OwnedMutexGuard<Option<SessionId>>)| {
            opened_in.take().map(|_| Change::CloseHandle { lin: file.lin })
        };
        let changes = &idle.iter_mut().filter_map(close).collect::<Vec<_>>();
        let commit =
            |session: client::Session| async move { session.execute_all("close files", changes.clone()).await };
        self.until_reachable(|| self.sessions.run(commit)).await;
        let mut open_files = self.open_files.lock();
        for (file, _) in &idle {
            // An open that raced with the request above has found the entry, and is waiting for `opened_in`.
            if file.is_idle() && open_files.get(&file.lin).is_some_and(|entry| Arc::ptr_eq(entry, file)) {
                open_files.remove(&file.lin);
            }
        }
    }

    pub(crate) async fn close_idle_files_periodically(self: Arc<Self>) {
        let shutdown = self.tasks.shutdown();
        while shutdown.unless_cancelled(self.clock.sleep(IDLE_CLOSE_INTERVAL)).await.is_some() {
            let idle = self.open_files.lock().values().filter(|file| file.is_idle()).cloned().collect();
            self.close_if_idle(idle).await;
        }
    }

    /// Repeats a cleanup request through an outage. Giving up would leak a lock or an inode until the session ends.
    async fn until_reachable<T, F: Future<Output = Result<T>>>(&self, request: impl Fn() -> F) {
        while request().await.is_err_and(|error| error.0 == Errno::IO) && self.sessions.ensure_open().is_ok() {
            self.clock.sleep(CLEANUP_RETRY_DELAY).await;
        }
    }

    /// Renews the lock lease while any lock is held, and reopens files after the session has been replaced.
    pub(crate) async fn keep_alive(self: Arc<Self>) {
        let shutdown = self.tasks.shutdown();
        while shutdown.unless_cancelled(self.clock.sleep(LOCK_LEASE / 5)).await.is_some() {
            let files: Vec<_> = self.open_files.lock().values().cloned().collect();
            if files.iter().any(|file| file.is_locked_in(self.sessions.id())) {
                // A change without effect. A failure has been logged, and is retried in the next round.
                let _ = self.commit("renew the locks", Change::CloseHandle { lin: Lin::ROOT }).await;
            }
            for file in files {
                if let Ok(mut opened_in) = file.opened_in.try_lock()
                    && opened_in.is_some_and(|session| session != self.sessions.id())
                    && Requester::scope_of(
                        file.opener.clone(),
                        self.commit("reopen the file", Change::OpenHandle { lin: file.lin }),
                    )
                    .await
                    .is_ok()
                {
                    *opened_in = Some(self.sessions.id());
                }
            }
        }
    }

    fn add_handle(&self, lin: Lin) -> Arc<OpenFile> {
        let mut open_files = self.open_files.lock();
        let file = open_files.entry(lin).or_insert_with(|| {
            Arc::new(OpenFile {
                lin,
                handles: AtomicUsize::new(0),
                opened_in: Arc::default(),
                writes: Mutex::default(),
                write_back: Arc::default(),
                lock_owners: Mutex::default(),
                next_handle_id: AtomicU64::new(0),
                unlinked_here: AtomicBool::new(false),
                opener: Requester::current(),
            })
        });
        file.handles.fetch_add(1, Ordering::SeqCst);
        Arc::clone(file)
    }

    /// Arranges for a file that is about to lose a name to be closed promptly, so that its space is freed.
    pub(crate) async fn prepare_unlink(&self, lin: Option<Lin>) {
        let Some(file) = lin.and_then(|lin| self.open_files.lock().get(&lin).cloned()) else { return };
        file.unlinked_here.store(true, Ordering::SeqCst);
        if file.is_idle() {
            self.close_if_idle(vec![file]).await;
        }
    }

    /// Returns the state of a file that has handles.
    pub(crate) fn open_file(&self, node: Node) -> Option<Arc<OpenFile>> {
        self.open_files.lock().get(&node.writable().ok()?).filter(|file| !file.is_idle()).cloned()
    }
}
