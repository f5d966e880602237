//! The arguments of `COMPOUND` and its operations (RFC 8881, section 18; RFC 7862, section 15; RFC 8276, section 8.4).

mod decode;

use bytes::Bytes;
use types::{Device, FileKind, LockMode, LockRange, Seek, XattrMode};
use vfs::Fallocate;

pub use self::decode::array;
use super::attributes::NewAttributes;
use super::back_channel::Callback;
use super::files::Share;
use super::session::{Channel, SessionKey};
use super::status::Status;
use super::xdr::{Bitmap, StateId};
use crate::TRANSFER_BYTES_MAX;

pub const OPERATIONS_MAX: u32 = 64;
pub const READ_LT: u32 = 1;
pub const WRITE_LT: u32 = 2;
const XATTR_BYTES_MAX: u32 = 64 << 10;
const LINK_TARGET_BYTES_MAX: u32 = 4096;
/// Enough for the result of any operation that carries no file or directory data.
const RESULT_BYTES: usize = 512;

#[derive(Debug)]
pub struct Request {
    pub tag: Bytes,
    pub minor_version: u32,
    /// The number of operations that the client announced.
    pub count: u32,
    /// Each with its code.
    pub operations: Vec<(u32, Operation)>,
    /// The size of the arguments.
    pub bytes: usize,
    /// The start of what follows the first operation.
    pub fingerprint: Bytes,
}

/// An operation with its arguments. One that is `Invalid` fails with the given status.
#[derive(Debug)]
pub enum Operation {
    Invalid(Status),

    ExchangeId { verifier: u64, owner: Bytes, is_update: bool },
    CreateSession { client: u64, sequence: u32, fore: Channel, back: Channel, callback: Option<Callback> },
    BindConnection { session: SessionKey, direction: Direction },
    DestroySession { session: SessionKey },
    DestroyClient { client: u64 },
    Sequence(Sequence),
    ReclaimComplete { is_one_file_system: bool },

    PutRootHandle,
    PutHandle { handle: Bytes },
    GetHandle,
    SaveHandle,
    RestoreHandle,
    Lookup { name: Bytes },
    LookupParent,
    SecurityInfo { name: Bytes },
    SecurityInfoNoName { of_parent: bool },

    Access { requested: u32 },
    GetAttributes { wanted: Bitmap },
    SetAttributes { state: StateId, new: NewAttributes },
    Verify { mask: Bitmap, values: Bytes, expects_same: bool },
    GetXattr { name: Bytes },
    SetXattr { mode: XattrMode, name: Bytes, value: Bytes },
    ListXattrs { cookie: u64, count: u32 },
    RemoveXattr { name: Bytes },

    Create(Create),
    Link { name: Bytes },
    Remove { name: Bytes },
    Rename { from: Bytes, to: Bytes },
    ReadDirectory { cookie: u64, count: u32, wanted: Bitmap },
    ReadLink,

    Open(Open),
    Downgrade { state: StateId, share: Share },
    Close { state: StateId },
    Lock(Lock),
    TestLock { mode: LockMode, range: LockRange, owner: Bytes },
    Unlock { state: StateId, range: LockRange },
    TestStateIds { states: Vec<StateId> },
    FreeStateId { state: StateId },

    Read { state: StateId, offset: u64, count: u32 },
    Write { state: StateId, offset: u64, is_stable: bool, data: Bytes },
    Commit,
    Fallocate { state: StateId, offset: u64, length: u64, mode: Fallocate },
    Seek { state: StateId, offset: u64, what: Seek },
    Clone { states: [StateId; 2], offsets: [u64; 2], length: u64 },
}

#[derive(Clone, Copy, Debug)]
pub struct Sequence {
    pub session: SessionKey,
    pub number: u32,
    pub slot: u32,
    pub must_cache: bool,
}

#[derive(Debug)]
pub struct Create {
    pub kind: FileKind,
    pub target: Bytes,
    pub device: Option<Device>,
    pub name: Bytes,
    pub new: NewAttributes,
}

#[derive(Debug)]
pub struct Open {
    pub share: Share,
    /// `OPEN4_SHARE_ACCESS_WANT_*`, shifted down.
    pub wanted_delegation: u8,
    pub owner: Bytes,
    pub create: Option<(CreateMode, NewAttributes)>,
    pub claim: Claim,
}

#[derive(Clone, Copy, Debug)]
pub enum CreateMode {
    Unchecked,
    Guarded,
    Exclusive { verifier: u64 },
}

#[derive(Debug)]
pub enum Claim {
    Name(Bytes),
    Handle,
    /// The file was open before the client lost its server.
    Previous,
}

#[derive(Debug)]
pub struct Lock {
    pub mode: LockMode,
    /// Whether the client will wait if the lock is denied.
    pub is_blocking: bool,
    pub is_reclaim: bool,
    pub range: LockRange,
    /// That of the open file if there is a new owner, and otherwise that of the owner's locks.
    pub state: StateId,
    pub new_owner: Option<Bytes>,
}

/// `channel_dir_from_client4`: the channels that a connection is to carry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Fore,
    Back,
    ForeOrBoth,
    BackOrBoth,
}

impl Request {
    /// Returns the bytes that the decoded operations and their results may take. Four bytes can encode an operation.
    pub fn operation_bytes(&self) -> usize {
        self.operations.len() * (size_of::<(u32, Operation)>() + RESULT_BYTES)
    }

    /// Returns how many bytes of file or directory data the reply may carry.
    pub fn reply_bytes(&self) -> usize {
        let bytes = self.operations.iter().map(|(_, operation)| match operation {
            Operation::Read { count, .. }
            | Operation::ReadDirectory { count, .. }
            | Operation::ListXattrs { count, .. } => *count,
            Operation::GetXattr { .. } => XATTR_BYTES_MAX,
            Operation::ReadLink => LINK_TARGET_BYTES_MAX,
            _ => 0,
        });
        bytes.fold(0, u32::saturating_add).min(TRANSFER_BYTES_MAX) as usize
    }
}
