//! The decoding of a `COMPOUND`.
//!
//! Decoding stops at the first operation that is invalid or unsupported, as execution will. Fields are evaluated in the order
//! written, which is that of the RFCs.

use bytes::Bytes;
use types::{Clearing, Device, FileKind, LockMode, LockRange, Seek, XattrMode};
use vfs::Fallocate;

use super::{
    Claim, Create, CreateMode, Direction, Lock, OPERATIONS_MAX, Open, Operation, READ_LT, Request, Sequence, WRITE_LT,
};
use crate::TRANSFER_BYTES_MAX;
use crate::call::DIRECTORY_BYTES_MAX;
use crate::rpc::{AUTH_BYTES_MAX, Decoder, NO_AUTHENTICATION, Rejection, decode_auth_sys};
use crate::v4::attributes::{NewAttributes, OF_EXCLUSIVE_CREATE};
use crate::v4::back_channel::{self, Callback};
use crate::v4::files::Share;
use crate::v4::opcode;
use crate::v4::session::{Channel, SessionKey};
use crate::v4::status::{Result, Status};
use crate::v4::xdr::{Bitmap, Encoder, StateId};

/// `NFS4_OPAQUE_LIMIT`, for tags and owners.
const OPAQUE_BYTES_MAX: usize = 1024;
const READW_LT: u32 = 3;
const WRITEW_LT: u32 = 4;
const TESTED_IDS_MAX: u32 = 256;
const CALLBACK_FLAVORS_MAX: u32 = 16;
/// Enough to tell a retransmission from another request, without hashing the data of a write.
const FINGERPRINT_BYTES: usize = 1024;

impl Request {
    pub fn decode(input: &mut Decoder) -> Result<Self, Rejection> {
        let bytes = input.rest.len();
        let tag = short_opaque(input)?;
        let minor_version = input.fixed()?;
        let count = input.fixed::<u32>()?;
        let mut operations = Vec::new();
        let mut fingerprint = Bytes::new();
        for index in 0..count.min(OPERATIONS_MAX) {
            let code = input.fixed()?;
            if !opcode::defined(minor_version).contains(&code) {
                operations.push((opcode::ILLEGAL, Operation::Invalid(Status::OP_ILLEGAL)));
                break;
            }
            operations.push((code, Operation::decode(code, minor_version, input).unwrap_or_else(Operation::Invalid)));
            if index == 0 {
                fingerprint = input.rest.slice(..input.rest.len().min(FINGERPRINT_BYTES));
            }
            if let Some((_, Operation::Invalid(_))) = operations.last() {
                break;
            }
        }
        Ok(Self { tag, minor_version, count, operations, bytes, fingerprint })
    }
}

