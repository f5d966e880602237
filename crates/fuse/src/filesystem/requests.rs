//! One method for each FUSE request.

use std::ffi::OsStr;
use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use fuser::{
    BsdFileFlags, CopyFileRangeFlags, FileHandle, FopenFlags, INodeNo, InitFlags, KernelConfig, LockOwner, OpenFlags,
    Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry,
    ReplyLock, ReplyLseek, ReplyOpen, ReplyStatfs, ReplyWrite, ReplyXattr, Request, RequestId, TimeOrNow, WriteFlags,
};
use rustix::fs::OFlags;
use rustix::io::Errno;
use types::{AttributeChanges, FileKind, Lock, LockKind, LockRange, NAME_LENGTH_MAX, Removal, Seek};
use vfs::{CACHE_TTL, DirectoryReader, NewFile, Result};

use super::call::Process;
use super::directory::{ENTRY_BYTES, ENTRY_PLUS_BYTES};
use super::inodes::Location;
use super::{Filesystem, Found, GENERATION, State};
use crate::convert;

const CAPABILITIES: InitFlags = InitFlags::FUSE_POSIX_LOCKS
    .union(InitFlags::FUSE_FLOCK_LOCKS)
    .union(InitFlags::FUSE_POSIX_ACL)
    // The umask does not apply under a default ACL.
    .union(InitFlags::FUSE_DONT_MASK)
    .union(InitFlags::FUSE_DO_READDIRPLUS)
    .union(InitFlags::FUSE_READDIRPLUS_AUTO)
    .union(InitFlags::FUSE_PARALLEL_DIROPS)
    .union(InitFlags::FUSE_CACHE_SYMLINKS)
    .union(InitFlags::FUSE_EXPORT_SUPPORT)
    .union(InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP)
    // Saves the kernel from asking for a file's capabilities before every write.
    .union(InitFlags::FUSE_HANDLE_KILLPRIV_V2)
    // Makes reads of a file that stays open revalidate its attributes.
    .union(InitFlags::FUSE_AUTO_INVAL_DATA);
const WRITE_BYTES_MAX: u32 = 1 << 20;
const BACKGROUND_REQUESTS_MAX: u16 = 64;
const STATFS_BLOCK_BYTES: u32 = 4096;
/// There is no inode table to exhaust, but `df -i` and some installers need a number.
const FREE_INODES: u64 = 1 << 30;
// Values of `whence` in `lseek(2)`.
const SEEK_DATA: i32 = 3;
const SEEK_HOLE: i32 = 4;

/// Runs `$operation` for `$call`. It may use `?` and `.await`. Replies with its error, or by `$respond`.
macro_rules! serve {
    ($call:expr, $reply:ident, |$state:ident| $operation:expr, |$value:pat_param| $respond:expr) => {{
        let call = $call;
        let $state = call.state();
        #[allow(unused_variables, reason = "only some responses need the state")]
        call.run(async move { $operation }, move |$state, result: Result<_>| match result {
            Ok($value) => $respond,
            Err(error) => $reply.error(convert::errno(error)),
        })
    }};
    ($call:expr, $reply:ident, |$state:ident| $operation:expr) => {
        serve!($call, $reply, |$state| $operation, |()| $reply.ok())
    };
}

impl Filesystem {
    fn change_lock(&self, request: &Request, ino: INodeNo, fh: FileHandle, change: LockChange, reply: ReplyEmpty) {
        let call = self.opener(request, fh);
        let signal = call.signal();
        serve!(call, reply, |fs| {
            let file = fs.files.get(fh)?;
            match change {
                LockChange::Release(lock) => fs.vfs.unlock(&file.handle, lock.kind, lock.owner, lock.range).await,
                LockChange::Try(lock) => fs.lock(ino, &file, lock, None).await,
                LockChange::Wait(lock) => fs.lock(ino, &file, lock, Some(signal)).await,
            }
        });
    }
}

#[derive(Clone, Copy)]
enum LockChange {
    Release(Lock),
    Try(Lock),
    Wait(Lock),
}

impl LockChange {
    const fn new(lock: Lock, lock_type: i32, wait: bool) -> Self {
        match (lock_type, wait) {
            (convert::F_UNLCK, _) => Self::Release(lock),
            (_, false) => Self::Try(lock),
            (_, true) => Self::Wait(lock),
        }
    }
}

