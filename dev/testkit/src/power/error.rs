//! File system errors.

use thiserror::Error;

/// A POSIX error from the simulated disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum FsError {
    /// `ENOENT`.
    #[error("no such file or directory")]
    NotFound,
    /// `EEXIST`.
    #[error("file exists")]
    Exists,
    /// `ENOTDIR`.
    #[error("not a directory")]
    NotDirectory,
    /// `EISDIR`.
    #[error("is a directory")]
    IsDirectory,
    /// `ENOTEMPTY`.
    #[error("the directory is not empty")]
    NotEmpty,
    /// `ENOSPC`.
    #[error("the disk is full")]
    NoSpace,
    /// `EIO`.
    #[error("input/output error")]
    Io,
    /// `EROFS`.
    #[error("the file system is read-only")]
    ReadOnly,
    /// `EINVAL`.
    #[error("invalid argument")]
    Invalid,
}