impl Operation {
    fn decode(code: u32, minor_version: u32, input: &mut Decoder) -> Result<Self> {
        // Sessions have replaced the sequence numbers of owners.
        let skip_word = |input: &mut Decoder| input.fixed::<u32>().map(drop);
        Ok(match code {
            opcode::ACCESS => Self::Access { requested: input.fixed()? },
            opcode::CLOSE => {
                skip_word(input)?;
                Self::Close { state: state_id(input)? }
            }
            opcode::COMMIT => {
                // The whole file is committed, whatever the range.
                let _offset = input.fixed::<u64>()?;
                let _count = input.fixed::<u32>()?;
                Self::Commit
            }
            opcode::CREATE => Self::Create(decode_create(input)?),
            opcode::GETATTR => Self::GetAttributes { wanted: Bitmap::decode(input)? },
            opcode::GETFH => Self::GetHandle,
            opcode::LINK => Self::Link { name: name(input)? },
            opcode::LOCK => Self::Lock(decode_lock(input)?),
            opcode::LOCKT => {
                Self::TestLock { mode: lock_mode(input.fixed()?)?, range: lock_range(input)?, owner: owner(input)? }
            }
            opcode::LOCKU => {
                lock_mode(input.fixed()?)?;
                skip_word(input)?;
                Self::Unlock { state: state_id(input)?, range: lock_range(input)? }
            }
            opcode::LOOKUP => Self::Lookup { name: name(input)? },
            opcode::LOOKUPP => Self::LookupParent,
            opcode::NVERIFY | opcode::VERIFY => Self::Verify {
                mask: Bitmap::decode(input)?,
                values: input.opaque()?,
                expects_same: code == opcode::VERIFY,
            },
            opcode::OPEN => Self::Open(decode_open(input)?),
            opcode::OPEN_DOWNGRADE => {
                let state = state_id(input)?;
                skip_word(input)?;
                Self::Downgrade { state, share: Share::new(input.fixed()?, input.fixed()?)? }
            }
            opcode::PUTFH => Self::PutHandle { handle: input.opaque()? },
            // The public file handle is the root.
            opcode::PUTPUBFH | opcode::PUTROOTFH => Self::PutRootHandle,
            opcode::READ => Self::Read {
                state: state_id(input)?,
                offset: input.fixed()?,
                count: TRANSFER_BYTES_MAX.min(input.fixed()?),
            },
            opcode::READDIR => {
                // Cookies never expire, so their verifier is unused. `dircount` is only a hint.
                let cookie = input.fixed()?;
                let _verifier = input.fixed::<u64>()?;
                let _dircount = input.fixed::<u32>()?;
                let count = DIRECTORY_BYTES_MAX.min(input.fixed()?);
                Self::ReadDirectory { cookie, count, wanted: Bitmap::decode(input)? }
            }
            opcode::READLINK => Self::ReadLink,
            opcode::REMOVE => Self::Remove { name: name(input)? },
            opcode::RENAME => Self::Rename { from: name(input)?, to: name(input)? },
            opcode::RESTOREFH => Self::RestoreHandle,
            opcode::SAVEFH => Self::SaveHandle,
            opcode::SECINFO => Self::SecurityInfo { name: name(input)? },
            opcode::SETATTR => Self::SetAttributes { state: state_id(input)?, new: NewAttributes::decode(input)? },
            opcode::WRITE => Self::Write {
                state: state_id(input)?,
                offset: input.fixed()?,
                is_stable: choice(input, &[false, true, true])?,
                data: input.opaque()?,
            },
            opcode::BIND_CONN_TO_SESSION => decode_bind_connection(input)?,
            opcode::EXCHANGE_ID => decode_exchange_id(minor_version, input)?,
            opcode::CREATE_SESSION => decode_create_session(input)?,
            opcode::DESTROY_SESSION => Self::DestroySession { session: SessionKey::decode(input)? },
            opcode::FREE_STATEID => Self::FreeStateId { state: state_id(input)? },
            opcode::SECINFO_NO_NAME => Self::SecurityInfoNoName { of_parent: input.fixed()? },
            opcode::SEQUENCE => {
                let session = SessionKey::decode(input)?;
                let number = input.fixed()?;
                let slot = input.fixed()?;
                let _highest_slot = input.fixed::<u32>()?;
                Self::Sequence(Sequence { session, number, slot, must_cache: input.fixed()? })
            }
            opcode::TEST_STATEID => Self::TestStateIds { states: array(input, TESTED_IDS_MAX, state_id)? },
            opcode::DESTROY_CLIENTID => Self::DestroyClient { client: input.fixed()? },
            opcode::RECLAIM_COMPLETE => Self::ReclaimComplete { is_one_file_system: input.fixed()? },
            opcode::ALLOCATE | opcode::DEALLOCATE => Self::Fallocate {
                state: state_id(input)?,
                offset: input.fixed()?,
                length: input.fixed()?,
                mode: if code == opcode::ALLOCATE { Fallocate::Extend } else { Fallocate::Clear(Clearing::KeepLength) },
            },
            opcode::SEEK => Self::Seek {
                state: state_id(input)?,
                offset: input.fixed()?,
                what: choice(input, &[Seek::Data, Seek::Hole]).map_err(|_| Status::UNION_NOTSUPP)?,
            },
            opcode::CLONE => Self::Clone {
                states: [state_id(input)?, state_id(input)?],
                offsets: [input.fixed()?, input.fixed()?],
                length: input.fixed()?,
            },
            opcode::GETXATTR => Self::GetXattr { name: xattr_name(input)? },
            opcode::SETXATTR => Self::SetXattr {
                mode: choice(input, &[XattrMode::Any, XattrMode::Create, XattrMode::Replace])?,
                name: xattr_name(input)?,
                value: input.opaque()?,
            },
            opcode::LISTXATTRS => {
                Self::ListXattrs { cookie: input.fixed()?, count: DIRECTORY_BYTES_MAX.min(input.fixed()?) }
            }
            opcode::REMOVEXATTR => Self::RemoveXattr { name: xattr_name(input)? },
            _ => return Err(Status::NOTSUPP),
        })
    }
}

