//! Allowances: what the cluster has promised a session, so that it may acknowledge changes before they are committed
//! (docs/protocols/access.md#allowances).

use serde::{Deserialize, Serialize};

use crate::{Account, Append, Change, Content, Create, Credentials, FileOwner, Headroom, Lin, NewInode, SessionId};

/// The bytes that one allowance covers.
pub const ALLOWANCE_BYTES: u64 = 2 << 30;
/// The logged changes that one allowance covers.
pub const ALLOWANCE_CHANGES: u64 = 65_536;
/// The charge for each name of an inode but the first, in bytes.
pub const NAME_CHARGE: u64 = 256;
/// The charge for the row of an extended attribute, in bytes.
const XATTR_CHARGE: u64 = 32;

/// Returns the bytes that an extended attribute adds to its inode's metadata.
pub const fn xattr_length(name: &[u8], value: &[u8]) -> u64 {
    XATTR_CHARGE + (name.len() + value.len()) as u64
}

/// The settings under which a client was admitted to a writable export.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportTerms {
    /// The export's name.
    pub export: String,
    /// Its root directory.
    pub root: Lin,
    /// Whether root is mapped to [`Credentials::NOBODY`].
    pub root_squash: bool,
    /// The credentials that replace those which the client asserts.
    pub run_as: Option<Credentials>,
}

/// Where a session wants to add data or inodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// A file, or the directory of new inodes.
    pub lin: Lin,
    /// The owner who is charged for the data and inodes.
    pub owner: FileOwner,
    /// The minimum room that the session needs.
    pub wanted: Headroom,
}

/// A request for an allowance, or for its extension to a place.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AllowanceRequest {
    /// The session.
    pub session: SessionId,
    /// Numbers the session's allowances. A higher one replaces the current allowance.
    pub generation: u64,
    /// The export that confines the session, if any.
    pub terms: Option<ExportTerms>,
    /// The place whose quotas are to be reserved, if any.
    pub place: Option<Place>,
}

/// The part of a quota that an allowance has been granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reservation {
    /// The quota.
    pub account: Account,
    /// The amount, including what has been used since.
    pub granted: Headroom,
}

/// An idempotent operation on allowances.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AllowanceOperation {
    /// Grants as much of a request as is available.
    Grant(AllowanceRequest),
    /// Ends a session's allowance, unless it has this generation or a later one.
    Release {
        /// The session.
        session: SessionId,
        /// The generation that follows the allowance.
        generation: u64,
    },
    /// Asks the sessions that have reserved part of a quota to return it, and bars new reservations for a while.
    Recall(Account),
    /// Cancels the recalled reservations that have not been returned.
    Revoke(Account),
}

impl Change {
    /// Returns the bytes of file data that the change writes.
    pub fn written_bytes(&self) -> u64 {
        match self {
            Self::Create(Create { inode: NewInode { content, .. }, .. })
            | Self::Write { content, .. }
            | Self::Append(Append { content, .. }) => match content {
                Content::Inline(bytes) => bytes.len() as u64,
                Content::Extents(extents) => extents.iter().map(|new| u64::from(new.extent.length)).sum(),
                Content::Empty | Content::Device(_) => 0,
            },
            Self::Rewrite(rewrite) => rewrite.extents.iter().map(|new| u64::from(new.extent.length)).sum(),
            Self::WriteInline { bytes, .. } => bytes.len() as u64,
            Self::Patch { pieces, .. } => pieces.iter().map(|piece| piece.bytes.len() as u64).sum(),
            _ => 0,
        }
    }
}
