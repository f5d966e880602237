//! Mounts a simulated disk through FUSE.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use fuser::{
    BackgroundSession, BsdFileFlags, Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation,
    INodeNo, LockOwner, MountOption, OpenAccMode, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData,
    ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite, Request, TimeOrNow, WriteFlags,
};
use parking_lot::{Mutex, MutexGuard};
use testkit::power::{DeviceState, Disk, FsError, InodeNumber, OnConflict, PAGE};
use thiserror::Error;

/// Kernel cache lifetime. All changes go through this mount, so caching is safe; expiry still exercises lookups.
const CACHE_TTL: Duration = Duration::from_secs(1);
/// `FALLOC_FL_KEEP_SIZE` and `FALLOC_FL_PUNCH_HOLE` of `fallocate(2)`.
const KEEP_SIZE: i32 = 1;
const PUNCH_HOLE: i32 = 2;
/// Two, so that one long write does not block everything.
const THREADS: usize = 2;

/// An error from mounting or unmounting.
#[derive(Debug, Error)]
#[error("cannot {action} the lossy file system at {path}: {source}")]
pub struct MountError {
    action: &'static str,
    path: PathBuf,
    source: io::Error,
}

impl MountError {
    /// Returns whether FUSE is missing or mounting is not permitted, in which case a test should skip.
    pub fn is_unavailable(&self) -> bool {
        matches!(self.source.kind(), io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied)
    }
}

/// A mounted disk, unmounted on drop. Processes that use it must have exited by then.
pub struct Mount {
    disk: Arc<Mutex<Disk>>,
    session: BackgroundSession,
    path: PathBuf,
}

impl Mount {
    /// Mounts a disk on a directory.
    ///
    /// # Errors
    /// FUSE is missing, or mounting is not permitted.
    pub fn new(disk: Disk, path: &Path) -> Result<Self, MountError> {
        let disk = Arc::new(Mutex::new(disk));
        let mut config = Config::default();
        config.mount_options = vec![MountOption::FSName("lossyfs".to_owned())];
        config.n_threads = Some(THREADS);
        config.clone_fd = true;
        let session = fuser::spawn_mount(Lossy::new(&disk), path, &config);
        let session = session.map_err(|source| MountError { action: "mount", path: path.to_owned(), source })?;
        Ok(Self { disk, session, path: path.to_owned() })
    }

    /// Returns a point-in-time clone of the disk.
    pub fn disk(&self) -> Disk {
        self.disk.lock().clone()
    }

    /// Simulates device failure or recovery.
    pub fn set_device_state(&self, device_state: DeviceState) {
        self.disk.lock().set_device_state(device_state);
    }

    /// Makes every request hang until the result is dropped.
    pub fn stall(&self) -> impl Drop {
        self.disk.lock()
    }

    /// Unmounts the disk.
    ///
    /// # Errors
    /// A process still has files open on it.
    pub fn unmount(self) -> Result<(), MountError> {
        let Self { session, path, .. } = self;
        match session.umount_and_join() {
            // A copy of the mount in another mount namespace keeps the connection open, but is out of the test's reach.
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy && is_detached(&path) => Ok(()),
            result => result.map_err(|source| MountError { action: "unmount", path, source }),
        }
    }
}

/// Returns whether a directory is on the same file system as its parent.
fn is_detached(dir: &Path) -> bool {
    let device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
    device(dir).is_some_and(|own| Some(own) == device(&dir.join("..")))
}

/// The FUSE request handler.
struct Lossy {
    disk: Arc<Mutex<Disk>>,
    listings: Mutex<Listings>,
}

/// Directory contents as of each reader's first `readdir`, so that a reader that deletes as it goes skips no entry.
#[derive(Default)]
struct Listings {
    open: BTreeMap<u64, Vec<(OsString, InodeNumber)>>,
    next: u64,
}

impl Lossy {
    fn new(disk: &Arc<Mutex<Disk>>) -> Self {
        Self { disk: Arc::clone(disk), listings: Mutex::default() }
    }

    fn disk(&self) -> MutexGuard<'_, Disk> {
        self.disk.lock()
    }
}

fn number(inode: INodeNo) -> InodeNumber {
    InodeNumber(inode.0)
}

