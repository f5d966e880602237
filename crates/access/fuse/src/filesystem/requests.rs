//! One method for each FUSE request.

use std::ffi::OsStr;
use std::io::{self, IoSlice};
use std::path::Path;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use fuser::{
    AccessFlags, BsdFileFlags, CopyFileRangeFlags, FileHandle, FopenFlags, INodeNo, KernelConfig, LockOwner, OpenFlags,
    Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry,
    ReplyLock, ReplyLseek, ReplyOpen, ReplyStatfs, ReplyWrite, ReplyXattr, Request, RequestId, TimeOrNow, WriteFlags,
};
use runtime::buffers::Buffer;
use rustix::fs::{FallocateFlags, OFlags};
use rustix::io::Errno;
use types::{AttributeChanges, FileKind, Lock, LockKind, LockRange, Permissions, Removal};
use vfs::{CACHE_TTL, DirectoryReader, NewFile, Result};

use super::call::{Process, log_io_error};
use super::directory::{ENTRY_BYTES, ENTRY_PLUS_BYTES};
use super::inodes::Location;
use super::locks::LockChange;
use super::reply::{entry, serve, statfs, xattr, xattr_names};
use super::{Filesystem, GENERATION};
use crate::convert;

impl Filesystem {
    fn create_entry(&self, request: &Request, parent: INodeNo, name: &OsStr, new: Result<NewFile>, reply: ReplyEntry) {
        let name = convert::name(name);
        let call = self.caller(request).changing();
        serve!(call, reply, |fs| fs.create(parent, name?, new?).await, |found| entry(fs, &found, reply));
    }

    fn remove_entry(&self, request: &Request, parent: INodeNo, name: &OsStr, expect: Removal, reply: ReplyEmpty) {
        let name = convert::name(name);
        serve!(self.caller(request).changing(), reply, |fs| fs.remove(parent, name?, expect).await);
    }
}

