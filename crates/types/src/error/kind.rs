//! Error categories shared by all crates.

use serde::{Deserialize, Serialize};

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
