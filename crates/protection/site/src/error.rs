//! Site errors.

use std::error::Error;
use std::io;
use std::ops::Range;

use runtime::error_chain;
use rustix::io::Errno;
use thiserror::Error;
use types::problem::{Problem, Remedy, Span};
use types::{ErrorKind, text};

const URL_FORMS: &str = "s3://bucket/prefix, az://container/prefix, gs://bucket/prefix or file:///absolute/path";
const MOUNT_ADVICE: &str = ": mount or create it first";

/// A type of request to a site.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub enum Operation {
    /// Create an object.
    Put,
    /// Read an object.
    Get,
    /// Read a range of an object.
    #[display("get a range of")]
    GetRange,
    /// Get an object's size.
    #[display("get the size of")]
    Size,
    /// List objects.
    List,
    /// Delete an object.
    Delete,
    /// Get the retention of an object or a bucket.
    #[display("get the lock of")]
    GetLock,
    /// Set the retention of an object.
    #[display("lock")]
    SetLock,
    /// Request the retrieval of an archived object.
    Thaw,
}

/// A result whose error is a [`SiteError`], unless it names another.
pub(crate) type Result<T, E = SiteError> = std::result::Result<T, E>;

type Cause = Box<dyn Error + Send + Sync>;

/// An error from a site. Variants name the site and, where applicable, the object.
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "the messages explain the fields that have no comment")]
pub enum SiteError {
    /// The site URL is malformed.
    #[error("invalid site URL {url:?}: {reason}; use {URL_FORMS}")]
    InvalidUrl { url: String, reason: &'static str },
    /// An unknown URL scheme.
    #[error("unsupported site scheme {scheme:?} in {url}; use {URL_FORMS}")]
    Unsupported { url: String, scheme: String },
    /// The directory of a `file://` site cannot be opened. It is never created automatically, because a missing mount
    /// would then send backups to the wrong disk.
    #[error(
        "cannot use the directory of site {site} ({}){}",
        error_chain(cause.as_ref()),
        access_advice(cause.as_ref()).unwrap_or(MOUNT_ADVICE)
    )]
    Dir {
        site: String,
        /// The cause. It is part of the message rather than the `source`, so that it is printed once.
        cause: Cause,
    },
    /// The path of a `file://` site no longer refers to the directory that was opened.
    #[error("the directory of site {site} was replaced: check that its file system is still mounted")]
    Replaced { site: String },
    /// The object name is not portable across object stores.
    #[error("invalid object name {name:?} at site {site}")]
    BadName { site: String, name: String },
    /// The object does not exist.
    #[error("object {name} not found at site {site}")]
    NotFound { site: String, name: String },
    /// The object already exists with different content.
    #[error(
        "object {name} already exists at site {site} with different content: another writer is using this repository"
    )]
    Different {
        site: String,
        /// The object.
        name: String,
    },
    /// The object is shorter than the requested range.
    #[error("range {}..{} is outside object {name} at site {site}: truncated or replaced", range.start, range.end)]
    OutOfRange {
        site: String,
        /// The object.
        name: String,
        /// The range in bytes.
        range: Range<u64>,
    },
    /// The read exceeds [`crate::READ_LENGTH_MAX`].
    #[error("cannot read {length} bytes of object {name} at site {site}: too large for a repository object")]
    TooLong {
        site: String,
        /// The object.
        name: String,
        /// The length of the read in bytes.
        length: u64,
    },
    /// The backend failed.
    #[error(
        "cannot {operation} {name} at site {site}: {}{}",
        error_chain(cause.as_ref()),
        access_advice(cause.as_ref()).unwrap_or_default()
    )]
    Store {
        site: String,
        /// The object, or the prefix of a listing.
        name: String,
        /// The request.
        operation: Operation,
        /// The cause. It is part of the message rather than the `source`, so that it is printed once.
        cause: Cause,
    },
    /// A request to an object store failed.
    #[error("cannot {operation} {name} at site {site}: {reason}")]
    Request {
        site: String,
        /// The object, or the prefix of a listing.
        name: String,
        /// The request.
        operation: Operation,
        /// [`ErrorKind::Unavailable`] if the failure is transient.
        kind: ErrorKind,
        /// The store's status, code and message, and what to fix.
        reason: Box<Problem>,
    },
    /// The file system has no space left, or the bucket is over its quota.
    #[error("site {site} is full: cannot put {name} ({reason})")]
    Full { site: String, name: String, reason: String },
    /// The object is intact, but in an offline storage class.
    #[error("object {name} at site {site} is archived: thaw it (S3 restore-object, Azure rehydration) and try again")]
    Archived { site: String, name: String },
    /// No credentials were found.
    #[error("no credentials for site {site}: {advice}")]
    NoCredentials {
        site: String,
        /// How to provide them.
        advice: String,
    },
    /// A setting or a source of credentials is invalid.
    #[error("{0}")]
    Config(Problem),
    /// The store lacks a guarantee that repositories rely on.
    #[error("site {site} cannot store a repository: {broken}")]
    Probe {
        site: String,
        /// The failed check.
        broken: &'static str,
    },
}

impl SiteError {
    /// The code with which [`Self::explain`] marks a full site. It is the name of `wire::ErrorCode::SiteFull`.
    pub const FULL_CODE: &str = "site_full";

    /// Returns the error for an invalid setting or invalid credentials.
    pub fn config(problem: impl Into<Problem>) -> Self {
        Self::Config(problem.into())
    }

