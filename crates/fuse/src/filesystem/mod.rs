//! The state of a mount, and the request logic that is more than one call on the [`Vfs`].

mod caller;
mod requests;

pub use requests::xattr;

use std::collections::{BTreeSet, HashMap};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use fuser::{FileAttr, FileType, FopenFlags, Generation, INodeNo, Notifier, ReplyDirectory, ReplyDirectoryPlus};
use parking_lot::Mutex;
use runtime::Tasks;
use rustix::fs::OFlags;
use rustix::io::Errno;
use types::{AttributeChanges, Name, Permissions};
use vfs::{CACHE_TTL, DirectoryEntry, DirectoryReader, FileHandle, NewFile, Node, Result, Stat, Vfs, View};

use crate::convert;
use crate::inode_numbers::InodeNumbers;

/// LINs are never reused, so inode numbers need no generation.
const GENERATION: Generation = Generation(0);
/// The entries that precede those of the cluster in every listing.
const DOTS: [&str; 2] = [".", ".."];

#[derive(Clone)]
pub struct Filesystem(Arc<State>);

struct State {
    vfs: Arc<Vfs>,
    tasks: Tasks,
    runtime: tokio::runtime::Handle,
    notifier: OnceLock<Notifier>,
    numbers: InodeNumbers,
    files: Handles<FileHandle>,
    /// The inode and handle numbers of releases in progress.
    releasing: Mutex<BTreeSet<(u64, u64)>>,
    directories: Handles<tokio::sync::Mutex<DirectoryReader>>,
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

    pub fn insert(&self, value: T) -> fuser::FileHandle {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        self.open.lock().insert(number, Arc::new(value));
        fuser::FileHandle(number)
    }

    pub fn get(&self, handle: fuser::FileHandle) -> Result<Arc<T>> {
        Ok(self.open.lock().get(&handle.0).cloned().ok_or(Errno::BADF)?)
    }

    pub fn remove(&self, handle: fuser::FileHandle) -> Result<Arc<T>> {
        Ok(self.open.lock().remove(&handle.0).ok_or(Errno::BADF)?)
    }
}

impl Filesystem {
    pub fn new(vfs: Arc<Vfs>, tasks: Tasks) -> Self {
        Self(Arc::new(State {
            numbers: InodeNumbers::new(vfs.root()),
            vfs,
            tasks,
            runtime: tokio::runtime::Handle::current(),
            notifier: OnceLock::new(),
            files: Handles::new(),
            releasing: Mutex::default(),
            directories: Handles::new(),
        }))
    }

    pub fn set_notifier(&self, notifier: Notifier) {
        self.0.notifier.get_or_init(|| notifier);
    }
}

impl State {
    fn node(&self, ino: INodeNo) -> Result<Node> {
        self.numbers.node(ino)
    }

    fn attr(&self, stat: &Stat) -> Result<FileAttr> {
        Ok(convert::file_attr(self.numbers.number(stat.node)?, stat))
    }

    async fn create(&self, parent: INodeNo, name: Name, new: NewFile) -> Result<FileAttr> {
        self.attr(&self.vfs.create(self.node(parent)?, name, new).await?)
    }

    async fn open(&self, ino: INodeNo, flags: OFlags) -> Result<(fuser::FileHandle, FopenFlags)> {
        let node = self.node(ino)?;
        if node.view != View::Head && flags.intersects(OFlags::WRONLY | OFlags::RDWR) {
            return Err(Errno::ROFS.into());
        }
        self.vfs.check_open(node, open_permissions(flags)).await?;
        let handle = self.vfs.open(node).await?;
        // The kernel drops cached pages at open, but would keep a stale size.
        self.invalidate(ino, -1);
        Ok((self.files.insert(handle), open_flags(flags)))
    }

    async fn create_and_open(
        &self,
        parent: INodeNo,
        name: Name,
        new: NewFile,
        flags: OFlags,
    ) -> Result<(FileAttr, fuser::FileHandle)> {
        match self.vfs.create_and_open(self.node(parent)?, name, new).await {
            Ok((stat, handle)) => Ok((self.attr(&stat)?, self.files.insert(handle))),
            // Another client created the file after the kernel's lookup. `ESTALE` makes the kernel look it up again, and
            // check permissions before it opens it.
            Err(error) if error.0 == Errno::EXIST && !flags.contains(OFlags::EXCL) => Err(Errno::STALE.into()),
            Err(error) => Err(error),
        }
    }

    async fn release(&self, ino: INodeNo, handle: fuser::FileHandle) -> Result<()> {
        if let Ok(file) = self.files.remove(handle) {
            self.vfs.release(&file).await;
        }
        self.releasing.lock().remove(&(ino.0, handle.0));
        Ok(())
    }

