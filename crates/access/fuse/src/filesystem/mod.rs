//! The state of a mount, and the request logic that is more than one call on the [`Vfs`].

mod call;
mod directory;
mod homes;
mod init;
mod inodes;
mod locks;
mod mappings;
mod open;
mod recycle;
mod reply;
mod requests;
mod server;
mod signals;

pub use reply::{xattr, xattr_names};

use std::collections::{BTreeSet, HashMap};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use fuser::{FileAttr, FileHandle, Generation, INodeNo, Notifier, RequestId};
use parking_lot::Mutex;
use quick_cache::sync::Cache;
use runtime::{Clock, OnError, Shutdown, Tasks};
use rustix::fs::OFlags;
use rustix::io::Errno;
use types::{AttributeChanges, Export, FileKind, Name, RenameMode};
use vfs::{DirectoryReader, NewFile, Node, Result, Stat, StatFs, Vfs, WriteMode};

use self::call::{Process, RecentGroups};
use self::inodes::{KernelInodes, Location, Stale};
use self::open::Retries;
use crate::inode_numbers::InodeNumbers;
use crate::{ServerClients, convert};

/// LINs are never reused, so inode numbers need no generation.
const GENERATION: Generation = Generation(0);
/// The smallest page size of any architecture, in bytes.
const PAGE_BYTES: u64 = 4096;
const INVALIDATION_WAIT_MAX: Duration = Duration::from_millis(100);
const BIN_NAMES_MAX: usize = 1024;

#[derive(Clone)]
pub struct Filesystem(Arc<State>);

struct State {
    vfs: Arc<Vfs>,
    /// The name of the export that confines the requests, if any.
    export: Option<String>,
    /// See [`crate::Mount::for_server`].
    is_for_server: bool,
    /// Set in the mount of a file server.
    clients: Option<Box<dyn ServerClients>>,
    /// See [`crate::Mount::set_share`].
    has_homes: AtomicBool,
    has_bins: AtomicBool,
    /// The names of the users' recycle bins, by UID.
    bin_names: Cache<u32, Name>,
    tasks: Tasks,
    runtime: tokio::runtime::Handle,
    notifier: OnceLock<Notifier>,
    has_coherent_direct_io: AtomicBool,
    numbers: InodeNumbers,
    inodes: KernelInodes,
    retries: Retries,
    groups: RecentGroups,
    files: Handles<OpenFile>,
    /// The inode and handle numbers of releases in progress.
    releasing: Mutex<BTreeSet<(u64, u64)>>,
    directories: Handles<tokio::sync::Mutex<DirectoryReader>>,
    /// The requests that are running as tasks, each with the token that tells it of a signal.
    waiting: Mutex<HashMap<RequestId, Shutdown>>,
    /// Interrupts every request that has to wait, from then on.
    abandoned: Shutdown,
}

/// Open files or directories by their FUSE handle number.
pub struct Handles<T> {
    next: AtomicU64,
    open: Mutex<HashMap<u64, Arc<T>>>,
}

impl<T> Handles<T> {
    pub fn new() -> Self {
        Self { next: AtomicU64::new(1), open: Mutex::default() }
    }

    pub fn insert(&self, value: T) -> FileHandle {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        self.open.lock().insert(number, Arc::new(value));
        FileHandle(number)
    }

    pub fn get(&self, handle: FileHandle) -> Result<Arc<T>> {
        Ok(self.open.lock().get(&handle.0).cloned().ok_or(Errno::BADF)?)
    }

    pub fn remove(&self, handle: FileHandle) -> Result<Arc<T>> {
        Ok(self.open.lock().remove(&handle.0).ok_or(Errno::BADF)?)
    }
}

/// An open file description, with the flags that it was opened with.
struct OpenFile {
    handle: vfs::FileHandle,
    flags: OFlags,
    /// Whether it is meant for writing only, for direct writes or for reading once, and the kernel keeps the page cache coherent with I/O that bypasses
    /// it, as Linux 6.6 and later do.
    prefers_direct_io: bool,
    /// Keeps appends in the order of their arrival. The kernel sends the parts of a long direct write at once.
    appending: tokio::sync::Mutex<()>,
}

