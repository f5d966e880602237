//! Differences between two trees.

use std::fmt;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

/// One difference at one path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The path, relative to the roots.
    pub path: PathBuf,
    /// The aspect that differs.
    pub aspect: Aspect,
    /// The value on the left.
    pub left: String,
    /// The value on the right.
    pub right: String,
}

/// An aspect in which two paths can differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Aspect {
    /// The path exists on one side only.
    Presence,
    /// File, directory, symlink and so on.
    Kind,
    /// Permissions, set-id and sticky bits.
    Mode,
    /// User and group.
    Owner,
    /// The modification time, to the nanosecond.
    Modified,
    /// Names and values of extended attributes.
    Xattrs,
    /// The other hard links to the same file.
    LinkGroup,
    /// The target of a symlink, or the number of a device.
    Target,
    /// The length of a file.
    Length,
    /// The bytes of a file.
    Bytes,
    /// The right side has data on disk where the left side has a hole.
    Holes,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = self.path.as_os_str().as_bytes();
        let path = if path.is_empty() { b".".as_slice() } else { path };
        write!(f, "{}: {:?}: {} | {}", path.escape_ascii(), self.aspect, self.left, self.right)
    }
}
