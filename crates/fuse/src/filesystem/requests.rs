//! One method for each FUSE request.

use std::ffi::OsStr;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use fuser::{
    BsdFileFlags, CopyFileRangeFlags, FileHandle, FopenFlags, INodeNo, InitFlags, KernelConfig, LockOwner, OpenFlags,
    RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry,
    ReplyLock, ReplyLseek, ReplyOpen, ReplyStatfs, ReplyWrite, ReplyXattr, Request, TimeOrNow, WriteFlags,
};
use rustix::fs::OFlags;
use rustix::io::Errno;
use types::{AttributeChanges, FileKind, LockRange, NAME_LENGTH_MAX, Removal, Seek};
use vfs::{CACHE_TTL, DirectoryReader, NewFile, Result, WriteMode};

use super::{Filesystem, GENERATION, open_flags};
use crate::{convert, lock_wait};

const CAPABILITIES: InitFlags = InitFlags::FUSE_POSIX_LOCKS
    .union(InitFlags::FUSE_FLOCK_LOCKS)
    .union(InitFlags::FUSE_POSIX_ACL)
    // The umask does not apply under a default ACL.
    .union(InitFlags::FUSE_DONT_MASK)
    .union(InitFlags::FUSE_DO_READDIRPLUS)
    .union(InitFlags::FUSE_READDIRPLUS_AUTO)
    .union(InitFlags::FUSE_PARALLEL_DIROPS)
    .union(InitFlags::FUSE_CACHE_SYMLINKS)
    // Drops cached pages of a file that stays open when another client changes it.
    .union(InitFlags::FUSE_AUTO_INVAL_DATA);
const WRITE_BYTES_MAX: u32 = 1 << 20;
const BACKGROUND_REQUESTS_MAX: u16 = 64;
const STATFS_BLOCK_BYTES: u32 = 4096;
/// There is no inode table to exhaust, but `df -i` and some installers need a number.
const FREE_INODES: u64 = 1 << 30;
// Values of `whence` in `lseek(2)`.
const SEEK_DATA: i32 = 3;
const SEEK_HOLE: i32 = 4;

/// Spawns a task for `$caller` that evaluates `$operation`, which may use `?` and `.await`, and replies with its error or by `$respond`.
macro_rules! serve {
    ($caller:expr, $reply:ident, |$state:ident| $operation:expr, |$value:pat_param| $respond:expr) => {
        $caller.spawn(move |$state| async move {
            let result: Result<_> = async { $operation }.await;
            match result {
                Ok($value) => $respond,
                Err(error) => $reply.error(convert::errno(error)),
            }
        })
    };
    ($caller:expr, $reply:ident, |$state:ident| $operation:expr) => {
        serve!($caller, $reply, |$state| $operation, |()| $reply.ok())
    };
}

