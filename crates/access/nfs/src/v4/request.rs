//! The arguments of `COMPOUND` and its operations (RFC 8881, section 18; RFC 7862, section 15; RFC 8276, section 8.4).
//!
//! Decoding stops at the first operation that is invalid or unsupported, as execution will. Fields are evaluated in the order
//! written, which is that of the RFCs.

use bytes::Bytes;
use types::{Clearing, Device, FileKind, LockMode, LockRange, Seek, XattrMode};
use vfs::Fallocate;

use super::attributes::{NewAttributes, OF_EXCLUSIVE_CREATE};
use super::files::Share;
use super::session::{Channel, SessionKey};
use super::status::{Result, Status};
use super::xdr::{Bitmap, StateId};
use crate::TRANSFER_BYTES_MAX;
use crate::call::DIRECTORY_BYTES_MAX;
use crate::rpc::{Decoder, Rejection, decode_auth_sys};

pub const OPERATIONS_MAX: u32 = 64;
pub const SETATTR: u32 = 34;
const ILLEGAL: u32 = 10_044;
/// `NFS4_OPAQUE_LIMIT`, for tags and owners.
const OPAQUE_BYTES_MAX: usize = 1024;
const TESTED_IDS_MAX: u32 = 256;
const CALLBACK_FLAVORS_MAX: u32 = 16;
const XATTR_BYTES_MAX: u32 = 64 << 10;
const LINK_TARGET_BYTES_MAX: u32 = 4096;
/// Enough to tell a retransmission from another request, without hashing the data of a write.
const FINGERPRINT_BYTES: usize = 1024;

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

#[derive(Debug)]
pub enum Operation {
    /// Fails with this status.
    Invalid(Status),

    ExchangeId {
        verifier: u64,
        owner: Bytes,
        is_update: bool,
    },
    CreateSession {
        client: u64,
        sequence: u32,
        fore: Channel,
        back: Channel,
    },
    BindConnection {
        session: SessionKey,
    },
    DestroySession {
        session: SessionKey,
    },
    DestroyClient {
        client: u64,
    },
    Sequence(Sequence),
    ReclaimComplete {
        is_one_file_system: bool,
    },

    PutRootHandle,
    PutHandle {
        handle: Bytes,
    },
    GetHandle,
    SaveHandle,
    RestoreHandle,
    Lookup {
        name: Bytes,
    },
    LookupParent,
    SecurityInfo {
        name: Bytes,
    },
    SecurityInfoNoName {
        of_parent: bool,
    },

    Access {
        requested: u32,
    },
    GetAttributes {
        wanted: Bitmap,
    },
    SetAttributes {
        state: StateId,
        new: NewAttributes,
    },
    Verify {
        mask: Bitmap,
        values: Bytes,
        expects_same: bool,
    },
    GetXattr {
        name: Bytes,
    },
    SetXattr {
        mode: XattrMode,
        name: Bytes,
        value: Bytes,
    },
    ListXattrs {
        cookie: u64,
        count: u32,
    },
    RemoveXattr {
        name: Bytes,
    },

    Create(Create),
    Link {
        name: Bytes,
    },
    Remove {
        name: Bytes,
    },
    Rename {
        from: Bytes,
        to: Bytes,
    },
    ReadDirectory {
        cookie: u64,
        count: u32,
        wanted: Bitmap,
    },
    ReadLink,

    Open(Open),
    Downgrade {
        state: StateId,
        share: Share,
    },
    Close {
        state: StateId,
    },
    Lock(Lock),
    TestLock {
        mode: LockMode,
        range: LockRange,
        owner: Bytes,
    },
    Unlock {
        state: StateId,
        range: LockRange,
    },
    TestStateIds {
        states: Vec<StateId>,
    },
    FreeStateId {
        state: StateId,
    },