impl OpenFile {
    fn is_writer(&self) -> bool {
        self.flags.intersects(OFlags::WRONLY | OFlags::RDWR)
    }

    /// The cluster decides where an append lands, so the page cache must not guess. It would also split appends at page
    /// boundaries, which lets those of other clients come between the parts.
    ///
    /// A handle that only writes saves a copy: the kernel would drop its pages when it next sees the modification time.
    fn bypasses_page_cache(&self) -> bool {
        let appends = self.is_writer() && self.flags.contains(OFlags::APPEND);
        appends || self.prefers_direct_io
    }

    fn write_mode(&self, offset: u64, length: usize, appends: bool) -> WriteMode {
        // `fcntl` can turn on `O_APPEND` later.
        let may_be_split = !self.bypasses_page_cache() && (offset + length as u64).is_multiple_of(PAGE_BYTES);
        match (appends, may_be_split) {
            (false, _) => WriteMode::At(offset),
            (true, false) => WriteMode::Append,
            (true, true) => WriteMode::AppendPart,
        }
    }
}

/// The entry for a name, or how long its absence may be cached.
type Lookup = Result<Found, Duration>;

/// A name's inode, as the kernel may cache it.
struct Found {
    stat: Stat,
    attr: FileAttr,
    name_ttl: Duration,
    /// Set for a directory that was found by its name.
    location: Option<Location>,
}

impl Filesystem {
    /// `served` is what the mount of a file server shows, and to whom. Without it, the mount shows what `vfs` is attached to.
    pub fn new(vfs: Arc<Vfs>, served: Option<(&Export, Box<dyn ServerClients>)>, tasks: Tasks) -> Self {
        let (served, clients) = served.unzip();
        Self(Arc::new(State {
            numbers: InodeNumbers::new(served.map_or_else(|| vfs.root(), |export| export.root)),
            export: served.map(|export| export.name.as_str()).or_else(|| vfs.export()).map(str::to_owned),
            is_for_server: served.is_some(),
            clients,
            has_homes: AtomicBool::new(false),
            has_bins: AtomicBool::new(false),
            bin_names: Cache::new(BIN_NAMES_MAX),
            vfs,
            tasks,
            runtime: tokio::runtime::Handle::current(),
            notifier: OnceLock::new(),
            has_coherent_direct_io: AtomicBool::new(false),
            inodes: KernelInodes::default(),
            retries: Retries::default(),
            groups: RecentGroups::new(),
            files: Handles::new(),
            releasing: Mutex::default(),
            directories: Handles::new(),
            waiting: Mutex::default(),
            abandoned: Shutdown::new(),
        }))
    }

    /// See [`Vfs::is_pinned`].
    pub fn is_pinned(&self) -> bool {
        self.0.vfs.is_pinned()
    }

    pub fn is_for_server(&self) -> bool {
        self.0.is_for_server
    }

    pub fn set_share(&self, share: &Export) {
        self.0.has_homes.store(share.homes, Ordering::Relaxed);
        self.0.has_bins.store(share.recycle_bin.is_some(), Ordering::Relaxed);
        self.0.bin_names.clear();
    }

    pub fn set_notifier(&self, notifier: Notifier) {
        self.0.notifier.get_or_init(|| notifier);
    }
}

impl State {
    fn node(&self, ino: INodeNo) -> Result<Node> {
        self.numbers.node(ino)
    }

    async fn found(&self, parent: Node, name: &Name, stat: Stat) -> Result<Found> {
        let attr = self.attr(&stat).await?;
        Ok(self.found_with(parent, name, stat, attr))
    }

    fn found_with(&self, parent: Node, name: &Name, stat: Stat, attr: FileAttr) -> Found {
        let location = (stat.attributes.kind == FileKind::Directory).then(|| Location { parent, name: name.clone() });
        Found { attr, name_ttl: self.vfs.name_ttl(parent, name, Some(stat.node)), location, stat }
    }

