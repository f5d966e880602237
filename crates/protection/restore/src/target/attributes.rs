//! Applying owner, mode, times and extended attributes.

use std::os::fd::BorrowedFd;
use std::path::Path;

use bytes::Bytes;
use rustix::fs::{self, AtFlags, CWD, Gid, Mode, Timespec, Timestamps, Uid, XattrFlags};
use rustix::io::{self, Errno};
use types::{FileKind, Timestamp};

use super::{Result, TargetError};
use crate::{Metadata, RelativePath, Warnings};

const SET_ID_BITS: u32 = 0o6000;
/// Linux exposes POSIX and NFSv4 ACLs as extended attributes in this namespace (xattr(7)).
const ACL_NAMESPACE: &[u8] = b"system.";

/// An inode other than a symbolic link.
#[derive(Clone, Copy)]
pub enum Inode<'a> {
    /// An open file or directory.
    Open(BorrowedFd<'a>),
    /// A special file, which must not be opened: that could block or activate a device.
    At(&'a Path),
}

/// Makes an inode's metadata exactly the saved one. The owner comes first, because changing it clears set-id bits and
/// capabilities; the times come last.
pub fn set_metadata(inode: Inode<'_>, path: &RelativePath, metadata: &Metadata) -> Result<Warnings> {
    let fail = |action| move |source| TargetError::Entry { path: path.clone(), action, source };
    let mut warnings = Warnings::default();
    let mut mode = metadata.mode;
    if !set_owner(metadata, |uid, gid| inode.chown(uid, gid)).map_err(fail("set owner of"))? {
        warnings.owners += 1;
        if metadata.kind == FileKind::File && mode & SET_ID_BITS != 0 {
            mode &= !SET_ID_BITS;
            warnings.set_id_bits += 1;
        }
    }
    warnings.xattrs = replace_xattrs(inode, &metadata.xattrs).map_err(fail("set extended attribute of"))?;
    inode.chmod(Mode::from_raw_mode(mode)).map_err(fail("set mode of"))?;
    inode.set_times(&times(metadata)).map_err(fail("set times of"))?;
    Ok(warnings)
}

/// Replaces all extended attributes, including ACLs inherited from the target. Returns how many were rejected. Clobbers
/// the mode.
fn replace_xattrs(inode: Inode<'_>, wanted: &[(Bytes, Bytes)]) -> io::Result<u64> {
    let present = inode.xattr_names();
    if present.is_empty() && wanted.is_empty() {
        return Ok(0);
    }
    // Changing `user.*` takes write permission, which the old mode or an inherited ACL may deny even to the owner.
    inode.chmod(Mode::RWXU)?;
    for name in present.split(|&byte| byte == 0).filter(|name| !name.is_empty()) {
        if name.starts_with(ACL_NAMESPACE) || !wanted.iter().any(|(key, _)| key == name) {
            // Fails only for labels that the system puts on every file.
            let _ = inode.remove_xattr(name);
        }
    }
    // An ACL may take that permission away again, so ACLs go last.
    let (acls, others): (Vec<_>, Vec<_>) = wanted.iter().partition(|(name, _)| name.starts_with(ACL_NAMESPACE));
    others.into_iter().chain(acls).map(|(name, value)| Ok(u64::from(!supported(inode.set_xattr(name, value))?))).sum()
}

impl Inode<'_> {
    fn chown(self, uid: Option<Uid>, gid: Option<Gid>) -> io::Result<()> {
        match self {
            Self::Open(handle) => fs::fchown(handle, uid, gid),
            Self::At(path) => fs::chown(path, uid, gid),
        }
    }

    fn chmod(self, mode: Mode) -> io::Result<()> {
        match self {
            Self::Open(handle) => fs::fchmod(handle, mode),
            Self::At(path) => fs::chmod(path, mode),
        }
    }

    fn set_times(self, times: &Timestamps) -> io::Result<()> {
        match self {
            Self::Open(handle) => fs::futimens(handle, times),
            Self::At(path) => fs::utimensat(CWD, path, times, AtFlags::empty()),
        }
    }

    fn set_xattr(self, name: &[u8], value: &[u8]) -> io::Result<()> {
        match self {
            Self::Open(handle) => fs::fsetxattr(handle, name, value, XattrFlags::empty()),
            Self::At(path) => fs::setxattr(path, name, value, XattrFlags::empty()),
        }
    }

    fn remove_xattr(self, name: &[u8]) -> io::Result<()> {
        match self {
            Self::Open(handle) => fs::fremovexattr(handle, name),
            Self::At(path) => fs::removexattr(path, name),
        }
    }

    /// Returns the names of its extended attributes, each terminated by NUL.
    fn xattr_names(self) -> Vec<u8> {
        let length = match self {
            Self::Open(handle) => fs::flistxattr_query(handle),
            Self::At(path) => fs::listxattr_query(path),
        };
        let mut names = vec![0; length.unwrap_or(0)];
        let length = match self {
            _ if names.is_empty() => Ok(0),
            Self::Open(handle) => fs::flistxattr(handle, &mut names[..]),
            Self::At(path) => fs::listxattr(path, &mut names[..]),
        };
        names.truncate(length.unwrap_or(0));
        names
    }
}

/// Returns `Ok(false)` if the user lacks the privilege, and passes other errors on.
fn permitted(result: io::Result<()>) -> io::Result<bool> {
    match result {
        Ok(()) => Ok(true),
        Err(Errno::PERM | Errno::INVAL) => Ok(false),
        Err(source) => Err(source),
    }
}

/// Returns `Ok(false)` if an extended attribute is forbidden, unsupported or too large. `ENOSPC` need not mean a full
/// disk: ext4 allows 4 KiB of attributes per file, while Holdfast allows 64 MiB.
pub fn supported(result: io::Result<()>) -> io::Result<bool> {
    match result {
        Err(
            Errno::OPNOTSUPP | Errno::ACCESS | Errno::NOSPC | Errno::DQUOT | Errno::TOOBIG | Errno::RANGE | Errno::FBIG,
        ) => Ok(false),
        other => permitted(other),
    }
}

/// Sets owner and group, and returns whether both were set. An ID of `u32::MAX` counts as a failure: chown(2) reads it
/// as "unchanged", which would leave a set-ID file owned by the restoring user.
pub fn set_owner(metadata: &Metadata, set: impl Fn(Option<Uid>, Option<Gid>) -> io::Result<()>) -> io::Result<bool> {
    if metadata.uid == u32::MAX || metadata.gid == u32::MAX {
        return Ok(false);
    }
    let uid = Some(Uid::from_raw(metadata.uid));
    let gid = Some(Gid::from_raw(metadata.gid));
    if permitted(set(uid, gid))? {
        return Ok(true);
    }
    // An unprivileged user may still be able to set the group.
    permitted(set(None, gid)).map(|_| false)
}

pub fn times(metadata: &Metadata) -> Timestamps {
    let timespec = |time: Timestamp| Timespec { tv_sec: time.seconds, tv_nsec: i64::from(time.nanoseconds) };
    Timestamps { last_access: timespec(metadata.atime), last_modification: timespec(metadata.mtime) }
}