impl fuser::Filesystem for Filesystem {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // Each call fails only for a value that the kernel or the library does not support.
        let _ = config.add_capabilities(CAPABILITIES & config.capabilities());
        let _ = config.set_max_write(WRITE_BYTES_MAX);
        let _ = config.set_max_background(BACKGROUND_REQUESTS_MAX);
        let is_coherent = config.capabilities().contains(InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP);
        self.0.has_coherent_direct_io.store(is_coherent, Ordering::Relaxed);
        Ok(())
    }

    fn interrupt(&self, _: &Request, interrupted: RequestId) -> Result<(), fuser::Errno> {
        // The library calls this again if the request's handler has not returned yet.
        if let Some(signal) = self.0.waiting.lock().get(&interrupted) {
            signal.cancel();
        }
        Ok(())
    }

    fn forget(&self, _: &Request, ino: INodeNo, lookups: u64) {
        self.0.inodes.forget(ino, lookups);
    }

    fn lookup(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let name = name.to_owned();
        let thread = request.pid();
        serve!(self.caller(request), reply, |fs| fs.lookup(thread, parent, &name).await, |result| match result {
            Ok(found) => entry(fs, &found, reply),
            Err(Duration::ZERO) => reply.error(fuser::Errno::ENOENT),
            Err(ttl) => reply.entry(&ttl, &convert::NEGATIVE_ENTRY, GENERATION),
        });
    }

    fn getattr(&self, request: &Request, ino: INodeNo, fh: Option<FileHandle>, reply: ReplyAttr) {
        let call = fh.map_or_else(|| self.caller(request), |fh| self.opener(request, fh));
        serve!(call, reply, |fs| fs.get_attributes(ino, fh).await, |attr| reply.attr(&CACHE_TTL, &attr));
    }

    fn setattr(
        &self,
        request: &Request,
        ino: INodeNo,
        mode: Option<u32>,
        uid: Option<u32>,
        gid: Option<u32>,
        size: Option<u64>,
        atime: Option<TimeOrNow>,
        mtime: Option<TimeOrNow>,
        _: Option<SystemTime>,
        fh: Option<FileHandle>,
        _: Option<SystemTime>,
        _: Option<SystemTime>,
        _: Option<SystemTime>,
        _: Option<BsdFileFlags>,
        clears_set_id: bool,
        reply: ReplyAttr,
    ) {
        let now = self.0.vfs.now();
        let [atime, mtime] = [atime, mtime].map(|time| time.map(|time| convert::timestamp(time, now)));
        let changes = AttributeChanges { mode, uid, gid, size, atime, mtime };
        let caller = Process::of(request);
        let call = fh.map_or_else(|| self.caller(request), |fh| self.opener(request, fh));
        serve!(call.changing(), reply, |fs| fs.set_attributes(ino, changes, caller, clears_set_id).await, |attr| {
            reply.attr(&CACHE_TTL, &attr);
        });
    }

    fn readlink(&self, request: &Request, ino: INodeNo, reply: ReplyData) {
        serve!(self.caller(request), reply, |fs| fs.vfs.read_link(fs.node(ino)?).await, |target| reply.data(&target));
    }

    fn mknod(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        umask: u32,
        rdev: u32,
        owner: Owner,
        reply: ReplyEntry,
    ) {
        let name = convert::name(name);
        let new = convert::new_special_file(owner, mode, umask, rdev);
        let call = self.caller(request).changing();
        serve!(call, reply, |fs| fs.create(parent, name?, new?).await, |found| entry(fs, &found, reply));
    }

    fn mkdir(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        umask: u32,
        owner: Owner,
        reply: ReplyEntry,
    ) {
        let name = convert::name(name);
        let new = convert::new_file(owner, FileKind::Directory, mode, umask);
        let call = self.caller(request).changing();
        serve!(call, reply, |fs| fs.create(parent, name?, new).await, |found| entry(fs, &found, reply));
    }

    fn symlink(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
        owner: Owner,
        reply: ReplyEntry,
    ) {
        let name = convert::name(name);
        let target = convert::bytes(target.as_os_str());
        let new = NewFile { target, ..convert::new_file(owner, FileKind::Symlink, 0o777, 0) };
        let call = self.caller(request).changing();
        serve!(call, reply, |fs| fs.create(parent, name?, new).await, |found| entry(fs, &found, reply));
    }

    fn unlink(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let name = convert::name(name);
        let call = self.caller(request).changing();
        serve!(call, reply, |fs| fs.vfs.remove(fs.node(parent)?, name?, Removal::NotDirectory).await);
    }

    fn rmdir(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let name = convert::name(name);
        let call = self.caller(request).changing();
        serve!(call, reply, |fs| fs.vfs.remove(fs.node(parent)?, name?, Removal::Directory).await);
    }

    fn rename(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let name = convert::name(name);
        let new_name = convert::name(new_name);
        serve!(self.caller(request).changing(), reply, |fs| {
            let from = Location { parent: fs.node(parent)?, name: name? };
            let to = Location { parent: fs.node(new_parent)?, name: new_name? };
            fs.rename(from, to, convert::rename_mode(flags)?).await
        });
    }

    fn link(&self, request: &Request, ino: INodeNo, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let name = convert::name(name);
        let call = self.caller(request).changing();
        serve!(call, reply, |fs| fs.link(ino, parent, name?).await, |found| entry(fs, &found, reply));
    }

    fn open(&self, request: &Request, ino: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        let thread = request.pid();
        serve!(self.caller(request), reply, |fs| fs.open(thread, ino, oflags(flags.0)).await, |opened| {
            let (handle, flags) = opened.register(ino);
            reply.opened(handle, flags);
        });
    }

    fn create(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        umask: u32,
        flags: i32,
        _: bool,
        owner: Owner,
        reply: ReplyCreate,
    ) {
        let name = convert::name(name);
        let new = convert::new_file(owner, FileKind::File, mode, umask);
        let call = self.caller(request).changing();
        let caller = Process::of(request);
        let flags = oflags(flags);
        serve!(call, reply, |fs| fs.create_and_open(caller, parent, name?, new, flags).await, |(found, opened)| {
            fs.hand_out(&found);
            let (handle, flags) = opened.register(found.attr.ino);
            reply.created_with_ttls(&CACHE_TTL, &found.name_ttl, &found.attr, GENERATION, handle, flags);
        });
    }

    fn read(
        &self,
        request: &Request,
        _: INodeNo,
        fh: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let call = self.opener(request, fh);
        serve!(call, reply, |fs| fs.vfs.read(&fs.files.get(fh)?.handle, offset, size).await, |parts| {
            reply.data_vectored(&parts.iter().map(|part| IoSlice::new(part)).collect::<Vec<_>>());
        });
    }

    fn write(
        &self,
        request: &Request,
        _: INodeNo,
        fh: FileHandle,
        offset: u64,
        data: &[u8],
        source: WriteFlags,
        flags: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let Ok(file) = self.0.files.get(fh) else { return reply.error(fuser::Errno::EBADF) };
        let flags = oflags(flags.0);
        let is_system_call = !source.contains(WriteFlags::FUSE_WRITE_CACHE);
        let mode = file.write_mode(offset, data.len(), is_system_call && flags.contains(OFlags::APPEND));
        // After a write through the page cache, the kernel sends an `fsync` of its own.
        let syncs = is_system_call && file.bypasses_page_cache() && flags.intersects(OFlags::SYNC | OFlags::DSYNC);
        let length = data.len() as u32;
        let call = self.opener(request, fh).changing();
        let buffered = call.now(|| self.0.vfs.try_write(&file.handle, mode, data));
        match buffered {
            Some(Ok(())) if syncs => {
                serve!(call, reply, |fs| fs.vfs.sync(&file.handle).await, |()| reply.written(length));
            }
            Some(Ok(())) => reply.written(length),
            Some(Err(error)) => reply.error(convert::errno(error)),
            None => {
                let data = data.to_vec();
                let unprivileged = source.contains(WriteFlags::FUSE_WRITE_KILL_SUIDGID).then(|| Process::of(request));
                serve!(call, reply, |fs| fs.write(&file, mode, &data, unprivileged, syncs).await, |()| reply
                    .written(length));
            }
        }
    }

    fn flush(&self, request: &Request, _: INodeNo, fh: FileHandle, owner: LockOwner, reply: ReplyEmpty) {
        serve!(self.opener(request, fh).changing(), reply, |fs| {
            let handle = &fs.files.get(fh)?.handle;
            let flushed = fs.vfs.flush(handle).await;
            // POSIX: closing any descriptor of a file releases the process's record locks on it.
            flushed.and(fs.vfs.unlock(handle, LockKind::Range, owner.0, LockRange::ALL).await)
        });
    }

    fn release(
        &self,
        request: &Request,
        ino: INodeNo,
        fh: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        self.0.releasing.lock().insert((ino.0, fh.0));
        serve!(self.opener(request, fh), reply, |fs| fs.release(ino, fh).await);
    }

    fn fsync(&self, request: &Request, _: INodeNo, fh: FileHandle, _: bool, reply: ReplyEmpty) {
        serve!(self.opener(request, fh).changing(), reply, |fs| fs.vfs.sync(&fs.files.get(fh)?.handle).await);
    }

    fn opendir(&self, _: &Request, ino: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        match self.0.node(ino) {
            Ok(node) => reply.opened(self.0.directories.insert(DirectoryReader::new(node).into()), FopenFlags::empty()),
            Err(error) => reply.error(convert::errno(error)),
        }
    }

    fn readdir(&self, request: &Request, ino: INodeNo, fh: FileHandle, offset: u64, reply: ReplyDirectory) {
        let limit = reply.remaining_capacity() / ENTRY_BYTES;
        let call = self.caller(request);
        serve!(call, reply, |fs| fs.list(ino, fh, offset, limit).await, |listing| fs.reply_entries(&listing, reply));
    }

    fn readdirplus(&self, request: &Request, ino: INodeNo, fh: FileHandle, offset: u64, reply: ReplyDirectoryPlus) {
        let limit = reply.remaining_capacity() / ENTRY_PLUS_BYTES;
        serve!(self.caller(request), reply, |fs| fs.list_plus(ino, fh, offset, limit).await, |listing| {
            fs.reply_entries_plus(&listing, reply);
        });
    }

    fn releasedir(&self, _: &Request, _: INodeNo, fh: FileHandle, _: OpenFlags, reply: ReplyEmpty) {
        drop(self.0.directories.remove(fh));
        reply.ok();
    }

    fn fsyncdir(&self, request: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        serve!(self.caller(request).changing(), reply, |fs| fs.vfs.sync_directory(fs.node(ino)?).await);
    }

    fn statfs(&self, request: &Request, ino: INodeNo, reply: ReplyStatfs) {
        serve!(
            self.caller(request),
            reply,
            |fs| match fs.vfs.stat_fs(fs.node(ino)?).await {
                Err(error) if error.0 == Errno::STALE => fs.vfs.stat_fs(fs.node(INodeNo::ROOT)?).await,
                result => result,
            },
            |usage| {
                let [total, free] =
                    [usage.capacity_bytes, usage.available_bytes].map(|bytes| bytes / u64::from(STATFS_BLOCK_BYTES));
                let inodes = usage.inodes + FREE_INODES;
                let name_max = NAME_LENGTH_MAX as u32;
                reply.statfs(total, free, free, inodes, FREE_INODES, STATFS_BLOCK_BYTES, name_max, STATFS_BLOCK_BYTES);
            }
        );
    }

    fn setxattr(
        &self,
        request: &Request,
        ino: INodeNo,
        name: &OsStr,
        value: &[u8],
        flags: i32,
        _: u32,
        reply: ReplyEmpty,
    ) {
        let name = convert::xattr_name(name);
        let value = Bytes::copy_from_slice(value);
        let mode = convert::xattr_mode(flags);
        let caller = Process::of(request).credentials();
        let call = self.caller(request).changing();
        serve!(call, reply, |fs| fs.vfs.set_xattr(fs.node(ino)?, name?, value, mode, &caller).await);
    }

    fn getxattr(&self, request: &Request, ino: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) {
        let name = convert::xattr_name(name);
        serve!(
            self.caller(request),
            reply,
            |fs| match fs.vfs.find_xattr(fs.node(ino)?, &name?).await {
                Err(error) if error.0 == Errno::STALE && fs.inodes.deleted(ino).is_some() => Err(Errno::NODATA.into()),
                value => Ok(value?.ok_or(Errno::NODATA)?),
            },
            |value| xattr(reply, &value, size)
        );
    }

    fn listxattr(&self, request: &Request, ino: INodeNo, size: u32, reply: ReplyXattr) {
        let is_root = request.uid() == Some(0);
        serve!(self.caller(request), reply, |fs| fs.vfs.list_xattrs(fs.node(ino)?).await, |xattrs| {
            let visible = xattrs.iter().map(|(name, _)| name).filter(|name| is_root || !name.starts_with(b"trusted."));
            xattr(reply, &visible.flat_map(|name| name.iter().copied().chain([0])).collect::<Vec<_>>(), size);
        });
    }

    fn removexattr(&self, request: &Request, ino: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let name = convert::xattr_name(name);
        serve!(self.caller(request).changing(), reply, |fs| fs.vfs.remove_xattr(fs.node(ino)?, name?).await);
    }

    fn getlk(
        &self,
        request: &Request,
        ino: INodeNo,
        fh: FileHandle,
        owner: LockOwner,
        start: u64,
        end: u64,
        lock_type: i32,
        _: u32,
        reply: ReplyLock,
    ) {
        let lock = convert::lock(owner, start, end, lock_type);
        serve!(
            self.opener(request, fh),
            reply,
            |fs| {
                fs.wait_for_releases(ino).await;
                fs.vfs.conflicting_lock(&fs.files.get(fh)?.handle, lock).await
            },
            |conflict| {
                let (start, end, lock_type) = conflict.map_or((0, 0, convert::F_UNLCK), convert::lock_reply);
                // The holder may be on another machine, so there is no process id to report.
                reply.locked(start, end, lock_type, 0);
            }
        );
    }

    fn setlk(
        &self,
        request: &Request,
        ino: INodeNo,
        fh: FileHandle,
        owner: LockOwner,
        start: u64,
        end: u64,
        lock_type: i32,
        _: u32,
        wait: bool,
        reply: ReplyEmpty,
    ) {
        let lock = convert::lock(owner, start, end, lock_type);
        self.change_lock(request, ino, fh, LockChange::new(lock, lock_type, wait), reply);
    }

    fn flock(
        &self,
        request: &Request,
        ino: INodeNo,
        fh: FileHandle,
        owner: LockOwner,
        lock_type: i32,
        _: u32,
        wait: bool,
        reply: ReplyEmpty,
    ) {
        let lock = Lock { kind: LockKind::Whole, ..convert::lock(owner, 0, u64::MAX, lock_type) };
        self.change_lock(request, ino, fh, LockChange::new(lock, lock_type, wait), reply);
    }

    fn fallocate(
        &self,
        request: &Request,
        _: INodeNo,
        fh: FileHandle,
        offset: u64,
        length: u64,
        mode: i32,
        reply: ReplyEmpty,
    ) {
        serve!(self.opener(request, fh).changing(), reply, |fs| match convert::fallocate_mode(mode)? {
            Some(mode) => fs.vfs.fallocate(&fs.files.get(fh)?.handle, offset, length, mode).await,
            None => Ok(()),
        });
    }

    fn lseek(&self, request: &Request, _: INodeNo, fh: FileHandle, offset: i64, whence: i32, reply: ReplyLseek) {
        let what = match whence {
            SEEK_DATA => Ok(Seek::Data),
            SEEK_HOLE => Ok(Seek::Hole),
            _ => Err(Errno::INVAL),
        };
        let offset = u64::try_from(offset).map_err(|_| Errno::NXIO);
        serve!(
            self.opener(request, fh),
            reply,
            |fs| fs.vfs.seek(&fs.files.get(fh)?.handle, offset?, what?).await,
            |found| {
                reply.offset(found.cast_signed());
            }
        );
    }

    fn copy_file_range(
        &self,
        request: &Request,
        _: INodeNo,
        from: FileHandle,
        from_offset: u64,
        _: INodeNo,
        to: FileHandle,
        to_offset: u64,
        length: u64,
        _: CopyFileRangeFlags,
        reply: ReplyWrite,
    ) {
        serve!(
            self.opener(request, to).changing(),
            reply,
            |fs| {
                let source = fs.files.get(from)?;
                let target = fs.files.get(to)?;
                fs.vfs.clone_range((&source.handle, from_offset), (&target.handle, to_offset), length).await
            },
            |copied| reply.written(copied as u32)
        );
    }
}

fn oflags(flags: i32) -> OFlags {
    OFlags::from_bits_retain(flags.cast_unsigned())
}

fn entry(state: &Arc<State>, found: &Found, reply: ReplyEntry) {
    state.hand_out(found);
    reply.entry_with_ttls(&CACHE_TTL, &found.name_ttl, &found.attr, GENERATION);
}

/// Replies to `getxattr` or `listxattr`, for which a buffer size of zero asks for the length.
pub fn xattr(reply: ReplyXattr, value: &[u8], buffer_size: u32) {
    match buffer_size as usize {
        0 => reply.size(value.len() as u32),
        size if size < value.len() => reply.error(fuser::Errno::ERANGE),
        _ => reply.data(value),
    }
}