    /// Records that the kernel is being given an entry.
    fn hand_out(self: &Arc<Self>, found: &Found) {
        let ino = found.attr.ino;
        self.inodes.look_up(ino, &found.stat, found.location.clone());
        // The entry renews the kernel's attributes, so it may never ask for them itself.
        if self.inodes.is_open_with_stale_pages(ino, found.stat.version) {
            self.revalidate_later(ino, found.stat.clone());
        }
    }

    async fn lookup(self: &Arc<Self>, caller: Process, parent: INodeNo, name: &OsStr, is_home: bool) -> Result<Lookup> {
        if is_home {
            return Box::pin(self.lookup_home(caller, name)).await;
        }
        let parent = self.node(parent)?;
        // `open_by_handle_at` and the kernel's NFS server look these up.
        let node = match name.as_bytes() {
            b"." => parent,
            b".." => Box::pin(self.vfs.parent(parent)).await?,
            _ => {
                let name = convert::name(name)?;
                return match self.lookup_for(caller.thread, parent, &name).await.map_err(in_removed_directory) {
                    Ok(stat) => {
                        self.drop_former_entry(&stat, parent).await;
                        self.found(parent, &name, stat).await.map(Ok)
                    }
                    Err(error) if error.0 != Errno::NOENT => Err(error),
                    // The kernel would not notice that another spelling is created.
                    Err(_) if !self.other_spellings(&name).is_empty() => Ok(Err(Duration::ZERO)),
                    Err(_) => Ok(Err(self.vfs.name_ttl(parent, &name, None))),
                };
            }
        };
        let stat = self.vfs.stat(node).await?;
        Ok(Ok(Found { attr: self.attr(&stat).await?, name_ttl: Duration::ZERO, location: None, stat }))
    }

    /// Makes the kernel forget where it last saw a directory that another client has moved. It keeps only one entry for each
    /// directory, and cannot move that during a `rename` of its own, which then fails with `ESTALE`.
    async fn drop_former_entry(&self, stat: &Stat, parent: Node) {
        let Ok(ino) = self.numbers.number(stat.node) else { return };
        let Some(former) = self.inodes.location(ino).filter(|former| former.parent != parent) else { return };
        let Ok(former_parent) = self.numbers.number(former.parent) else { return };
        let Some(notifier) = self.notifier.get().cloned() else { return };
        let invalidate = move || notifier.inval_entry(former_parent, OsStr::from_bytes(former.name.as_bytes()));
        // The caller may hold the lock that this needs. The kernel's second attempt then finds the entry gone.
        let _ = Clock::real().timeout(INVALIDATION_WAIT_MAX, runtime::blocking(invalidate)).await;
    }

    async fn create(&self, parent: INodeNo, name: Name, new: NewFile) -> Result<Found> {
        let parent = self.node(parent)?;
        let new = self.with_umask(new);
        let created = match self.is_temporary_directory(&name) {
            true => Box::pin(self.vfs.create_temporary(parent, name.clone(), new)).await,
            false => self.change(None, self.vfs.create(parent, name.clone(), new)).await,
        };
        self.found(parent, &name, created.map_err(in_removed_directory)?).await
    }

    async fn link(&self, ino: INodeNo, parent: INodeNo, name: Name) -> Result<Found> {
        let parent = self.node(parent)?;
        let stat = self.change(None, self.vfs.link(self.node(ino)?, parent, name.clone())).await?;
        self.found(parent, &name, stat).await
    }

    async fn rename(&self, from: Location, to: Location, mode: RenameMode) -> Result<()> {
        let source = (from.parent, self.stored_name(from.parent, &from.name).await?);
        Box::pin(self.check_may_rename(source.0, &source.1)).await?;
        let target = (to.parent, self.stored_name(to.parent, &to.name).await?);
        let is_respelled = target.1 != to.name;
        let renamed = self.change(None, self.vfs.rename(source, target, mode)).await?;
        let is_move = from.parent != to.parent;
        let exchanged = (mode == RenameMode::Exchange).then_some((renamed.target, from));
        for (lin, location) in std::iter::once((renamed.source, to)).chain(exchanged) {
            if is_respelled || (is_move && !self.vfs.keep_moved_name(location.parent)) {
                self.expire_name(self.numbers.number(location.parent)?, location.name.clone());
            }
            if let Some(lin) = lin {
                self.inodes.relocate(self.numbers.number(Node::head(lin))?, location);
            }
        }
        renamed.source.map_or(Ok(()), |lin| self.vfs.finish_temporary(lin))
    }