fn errno(error: FsError) -> Errno {
    match error {
        FsError::NotFound => Errno::ENOENT,
        FsError::Exists => Errno::EEXIST,
        FsError::NotDirectory => Errno::ENOTDIR,
        FsError::IsDirectory => Errno::EISDIR,
        FsError::NotEmpty => Errno::ENOTEMPTY,
        FsError::NoSpace => Errno::ENOSPC,
        FsError::Io => Errno::EIO,
        FsError::ReadOnly => Errno::EROFS,
        FsError::Invalid => Errno::EINVAL,
    }
}

fn kind(is_directory: bool) -> FileType {
    if is_directory { FileType::Directory } else { FileType::RegularFile }
}

fn permissions(mode: u32) -> u16 {
    (mode & 0o7777) as u16
}

fn attributes(disk: &Disk, number: InodeNumber) -> Result<FileAttr, FsError> {
    let status = disk.status(number)?;
    let time = SystemTime::UNIX_EPOCH;
    Ok(FileAttr {
        ino: INodeNo(number.0),
        size: status.length,
        blocks: status.pages * (PAGE / 512),
        atime: time,
        mtime: time,
        ctime: time,
        crtime: time,
        kind: kind(status.is_directory),
        perm: status.mode,
        nlink: if status.is_directory { 2 } else { u32::try_from(status.names).unwrap_or(u32::MAX) },
        uid: 0,
        gid: 0,
        rdev: 0,
        blksize: PAGE as u32,
        flags: 0,
    })
}

/// Returns the attributes for a reply that names an inode. The kernel may use the inode until it forgets that reply, even
/// without opening it: a `stat` can resolve a name just before a rename replaces it.
fn entry(disk: &mut Disk, number: InodeNumber) -> Result<FileAttr, FsError> {
    disk.retain(number)?;
    attributes(disk, number)
}

fn reply_entry(reply: ReplyEntry, result: Result<FileAttr, FsError>) {
    match result {
        Ok(attributes) => reply.entry(&CACHE_TTL, &attributes, Generation(0)),
        Err(error) => reply.error(errno(error)),
    }
}

fn reply_empty(reply: ReplyEmpty, result: Result<(), FsError>) {
    match result {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(errno(error)),
    }
}

