//! `nfsstat4` (RFC 8881, section 15.1).

use rustix::io::Errno;

use crate::convert;
use crate::rpc::Rejection;

pub type Result<T, E = Status> = std::result::Result<T, E>;

/// The status of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status(pub u32);

impl Status {
    pub const OK: Self = Self(0);
    pub const PERM: Self = Self(1);
    pub const NOENT: Self = Self(2);
    pub const IO: Self = Self(5);
    pub const NXIO: Self = Self(6);
    pub const ACCESS: Self = Self(13);
    pub const EXIST: Self = Self(17);
    pub const XDEV: Self = Self(18);
    pub const NOTDIR: Self = Self(20);
    pub const ISDIR: Self = Self(21);
    pub const INVAL: Self = Self(22);
    pub const NOSPC: Self = Self(28);
    pub const ROFS: Self = Self(30);
    pub const NAMETOOLONG: Self = Self(63);
    pub const STALE: Self = Self(70);
    pub const BAD_COOKIE: Self = Self(10_003);
    pub const NOTSUPP: Self = Self(10_004);
    pub const TOOSMALL: Self = Self(10_005);
    pub const BADTYPE: Self = Self(10_007);
    pub const DELAY: Self = Self(10_008);
    pub const SAME: Self = Self(10_009);
    pub const DENIED: Self = Self(10_010);
    pub const LOCKED: Self = Self(10_012);
    pub const GRACE: Self = Self(10_013);
    pub const SHARE_DENIED: Self = Self(10_015);
    pub const CLID_INUSE: Self = Self(10_017);
    pub const NOFILEHANDLE: Self = Self(10_020);
    pub const MINOR_VERS_MISMATCH: Self = Self(10_021);
    pub const STALE_CLIENTID: Self = Self(10_022);
    pub const OLD_STATEID: Self = Self(10_024);
    pub const BAD_STATEID: Self = Self(10_025);
    pub const NOT_SAME: Self = Self(10_027);
    pub const SYMLINK: Self = Self(10_029);
    pub const ATTRNOTSUPP: Self = Self(10_032);
    pub const NO_GRACE: Self = Self(10_033);
    pub const RECLAIM_BAD: Self = Self(10_034);
    pub const BADXDR: Self = Self(10_036);
    pub const LOCKS_HELD: Self = Self(10_037);
    pub const OPENMODE: Self = Self(10_038);
    pub const BADOWNER: Self = Self(10_039);
    pub const BADNAME: Self = Self(10_041);
    pub const OP_ILLEGAL: Self = Self(10_044);
    pub const BADSESSION: Self = Self(10_052);
    pub const BADSLOT: Self = Self(10_053);
    pub const COMPLETE_ALREADY: Self = Self(10_054);
    pub const SEQ_MISORDERED: Self = Self(10_063);
    pub const SEQUENCE_POS: Self = Self(10_064);
    pub const REQ_TOO_BIG: Self = Self(10_065);
    pub const REP_TOO_BIG: Self = Self(10_066);
    pub const REP_TOO_BIG_TO_CACHE: Self = Self(10_067);
    pub const RETRY_UNCACHED_REP: Self = Self(10_068);
    pub const TOO_MANY_OPS: Self = Self(10_070);
    pub const OP_NOT_IN_SESSION: Self = Self(10_071);
    pub const CLIENTID_BUSY: Self = Self(10_074);
    pub const SEQ_FALSE_RETRY: Self = Self(10_076);
    pub const ENCR_ALG_UNSUPP: Self = Self(10_079);
    pub const NOT_ONLY_OP: Self = Self(10_081);
    pub const WRONG_TYPE: Self = Self(10_083);
    pub const UNION_NOTSUPP: Self = Self(10_090);
    pub const NOXATTR: Self = Self(10_095);
    pub const XATTR2BIG: Self = Self(10_096);
}

/// Version 4 has kept the numbers of version 3, where `DELAY` is called `JUKEBOX`.
impl From<convert::Status> for Status {
    fn from(status: convert::Status) -> Self {
        Self(status.0 as u32)
    }
}

impl From<vfs::Error> for Status {
    fn from(error: vfs::Error) -> Self {
        match error.0 {
            Errno::NXIO => Self::NXIO,
            Errno::NODATA => Self::NOXATTR,
            Errno::TOOBIG => Self::XATTR2BIG,
            Errno::RANGE => Self::NAMETOOLONG,
            // The protocol has no status for a limit on state, and `DELAY` would make a program hang.
            Errno::NOLCK | Errno::NFILE => Self::NOSPC,
            _ => convert::Status::from(error).into(),
        }
    }
}

impl From<Rejection> for Status {
    fn from(_: Rejection) -> Self {
        Self::BADXDR
    }
}