    /// Returns the error with the settings that it names, and its remedies. If the site may be out of reach, its URL is a subject.
    pub fn explain(&self) -> Problem {
        match self {
            Self::Config(problem) => problem.clone(),
            Self::Request { site, name, operation, reason, .. } => Problem::clone(reason).context(text!(
                "cannot {} {} at site {}",
                Span::value(operation),
                Span::value(name),
                Span::address(site)
            )),
            Self::Full { site, name, reason } => text!(
                "site {} is full: cannot put {} ({})",
                Span::address(site),
                Span::value(name),
                Span::detail(reason)
            )
            .remedy(Remedy::free_site_space())
            .or_code(Self::FULL_CODE),
            Self::Dir { site, cause } => text!(
                "cannot use the directory of site {} ({}){}",
                Span::address(site),
                error_chain(cause.as_ref()),
                access_advice(cause.as_ref()).unwrap_or(MOUNT_ADVICE)
            )
            .into(),
            Self::Replaced { site } => text!(
                "the directory of site {} was replaced: check that its file system is still mounted",
                Span::address(site)
            )
            .into(),
            Self::NotFound { site, name } => {
                text!("object {} not found at site {}", Span::detail(name), Span::address(site)).into()
            }
            Self::Store { site, name, operation, cause } => text!(
                "cannot {} {} at site {}: {}{}",
                Span::value(operation),
                Span::value(name),
                Span::address(site),
                error_chain(cause.as_ref()),
                access_advice(cause.as_ref()).unwrap_or_default()
            )
            .into(),
            Self::NoCredentials { site, advice } => {
                text!("no credentials for site {}: {}", Span::address(site), Span::detail(advice))
                    .remedy(Remedy::give_credentials())
            }
            _ => Problem::opaque(self.to_string()),
        }
    }

    pub(crate) fn store(site: &str, name: &str, operation: Operation, cause: impl Into<Cause>) -> Self {
        Self::Store { site: site.to_owned(), name: name.to_owned(), operation, cause: cause.into() }
    }

    /// Returns whether the site refused a write for lack of space.
    pub const fn is_full(&self) -> bool {
        matches!(self, Self::Full { .. })
    }

    /// Returns the error's category.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Request { kind, .. } => *kind,
            Self::NoCredentials { .. } => ErrorKind::Denied,
            Self::Full { .. } => ErrorKind::NoSpace,
            Self::Config(_) | Self::InvalidUrl { .. } | Self::BadName { .. } => ErrorKind::InvalidRequest,
            Self::Unsupported { .. } | Self::Probe { .. } => ErrorKind::Unsupported,
            Self::NotFound { .. } => ErrorKind::NotFound,
            Self::Archived { .. } | Self::Different { .. } | Self::Replaced { .. } => ErrorKind::Conflict,
            Self::OutOfRange { .. } | Self::TooLong { .. } => ErrorKind::Corrupt,
            Self::Dir { cause, .. } | Self::Store { cause, .. } => kind_of_cause(cause.as_ref()),
        }
    }
}

/// Returns the end of the message if the operating system denied access.
fn access_advice(cause: &(dyn Error + 'static)) -> Option<&'static str> {
    (kind_of_cause(cause) == ErrorKind::Denied).then_some(
        ": check the directory's owner and permissions; the packaged service runs as the user `holdfast` and cannot \
         write below /home, /root, /usr or /etc",
    )
}

/// Classifies an error by the OS error among its causes. Anything unrecognized is treated as transient.
pub(crate) fn kind_of_cause(cause: &(dyn Error + 'static)) -> ErrorKind {
    use io::ErrorKind::{AlreadyExists, FileTooLarge, InvalidFilename, IsADirectory, NotADirectory, Unsupported};
    let mut next = Some(cause);
    while let Some(error) = next {
        match error.downcast_ref::<io::Error>().map(io::Error::kind) {
            Some(io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => return ErrorKind::NoSpace,
            Some(io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem) => return ErrorKind::Denied,
            Some(io::ErrorKind::NotFound) => return ErrorKind::NotFound,
            Some(NotADirectory | IsADirectory | AlreadyExists | InvalidFilename | FileTooLarge | Unsupported) => {
                return ErrorKind::Conflict;
            }
            _ if error.downcast_ref().is_some_and(is_symlink_loop) => return ErrorKind::Conflict,
            _ => next = error.source(),
        }
    }
    ErrorKind::Unavailable
}

/// `io::ErrorKind::FilesystemLoop` is not stable.
pub(crate) fn is_symlink_loop(error: &io::Error) -> bool {
    Errno::from_io_error(error) == Some(Errno::LOOP)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_for_a_directory_follows_the_cause() {
        for (errno, advice) in [(Errno::NOENT, "create it first"), (Errno::ACCESS, "owner and permissions")] {
            let error = SiteError::Dir { site: "file:///a".to_owned(), cause: Box::new(io::Error::from(errno)) };
            assert!(error.to_string().contains(advice), "{error}");
        }
    }

    #[test]
    fn site_that_is_out_of_reach_is_a_subject_of_the_error() {
        const URL: &str = "file:///a";
        let errors = [
            SiteError::Dir { site: URL.to_owned(), cause: Box::new(io::Error::from(Errno::NOENT)) },
            SiteError::Replaced { site: URL.to_owned() },
            SiteError::NotFound { site: URL.to_owned(), name: "b".to_owned() },
            SiteError::NoCredentials { site: URL.to_owned(), advice: String::new() },
            SiteError::store(URL, "b", Operation::Get, io::Error::from(Errno::IO)),
        ];
        for error in errors {
            assert_eq!(error.explain().subjects(), [&Span::address(URL)], "{error}");
        }
    }
}
