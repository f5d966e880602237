//! Open files.
//!
//! All handles of an inode share one [`OpenFile`], which owns the write buffer. An open file survives the removal of its last
//! name only if it is *registered* with the cluster. That costs a commit, so it is put off for some seconds while a lease keeps
//! other clients from removing the file, and briefly for a small file that is only read.
//!
//! After its last handle is released, a registered file stays so for up to a second, in case it is opened again.

mod buffer;
mod extents;
mod leased;
mod lock;
mod lock_shares;
mod mapped;
mod range;
mod read;
mod stateless;
mod stream;
mod write;
mod write_back;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use client::StoredContent;
use parking_lot::Mutex;
use rustix::io::Errno;
use tokio::sync::watch;
use types::{Attributes, Change, INLINE_LENGTH_MAX, Lin, Name, SessionId};

pub use extents::ExtentCache;
pub use lock_shares::{GrantedLocks, LockShares};
pub use range::Fallocate;
pub use read::BlockCache;
pub use write::{Pending, WriteMode};
pub use write_back::{Purpose, WRITE_BACK_INTERVAL};

use self::write::WriteState;
use crate::log::queue::{Body, Record};
use crate::{Job, NewFile, Node, Program, Requester, Result, Stat, Vfs};

const CLEANUP_RETRY_DELAY: Duration = Duration::from_secs(1);
pub const HANDLE_UPDATE_INTERVAL: Duration = Duration::from_millis(500);
/// The cluster allows 65,536 registered files, some of which may be idle.
const OPEN_FILES_MAX: usize = 65_536;

/// What a handle will be used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// Only reading.
    Read,
    /// Writing, and perhaps reading.
    Write,
}

/// The state that all handles of an inode share.
#[derive(Default)]
pub struct OpenFile {
    pub(crate) lin: Lin,
    /// The number of handles. Changes only while `Vfs::open_files` is locked.
    handles: AtomicUsize,
    /// False for the files of a stateless server, which need not outlive their names.
    needs_registration: AtomicBool,
    /// The session in which the file is registered, or will be once the log has been committed.
    registered_in: Mutex<Option<SessionId>>,
    pub(crate) writes: Mutex<WriteState>,
    /// The number of write-back batches that have ended.
    batches_ended: watch::Sender<u64>,
    /// Signals that the chunker has finished a search.
    chunked: watch::Sender<()>,
    /// Admits the writers that wait for room in the order of their arrival, which keeps the concurrent calls of a stream sequential.
    throttled: tokio::sync::Mutex<()>,
    /// Serializes changes of locks.
    locking: tokio::sync::Mutex<()>,
    /// Serializes writes to the conflict copy.
    copying: tokio::sync::Mutex<()>,
    next_handle_id: AtomicU64,
    /// Whether this client has removed or replaced one of the file's names.
    unlinked_here: AtomicBool,
    /// See [`Vfs::is_new_file`].
    pub(crate) is_new: AtomicBool,
    /// The process that first opened the file, in whose name it is registered.
    pub(crate) opener: Option<Requester>,
}

impl OpenFile {
    fn is_idle(&self) -> bool {
        self.handles.load(Ordering::SeqCst) == 0
    }

    fn is_unlinked_here(&self) -> bool {
        self.unlinked_here.load(Ordering::SeqCst)
    }

    fn is_stateless(&self) -> bool {
        !self.needs_registration.load(Ordering::Relaxed)
    }
}

/// An open file description. Pass it to [`Vfs::release`] when done.
///
/// After a write-back failure, or the loss of a lock, every write and flush through the handle fails. The error is not cleared
/// once reported, because a forked process that exits would swallow it. Reopen the file to continue.
pub struct FileHandle {
    /// Unique among the handles of the file.
    id: u64,
    node: Node,
    /// `None` in a snapshot.
    file: Option<Arc<OpenFile>>,
    /// The number of write-back failures that preceded the open.
    failures_at_open: u64,
    /// The number of [conflicts](mapped) that preceded the open, if it was for writing.
    conflicts_at_open: Option<u64>,
    /// The session at the time of the open, if that was for writing.
    pub(crate) opened_in: Option<SessionId>,
    reads: Mutex<read::ReadHistory>,
    opener: Option<Requester>,
    pub(crate) program: Option<Program>,
    pub(crate) job: Option<Job>,
    /// The content of a small file that was opened without registering it.
    inline: Option<Bytes>,
    pub(crate) is_creator: bool,
    /// Whether its writes may have waited in the cache of a file server's client.
    is_cached: bool,
    /// The sessions that have answered a probe since the open; see [`Vfs::live_conflict`].
    live_holders: Mutex<Vec<SessionId>>,
}