fn decode_exchange_id(minor_version: u32, input: &mut Decoder) -> Result<Operation> {
    const UPDATE: u32 = 0x4000_0000;
    const SUPP_MOVED_REFER: u32 = 0x1;
    const SUPP_MOVED_MIGR: u32 = 0x2;
    const BIND_PRINC_STATEID: u32 = 0x100;
    const MASK_PNFS: u32 = 0x0007_0000;
    const FLAGS_OF_4_1: u32 = UPDATE | SUPP_MOVED_REFER | SUPP_MOVED_MIGR | BIND_PRINC_STATEID | MASK_PNFS;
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
    const PERSIST: u32 = 0x1;
    const CONN_BACK_CHAN: u32 = 0x2;
    const CONN_RDMA: u32 = 0x4;
    const DEFINED_FLAGS: u32 = PERSIST | CONN_BACK_CHAN | CONN_RDMA;
    let client = input.fixed()?;
    let sequence = input.fixed()?;
    let flags = input.fixed::<u32>()?;
    let fore = Channel::decode(input)?;
    let back = Channel::decode(input)?;
    let program = input.fixed()?;
    let credentials = array(input, CALLBACK_FLAVORS_MAX, callback_credentials)?.into_iter().flatten().next();
    if flags & !DEFINED_FLAGS != 0 {
        return Err(Status::INVAL);
    }
    let binds_connection = flags & CONN_BACK_CHAN != 0;
    let credentials = credentials.filter(|_| back.operations >= back_channel::OPERATIONS);
    let callback = credentials.map(|credentials| Callback { program, credentials, binds_connection });
    Ok(Operation::CreateSession { client, sequence, fore, back, callback })
}

/// Reads `callback_sec_parms4`, and returns it as an encoded `opaque_auth` if the server can use it.
fn callback_credentials(input: &mut Decoder) -> Result<Option<Bytes>> {
    const AUTH_NONE: u32 = 0;
    const AUTH_SYS: u32 = 1;
    const RPCSEC_GSS: u32 = 6;
    match input.fixed()? {
        AUTH_NONE => Ok(Some(Bytes::from_static(&NO_AUTHENTICATION))),
        AUTH_SYS => {
            let mut body = input.rest.clone();
            decode_auth_sys(input)?;
            body.truncate(body.len() - input.rest.len());
            let mut credentials = Encoder::default();
            credentials.u32(AUTH_SYS).opaque(&body);
            Ok((body.len() <= AUTH_BYTES_MAX).then(|| credentials.0.freeze()))
        }
        RPCSEC_GSS => {
            let _service = input.fixed::<u32>()?;
            let _handles = [input.opaque()?, input.opaque()?];
            Ok(None)
        }
        _ => Err(Status::BADXDR),
    }
}

fn decode_bind_connection(input: &mut Decoder) -> Result<Operation> {
    let session = SessionKey::decode(input)?;
    let direction = match input.fixed::<u32>()? {
        1 => Direction::Fore,
        2 => Direction::Back,
        3 => Direction::ForeOrBoth,
        7 => Direction::BackOrBoth,
        _ => return Err(Status::INVAL),
    };
    let _rdma = input.fixed::<bool>()?;
    Ok(Operation::BindConnection { session, direction })
}

