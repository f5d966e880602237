//! `nfs_opnum4` (RFC 8881, section 16.2; RFC 7862; RFC 8276), without the prefix `OP_`. Unsupported operations are omitted.

use std::ops::RangeInclusive;

pub const ACCESS: u32 = 3;
pub const CLOSE: u32 = 4;
pub const COMMIT: u32 = 5;
pub const CREATE: u32 = 6;
pub const GETATTR: u32 = 9;
pub const GETFH: u32 = 10;
pub const LINK: u32 = 11;
pub const LOCK: u32 = 12;
pub const LOCKT: u32 = 13;
pub const LOCKU: u32 = 14;
pub const LOOKUP: u32 = 15;
pub const LOOKUPP: u32 = 16;
pub const NVERIFY: u32 = 17;
pub const OPEN: u32 = 18;
pub const OPEN_DOWNGRADE: u32 = 21;
pub const PUTFH: u32 = 22;
pub const PUTPUBFH: u32 = 23;
pub const PUTROOTFH: u32 = 24;
pub const READ: u32 = 25;
pub const READDIR: u32 = 26;
pub const READLINK: u32 = 27;
pub const REMOVE: u32 = 28;
pub const RENAME: u32 = 29;
pub const RESTOREFH: u32 = 31;
pub const SAVEFH: u32 = 32;
pub const SECINFO: u32 = 33;
pub const SETATTR: u32 = 34;
pub const VERIFY: u32 = 37;
pub const WRITE: u32 = 38;
pub const BIND_CONN_TO_SESSION: u32 = 41;
pub const EXCHANGE_ID: u32 = 42;
pub const CREATE_SESSION: u32 = 43;
pub const DESTROY_SESSION: u32 = 44;
pub const FREE_STATEID: u32 = 45;
pub const SECINFO_NO_NAME: u32 = 52;
pub const SEQUENCE: u32 = 53;
pub const TEST_STATEID: u32 = 55;
pub const DESTROY_CLIENTID: u32 = 57;
pub const RECLAIM_COMPLETE: u32 = 58;
pub const ALLOCATE: u32 = 59;
pub const DEALLOCATE: u32 = 62;
pub const SEEK: u32 = 69;
pub const CLONE: u32 = 71;
pub const GETXATTR: u32 = 72;
pub const SETXATTR: u32 = 73;
pub const LISTXATTRS: u32 = 74;
pub const REMOVEXATTR: u32 = 75;
pub const ILLEGAL: u32 = 10_044;

/// Returns the operations that a minor version defines, supported or not.
pub const fn defined(minor_version: u32) -> RangeInclusive<u32> {
    if minor_version == 1 { ACCESS..=RECLAIM_COMPLETE } else { ACCESS..=REMOVEXATTR }
}
