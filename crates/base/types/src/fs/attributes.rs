//! File attributes, as reported by `stat(2)`.

use std::str::FromStr;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::{Lin, Revision, Timestamp};

/// Files of up to this many bytes are reported as fully allocated, so that programs do not search them for holes.
pub const SPARSE_SIZE_MIN: u64 = 64 << 10;

/// Returns a mode without the set-user-ID and set-group-ID bits. `S_ISGID` means set-group-ID only together with `S_IXGRP`.
pub const fn without_set_id(mode: u32) -> u32 {
    mode & if mode & 0o0010 == 0 { !0o4000 } else { !0o6000 }
}

/// The type of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, derive_more::Display)]
pub enum FileKind {
    /// A regular file.
    #[display("regular file")]
    File,
    /// A directory.
    #[display("directory")]
    Directory,
    /// A symbolic link.
    #[display("symbolic link")]
    Symlink,
    /// A named pipe (FIFO).
    #[display("named pipe")]
    Pipe,
    /// A Unix domain socket.
    #[display("socket")]
    Socket,
    /// A character device.
    #[display("character device")]
    CharDevice,
    /// A block device.
    #[display("block device")]
    BlockDevice,
}

impl FileKind {
    /// Returns whether files of this type have a [`Device`] number.
    pub const fn is_device(self) -> bool {
        matches!(self, Self::CharDevice | Self::BlockDevice)
    }
}

/// A device number (`st_rdev`), formatted as `major:minor`.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, derive_more::Display,
)]
#[display("{major}:{minor}")]
pub struct Device {
    /// Identifies the driver.
    pub major: u32,
    /// Identifies the device within the driver.
    pub minor: u32,
}

impl FromStr for Device {
    type Err = ParseDeviceError;

    fn from_str(text: &str) -> Result<Self, ParseDeviceError> {
        let number = |digits: &str| digits.parse().map_err(|_| ParseDeviceError);
        let (major, minor) = text.split_once(':').ok_or(ParseDeviceError)?;
        Ok(Self { major: number(major)?, minor: number(minor)? })
    }
}

/// The error returned when parsing a [`Device`] fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("invalid device number: expected MAJOR:MINOR")]
pub struct ParseDeviceError;

/// The attributes of an inode at one revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attributes {
    /// The inode number.
    pub lin: Lin,
    /// The file type, which never changes.
    pub kind: FileKind,
    /// Permission, set-id and sticky bits: the twelve lowest bits of `st_mode`.
    pub mode: u32,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// The hard link count; for a directory, 2 plus the number of subdirectories.
    pub nlink: u32,
    /// The file length in bytes, a symbolic link's target length, or a directory's entry count; 0 for special files.
    pub size: u64,
    /// An upper bound on the bytes of `size` that are not holes (`st_blocks`). It is `size` for a file of up to
    /// [`SPARSE_SIZE_MIN`] bytes, and wherever the holes are unknown.
    pub allocated: u64,
    /// The access time. Only clients set it; reads do not update it.
    pub atime: Timestamp,
    /// The modification time.
    pub mtime: Timestamp,
    /// The status change time: state time, or the client's time for a logged change.
    pub ctime: Timestamp,
    /// The revision of the last change to the inode or its content.
    pub revision: Revision,
    /// The number of extended attributes.
    pub xattrs: u32,
}

impl Attributes {
    /// Returns whether two inodes agree in what a copy of a file preserves, except for the access time, which does not count as
    /// a change. Callers compare the content and the extended attributes.
    pub fn is_like(&self, other: &Self) -> bool {
        // Every field is named, so that a new one must be classified here.
        #[rustfmt::skip]
        let Self {
            kind, mode, uid, gid, size, mtime,
            lin: _, nlink: _, allocated: _, atime: _, ctime: _, revision: _, xattrs: _,
        } = *self;
        (kind, mode, uid, gid, mtime) == (other.kind, other.mode, other.uid, other.gid, other.mtime)
            && (kind == FileKind::Directory || size == other.size)
    }
}

/// Attributes to set; `None` leaves an attribute unchanged.
///
/// Like a write, a change of size or owner removes [`crate::XATTR_CAPABILITY`]. Unless `mode` is also given, a change of
/// owner clears the set-id bits, and so does a change of size by an unprivileged caller.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttributeChanges {
    /// Permission, set-id and sticky bits.
    pub mode: Option<u32>,
    /// Owner.
    pub uid: Option<u32>,
    /// Group.
    pub gid: Option<u32>,
    /// The new length in bytes. Shrinking truncates the file; growing leaves a hole.
    pub size: Option<u64>,
    /// The access time. Setting it updates `ctime`, as `utimensat(2)` does.
    pub atime: Option<Timestamp>,
    /// The modification time.
    pub mtime: Option<Timestamp>,
}

impl AttributeChanges {
    /// Sets the mode, owner and times in `attributes`. The size and all side effects are left to the caller.
    pub fn apply_to(&self, attributes: &mut Attributes) {
        attributes.mode = self.mode.map_or(attributes.mode, |mode| mode & 0o7777);
        attributes.uid = self.uid.unwrap_or(attributes.uid);
        attributes.gid = self.gid.unwrap_or(attributes.gid);
        attributes.atime = self.atime.unwrap_or(attributes.atime);
        attributes.mtime = self.mtime.unwrap_or(attributes.mtime);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn device_round_trips_through_text() {
        let device = Device { major: 8, minor: u32::MAX };
        assert_eq!(device.to_string(), "8:4294967295");
        assert_eq!(device.to_string().parse(), Ok(device));
        for text in ["", "8", "8:", ":1", "8:1:2", "-1:0", "8:4294967296"] {
            assert_eq!(text.parse::<Device>(), Err(ParseDeviceError), "{text:?}");
        }
    }
}