    /// Makes the kernel look a name up again. After a rename it keeps the entry, which had a lease in its old directory.
    fn expire_name(&self, parent: INodeNo, name: Name) {
        let Some(notifier) = self.notifier.get().cloned() else { return };
        // This waits for the directory, which the rename still has locked. It fails only if the name is no longer cached.
        self.tasks.spawn_blocking("expire a name", OnError::Log, move || {
            let name = OsStr::from_bytes(name.as_bytes());
            let expired = notifier.expire_entry(parent, name);
            if expired.is_err_and(|error| error.raw_os_error() != Some(Errno::NOENT.raw_os_error())) {
                let _ = notifier.inval_entry(parent, name);
            }
        });
    }

    /// `unprivileged` is the caller, if it lacks `CAP_FSETID`.
    async fn write(
        &self,
        file: &OpenFile,
        mode: WriteMode,
        data: &[u8],
        unprivileged: Option<Process>,
        syncs: bool,
    ) -> Result<()> {
        let turn = if matches!(mode, WriteMode::At(_)) { None } else { Some(file.appending.lock().await) };
        let node = file.handle.node();
        if let Some(caller) = unprivileged
            && self.vfs.clear_set_id(node, || caller.credentials()).await?
        {
            self.invalidate(self.numbers.number(node)?, Stale::Attributes).await;
        }
        self.vfs.write(&file.handle, mode, data).await?;
        drop(turn);
        if syncs { self.vfs.sync(&file.handle).await } else { Ok(()) }
    }

    async fn clone_range(&self, from: (FileHandle, u64), to: (FileHandle, u64), length: u64) -> Result<u64> {
        let source = &self.files.get(from.0)?.handle;
        let target = &self.files.get(to.0)?.handle;
        if let Some((clients, client)) = self.clients.as_ref().zip(source.opener().and_then(|opener| opener.relay)) {
            clients.note_copy(client, source.node().lin);
        }
        self.vfs.clone_range((source, from.1), (target, to.1), length).await
    }

    async fn release(&self, ino: INodeNo, handle: FileHandle) -> Result<()> {
        if let Ok(file) = self.files.remove(handle) {
            self.inodes.release(ino, file.is_writer());
            self.vfs.release(&file.handle).await;
        }
        self.releasing.lock().remove(&(ino.0, handle.0));
        Ok(())
    }

    /// Returns the attributes of an inode, also if it has been deleted while in use.
    async fn stat(&self, ino: INodeNo) -> Result<Stat> {
        match self.vfs.stat(self.node(ino)?).await {
            Err(error) if error.0 == Errno::STALE => self.inodes.deleted(ino).ok_or(error),
            result => result,
        }
    }

    async fn stat_fs(&self, ino: INodeNo) -> Result<StatFs> {
        match self.vfs.stat_fs(self.node(ino)?).await {
            Err(error) if error.0 == Errno::STALE => self.vfs.stat_fs(self.node(INodeNo::ROOT)?).await,
            result => result,
        }
    }

    async fn get_xattr(&self, ino: INodeNo, name: Bytes) -> Result<Bytes> {
        match self.find_xattr(self.node(ino)?, name).await {
            Err(error) if error.0 == Errno::STALE && self.inodes.deleted(ino).is_some() => Err(Errno::NODATA.into()),
            value => Ok(value?.ok_or(Errno::NODATA)?),
        }
    }