impl FileHandle {
    fn new(node: Node, file: Option<Arc<OpenFile>>) -> Self {
        Self {
            failures_at_open: file.as_ref().map_or(0, |file| file.writes.lock().failures),
            id: file.as_ref().map_or(0, |file| file.next_handle_id.fetch_add(1, Ordering::Relaxed)),
            node,
            file,
            conflicts_at_open: None,
            opened_in: None,
            reads: Mutex::default(),
            opener: Requester::current(),
            program: Program::current(),
            job: Job::current(),
            inline: None,
            is_creator: false,
            is_cached: false,
            live_holders: Mutex::default(),
        }
    }

    /// Returns the inode.
    pub const fn node(&self) -> Node {
        self.node
    }

    /// Returns the requester that opened the handle, if any.
    pub const fn opener(&self) -> Option<&Requester> {
        self.opener.as_ref()
    }

    fn writable(&self) -> Result<&Arc<OpenFile>> {
        Ok(self.file.as_ref().ok_or(Errno::ROFS)?)
    }
}

/// Marks a file as losing a name, until it is dropped.
pub struct Unlinking<'a> {
    vfs: &'a Vfs,
    lin: Lin,
}

impl Drop for Unlinking<'_> {
    fn drop(&mut self) {
        let unlinking = &mut self.vfs.local.lock().unlinking;
        if let Some(index) = unlinking.iter().position(|lin| *lin == self.lin) {
            unlinking.swap_remove(index);
        }
    }
}

impl Vfs {
    /// Opens a regular file and returns its current attributes. Reads then see everything that other clients have flushed.
    ///
    /// # Errors
    /// `ESTALE` if the file has been deleted; `ENFILE` above 65,536 open files; `EROFS` for writing once the mount has stopped.
    #[runtime::boxed]
    pub async fn open(&self, node: Node, mode: OpenMode) -> Result<(Stat, FileHandle)> {
        let Ok(lin) = node.writable() else {
            return Ok((self.stat(node).await?, FileHandle::new(node, None)));
        };
        if mode == OpenMode::Write {
            self.ensure_writable()?;
        }
        if self.open_files.lock().len() >= OPEN_FILES_MAX {
            return Err(Errno::NFILE.into());
        }
        let file = self.add_handle(lin, true);
        let mut handle = FileHandle::new(node, Some(Arc::clone(&file)));
        let opened = async {
            if mode == OpenMode::Write {
                Box::pin(self.detect_revocation(lin)).await?;
                self.check_may_overwrite(lin).await?;
                self.own(lin).await;
            }
            self.prepare_client_cache(&file, mode).await;
            if self.has_lost_tenure(&file) {
                // The new handle must neither read those writes nor share their fate.
                let _ = Box::pin(self.write_back(&file)).await;
            }
            let pending = file.pending();
            let attributes = match self.attributes_while_covered(lin) {
                Some(attributes) => attributes,
                None => Box::pin(self.open_in_cluster(&file, &mut handle, mode)).await?,
            };
            self.allowance.forget_file(lin, attributes.owner());
            self.stat_after(pending, node, attributes).await
        };
        let opened = opened.await;
        if opened.is_err() {
            self.release(&handle).await;
        }
        let stat = opened?;
        // A replay that the open has waited for concerns only the earlier handles.
        handle.failures_at_open = file.writes.lock().failures;
        if mode == OpenMode::Write {
            self.allow_writes(&mut handle);
        }
        Ok((stat, handle))
    }

