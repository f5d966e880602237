//! Conversions between the types of NFS and ours.

use bytes::Bytes;
use nfs3_types::nfs3::{Nfs3Option, ftype3, nfsstat3, nfstime3, sattr3, set_atime, set_mtime};
use nfs3_types::xdr_codec::{Pack, Unpack};
use rustix::io::Errno;
use types::{AttributeChanges, FileKind, Timestamp};

use crate::rpc::encode;

pub type Result<T, E = Status> = std::result::Result<T, E>;

/// The status of a failed procedure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status(pub nfsstat3);

impl Status {
    pub const STALE: Self = Self(nfsstat3::NFS3ERR_STALE);
    /// Asks the client to send the call again later.
    pub const RETRY: Self = Self(nfsstat3::NFS3ERR_JUKEBOX);

    /// Encodes a failure in which all optional attributes are absent.
    pub fn encode_failure(self, attributes: usize) -> Bytes {
        [encode(&self.0).to_vec(), encode(&false).repeat(attributes)].concat().into()
    }
}

impl From<vfs::Error> for Status {
    fn from(vfs::Error(errno): vfs::Error) -> Self {
        Self(match errno {
            Errno::PERM => nfsstat3::NFS3ERR_PERM,
            Errno::NOENT => nfsstat3::NFS3ERR_NOENT,
            Errno::ACCESS => nfsstat3::NFS3ERR_ACCES,
            Errno::EXIST => nfsstat3::NFS3ERR_EXIST,
            Errno::XDEV => nfsstat3::NFS3ERR_XDEV,
            Errno::NOTDIR => nfsstat3::NFS3ERR_NOTDIR,
            Errno::ISDIR => nfsstat3::NFS3ERR_ISDIR,
            Errno::INVAL => nfsstat3::NFS3ERR_INVAL,
            Errno::FBIG => nfsstat3::NFS3ERR_FBIG,
            Errno::NOSPC => nfsstat3::NFS3ERR_NOSPC,
            Errno::ROFS => nfsstat3::NFS3ERR_ROFS,
            Errno::MLINK => nfsstat3::NFS3ERR_MLINK,
            Errno::NAMETOOLONG => nfsstat3::NFS3ERR_NAMETOOLONG,
            Errno::NOTEMPTY => nfsstat3::NFS3ERR_NOTEMPTY,
            Errno::DQUOT => nfsstat3::NFS3ERR_DQUOT,
            Errno::STALE => nfsstat3::NFS3ERR_STALE,
            // NFSv3 has no EBUSY. The node is shutting down after ENOTCONN.
            Errno::BUSY => nfsstat3::NFS3ERR_ACCES,
            Errno::AGAIN | Errno::NOTCONN => nfsstat3::NFS3ERR_JUKEBOX,
            _ => nfsstat3::NFS3ERR_IO,
        })
    }
}

pub const fn file_type(kind: FileKind) -> ftype3 {
    match kind {
        FileKind::File => ftype3::NF3REG,
        FileKind::Directory => ftype3::NF3DIR,
        FileKind::Symlink => ftype3::NF3LNK,
        FileKind::Pipe => ftype3::NF3FIFO,
        FileKind::Socket => ftype3::NF3SOCK,
        FileKind::CharDevice => ftype3::NF3CHR,
        FileKind::BlockDevice => ftype3::NF3BLK,
    }
}

/// Converts a time, clamping it to the years 1970 to 2106.
pub fn nfs_time(time: Timestamp) -> nfstime3 {
    nfstime3 { seconds: time.seconds.clamp(0, u32::MAX.into()) as u32, nseconds: time.nanoseconds }
}

pub fn timestamp(time: nfstime3) -> Timestamp {
    Timestamp { seconds: time.seconds.into(), nanoseconds: time.nseconds }
}

pub fn option<T: Pack + Unpack>(value: Nfs3Option<T>) -> Option<T> {
    if let Nfs3Option::Some(value) = value { Some(value) } else { None }
}

pub fn attribute_changes(attributes: &sattr3, now: Timestamp) -> AttributeChanges {
    // As in `chown(2)`, an ID of -1 means no change.
    let id = |id| option::<u32>(id).filter(|id| *id != u32::MAX);
    AttributeChanges {
        mode: option(attributes.mode).map(|mode| mode & 0o7777),
        uid: id(attributes.uid),
        gid: id(attributes.gid),
        size: option(attributes.size),
        atime: match attributes.atime {
            set_atime::DONT_CHANGE => None,
            set_atime::SET_TO_SERVER_TIME => Some(now),
            set_atime::SET_TO_CLIENT_TIME(time) => Some(timestamp(time)),
        },
        mtime: match attributes.mtime {
            set_mtime::DONT_CHANGE => None,
            set_mtime::SET_TO_SERVER_TIME => Some(now),
            set_mtime::SET_TO_CLIENT_TIME(time) => Some(timestamp(time)),
        },
    }
}
