//! Pipes, sockets and devices of the target.

use std::ffi::OsStr;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::PathBuf;

use rustix::fs::{self, FileType, Mode, OFlags};
use types::{Device, FileKind};

use super::TargetError;
use super::attributes::{Inode, set_metadata};
use super::local::{FILE_MODE, LocalTarget, OPEN_FILES};
use crate::{Metadata, RelativePath, Warnings};

impl LocalTarget {
    /// Makes a pipe, a socket or a device with its metadata, in place of whatever is there.
    ///
    /// # Errors
    /// Fails if a directory is in the way or the user may not make it, as devices want a privileged one. What was there
    /// is there still.
    pub fn make_special(
        &self,
        path: &RelativePath,
        device: Device,
        metadata: &Metadata,
    ) -> Result<Warnings, TargetError> {
        let (kind, number) = (file_type(metadata.kind), fs::makedev(device.major, device.minor));
        let make = |parent: &OwnedFd, name: &OsStr| fs::mknodat(parent, name, kind, FILE_MODE, number);
        self.make_complete(path, make, |parent, name| finish(parent, name, path, metadata))
    }
}

/// What the system calls a kind of file.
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

/// Sets owner, extended attributes, mode and times. The file is never opened, for that could wait for a peer or wake a
/// device: a handle stands for its name alone, and what is done through the handle's own name is done to it.
fn finish(parent: &OwnedFd, name: &OsStr, path: &RelativePath, metadata: &Metadata) -> Result<Warnings, TargetError> {
    let fail = |action| move |source| TargetError::Entry { path: path.clone(), action, source };
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let handle = fs::openat(parent, name, flags, Mode::empty()).map_err(fail("look at"))?;
    let through = PathBuf::from(format!("{OPEN_FILES}/{}", handle.as_raw_fd()));
    set_metadata(Inode::At(&through), path, metadata)
}