fn decode_create(input: &mut Decoder) -> Result<Create> {
    const NF4DIR: u32 = 2;
    const NF4BLK: u32 = 3;
    const NF4CHR: u32 = 4;
    const NF4LNK: u32 = 5;
    const NF4SOCK: u32 = 6;
    const NF4FIFO: u32 = 7;
    let kind = match input.fixed::<u32>()? {
        NF4DIR => FileKind::Directory,
        NF4BLK => FileKind::BlockDevice,
        NF4CHR => FileKind::CharDevice,
        NF4LNK => FileKind::Symlink,
        NF4SOCK => FileKind::Socket,
        NF4FIFO => FileKind::Pipe,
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
    const CLAIM_NULL: u32 = 0;
    const CLAIM_PREVIOUS: u32 = 1;
    const CLAIM_DELEGATE_CUR: u32 = 2;
    const CLAIM_DELEGATE_PREV: u32 = 3;
    const CLAIM_FH: u32 = 4;
    const CLAIM_DELEG_CUR_FH: u32 = 5;
    const CLAIM_DELEG_PREV_FH: u32 = 6;
    let _owner_sequence = input.fixed::<u32>()?;
    let access = input.fixed::<u32>()?;
    let share = Share::new(access, input.fixed()?)?;
    let owner = owner(input)?;
    let create = if input.fixed()? { Some(decode_create_mode(input)?) } else { None };
    let claim = match input.fixed::<u32>()? {
        CLAIM_NULL => Claim::Name(name(input)?),
        CLAIM_PREVIOUS => {
            let _delegation = input.fixed::<u32>()?;
            Claim::Previous
        }
        CLAIM_FH => Claim::Handle,
        CLAIM_DELEGATE_CUR | CLAIM_DELEG_CUR_FH => return Err(Status::BAD_STATEID),
        CLAIM_DELEGATE_PREV | CLAIM_DELEG_PREV_FH => return Err(Status::NOTSUPP),
        _ => return Err(Status::BADXDR),
    };
    if create.is_some() && matches!(claim, Claim::Handle) {
        return Err(Status::INVAL);
    }
    Ok(Open { share, wanted_delegation: (access >> 8) as u8, owner, create, claim })
}

fn decode_create_mode(input: &mut Decoder) -> Result<(CreateMode, NewAttributes)> {
    const UNCHECKED4: u32 = 0;
    const GUARDED4: u32 = 1;
    const EXCLUSIVE4: u32 = 2;
    const EXCLUSIVE4_1: u32 = 3;
    Ok(match input.fixed::<u32>()? {
        UNCHECKED4 => (CreateMode::Unchecked, NewAttributes::decode(input)?),
        GUARDED4 => (CreateMode::Guarded, NewAttributes::decode(input)?),
        EXCLUSIVE4 => (CreateMode::Exclusive { verifier: input.fixed()? }, NewAttributes::default()),
        EXCLUSIVE4_1 => {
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
    let kind = input.fixed()?;
    let mode = lock_mode(kind)?;
    let is_blocking = matches!(kind, READW_LT | WRITEW_LT);
    let is_reclaim = input.fixed()?;
    let range = lock_range(input)?;
    let has_new_owner = input.fixed::<bool>()?;
    let _open_sequence = has_new_owner.then(|| input.fixed::<u32>()).transpose()?;
    let state = state_id(input)?;
    let _lock_sequence = input.fixed::<u32>()?;
    let new_owner = has_new_owner.then(|| owner(input)).transpose()?;
    Ok(Lock { mode, is_blocking, is_reclaim, range, state, new_owner })
}

const fn lock_mode(kind: u32) -> Result<LockMode> {
    match kind {
        READ_LT | READW_LT => Ok(LockMode::Shared),
        WRITE_LT | WRITEW_LT => Ok(LockMode::Exclusive),
        _ => Err(Status::BADXDR),
    }
}

fn lock_range(input: &mut Decoder) -> Result<LockRange> {
    let start = input.fixed::<u64>()?;
    let length = input.fixed()?;
    let end = if length == u64::MAX { Some(u64::MAX) } else { start.checked_add(length) };
    end.filter(|end| start < *end).map(|end| LockRange { start, end }).ok_or(Status::INVAL)
}

fn state_id(input: &mut Decoder) -> Result<StateId> {
    Ok(StateId { sequence: input.fixed()?, other: (input.fixed()?, input.fixed()?) })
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