    Read {
        state: StateId,
        offset: u64,
        count: u32,
    },
    Write {
        state: StateId,
        offset: u64,
        is_stable: bool,
        data: Bytes,
    },
    Commit,
    Fallocate {
        state: StateId,
        offset: u64,
        length: u64,
        mode: Fallocate,
    },
    Seek {
        state: StateId,
        offset: u64,
        what: Seek,
    },
    Clone {
        states: [StateId; 2],
        offsets: [u64; 2],
        length: u64,
    },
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
    pub is_reclaim: bool,
    pub range: LockRange,
    /// That of the open file if there is a new owner, and otherwise that of the owner's locks.
    pub state: StateId,
    pub new_owner: Option<Bytes>,
}

impl Request {
    pub fn decode(input: &mut Decoder) -> Result<Self, Rejection> {
        let bytes = input.rest().len();
        let tag = short_opaque(input)?;
        let minor_version = input.fixed()?;
        let count = input.fixed::<u32>()?;
        let mut operations = Vec::new();
        let mut fingerprint = Bytes::new();
        for index in 0..count.min(OPERATIONS_MAX) {
            let code = input.fixed()?;
            let last = if minor_version == 1 { 58 } else { 75 };
            if !(3..=last).contains(&code) {
                operations.push((ILLEGAL, Operation::Invalid(Status::OP_ILLEGAL)));
                break;
            }
            operations.push((code, Operation::decode(code, minor_version, input).unwrap_or_else(Operation::Invalid)));
            if index == 0 {
                fingerprint = input.rest().slice(..input.rest().len().min(FINGERPRINT_BYTES));
            }
            if let Some((_, Operation::Invalid(_))) = operations.last() {
                break;
            }
        }
        Ok(Self { tag, minor_version, count, operations, bytes, fingerprint })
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

impl Operation {
    fn decode(code: u32, minor_version: u32, input: &mut Decoder) -> Result<Self> {
        // Sessions have replaced the sequence numbers of owners.
        let skip_word = |input: &mut Decoder| input.fixed::<u32>().map(drop);
        Ok(match code {
            3 => Self::Access { requested: input.fixed()? },
            4 => {
                skip_word(input)?;
                Self::Close { state: StateId::decode(input)? }
            }
            5 => {
                // The whole file is committed, whatever the range.
                let _offset = input.fixed::<u64>()?;
                let _count = input.fixed::<u32>()?;
                Self::Commit
            }
            6 => Self::Create(decode_create(input)?),
            9 => Self::GetAttributes { wanted: Bitmap::decode(input)? },
            10 => Self::GetHandle,
            11 => Self::Link { name: name(input)? },
            12 => Self::Lock(decode_lock(input)?),
            13 => Self::TestLock { mode: lock_mode(input)?, range: lock_range(input)?, owner: owner(input)? },
            14 => {
                lock_mode(input)?;
                skip_word(input)?;
                Self::Unlock { state: StateId::decode(input)?, range: lock_range(input)? }
            }
            15 => Self::Lookup { name: name(input)? },
            16 => Self::LookupParent,
            17 | 37 => Self::Verify { mask: Bitmap::decode(input)?, values: input.opaque()?, expects_same: code == 37 },
            18 => {
                skip_word(input)?;
                Self::Open(decode_open(input)?)
            }
            21 => {
                let state = StateId::decode(input)?;
                skip_word(input)?;
                Self::Downgrade { state, share: Share::new(input.fixed()?, input.fixed()?)? }
            }
            22 => Self::PutHandle { handle: input.opaque()? },
            // The public file handle is the root.
            23 | 24 => Self::PutRootHandle,
            25 => Self::Read {
                state: StateId::decode(input)?,
                offset: input.fixed()?,
                count: TRANSFER_BYTES_MAX.min(input.fixed()?),
            },
            26 => {
                // Cookies never expire, so their verifier is unused. `dircount` is only a hint.
                let cookie = input.fixed()?;
                let _verifier = input.fixed::<u64>()?;
                let _dircount = input.fixed::<u32>()?;
                let count = DIRECTORY_BYTES_MAX.min(input.fixed()?);
                Self::ReadDirectory { cookie, count, wanted: Bitmap::decode(input)? }
            }
            27 => Self::ReadLink,
            28 => Self::Remove { name: name(input)? },
            29 => Self::Rename { from: name(input)?, to: name(input)? },
            31 => Self::RestoreHandle,
            32 => Self::SaveHandle,
            33 => Self::SecurityInfo { name: name(input)? },
            SETATTR => Self::SetAttributes { state: StateId::decode(input)?, new: NewAttributes::decode(input)? },
            38 => Self::Write {
                state: StateId::decode(input)?,
                offset: input.fixed()?,
                is_stable: choice(input, &[false, true, true])?,
                data: input.opaque()?,
            },
            41 => decode_bind_connection(input)?,
            42 => decode_exchange_id(minor_version, input)?,
            43 => decode_create_session(input)?,
            44 => Self::DestroySession { session: SessionKey::decode(input)? },
            45 => Self::FreeStateId { state: StateId::decode(input)? },
            52 => Self::SecurityInfoNoName { of_parent: input.fixed()? },
            53 => {
                let session = SessionKey::decode(input)?;
                let number = input.fixed()?;
                let slot = input.fixed()?;
                let _highest_slot = input.fixed::<u32>()?;
                Self::Sequence(Sequence { session, number, slot, must_cache: input.fixed()? })
            }
            55 => Self::TestStateIds { states: array(input, TESTED_IDS_MAX, StateId::decode)? },
            57 => Self::DestroyClient { client: input.fixed()? },
            58 => Self::ReclaimComplete { is_one_file_system: input.fixed()? },
            59 | 62 => Self::Fallocate {
                state: StateId::decode(input)?,
                offset: input.fixed()?,
                length: input.fixed()?,
                mode: if code == 59 { Fallocate::Extend } else { Fallocate::Clear(Clearing::KeepLength) },
            },
            69 => Self::Seek {
                state: StateId::decode(input)?,
                offset: input.fixed()?,
                what: choice(input, &[Seek::Data, Seek::Hole]).map_err(|_| Status::UNION_NOTSUPP)?,
            },
            71 => Self::Clone {
                states: [StateId::decode(input)?, StateId::decode(input)?],
                offsets: [input.fixed()?, input.fixed()?],
                length: input.fixed()?,
            },
            72 => Self::GetXattr { name: xattr_name(input)? },
            73 => Self::SetXattr {
                mode: choice(input, &[XattrMode::Any, XattrMode::Create, XattrMode::Replace])?,
                name: xattr_name(input)?,
                value: input.opaque()?,
            },
            74 => Self::ListXattrs { cookie: input.fixed()?, count: DIRECTORY_BYTES_MAX.min(input.fixed()?) },
            75 => Self::RemoveXattr { name: xattr_name(input)? },
            _ => return Err(Status::NOTSUPP),
        })
    }
}

fn decode_exchange_id(minor_version: u32, input: &mut Decoder) -> Result<Operation> {
    const UPDATE: u32 = 0x4000_0000;
    const FLAGS_OF_4_1: u32 = UPDATE | 0x0007_0103;
    const SUPPORTS_FENCE_OPERATIONS: u32 = 0x4;
    let verifier = input.fixed()?;
    let owner = short_opaque(input)?;
    let flags = input.fixed::<u32>()?;
    // Both kinds of state protection need RPCSEC_GSS.
    choice(input, &[Ok(()), Err(Status::INVAL), Err(Status::ENCR_ALG_UNSUPP)])??;
    array(input, 1, |implementation| {
        let _domain = implementation.opaque()?;
        let _name = implementation.opaque()?;
        let _seconds = implementation.fixed::<u64>()?;
        Ok(implementation.fixed::<u32>()?)
    })?;
    let defined = if minor_version == 1 { FLAGS_OF_4_1 } else { FLAGS_OF_4_1 | SUPPORTS_FENCE_OPERATIONS };
    if flags & !defined != 0 {
        return Err(Status::INVAL);
    }
    Ok(Operation::ExchangeId { verifier, owner, is_update: flags & UPDATE != 0 })
}

fn decode_create_session(input: &mut Decoder) -> Result<Operation> {
    const DEFINED_FLAGS: u32 = 0x7;
    let client = input.fixed()?;
    let sequence = input.fixed()?;
    let flags = input.fixed::<u32>()?;
    let fore = Channel::decode(input)?;
    let back = Channel::decode(input)?;
    let _callback_program = input.fixed::<u32>()?;
    array(input, CALLBACK_FLAVORS_MAX, skip_callback_security)?;
    if flags & !DEFINED_FLAGS != 0 {
        return Err(Status::INVAL);
    }
    Ok(Operation::CreateSession { client, sequence, fore, back })
}

fn skip_callback_security(input: &mut Decoder) -> Result<()> {
    const AUTH_NONE: u32 = 0;
    const AUTH_SYS: u32 = 1;
    const RPCSEC_GSS: u32 = 6;
    match input.fixed()? {
        AUTH_NONE => {}
        AUTH_SYS => drop(decode_auth_sys(input)?),
        RPCSEC_GSS => {
            let _service = input.fixed::<u32>()?;
            let _handles = [input.opaque()?, input.opaque()?];
        }
        _ => return Err(Status::BADXDR),
    }
    Ok(())
}

fn decode_bind_connection(input: &mut Decoder) -> Result<Operation> {
    const FORE: u32 = 1;
    const FORE_OR_BOTH: u32 = 3;
    let session = SessionKey::decode(input)?;
    let direction = input.fixed()?;
    let _rdma = input.fixed::<bool>()?;
    // There is no back channel.
    if matches!(direction, FORE | FORE_OR_BOTH) {
        Ok(Operation::BindConnection { session })
    } else {
        Err(Status::INVAL)
    }
}

fn decode_create(input: &mut Decoder) -> Result<Create> {
    let kind = match input.fixed::<u32>()? {
        2 => FileKind::Directory,
        3 => FileKind::BlockDevice,
        4 => FileKind::CharDevice,
        5 => FileKind::Symlink,
        6 => FileKind::Socket,
        7 => FileKind::Pipe,
        _ => return Err(Status::BADTYPE),
    };
    let target = if kind == FileKind::Symlink { input.opaque()? } else { Bytes::new() };
    let device = if kind.is_device() { Some(Device { major: input.fixed()?, minor: input.fixed()? }) } else { None };
    if kind == FileKind::Symlink && target.is_empty() {
        return Err(Status::INVAL);
    }
    Ok(Create { kind, target, device, name: name(input)?, new: NewAttributes::decode(input)? })
}

fn decode_open(input: &mut Decoder) -> Result<Open> {
    let access = input.fixed::<u32>()?;
    let share = Share::new(access, input.fixed()?)?;
    let owner = owner(input)?;
    let create = if input.fixed()? { Some(decode_create_mode(input)?) } else { None };
    let claim = match input.fixed::<u32>()? {
        0 => Claim::Name(name(input)?),
        1 => {
            let _delegation = input.fixed::<u32>()?;
            Claim::Previous
        }
        4 => Claim::Handle,
        // The others claim delegations.
        2 | 5 => return Err(Status::BAD_STATEID),
        3 | 6 => return Err(Status::NOTSUPP),
        _ => return Err(Status::BADXDR),
    };
    if create.is_some() && matches!(claim, Claim::Handle) {
        return Err(Status::INVAL);
    }
    Ok(Open { share, wanted_delegation: (access >> 8) as u8, owner, create, claim })
}

fn decode_create_mode(input: &mut Decoder) -> Result<(CreateMode, NewAttributes)> {
    Ok(match input.fixed::<u32>()? {
        0 => (CreateMode::Unchecked, NewAttributes::decode(input)?),
        1 => (CreateMode::Guarded, NewAttributes::decode(input)?),
        2 => (CreateMode::Exclusive { verifier: input.fixed()? }, NewAttributes::default()),
        3 => {
            let verifier = input.fixed()?;
            let new = NewAttributes::decode(input)?;
            if !new.mask.without(Bitmap::of(OF_EXCLUSIVE_CREATE)).is_empty() {
                return Err(Status::INVAL);
            }
            (CreateMode::Exclusive { verifier }, new)
        }
        _ => return Err(Status::BADXDR),
    })
}

fn decode_lock(input: &mut Decoder) -> Result<Lock> {
    let mode = lock_mode(input)?;
    let is_reclaim = input.fixed()?;
    let range = lock_range(input)?;
    let has_new_owner = input.fixed::<bool>()?;
    let _open_sequence = has_new_owner.then(|| input.fixed::<u32>()).transpose()?;
    let state = StateId::decode(input)?;
    let _lock_sequence = input.fixed::<u32>()?;
    Ok(Lock { mode, is_reclaim, range, state, new_owner: has_new_owner.then(|| owner(input)).transpose()? })
}

/// A client that wants to wait for a lock polls for it.
fn lock_mode(input: &mut Decoder) -> Result<LockMode> {
    match input.fixed::<u32>()? {
        1 | 3 => Ok(LockMode::Shared),
        2 | 4 => Ok(LockMode::Exclusive),
        _ => Err(Status::BADXDR),
    }
}

fn lock_range(input: &mut Decoder) -> Result<LockRange> {
    let start = input.fixed::<u64>()?;
    let end = match input.fixed()? {
        u64::MAX => Some(u64::MAX),
        length => start.checked_add(length),
    };
    end.filter(|end| start < *end).map(|end| LockRange { start, end }).ok_or(Status::INVAL)
}

/// Reads an open or lock owner. Its client is that of the session.
fn owner(input: &mut Decoder) -> Result<Bytes> {
    let _client = input.fixed::<u64>()?;
    Ok(short_opaque(input)?)
}

fn short_opaque(input: &mut Decoder) -> Result<Bytes, Rejection> {
    Some(input.opaque()?).filter(|bytes| bytes.len() <= OPAQUE_BYTES_MAX).ok_or(Rejection::Garbage)
}

/// Reads the name of a directory entry. As in version 3, it need not be UTF-8.
fn name(input: &mut Decoder) -> Result<Bytes> {
    let name = input.opaque()?;
    match &name[..] {
        b"" => Err(Status::INVAL),
        b"." | b".." => Err(Status::BADNAME),
        bytes if bytes.contains(&b'/') || bytes.contains(&0) => Err(Status::BADNAME),
        _ => Ok(name),
    }
}

/// The protocol covers only the `user.` namespace, and omits that prefix.
fn xattr_name(input: &mut Decoder) -> Result<Bytes> {
    let name = short_opaque(input).map_err(|_| Status::NAMETOOLONG)?;
    if name.is_empty() || name.contains(&0) { Err(Status::INVAL) } else { Ok([b"user.", &name[..]].concat().into()) }
}

/// Reads an enumeration whose values count from 0.
fn choice<T: Copy>(input: &mut Decoder, values: &[T]) -> Result<T> {
    values.get(input.fixed::<u32>()? as usize).copied().ok_or(Status::BADXDR)
}

pub fn array<T>(input: &mut Decoder, count_max: u32, element: impl Fn(&mut Decoder) -> Result<T>) -> Result<Vec<T>> {
    let count = input.fixed::<u32>()?;
    if count > count_max { Err(Status::BADXDR) } else { (0..count).map(|_| element(input)).collect() }
}
