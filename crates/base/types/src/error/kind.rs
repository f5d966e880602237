//! Error categories shared by all crates, and the category and error number of each of the state machine's errors.

use serde::{Deserialize, Serialize};

use crate::{ConditionFault, Errno, NameError, OperationError, RecordKind, UseKind};

/// The category of an error, which determines how a caller should react.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ErrorKind {
    /// The request is invalid; retrying will not help.
    InvalidRequest,
    /// The resource does not exist.
    NotFound,
    /// The resource already exists.
    AlreadyExists,
    /// The current state does not allow the operation.
    Conflict,
    /// The caller is not authorized.
    Denied,
    /// This node is not the leader.
    NotLeader,
    /// A transient failure; a retry may succeed.
    Unavailable,
    /// There is not enough free space.
    NoSpace,
    /// Data failed an integrity check.
    Corrupt,
    /// The format or protocol version is not supported.
    Unsupported,
    /// A bug in Holdfast.
    Internal,
    /// A quota would be exceeded.
    OverQuota,
}

impl OperationError {
    /// Returns the error's category.
    pub const fn kind(&self) -> ErrorKind {
        self.classify().0
    }

    /// Returns the error number that a POSIX gateway should report to the application.
    ///
    /// `None` means that the application is not at fault. The gateway should recover as the message suggests, for
    /// example by splitting a write or storing a block again, and report `EIO` if that fails.
    pub const fn errno(&self) -> Option<Errno> {
        self.classify().1
    }

    const fn classify(&self) -> (ErrorKind, Option<Errno>) {
        use ErrorKind::{AlreadyExists, Conflict, Denied, InvalidRequest, NotFound, OverQuota, Unavailable};
        match self {
            // Both are recoverable: retry the truncate shortly, or store the blocks again.
            Self::InUse { by: UseKind::Truncations, .. } => (Conflict, None),
            Self::NoRecord { what: RecordKind::PlacementGroup | RecordKind::Pool, .. } => (NotFound, None),
            Self::DirectoryLink { .. } => (InvalidRequest, Some(Errno::EPERM)),
            Self::NotPermitted { .. } => (Denied, Some(Errno::EPERM)),
            Self::AccessDenied { .. } => (Denied, Some(Errno::EACCES)),
            Self::ReadOnlyExport => (Denied, Some(Errno::EROFS)),
            Self::InUse { by: UseKind::NotPrimary, .. } => (Conflict, Some(Errno::EROFS)),
            Self::NoEntry { .. } | Self::Unlinked { .. } | Self::NoRecord { .. } | Self::NoDirectory { .. } => {
                (NotFound, Some(Errno::ENOENT))
            }
            // Callers take `NotFound` to mean that the file did not exist, and a rollback would then delete it.
            Self::NotCovered { .. } | Self::Name(NameError::Empty) => (InvalidRequest, Some(Errno::ENOENT)),
            Self::NoInode { .. } => (NotFound, Some(Errno::ESTALE)),
            Self::EntryExists { .. } | Self::XattrExists { .. } => (AlreadyExists, Some(Errno::EEXIST)),
            Self::RecordExists { .. } => (AlreadyExists, Some(Errno::EEXIST)),
            Self::NotDirectory { .. } => (InvalidRequest, Some(Errno::ENOTDIR)),
            Self::IsDirectory { .. } => (InvalidRequest, Some(Errno::EISDIR)),
            Self::NotEmpty { .. } => (Conflict, Some(Errno::ENOTEMPTY)),
            Self::WrongKind { .. } | Self::WrongContent { .. } => (InvalidRequest, Some(Errno::EINVAL)),
            Self::Cycle { .. } | Self::NotCloneable { .. } => (InvalidRequest, Some(Errno::EINVAL)),
            Self::Name(NameError::Reserved { .. }) => (InvalidRequest, Some(Errno::EINVAL)),
            Self::TooManyLinks { .. } => (InvalidRequest, Some(Errno::EMLINK)),
            Self::TooDeep { .. } | Self::Name(NameError::TooLong { .. }) => (InvalidRequest, Some(Errno::ENAMETOOLONG)),
            Self::OutOfRange { what, .. } => (InvalidRequest, what.errno()),
            Self::NoXattr { .. } => (NotFound, Some(Errno::ENODATA)),
            Self::InUse { .. } | Self::SnapshotPinned { .. } => (Conflict, Some(Errno::EBUSY)),
            Self::OverQuota { .. } => (OverQuota, Some(Errno::EDQUOT)),
            // `mv` falls back to copying, and the copy has no quotas.
            Self::CrossesQuota { .. } | Self::CrossesAccessList { .. } => (Conflict, Some(Errno::EXDEV)),
            Self::QuotaTooDeep { .. } => (InvalidRequest, Some(Errno::EXDEV)),
            Self::NoQuota { .. } => (NotFound, Some(Errno::ESRCH)),
            Self::TooManyOpenHandles { .. } | Self::TooManyPins { .. } => (Conflict, Some(Errno::ENFILE)),
            Self::Locked { .. } => (Conflict, Some(Errno::EAGAIN)),
            Self::TooManyLocks { .. } | Self::TooManyLocksOfSession { .. } => (Conflict, Some(Errno::ENOLCK)),
            Self::MalformedExtents { .. } | Self::NotInBlocks { .. } => (InvalidRequest, None),
            Self::LinNotReserved { .. } => (InvalidRequest, None),
            Self::NoSession { .. } | Self::OutsideWindow { .. } | Self::TooManySessions { .. } => (Conflict, None),
            Self::StaleBlock { .. } | Self::StalePlacement { .. } | Self::WrongPool { .. } => (Conflict, None),
            Self::TooFewReplicas { .. } | Self::TailFull { .. } | Self::RangeChanged { .. } => (Conflict, None),
            Self::Fenced { .. } | Self::LogFenced { .. } | Self::LogGap { .. } => (Conflict, None),
            Self::WrongPhase { .. } | Self::WrongCommit { .. } | Self::NoRecoveryKit { .. } => (Conflict, None),
            Self::LastActiveReplica { .. } | Self::TimeNotAccepted { .. } => (Conflict, None),
            Self::SessionFull { .. } | Self::Leased(_) | Self::Reserved { .. } | Self::Deferred => (Unavailable, None),
            Self::NoNode { .. } | Self::NoReplica { .. } => (NotFound, None),
            Self::HasReplica { .. } => (AlreadyExists, None),
            Self::ConditionFailed { fault: ConditionFault::Exists, .. } => (AlreadyExists, None),
            Self::ConditionFailed { fault: ConditionFault::Missing, .. } => (NotFound, None),
            Self::ConditionFailed { fault: ConditionFault::Modified, .. } => (Conflict, None),
        }
    }
}
