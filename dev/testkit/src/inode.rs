//! Reads and sets inode attributes without following symlinks.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::Metadata;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, XattrFlags};

use crate::error::{Context, FileOperation, TestkitError};

/// Extended attributes by name.
pub(crate) type Xattrs = BTreeMap<OsString, Vec<u8>>;

/// Returns the file type's name.
pub(crate) fn kind(metadata: &Metadata) -> &'static str {
    let kind = metadata.file_type();
    match () {
        () if kind.is_file() => "file",
        () if kind.is_dir() => "directory",
        () if kind.is_symlink() => "symlink",
        () if kind.is_fifo() => "fifo",
        () if kind.is_socket() => "socket",
        () if kind.is_block_device() => "block device",
        () => "character device",
    }
}

pub(crate) fn inspect(path: &Path) -> Result<Metadata, TestkitError> {
    std::fs::symlink_metadata(path).context(FileOperation::Inspect, path)
}

/// Returns the permission, set-id and sticky bits.
pub(crate) fn mode(metadata: &Metadata) -> u32 {
    metadata.mode() & 0o7777
}

/// Returns the mtime as seconds and nanoseconds.
pub(crate) fn modified(metadata: &Metadata) -> (i64, i64) {
    (metadata.mtime(), metadata.mtime_nsec())
}

/// Returns all extended attributes visible to this process.
pub(crate) fn xattrs(path: &Path) -> Result<Xattrs, TestkitError> {
    let mut names = vec![0; rustix::fs::llistxattr_query(path).context(FileOperation::Inspect, path)?];
    let length = rustix::fs::llistxattr(path, names.as_mut_slice()).context(FileOperation::Inspect, path)?;
    names.truncate(length);
    let mut found = Xattrs::new();
    for name in names.split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        let name = OsStr::from_bytes(name);
        let length = rustix::fs::lgetxattr_query(path, name).context(FileOperation::Inspect, path)?;
        let mut value = vec![0; length];
        let length = rustix::fs::lgetxattr(path, name, value.as_mut_slice()).context(FileOperation::Inspect, path)?;
        value.truncate(length);
        found.insert(OsString::from_vec(name.as_bytes().to_vec()), value);
    }
    Ok(found)
}

pub(crate) fn set_xattr(path: &Path, name: &str, value: &[u8]) -> Result<(), TestkitError> {
    rustix::fs::lsetxattr(path, name, value, XattrFlags::empty()).context(FileOperation::SetAttributes, path)
}

/// Sets the permission, set-id and sticky bits. Not for symlinks.
pub(crate) fn set_mode(path: &Path, mode: u32) -> Result<(), TestkitError> {
    let permissions = std::fs::Permissions::from_mode(mode);
    std::fs::set_permissions(path, permissions).context(FileOperation::SetAttributes, path)
}

/// Sets the owner. This clears the set-id bits, so call it before [`set_mode`].
pub(crate) fn set_owner(path: &Path, user: u32, group: u32) -> Result<(), TestkitError> {
    std::os::unix::fs::lchown(path, Some(user), Some(group)).context(FileOperation::SetAttributes, path)
}

/// Sets mtime and atime.
pub(crate) fn set_modified(path: &Path, seconds: i64, nanoseconds: i64) -> Result<(), TestkitError> {
    let time = Timespec { tv_sec: seconds, tv_nsec: nanoseconds };
    let times = Timestamps { last_access: time, last_modification: time };
    rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW).context(FileOperation::SetAttributes, path)
}

pub(crate) fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}