impl fuser::Filesystem for Filesystem {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        self.negotiate(config);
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
        let caller = Process::of(request);
        let is_home = self.0.has_homes_in(parent);
        // Samba examines the directory of a share as root.
        let call = if is_home { self.caller_or_server(request) } else { self.caller(request) };
        serve!(call, reply, |fs| fs.lookup(caller, parent, &name, is_home).await, |result| match result {
            Ok(found) => entry(fs, &found, reply),
            Err(Duration::ZERO) => reply.error(fuser::Errno::ENOENT),
            Err(ttl) => reply.entry(&ttl, &convert::NEGATIVE_ENTRY, GENERATION),
        });
    }

    fn getattr(&self, request: &Request, ino: INodeNo, fh: Option<FileHandle>, reply: ReplyAttr) {
        let call = self.opener_or_caller(request, fh);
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
        let call = self.opener_or_caller(request, fh);
        serve!(
            call.changing(),
            reply,
            |fs| {
                if fh.is_none() {
                    fs.check_server_change(ino).await?;
                }
                let set = Box::pin(fs.set_attributes(ino, fh, changes, caller, clears_set_id));
                fs.change(Some(fs.node(ino)?), set).await
            },
            |attr| reply.attr(&CACHE_TTL, &attr)
        );
    }

    /// The kernel sends this only if it does not check permissions itself.
    fn access(&self, request: &Request, ino: INodeNo, mask: AccessFlags, reply: ReplyEmpty) {
        let wanted = Permissions::of_bits(mask.bits().cast_unsigned());
        serve!(self.caller(request), reply, |fs| fs.vfs.check_access(fs.node(ino)?, wanted).await);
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
        self.create_entry(request, parent, name, convert::new_special_file(owner, mode, umask, rdev), reply);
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
        let new = convert::new_file(owner, FileKind::Directory, mode, umask);
        self.create_entry(request, parent, name, Ok(new), reply);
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
        let target = convert::bytes(target.as_os_str());
        let new = NewFile { target, ..convert::new_file(owner, FileKind::Symlink, 0o777, 0) };
        self.create_entry(request, parent, name, Ok(new), reply);
    }

    fn unlink(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.remove_entry(request, parent, name, Removal::NotDirectory, reply);
    }

    fn rmdir(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.remove_entry(request, parent, name, Removal::Directory, reply);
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
        let is_exclusive = oflags(flags).contains(OFlags::EXCL);
        let new = NewFile { is_exclusive, ..convert::new_file(owner, FileKind::File, mode, umask) };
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
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        self.0.note_transfer(size as usize);
        let call = self.opener(request, fh);
        // Only direct reads have an owner.
        let fills_cache = owner.is_none();
        serve!(call, reply, |fs| fs.read(ino, fh, offset, size, fills_cache).await, |parts| {
            reply.data_vectored(&parts.iter().map(|part| IoSlice::new(part)).collect::<Vec<_>>());
        });
    }

    fn write(
        &self,
        request: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        data: &[u8],
        source: WriteFlags,
        flags: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let Ok(file) = self.0.files.get(fh) else { return reply.error(fuser::Errno::EBADF) };
        self.0.note_transfer(data.len());
        let length = data.len() as u32;
        let call = self.opener(request, fh).changing();
        if source.contains(WriteFlags::FUSE_WRITE_CACHE) {
            let pages = Buffer::copy_from_slice(data).freeze();
            serve!(call, reply, |fs| fs.vfs.write_pages(&file.handle, offset, pages).await, |()| reply.written(length));
            return;
        }
        self.0.inodes.extend(ino, offset.saturating_add(length.into()));
        let flags = oflags(flags.0);
        let mode = file.write_mode(offset, data.len(), flags.contains(OFlags::APPEND));
        // After a write through the page cache, the kernel sends an `fsync` of its own.
        let syncs = file.bypasses_page_cache() && flags.intersects(OFlags::SYNC | OFlags::DSYNC);
        let is_next = file.appending.try_lock().is_ok();
        let buffered = if is_next { call.now(|| self.0.vfs.try_write(&file.handle, mode, data)) } else { None };
        match buffered {
            Some(Ok(())) if syncs => {
                serve!(call, reply, |fs| fs.vfs.sync(&file.handle).await, |()| reply.written(length));
            }
            Some(Ok(())) => reply.written(length),
            Some(Err(error)) => {
                log_io_error(error, request.pid());
                reply.error(convert::errno(error));
            }
            None => {
                let data = Buffer::copy_from_slice(data);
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

    fn opendir(&self, request: &Request, ino: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        match self.0.node(ino) {
            Ok(node) => {
                let handle = self.0.directories.insert(DirectoryReader::new(node).into());
                let call = self.caller(request);
                call.now(|| self.0.vfs.open_directory(handle.0, node, call.job));
                reply.opened(handle, FopenFlags::empty());
            }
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
        self.0.vfs.release_directory(fh.0);
        reply.ok();
    }

    fn fsyncdir(&self, request: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        serve!(self.caller(request).changing(), reply, |fs| fs.vfs.sync_directory(fs.node(ino)?).await);
    }

    fn statfs(&self, request: &Request, ino: INodeNo, reply: ReplyStatfs) {
        serve!(self.caller(request), reply, |fs| fs.stat_fs(ino).await, |usage| statfs(reply, &usage));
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
        let caller = self.credentials(request);
        let call = self.caller_or_server(request).changing();
        serve!(call, reply, |fs| fs.set_xattr(ino, name?, value, mode, &caller).await);
    }

    fn getxattr(&self, request: &Request, ino: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) {
        if let Some(name) = self.0.asked_name(name) {
            serve!(self.caller(request), reply, |fs| fs.real_name(ino, &name).await, |name| xattr(reply, &name, size));
            return;
        }
        let name = convert::xattr_name(name);
        let call = self.caller_or_server(request);
        serve!(call, reply, |fs| fs.get_xattr(ino, name?).await, |value| xattr(reply, &value, size));
    }

    fn listxattr(&self, request: &Request, ino: INodeNo, size: u32, reply: ReplyXattr) {
        let is_root = request.uid() == Some(0);
        serve!(self.caller_or_server(request), reply, |fs| fs.vfs.list_xattrs(fs.node(ino)?).await, |xattrs| {
            xattr_names(reply, &xattrs, is_root, size);
        });
    }

    fn removexattr(&self, request: &Request, ino: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let name = convert::xattr_name(name);
        let call = self.caller_or_server(request).changing();
        serve!(call, reply, |fs| {
            let node = fs.node(ino)?;
            let name = fs.stored_xattr_name(node, name?).await?;
            fs.check_server_change(ino).await?;
            fs.vfs.remove_xattr(node, name).await
        });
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
        let call = self.opener(request, fh);
        let interrupt = call.interrupt.clone();
        serve!(call, reply, |fs| fs.conflicting_lock(ino, fh, lock, &interrupt).await, |conflict| {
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
        let lock = convert::lock(owner, start, end, lock_type);
        self.change_lock(request, LockChange { ino, fh, lock, lock_type, wait }, reply);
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
        self.change_lock(request, LockChange { ino, fh, lock, lock_type, wait }, reply);
    }

    fn fallocate(
        &self,
        request: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        length: u64,
        mode: i32,
        reply: ReplyEmpty,
    ) {
        if !FallocateFlags::from_bits_retain(mode.cast_unsigned()).contains(FallocateFlags::KEEP_SIZE) {
            self.0.inodes.extend(ino, offset.saturating_add(length));
        }
        serve!(self.opener(request, fh).changing(), reply, |fs| match convert::fallocate_mode(mode)? {
            Some(mode) => fs.vfs.fallocate(&fs.files.get(fh)?.handle, offset, length, mode).await,
            None => Ok(()),
        });
    }

    fn lseek(&self, request: &Request, ino: INodeNo, fh: FileHandle, offset: i64, whence: i32, reply: ReplyLseek) {
        let what = convert::seek(whence);
        let offset = u64::try_from(offset).map_err(|_| Errno::NXIO);
        let call = self.opener(request, fh);
        serve!(call, reply, |fs| fs.seek(ino, fh, offset?, what?).await, |found| {
            reply.offset(found.cast_signed());
        });
    }

    fn copy_file_range(
        &self,
        request: &Request,
        _: INodeNo,
        from: FileHandle,
        from_offset: u64,
        to_ino: INodeNo,
        to: FileHandle,
        to_offset: u64,
        length: u64,
        _: CopyFileRangeFlags,
        reply: ReplyWrite,
    ) {
        let call = self.opener(request, to).changing();
        serve!(call, reply, |fs| fs.clone_range((from, from_offset), (to, to_offset), length).await, |copied| {
            fs.inodes.extend(to_ino, to_offset.saturating_add(copied));
            reply.written(copied as u32);
        });
    }
}

fn oflags(flags: i32) -> OFlags {
    OFlags::from_bits_retain(flags.cast_unsigned())
}