    /// Waits briefly for a file's releases. The kernel sends them after `close` has returned, when the program already
    /// expects its `flock` to be free.
    async fn wait_for_releases(&self, INodeNo(ino): INodeNo) {
        for _ in 0..5000 {
            if self.releasing.lock().range((ino, 0)..=(ino, u64::MAX)).next().is_none() {
                return;
            }
            runtime::Clock::real().sleep(Duration::from_millis(1)).await;
        }
    }

    async fn get_attributes(&self, ino: INodeNo, handle: Option<fuser::FileHandle>) -> Result<FileAttr> {
        let node = self.node(ino)?;
        // A request with a handle is only the kernel's revalidation before a read.
        if handle.is_none() {
            self.vfs.settle_times(node).await;
        }
        self.attr(&self.vfs.stat(node).await?)
    }

    async fn set_attributes(&self, ino: INodeNo, changes: AttributeChanges) -> Result<FileAttr> {
        self.attr(&self.vfs.set_attributes_buffered(self.node(ino)?, changes).await?)
    }

    /// Discards the kernel's cached attributes, and its pages from `offset` on unless that is negative.
    fn invalidate(&self, ino: INodeNo, offset: i64) {
        if let Some(notifier) = self.notifier.get() {
            // Fails only if the kernel no longer caches the inode.
            let _ = notifier.inval_inode(ino, offset, 0);
        }
    }

    /// Returns the entries from a FUSE directory offset on, each with the offset of its successor.
    async fn list(&self, ino: INodeNo, handle: fuser::FileHandle, offset: u64) -> Result<Vec<(u64, DirectoryEntry)>> {
        /// More than fit into the kernel's usual buffer.
        const ENTRIES_MAX: usize = 256;
        let directory = self.directories.get(handle)?;
        let mut reader = directory.lock().await;
        if offset == 0 {
            // `rewinddir` must show the current contents.
            *reader = DirectoryReader::new(self.node(ino)?);
        }
        let offset = offset.max(DOTS.len() as u64);
        let entries = reader.read(&self.vfs, offset as usize - DOTS.len()).await?;
        Ok((offset + 1..).zip(entries.iter().take(ENTRIES_MAX).cloned()).collect())
    }

    async fn read_directory(
        &self,
        ino: INodeNo,
        fh: fuser::FileHandle,
        offset: u64,
        reply: &mut ReplyDirectory,
    ) -> Result<()> {
        let entries = self.list(ino, fh, offset).await?;
        for (next, name) in (1..).zip(DOTS).filter(|(next, _)| *next > offset) {
            if reply.add(ino, next, FileType::Directory, name) {
                return Ok(());
            }
        }
        for (next, entry) in entries {
            let (ino, kind) = (self.numbers.number(entry.node)?, convert::file_type(entry.attributes.kind));
            if reply.add(ino, next, kind, OsStr::from_bytes(entry.name.as_bytes())) {
                break;
            }
        }
        Ok(())
    }

    async fn read_directory_plus(
        &self,
        ino: INodeNo,
        fh: fuser::FileHandle,
        offset: u64,
        reply: &mut ReplyDirectoryPlus,
    ) -> Result<()> {
        let entries = self.list(ino, fh, offset).await?;
        for (next, name) in (1..).zip(DOTS).filter(|(next, _)| *next > offset) {
            let attr = self.attr(&self.vfs.stat(self.node(ino)?).await?)?;
            if reply.add(ino, next, name, &CACHE_TTL, &attr, GENERATION) {
                return Ok(());
            }
        }
        for (next, entry) in entries {
            let (stat, ttl) = match self.vfs.stat_entry(&entry).await {
                Ok(stat) => (stat, CACHE_TTL),
                // Deleted since it was listed. Omitting it could yield an empty reply, which would end the listing early.
                Err(error) if error.0 == Errno::STALE => {
                    (Stat { node: entry.node, attributes: entry.attributes, device: None }, Duration::ZERO)
                }
                Err(error) => return Err(error),
            };
            let attr = self.attr(&stat)?;
            if reply.add(attr.ino, next, OsStr::from_bytes(entry.name.as_bytes()), &ttl, &attr, GENERATION) {
                break;
            }
        }
        Ok(())
    }
}

fn open_permissions(flags: OFlags) -> Permissions {
    match (flags.contains(OFlags::WRONLY), flags.contains(OFlags::RDWR)) {
        (_, true) => Permissions::READ | Permissions::WRITE,
        (true, false) => Permissions::WRITE,
        (false, false) => Permissions::READ,
    }
}

fn open_flags(flags: OFlags) -> FopenFlags {
    // The cluster decides where an append lands, so the page cache must not guess. Such a handle cannot be mapped.
    if flags.contains(OFlags::APPEND | OFlags::WRONLY) { FopenFlags::FOPEN_DIRECT_IO } else { FopenFlags::empty() }
}
