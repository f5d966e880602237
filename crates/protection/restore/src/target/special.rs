//! Creating pipes, sockets and devices.

use std::ffi::OsStr;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::PathBuf;

use rustix::fs::{self, FileType, Mode, OFlags};
use types::{Device, FileKind};

use super::attributes::{Inode, set_metadata};
use super::local::{FILE_MODE, LocalTarget, PROC_SELF_FD};
use super::{Result, TargetError};
use crate::{Metadata, RelativePath, Warnings};

impl LocalTarget {
    /// Creates a pipe, socket or device with its metadata, replacing any existing entry.
    ///
    /// # Errors
    /// Fails if a non-empty directory occupies the path, or without the privilege to create devices. The existing entry
    /// is then unchanged.
    pub fn create_special(&self, path: &RelativePath, device: Device, metadata: &Metadata) -> Result<Warnings> {
        let kind = file_type(metadata.kind);
        let number = fs::makedev(device.major, device.minor);
        let create = |parent: &OwnedFd, name: &OsStr| fs::mknodat(parent, name, kind, FILE_MODE, number);
        self.create_atomically(path, create, |parent, name| finish(parent, name, path, metadata))
    }
}

const fn file_type(kind: FileKind) -> FileType {
    match kind {
        FileKind::File => FileType::RegularFile,
        FileKind::Directory => FileType::Directory,
        FileKind::Symlink => FileType::Symlink,
        FileKind::Pipe => FileType::Fifo,
        FileKind::Socket => FileType::Socket,
        FileKind::CharDevice => FileType::CharacterDevice,
        FileKind::BlockDevice => FileType::BlockDevice,
    }
}

/// Applies metadata through an `O_PATH` descriptor. A real open could block on a pipe or activate a device.
fn finish(parent: &OwnedFd, name: &OsStr, path: &RelativePath, metadata: &Metadata) -> Result<Warnings> {
    let fail = |action| move |source| TargetError::Entry { path: path.clone(), action, source };
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let handle = fs::openat(parent, name, flags, Mode::empty()).map_err(fail("open"))?;
    let proc_path = PathBuf::from(format!("{PROC_SELF_FD}/{}", handle.as_raw_fd()));
    set_metadata(Inode::At(&proc_path), path, metadata)
}