    async fn get_attributes(&self, ino: INodeNo, handle: Option<FileHandle>) -> Result<FileAttr> {
        // A request with a handle is only the kernel's revalidation before a read. Samba keeps the times of open files itself.
        if handle.is_none() && !self.is_for_server {
            self.vfs.settle_times(self.node(ino)?).await;
        }
        let stat = self.stat(ino).await?;
        if self.inodes.is_open_with_stale_pages(ino, stat.version) {
            self.revalidate(ino, &stat).await;
        }
        self.report(ino, &stat).await
    }

    /// Returns the attributes for a reply, and records that the kernel is being given them.
    async fn report(&self, ino: INodeNo, stat: &Stat) -> Result<FileAttr> {
        let attr = self.attr(stat).await?;
        self.inodes.report(ino, stat);
        Ok(attr)
    }

    /// `clears_set_id` says that the caller lacks `CAP_FSETID`.
    async fn set_attributes(
        &self,
        ino: INodeNo,
        handle: Option<FileHandle>,
        mut changes: AttributeChanges,
        caller: Process,
        clears_set_id: bool,
    ) -> Result<FileAttr> {
        let node = self.node(ino)?;
        if self.keep_group(node, &mut changes, caller).await? {
            return self.report(ino, &self.stat(ino).await?).await;
        }
        // The kernel announces `fallocate` and `copy_file_range` on a privileged file with an empty request, for which it has
        // checked no permission: `chown(file, -1, -1)` looks the same.
        let is_empty = changes == AttributeChanges::default();
        let is_announced = is_empty
            && caller.uid != 0
            && (self.inodes.is_open_for_writing(ino) || self.stat(ino).await?.attributes.uid == caller.uid);
        if is_announced || (clears_set_id && changes.size.is_some()) {
            self.vfs.clear_set_id(node, || caller.credentials()).await?;
        }
        let truncated = handle.filter(|_| changes.size.is_some()).map(|handle| self.files.get(handle)).transpose()?;
        let result = match truncated {
            Some(file) => self.vfs.set_attributes_through(&file.handle, changes.clone()).await,
            None if is_empty && self.inodes.is_open_for_writing(ino) => self.vfs.stat(node).await,
            None => self.vfs.set_attributes_buffered(node, changes.clone()).await,
        };
        let stat = match result {
            Err(error) if error.0 == Errno::STALE && changes.size.is_none() => {
                let mut stat = self.inodes.deleted(ino).ok_or(error)?;
                changes.apply_to(&mut stat.attributes);
                stat
            }
            result => result?,
        };
        if changes.size.is_none() {
            return self.report(ino, &stat).await;
        }
        // The kernel writes no pages during a truncation. It discards only those that the caller has cut off.
        self.inodes.report(ino, &stat);
        Ok(convert::file_attr(ino, &stat.attributes, stat.device))
    }

    /// Makes the kernel drop what it has cached of other versions of a file.
    async fn revalidate(&self, ino: INodeNo, stat: &Stat) {
        let stale = self.inodes.stale(ino, stat.version);
        self.invalidate(ino, stale).await;
        if stale == Stale::AttributesAndPages {
            self.inodes.pages_dropped(ino, stat.version);
        }
    }

    fn revalidate_later(self: &Arc<Self>, ino: INodeNo, stat: Stat) {
        let state = Arc::clone(self);
        self.tasks.spawn("invalidate", OnError::Log, async move { state.revalidate(ino, &stat).await });
    }

    async fn invalidate(&self, ino: INodeNo, stale: Stale) {
        let Some(notifier) = self.notifier.get().filter(|_| stale != Stale::Nothing).cloned() else { return };
        // Either fails only if the kernel no longer caches the inode.
        if stale == Stale::Attributes {
            let _ = notifier.inval_inode(ino, -1, 0);
        } else {
            // Dropping pages waits for reads in flight, which the FUSE thread must be free to answer.
            let _ = runtime::blocking(move || notifier.inval_inode(ino, 0, 0)).await;
        }
    }
}

/// A directory that has been removed has no entries, and accepts none.
fn in_removed_directory(error: vfs::Error) -> vfs::Error {
    if error.0 == Errno::STALE { Errno::NOENT.into() } else { error }
}
