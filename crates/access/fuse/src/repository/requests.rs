//! One method for each FUSE request. The kernel rejects all others on a read-only mount.

use std::ffi::OsStr;
use std::io;
use std::sync::Arc;

use fuser::{
    Errno, FileHandle, FopenFlags, Generation, INodeNo, InitFlags, KernelConfig, LockOwner, OpenFlags, ReplyAttr,
    ReplyData, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry, ReplyLseek, ReplyOpen, ReplyXattr, Request,
};
use repo::InodeRecord;
use runtime::OnError;

use super::{Backups, Result, State, TTL};
use crate::convert;
use crate::filesystem::{xattr, xattr_names};

/// Spawns a task that evaluates `$operation`, which may use `?` and `.await`, and replies with its error or by `$respond`.
macro_rules! serve {
    ($self:ident, $reply:ident, |$state:ident| $operation:expr, |$value:pat_param| $respond:expr) => {{
        let $state: Arc<State> = Arc::clone(&$self.0);
        let _context = $self.0.runtime.enter();
        let request = async move {
            let result: Result<_> = async { $operation }.await;
            match result {
                Ok($value) => $respond,
                Err(error) => $reply.error(error),
            }
        };
        $self.0.tasks.spawn("request", OnError::Log, Box::pin(request));
    }};
}

impl fuser::Filesystem for Backups {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let mut wanted = InitFlags::FUSE_DO_READDIRPLUS | InitFlags::FUSE_PARALLEL_DIROPS;
        // This would turn on permission checks by itself.
        wanted.set(InitFlags::FUSE_POSIX_ACL, self.0.checks_permissions);
        config.add_capabilities(wanted).map_err(|missing| io::Error::other(format!("the kernel lacks {missing:?}")))
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let name = convert::name(name).map_err(convert::errno);
        serve!(self, reply, |fs| fs.lookup(parent, &name?).await, |attr| reply.entry(&TTL, &attr, Generation(0)));
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        serve!(self, reply, |fs| fs.attr(ino).await, |attr| reply.attr(&TTL, &attr));
    }

    fn readlink(&self, _: &Request, ino: INodeNo, reply: ReplyData) {
        serve!(self, reply, |fs| fs.inode(ino).await, |inode| reply.data(&inode.target));
    }

    fn open(&self, _: &Request, ino: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        serve!(self, reply, |fs| fs.open(ino).await, |handle| reply.opened(handle, FopenFlags::FOPEN_KEEP_CACHE));
    }

    fn read(
        &self,
        _: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        serve!(self, reply, |fs| fs.read(ino, fh, offset, size).await, |data| reply.data(&data));
    }

    fn lseek(&self, _: &Request, ino: INodeNo, fh: FileHandle, offset: i64, whence: i32, reply: ReplyLseek) {
        let what = convert::seek(whence).map_err(convert::errno);
        let offset = u64::try_from(offset).map_err(|_| Errno::ENXIO);
        serve!(self, reply, |fs| fs.seek(ino, fh, offset?, what?).await, |found| reply.offset(found.cast_signed()));
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        reply.ok();
    }

    fn release(
        &self,
        _: &Request,
        _: INodeNo,
        fh: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        drop(self.0.files.remove(fh));
        reply.ok();
    }

    fn opendir(&self, _: &Request, _: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        reply.opened(self.0.directories.insert(None.into()), FopenFlags::empty());
    }

    fn readdirplus(&self, _: &Request, ino: INodeNo, fh: FileHandle, offset: u64, mut reply: ReplyDirectoryPlus) {
        serve!(self, reply, |fs| fs.list(ino, fh, offset, &mut reply).await, |()| reply.ok());
    }

    fn releasedir(&self, _: &Request, _: INodeNo, fh: FileHandle, _: OpenFlags, reply: ReplyEmpty) {
        drop(self.0.directories.remove(fh));
        reply.ok();
    }

    fn getxattr(&self, _: &Request, ino: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) {
        let name = convert::bytes(name);
        let find =
            move |inode: InodeRecord| inode.xattrs.into_iter().find(|(key, _)| *key == name).ok_or(Errno::ENODATA);
        serve!(self, reply, |fs| find(fs.inode(ino).await?), |(_, value)| xattr(reply, &value, size));
    }

    fn listxattr(&self, request: &Request, ino: INodeNo, size: u32, reply: ReplyXattr) {
        let is_root = request.uid() == Some(0);
        serve!(self, reply, |fs| fs.inode(ino).await, |inode| xattr_names(reply, &inode.xattrs, is_root, size));
    }
}
