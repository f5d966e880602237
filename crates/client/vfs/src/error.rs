//! Errors as POSIX error numbers.

use client::ClientError;
use rustix::io::Errno;
use types::{ErrorKind, NameError};

/// The result of a file operation.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The error that a system call reports. The cause of an `EIO` is logged where it arises.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display, derive_more::From)]
pub struct Error(pub Errno);

impl From<NameError> for Error {
    fn from(error: NameError) -> Self {
        Self(match error {
            NameError::Empty => Errno::NOENT,
            NameError::TooLong { .. } => Errno::NAMETOOLONG,
            NameError::Reserved { .. } => Errno::INVAL,
        })
    }
}

impl From<ClientError> for Error {
    fn from(error: ClientError) -> Self {
        if let ClientError::Rejected { failure, .. } = &error
            && let Some(errno) = failure.errno
        {
            return Self(Errno::from_raw_os_error(errno.number()));
        }
        Self(match error.kind() {
            ErrorKind::NoSpace => Errno::NOSPC,
            ErrorKind::Denied => Errno::ACCESS,
            _ => {
                tracing::error!(%error, "I/O error");
                Errno::IO
            }
        })
    }
}

impl std::error::Error for Error {}