impl fuser::Filesystem for Filesystem {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // Each call fails only for a value that the kernel or the library does not support.
        let _ = config.add_capabilities(CAPABILITIES & config.capabilities());
        let _ = config.set_max_write(WRITE_BYTES_MAX);
        let _ = config.set_max_background(BACKGROUND_REQUESTS_MAX);
        Ok(())
    }

    fn lookup(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let name = convert::name(name);
        serve!(self.caller(request), reply, |fs| fs.attr(&fs.vfs.lookup(fs.node(parent)?, &name?).await?), |attr| {
            entry(reply, &attr)
        });
    }

    fn getattr(&self, request: &Request, ino: INodeNo, fh: Option<FileHandle>, reply: ReplyAttr) {
        let caller = fh.map_or_else(|| self.caller(request), |fh| self.opener(fh));
        serve!(caller, reply, |fs| fs.get_attributes(ino, fh).await, |attr| reply.attr(&CACHE_TTL, &attr));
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
        reply: ReplyAttr,
    ) {
        let now = self.0.vfs.now();
        let [atime, mtime] = [atime, mtime].map(|time| time.map(|time| convert::timestamp(time, now)));
        let changes = AttributeChanges { mode, uid, gid, size, atime, mtime };
        let caller = fh.map_or_else(|| self.caller(request), |fh| self.opener(fh));
        serve!(caller, reply, |fs| fs.set_attributes(ino, changes).await, |attr| reply.attr(&CACHE_TTL, &attr));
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
        reply: ReplyEntry,
    ) {
        let (name, new) = (convert::name(name), convert::new_special_file(request, mode, umask, rdev));
        serve!(self.caller(request), reply, |fs| fs.create(parent, name?, new?).await, |attr| entry(reply, &attr));
    }

    fn mkdir(&self, request: &Request, parent: INodeNo, name: &OsStr, mode: u32, umask: u32, reply: ReplyEntry) {
        let (name, new) = (convert::name(name), convert::new_file(request, FileKind::Directory, mode, umask));
        serve!(self.caller(request), reply, |fs| fs.create(parent, name?, new).await, |attr| entry(reply, &attr));
    }

    fn symlink(&self, request: &Request, parent: INodeNo, name: &OsStr, target: &Path, reply: ReplyEntry) {
        let (name, target) = (convert::name(name), convert::bytes(target.as_os_str()));
        let new = NewFile { target, ..convert::new_file(request, FileKind::Symlink, 0o777, 0) };
        serve!(self.caller(request), reply, |fs| fs.create(parent, name?, new).await, |attr| entry(reply, &attr));
    }

    fn unlink(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let name = convert::name(name);
        serve!(self.caller(request), reply, |fs| fs.vfs.remove(fs.node(parent)?, name?, Removal::NotDirectory).await);
    }

    fn rmdir(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let name = convert::name(name);
        serve!(self.caller(request), reply, |fs| fs.vfs.remove(fs.node(parent)?, name?, Removal::Directory).await);
    }

    fn rename(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        reply: ReplyEmpty,
    ) {
        let (name, new_name, mode) = (convert::name(name), convert::name(new_name), convert::rename_mode(flags));
        serve!(self.caller(request), reply, |fs| fs
            .vfs
            .rename((fs.node(parent)?, name?), (fs.node(new_parent)?, new_name?), mode?)
            .await);
    }

    fn link(&self, request: &Request, ino: INodeNo, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let name = convert::name(name);
        serve!(
            self.caller(request),
            reply,
            |fs| fs.attr(&fs.vfs.link(fs.node(ino)?, fs.node(parent)?, name?).await?),
            |attr| entry(reply, &attr)
        );
    }

    fn open(&self, request: &Request, ino: INodeNo, flags: OpenFlags, reply: ReplyOpen) {
        serve!(self.caller(request), reply, |fs| fs.open(ino, oflags(flags.0)).await, |(handle, flags)| reply
            .opened(handle, flags));
    }

    fn create(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        umask: u32,
        flags: i32,
        reply: ReplyCreate,
    ) {
        let (name, new, flags) =
            (convert::name(name), convert::new_file(request, FileKind::File, mode, umask), oflags(flags));
        serve!(self.caller(request), reply, |fs| fs.create_and_open(parent, name?, new, flags).await, |(
            attr,
            handle,
        )| {
            reply.created(&CACHE_TTL, &attr, GENERATION, handle, open_flags(flags));
        });
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        fh: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        serve!(self.opener(fh), reply, |fs| fs.vfs.read(&*fs.files.get(fh)?, offset, size).await, |data| reply
            .data(&data));
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        fh: FileHandle,
        offset: u64,
        data: &[u8],
        source: WriteFlags,
        flags: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let appends = oflags(flags.0).contains(OFlags::APPEND) && !source.contains(WriteFlags::FUSE_WRITE_CACHE);
        let (mode, data) = (if appends { WriteMode::Append } else { WriteMode::At(offset) }, data.to_vec());
        serve!(self.opener(fh), reply, |fs| fs.vfs.write(&*fs.files.get(fh)?, mode, &data).await, |()| reply
            .written(data.len() as u32));
    }

    fn flush(&self, _: &Request, _: INodeNo, fh: FileHandle, owner: LockOwner, reply: ReplyEmpty) {
        serve!(self.opener(fh), reply, |fs| {
            let handle = fs.files.get(fh)?;
            let flushed = fs.vfs.flush(&handle).await;
            // POSIX: closing any descriptor of a file releases the process's record locks on it.
            flushed.and(fs.vfs.unlock(&handle, owner.0, LockRange::ALL).await)
        });
    }

    fn release(
        &self,
        _: &Request,
        ino: INodeNo,
        fh: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        self.0.releasing.lock().insert((ino.0, fh.0));
        serve!(self.opener(fh), reply, |fs| fs.release(ino, fh).await);
    }

    fn fsync(&self, _: &Request, _: INodeNo, fh: FileHandle, _: bool, reply: ReplyEmpty) {
        serve!(self.opener(fh), reply, |fs| fs.vfs.flush(&*fs.files.get(fh)?).await);
    }

    fn opendir(&self, _: &Request, ino: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        match self.0.node(ino) {
            Ok(node) => reply.opened(self.0.directories.insert(DirectoryReader::new(node).into()), FopenFlags::empty()),
            Err(error) => reply.error(convert::errno(error)),
        }
    }

    fn readdir(&self, request: &Request, ino: INodeNo, fh: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        serve!(self.caller(request), reply, |fs| fs.read_directory(ino, fh, offset, &mut reply).await);
    }

    fn readdirplus(&self, request: &Request, ino: INodeNo, fh: FileHandle, offset: u64, mut reply: ReplyDirectoryPlus) {
        serve!(self.caller(request), reply, |fs| fs.read_directory_plus(ino, fh, offset, &mut reply).await);
    }

    fn releasedir(&self, _: &Request, _: INodeNo, fh: FileHandle, _: OpenFlags, reply: ReplyEmpty) {
        drop(self.0.directories.remove(fh));
        reply.ok();
    }

    /// Directory changes are durable as soon as they return.
    fn fsyncdir(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        reply.ok();
    }

    fn statfs(&self, request: &Request, ino: INodeNo, reply: ReplyStatfs) {
        serve!(self.caller(request), reply, |fs| fs.vfs.stat_fs(fs.node(ino)?).await, |usage| {
            let [total, free] =
                [usage.capacity_bytes, usage.available_bytes].map(|bytes| bytes / u64::from(STATFS_BLOCK_BYTES));
            let (inodes, name_max) = (usage.inodes + FREE_INODES, NAME_LENGTH_MAX as u32);
            reply.statfs(total, free, free, inodes, FREE_INODES, STATFS_BLOCK_BYTES, name_max, STATFS_BLOCK_BYTES);
        });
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
        let (name, value) = (convert::bytes(name), Bytes::copy_from_slice(value));
        let (mode, caller) = (convert::xattr_mode(flags), convert::creator(request));
        serve!(self.caller(request), reply, |fs| fs.vfs.set_xattr(fs.node(ino)?, name, value, mode, caller).await);
    }

    fn getxattr(&self, request: &Request, ino: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) {
        let name = convert::bytes(name);
        serve!(
            self.caller(request),
            reply,
            |fs| Ok(fs.vfs.find_xattr(fs.node(ino)?, &name).await?.ok_or(Errno::NODATA)?),
            |value| {
                xattr(reply, &value, size);
            }
        );
    }

    fn listxattr(&self, request: &Request, ino: INodeNo, size: u32, reply: ReplyXattr) {
        let is_root = request.uid() == 0;
        serve!(self.caller(request), reply, |fs| fs.vfs.list_xattrs(fs.node(ino)?).await, |xattrs| {
            let visible = xattrs.iter().map(|(name, _)| name).filter(|name| is_root || !name.starts_with(b"trusted."));
            xattr(reply, &visible.flat_map(|name| name.iter().copied().chain([0])).collect::<Vec<_>>(), size);
        });
    }

    fn removexattr(&self, request: &Request, ino: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let name = convert::bytes(name);
        serve!(self.caller(request), reply, |fs| fs.vfs.remove_xattr(fs.node(ino)?, name).await);
    }

    fn getlk(
        &self,
        _: &Request,
        _: INodeNo,
        fh: FileHandle,
        owner: LockOwner,
        start: u64,
        end: u64,
        lock_type: i32,
        _: u32,
        reply: ReplyLock,
    ) {
        let lock = convert::lock(owner, start, end, lock_type);
        serve!(self.opener(fh), reply, |fs| fs.vfs.conflicting_lock(&*fs.files.get(fh)?, lock).await, |conflict| {
            let (start, end, lock_type) = conflict.map_or((0, 0, convert::F_UNLCK), convert::lock_reply);
            // The holder may be on another machine, so there is no process id to report.
            reply.locked(start, end, lock_type, 0);
        });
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
        let (lock, thread) = (convert::lock(owner, start, end, lock_type), request.pid());
        serve!(self.opener(fh), reply, |fs| {
            let handle = fs.files.get(fh)?;
            fs.wait_for_releases(ino).await;
            match (lock_type, wait) {
                (convert::F_UNLCK, _) => return fs.vfs.unlock(&handle, lock.owner, lock.range).await,
                (_, true) => lock_wait::acquire(&fs.vfs, &handle, lock, thread).await?,
                (_, false) => fs.vfs.try_lock(&handle, lock).await?,
            }
            // Dropping pages waits for reads in flight, which other tasks must be free to answer.
            let fs = Arc::clone(&fs);
            runtime::blocking(move || fs.invalidate(ino, 0)).await;
            Ok(())
        });
    }

    fn fallocate(
        &self,
        _: &Request,
        _: INodeNo,
        fh: FileHandle,
        offset: u64,
        length: u64,
        mode: i32,
        reply: ReplyEmpty,
    ) {
        serve!(self.opener(fh), reply, |fs| match convert::fallocate_mode(mode)? {
            Some(mode) => fs.vfs.fallocate(&*fs.files.get(fh)?, offset, length, mode).await,
            None => Ok(()),
        });
    }

    fn lseek(&self, _: &Request, _: INodeNo, fh: FileHandle, offset: i64, whence: i32, reply: ReplyLseek) {
        let what = match whence {
            SEEK_DATA => Ok(Seek::Data),
            SEEK_HOLE => Ok(Seek::Hole),
            _ => Err(Errno::INVAL),
        };
        let offset = u64::try_from(offset).map_err(|_| Errno::NXIO);
        serve!(self.opener(fh), reply, |fs| fs.vfs.seek(&*fs.files.get(fh)?, offset?, what?).await, |found| reply
            .offset(found.cast_signed()));
    }

    fn copy_file_range(
        &self,
        _: &Request,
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
            self.opener(to),
            reply,
            |fs| {
                let (from, to) = (fs.files.get(from)?, fs.files.get(to)?);
                fs.vfs.clone_range((&from, from_offset), (&to, to_offset), length).await
            },
            |copied| reply.written(copied as u32)
        );
    }
}

fn oflags(flags: i32) -> OFlags {
    OFlags::from_bits_retain(flags.cast_unsigned())
}

fn entry(reply: ReplyEntry, attr: &fuser::FileAttr) {
    reply.entry(&CACHE_TTL, attr, GENERATION);
}

/// Replies to `getxattr` or `listxattr`, for which a buffer size of zero asks for the length.
pub fn xattr(reply: ReplyXattr, value: &[u8], buffer_size: u32) {
    match buffer_size as usize {
        0 => reply.size(value.len() as u32),
        size if size < value.len() => reply.error(fuser::Errno::ERANGE),
        _ => reply.data(value),
    }
}