    /// Returns a file's attributes, if nobody can delete it without this client registering it first.
    fn attributes_while_covered(&self, lin: Lin) -> Option<Attributes> {
        self.leases().filter(|local| !local.unlinking.contains(&lin))?.tree.attributes(lin).cloned()
    }

    async fn open_in_cluster(&self, file: &OpenFile, handle: &mut FileHandle, mode: OpenMode) -> Result<Attributes> {
        let node = handle.node;
        let is_leased = self.leases().is_some_and(|local| local.tree.covered(node.lin).is_some());
        let is_small =
            self.attributes.get(node).is_some_and(|file| (1..=INLINE_LENGTH_MAX as u64).contains(&file.size));
        if is_leased || (mode == OpenMode::Read && is_small) {
            let inode = self.fetch_inode(node, mode == OpenMode::Read).await?;
            if let Some(attributes) = self.attributes_while_covered(node.lin) {
                return Ok(attributes);
            }
            if let Some(StoredContent::Inline(bytes)) = inode.content
                && bytes.len() as u64 == inode.attributes.size
            {
                handle.inline = Some(bytes);
                return Ok(inode.attributes);
            }
        }
        // If the file has been deleted, the registration is skipped and the read fails.
        self.register(file);
        self.drain_log().await?;
        Ok(self.fetch_inode(node, mode == OpenMode::Read).await?.attributes)
    }

    /// Creates a regular file and opens it, in at most one commit.
    ///
    /// # Errors
    /// As [`Vfs::create`].
    #[runtime::boxed]
    pub async fn create_and_open(&self, parent: Node, name: Name, new: NewFile) -> Result<(Stat, FileHandle)> {
        let claimant = Job::current().filter(|_| new.is_exclusive);
        let mut create = self.prepare_create(parent, name, new).await?;
        create.open = true;
        if let Some(stat) = self.log_create(create.clone(), claimant).await {
            let file = self.add_handle(stat.node.lin, true);
            // The lease may have been recalled just now.
            self.register_unless_covered(&file);
            return Ok(self.open_created(stat, parent, file).await);
        }
        let stat = Box::pin(self.commit_create(create)).await?;
        let file = self.add_handle(stat.node.lin, true);
        *file.registered_in.lock() = Some(self.sessions.id());
        Ok(self.open_created(stat, parent, file).await)
    }

    async fn open_created(&self, stat: Stat, parent: Node, file: Arc<OpenFile>) -> (Stat, FileHandle) {
        self.note_parent(file.lin, parent);
        self.prepare_client_cache(&file, OpenMode::Write).await;
        file.writes.lock().note_creation(parent.lin, self.clock.now());
        file.is_new.store(true, Ordering::SeqCst);
        let mut handle = FileHandle { is_creator: true, ..FileHandle::new(stat.node, Some(file)) };
        self.allow_writes(&mut handle);
        (stat, handle)
    }

    /// Releases a handle and its locks. Call [`Vfs::flush`] first to learn about write errors.
    #[runtime::boxed]
    pub async fn release(&self, handle: &FileHandle) {
        let Some(file) = &handle.file else { return };
        // A failure has been logged, and nobody is left to report it to.
        let _ = self.write_back(file).await;
        file.is_new.fetch_and(!handle.is_creator, Ordering::SeqCst);
        // Giving up during an outage would leak the locks until the session ends.
        while self.unlock_handle(handle).await.is_err_and(|error| error.0 == Errno::IO)
            && self.sessions.ensure_open().is_ok()
        {
            self.clock.sleep(CLEANUP_RETRY_DELAY).await;
        }
        let mut open_files = self.open_files.lock();
        let is_last = file.handles.fetch_sub(1, Ordering::SeqCst) == 1;
        // Closing frees the space of a removed file, and forgets write errors.
        let is_worth_keeping =
            file.registered_in.lock().is_some() && !file.is_unlinked_here() && file.writes.lock().failures == 0;
        if is_last && !is_worth_keeping {
            self.unregister(file);
            open_files.remove(&file.lin);
        }
    }

