//! File names, which are byte strings as in POSIX, and related limits.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The longest name of a directory entry, in bytes (`NAME_MAX` of Linux).
pub const NAME_LENGTH_MAX: usize = 255;
/// The longest target of a symbolic link, in bytes (Linux's `PATH_MAX` minus the terminating NUL).
pub const SYMLINK_LENGTH_MAX: usize = 4095;
/// The longest name of an extended attribute, in bytes (`XATTR_NAME_MAX` of Linux).
pub const XATTR_NAME_LENGTH_MAX: usize = 255;
/// The longest value of an extended attribute, in bytes (`XATTR_SIZE_MAX` of Linux).
pub const XATTR_VALUE_LENGTH_MAX: usize = 65_536;
/// The maximum number of extended attributes per inode. A backup stores them all in one row.
pub const XATTRS_MAX: usize = 1024;
/// The extended attribute that holds file [capabilities](https://man7.org/linux/man-pages/man7/capabilities.7.html). It
/// is removed by the same changes that clear the set-id bits.
pub const XATTR_CAPABILITY: &str = "security.capability";

/// The name of a directory entry: 1 to 255 bytes without `/` or NUL, and neither `.` nor `..`.
#[derive(Clone, derive_more::Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "Bytes", into = "Bytes")]
#[debug("\"{}\"", self.0.escape_ascii())]
pub struct Name(Bytes);

/// The reason why a file name is invalid.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum NameError {
    /// The name is empty.
    #[error("file name is empty")]
    Empty,
    /// The name is longer than [`NAME_LENGTH_MAX`].
    #[error("file name is too long: {length} bytes, but the limit is {NAME_LENGTH_MAX}")]
    TooLong {
        /// Its length in bytes.
        length: usize,
    },
    /// The name contains `/` or NUL, or is `.` or `..`.
    #[error("invalid file name {name:?}: it must not be `.` or `..`, or contain `/` or NUL")]
    Reserved {
        /// The name, with non-printable bytes escaped.
        name: String,
    },
}

impl Name {
    /// Validates a file name.
    pub fn new(bytes: impl Into<Bytes>) -> Result<Self, NameError> {
        let bytes = bytes.into();
        if bytes.is_empty() {
            return Err(NameError::Empty);
        }
        if bytes.len() > NAME_LENGTH_MAX {
            return Err(NameError::TooLong { length: bytes.len() });
        }
        let reserved = matches!(&bytes[..], b"." | b"..");
        if reserved || bytes.iter().any(|&byte| byte == b'/' || byte == 0) {
            return Err(NameError::Reserved { name: bytes.escape_ascii().to_string() });
        }
        Ok(Self(bytes))
    }

    /// Returns the name as a byte slice.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the name as [`Bytes`], without copying.
    pub fn to_bytes(&self) -> Bytes {
        self.0.clone()
    }
}

impl TryFrom<Bytes> for Name {
    type Error = NameError;

    fn try_from(bytes: Bytes) -> Result<Self, NameError> {
        Self::new(bytes)
    }
}

impl From<Name> for Bytes {
    fn from(name: Name) -> Self {
        name.0
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&String::from_utf8_lossy(&self.0), f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_rejects_only_reserved_bytes_and_bad_lengths() {
        assert!(Name::new(&b"\xff\xfe caf\xc3\xa9"[..]).is_ok());
        assert!(Name::new(vec![b'a'; NAME_LENGTH_MAX]).is_ok());
        assert_eq!(Name::new(vec![b'a'; 256]), Err(NameError::TooLong { length: 256 }));
        assert_eq!(Name::new(""), Err(NameError::Empty));
        for reserved in [&b"."[..], b"..", b"a/b", b"a\0b"] {
            assert!(matches!(Name::new(reserved), Err(NameError::Reserved { .. })), "{reserved:?}");
        }
    }
}