impl Filesystem for Lossy {
    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let mut disk = self.disk();
        let found = disk.lookup(number(parent), name).and_then(|found| entry(&mut disk, found));
        reply_entry(reply, found);
    }

    fn forget(&self, _: &Request, inode: INodeNo, lookups: u64) {
        self.disk().release(number(inode), lookups);
    }

    fn getattr(&self, _: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        match attributes(&self.disk(), number(inode)) {
            Ok(attributes) => reply.attr(&CACHE_TTL, &attributes),
            Err(error) => reply.error(errno(error)),
        }
    }

    fn setattr(
        &self,
        _: &Request,
        inode: INodeNo,
        mode: Option<u32>,
        _: Option<u32>,
        _: Option<u32>,
        length: Option<u64>,
        _: Option<TimeOrNow>,
        _: Option<TimeOrNow>,
        _: Option<SystemTime>,
        _: Option<FileHandle>,
        _: Option<SystemTime>,
        _: Option<SystemTime>,
        _: Option<SystemTime>,
        _: Option<BsdFileFlags>,
        _: bool,
        reply: ReplyAttr,
    ) {
        let mut disk = self.disk();
        let number = number(inode);
        let moded = mode.map_or(Ok(()), |mode| disk.set_mode(number, permissions(mode)));
        let resized = moded.and_then(|()| length.map_or(Ok(()), |length| disk.resize(number, length)));
        match resized.and_then(|()| attributes(&disk, number)) {
            Ok(attributes) => reply.attr(&CACHE_TTL, &attributes),
            Err(error) => reply.error(errno(error)),
        }
    }

    fn mkdir(&self, _: &Request, parent: INodeNo, name: &OsStr, mode: u32, umask: u32, _: Owner, reply: ReplyEntry) {
        let mut disk = self.disk();
        let created = disk.create_directory(number(parent), name, permissions(mode & !umask));
        let result = created.and_then(|created| entry(&mut disk, created));
        reply_entry(reply, result);
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        umask: u32,
        _: i32,
        _: bool,
        _: Owner,
        reply: ReplyCreate,
    ) {
        let mut disk = self.disk();
        let created = disk.create(number(parent), name, permissions(mode & !umask));
        match created.and_then(|created| entry(&mut disk, created)) {
            Ok(attributes) => reply.created(&CACHE_TTL, &attributes, Generation(0), FileHandle(0), FopenFlags::empty()),
            Err(error) => reply.error(errno(error)),
        }
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        reply_empty(reply, self.disk().unlink(number(parent), name));
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        reply_empty(reply, self.disk().remove_directory(number(parent), name));
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let on_conflict = match flags {
            flags if flags.is_empty() => OnConflict::Replace,
            RenameFlags::RENAME_NOREPLACE => OnConflict::Fail,
            _ => return reply.error(Errno::EINVAL),
        };
        let from = (number(parent), name);
        let to = (number(new_parent), new_name);
        reply_empty(reply, self.disk().rename(from, to, on_conflict));
    }

    fn link(&self, _: &Request, inode: INodeNo, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let mut disk = self.disk();
        let linked = disk.link(number(inode), number(parent), name);
        let result = linked.and_then(|()| entry(&mut disk, number(inode)));
        reply_entry(reply, result);
    }

    fn open(&self, _: &Request, _: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        let allowed = match flags.acc_mode() {
            OpenAccMode::O_RDONLY => Ok(()),
            _ => self.disk().check_writable(),
        };
        match allowed {
            Ok(()) => reply.opened(FileHandle(0), FopenFlags::empty()),
            Err(error) => reply.error(errno(error)),
        }
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        reply.ok();
    }

    fn read(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        match self.disk().read(number(inode), offset, size.into()) {
            Ok(bytes) => reply.data(&bytes),
            Err(error) => reply.error(errno(error)),
        }
    }

    fn write(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        match self.disk().write(number(inode), offset, data) {
            // The kernel sends a few pages at a time.
            Ok(()) => reply.written(u32::try_from(data.len()).unwrap_or(u32::MAX)),
            Err(error) => reply.error(errno(error)),
        }
    }

    fn fallocate(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        length: u64,
        mode: i32,
        reply: ReplyEmpty,
    ) {
        let mut disk = self.disk();
        let number = number(inode);
        reply_empty(
            reply,
            match mode {
                mode if mode == PUNCH_HOLE | KEEP_SIZE => disk.punch(number, offset, length),
                // Pages are allocated on write, so preallocation is a no-op.
                KEEP_SIZE => disk.status(number).map(drop),
                0 => disk.status(number).and_then(|status| disk.resize(number, status.length.max(offset + length))),
                _ => Err(FsError::Invalid),
            },
        );
    }

    fn fsync(&self, _: &Request, inode: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        reply_empty(reply, self.disk().sync(number(inode)));
    }

    fn fsyncdir(&self, _: &Request, inode: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        reply_empty(reply, self.disk().sync(number(inode)));
    }

    fn opendir(&self, _: &Request, _: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        let mut listings = self.listings.lock();
        listings.next += 1;
        reply.opened(FileHandle(listings.next), FopenFlags::empty());
    }

    fn releasedir(&self, _: &Request, _: INodeNo, handle: FileHandle, _: OpenFlags, reply: ReplyEmpty) {
        self.listings.lock().open.remove(&handle.0);
        reply.ok();
    }

    fn readdir(&self, _: &Request, inode: INodeNo, handle: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        let disk = self.disk();
        let mut listings = self.listings.lock();
        if offset == 0 {
            match disk.list(number(inode)) {
                Ok(entries) => listings.open.insert(handle.0, entries.into_iter().collect()),
                Err(error) => return reply.error(errno(error)),
            };
        }
        let entries = listings.open.get(&handle.0).map_or(&[][..], Vec::as_slice);
        // An offset is the index of the next entry.
        for (next, (name, found)) in (1..).zip(entries).skip(usize::try_from(offset).unwrap_or(usize::MAX)) {
            let is_directory = disk.status(*found).is_ok_and(|status| status.is_directory);
            if reply.add(INodeNo(found.0), next, kind(is_directory), name) {
                break;
            }
        }
        reply.ok();
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        let (all, free) = self.disk().space();
        reply.statfs(all, free, free, 1 << 20, 1 << 20, PAGE as u32, 255, PAGE as u32);
    }
}
