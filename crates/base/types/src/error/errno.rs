//! POSIX error numbers.

use crate::Quantity;

/// A POSIX error number, as defined by Linux on x86-64 and ARM.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Errno(u16);

impl Errno {
    /// Operation not permitted.
    pub const EPERM: Self = Self(1);
    /// No such file or directory.
    pub const ENOENT: Self = Self(2);
    /// No such process; for quotas, no such quota.
    pub const ESRCH: Self = Self(3);
    /// Argument list too long; for extended attributes, the value is too long.
    pub const E2BIG: Self = Self(7);
    /// Try again.
    pub const EAGAIN: Self = Self(11);
    /// Permission denied.
    pub const EACCES: Self = Self(13);
    /// Device or resource busy.
    pub const EBUSY: Self = Self(16);
    /// File exists.
    pub const EEXIST: Self = Self(17);
    /// Invalid cross-device link.
    pub const EXDEV: Self = Self(18);
    /// Not a directory.
    pub const ENOTDIR: Self = Self(20);
    /// Is a directory.
    pub const EISDIR: Self = Self(21);
    /// Invalid argument.
    pub const EINVAL: Self = Self(22);
    /// Too many open files in system.
    pub const ENFILE: Self = Self(23);
    /// File too large.
    pub const EFBIG: Self = Self(27);
    /// No space left on device.
    pub const ENOSPC: Self = Self(28);
    /// Read-only file system.
    pub const EROFS: Self = Self(30);
    /// Too many links.
    pub const EMLINK: Self = Self(31);
    /// Numerical result out of range; for extended attributes, the name is too long.
    pub const ERANGE: Self = Self(34);
    /// File name too long.
    pub const ENAMETOOLONG: Self = Self(36);
    /// No locks available.
    pub const ENOLCK: Self = Self(37);
    /// Directory not empty.
    pub const ENOTEMPTY: Self = Self(39);
    /// No data available; for extended attributes, no such attribute.
    pub const ENODATA: Self = Self(61);
    /// Stale file handle.
    pub const ESTALE: Self = Self(116);
    /// Disk quota exceeded.
    pub const EDQUOT: Self = Self(122);

    /// Returns the raw error number.
    pub const fn number(self) -> i32 {
        self.0 as i32
    }

    /// Wraps a raw error number; returns `None` unless it is from 1 to 65535.
    pub fn from_number(number: i32) -> Option<Self> {
        u16::try_from(number).ok().filter(|number| *number > 0).map(Self)
    }
}

impl Quantity {
    /// Returns the error number for an argument that exceeds this limit.
    pub(super) const fn errno(self) -> Option<Errno> {
        match self {
            Self::FileLength => Some(Errno::EFBIG),
            Self::TargetLength | Self::NameLength => Some(Errno::ENAMETOOLONG),
            Self::XattrNameLength => Some(Errno::ERANGE),
            Self::XattrValueLength => Some(Errno::E2BIG),
            Self::Xattrs | Self::Snapshots => Some(Errno::ENOSPC),
            Self::Nanoseconds | Self::LabelLength | Self::LockStart | Self::WholeLockStart => Some(Errno::EINVAL),
            Self::ContentEnd | Self::InlineLength | Self::AppendedLength => None,
            Self::Extents | Self::ReplacedExtents | Self::Blocks | Self::BlockNumber => None,
            Self::Replicas | Self::PlacementGroups | Self::Groups | Self::ReplicasOfGroup => None,
            Self::BaseRevision | Self::Roots | Self::Lin | Self::ReservedLins | Self::Leases => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Error, ErrorKind};

    use super::*;

    /// The mapping itself is tested in the `namespace` crate, together with the stored format of errors.
    #[test]
    #[cfg(target_os = "linux")]
    fn numbers_match_linux() {
        for (errno, kind) in [
            (Errno::EPERM, ErrorKind::PermissionDenied),
            (Errno::ENOENT, ErrorKind::NotFound),
            (Errno::E2BIG, ErrorKind::ArgumentListTooLong),
            (Errno::EAGAIN, ErrorKind::WouldBlock),
            (Errno::EACCES, ErrorKind::PermissionDenied),
            (Errno::EROFS, ErrorKind::ReadOnlyFilesystem),
            (Errno::EBUSY, ErrorKind::ResourceBusy),
            (Errno::EEXIST, ErrorKind::AlreadyExists),
            (Errno::EXDEV, ErrorKind::CrossesDevices),
            (Errno::ENOTDIR, ErrorKind::NotADirectory),
            (Errno::EISDIR, ErrorKind::IsADirectory),
            (Errno::EINVAL, ErrorKind::InvalidInput),
            (Errno::EFBIG, ErrorKind::FileTooLarge),
            (Errno::ENOSPC, ErrorKind::StorageFull),
            (Errno::EMLINK, ErrorKind::TooManyLinks),
            (Errno::ENAMETOOLONG, ErrorKind::InvalidFilename),
            (Errno::ENOTEMPTY, ErrorKind::DirectoryNotEmpty),
            (Errno::ESTALE, ErrorKind::StaleNetworkFileHandle),
            (Errno::EDQUOT, ErrorKind::QuotaExceeded),
        ] {
            assert_eq!(Error::from_raw_os_error(errno.number()).kind(), kind, "{errno:?}");
        }
        // `std::io::ErrorKind` has no variants for these.
        for (errno, text) in [
            (Errno::ESRCH, "No such process"),
            (Errno::ENFILE, "Too many open files in system"),
            (Errno::ERANGE, "Numerical result out of range"),
            (Errno::ENOLCK, "No locks available"),
            (Errno::ENODATA, "No data available"),
        ] {
            let message = Error::from_raw_os_error(errno.number()).to_string();
            assert!(message.starts_with(text), "{errno:?}: {message}");
        }
    }
}
