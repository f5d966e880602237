//! Error categories shared by all crates, and the category of each of the state machine's errors.

use serde::{Deserialize, Serialize};

use crate::{ConditionFault, OperationError};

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
        match self {
            Self::NoInode { .. }
            | Self::NoEntry { .. }
            | Self::NoXattr { .. }
            | Self::NoRecord { .. }
            | Self::NoNode { .. }
            | Self::Unlinked { .. }
            | Self::NoReplica { .. }
            | Self::NoQuota { .. } => ErrorKind::NotFound,
            Self::EntryExists { .. }
            | Self::XattrExists { .. }
            | Self::RecordExists { .. }
            | Self::HasReplica { .. } => ErrorKind::AlreadyExists,
            Self::NotDirectory { .. }
            | Self::IsDirectory { .. }
            | Self::WrongKind { .. }
            | Self::Cycle { .. }
            | Self::TooManyLinks { .. }
            | Self::Name(_)
            | Self::WrongContent { .. }
            | Self::OutOfRange { .. }
            | Self::TooDeep { .. }
            | Self::QuotaTooDeep { .. }
            | Self::DirectoryLink { .. }
            | Self::NotCloneable { .. }
            | Self::NotInBlocks { .. }
            | Self::LinNotReserved { .. }
            | Self::MalformedExtents { .. } => ErrorKind::InvalidRequest,
            Self::NotEmpty { .. }
            | Self::NoSession { .. }
            | Self::OutsideWindow { .. }
            | Self::StaleBlock { .. }
            | Self::StalePlacement { .. }
            | Self::WrongPool { .. }
            | Self::TooFewReplicas { .. }
            | Self::InUse { .. }
            | Self::Fenced { .. }
            | Self::LogFenced { .. }
            | Self::LogGap { .. }
            | Self::NoRecoveryKit { .. }
            | Self::TimeNotAccepted { .. }
            | Self::CrossesQuota { .. }
            | Self::CrossesAccessList { .. }
            | Self::TooManyOpenHandles { .. }
            | Self::TailFull { .. }
            | Self::RangeChanged { .. }
            | Self::Locked { .. }
            | Self::TooManyLocks { .. }
            | Self::TooManyLocksOfSession { .. }
            | Self::SnapshotPinned { .. }
            | Self::TooManyPins { .. }
            | Self::TooManySessions { .. }
            | Self::LastActiveReplica { .. }
            | Self::WrongCommit { .. }
            | Self::WrongPhase { .. } => ErrorKind::Conflict,
            Self::ConditionFailed { fault, .. } => match fault {
                ConditionFault::Exists => ErrorKind::AlreadyExists,
                ConditionFault::Missing => ErrorKind::NotFound,
                ConditionFault::Modified => ErrorKind::Conflict,
            },
            Self::AccessDenied { .. } | Self::NotPermitted { .. } | Self::ReadOnlyExport => ErrorKind::Denied,
            Self::SessionFull { .. } | Self::Leased(_) | Self::Reserved { .. } | Self::Deferred => {
                ErrorKind::Unavailable
            }
            Self::OverQuota { .. } => ErrorKind::OverQuota,
        }
    }
}