    /// Appends the registration of a file to the log, unless the cluster has it.
    fn register(&self, file: &OpenFile) {
        let session = self.sessions.id();
        let mut registered_in = file.registered_in.lock();
        if registered_in.replace(session) != Some(session) {
            let open = Body::Change(Change::OpenHandle { lin: file.lin });
            self.append_record(&mut self.local.lock(), Record::new(open, self.now(), file.opener.clone(), Vec::new()));
        }
    }

    pub(crate) fn register_if_open(&self, lin: Lin) {
        let open_files = self.open_files.lock();
        if let Some(file) = open_files.get(&lin).filter(|file| !file.is_idle() && !file.is_stateless()) {
            self.register(file);
        }
    }

    fn register_unless_covered(&self, file: &OpenFile) {
        // A lease whose validity has lapsed counts too: it ends only with a recall, or with a revocation that it is too late for.
        let is_covered = self.local.lock().tree.attributes(file.lin).is_some();
        if !is_covered && !file.is_stateless() {
            self.register(file);
        }
    }

    fn unregister(&self, file: &OpenFile) {
        if file.registered_in.lock().take().is_some() {
            self.append_control(&mut self.local.lock(), Change::CloseHandle { lin: file.lin });
        }
    }

    /// Registers the open files that no lease protects, also in a new session, and unregisters those without handles.
    pub(crate) fn register_open_files(&self) {
        self.open_files.lock().retain(|_, file| {
            match file.is_idle() {
                true => self.unregister(file),
                false => self.register_unless_covered(file),
            }
            !file.is_idle()
        });
    }

    /// Renews the lock lease while any lock is held. Also registers the files that are open under leases, because the cluster
    /// keeps unregistered ones only for some minutes after a revocation.
    pub(crate) async fn keep_alive(self: Arc<Self>) {
        let files: Vec<_> = self.open_files.lock().keys().copied().collect();
        files.into_iter().for_each(|lin| self.register_if_open(lin));
        if !self.lock_shares.lock().is_empty() {
            // A change without effect. A failure has been logged, and is retried in the next round.
            let renew = |session: client::Session| async move {
                session.execute_one("renew the locks", Change::CloseHandle { lin: Lin::ROOT }).await
            };
            let _ = self.sessions.run(renew).await;
        }
    }

    fn add_handle(&self, lin: Lin, needs_registration: bool) -> Arc<OpenFile> {
        let mut open_files = self.open_files.lock();
        let new = || Arc::new(OpenFile { lin, opener: Requester::current(), ..OpenFile::default() });
        let file = open_files.entry(lin).or_insert_with(new);
        file.handles.fetch_add(1, Ordering::SeqCst);
        file.needs_registration.fetch_or(needs_registration, Ordering::Relaxed);
        Arc::clone(file)
    }

    /// Prepares for a file to lose a name: it must survive if it is open, and its space must be freed if it is not.
    pub(crate) fn prepare_unlink(&self, lin: Lin) -> Unlinking<'_> {
        self.local.lock().unlinking.push(lin);
        let mut open_files = self.open_files.lock();
        match open_files.get(&lin) {
            Some(file) if file.is_idle() => {
                self.unregister(file);
                open_files.remove(&lin);
            }
            Some(file) => {
                file.unlinked_here.store(true, Ordering::SeqCst);
                if !file.is_stateless() {
                    self.register(file);
                }
            }
            None => {}
        }
        let is_open = open_files.contains_key(&lin);
        drop(open_files);
        if !is_open {
            // Its map holds the data that this client has written as tails, and would stay until the cache is full.
            self.extents.remove(Node::head(lin));
        }
        Unlinking { vfs: self, lin }
    }

    /// Returns whether this client has removed a name of an open file, and the cluster has all its changes to that file.
    pub(crate) fn has_committed_unlink(&self, lin: Lin) -> bool {
        let is_unlinked = self.open_file(Node::head(lin)).is_some_and(|file| file.is_unlinked_here());
        let local = self.local.lock();
        is_unlinked && !local.unlinking.contains(&lin) && local.log.pending(lin).is_none()
    }

    /// Returns the state of a file that has handles.
    pub(crate) fn open_file(&self, node: Node) -> Option<Arc<OpenFile>> {
        self.open_files.lock().get(&node.writable().ok()?).filter(|file| !file.is_idle()).cloned()
    }
}
