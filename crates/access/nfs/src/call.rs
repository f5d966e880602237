//! The procedures of NFS, MOUNT (both RFC 1813) and the portmapper (RFC 1833), with their arguments.

use bytes::Bytes;
use nfs3_types::mount::{self, MOUNT_PROGRAM};
use nfs3_types::nfs3::{self, NFS_PROGRAM, createhow3, mknoddata3, sattr3, sattrguard3, stable_how};
use nfs3_types::portmap;
use types::Removal;

use crate::portmap::{MOUNT_VERSION_MIN, Query};
use crate::rpc::{Decoder, Rejection};
use crate::{TRANSFER_BYTES_MAX, v4};

/// The largest reply to `READDIR` or `READDIRPLUS`, in bytes.
pub const DIRECTORY_BYTES_MAX: u32 = 128 << 10;
/// Every RPC program has it.
const NULL_PROCEDURE: u32 = 0;

#[derive(Debug)]
pub enum Call {
    /// Any procedure without effect and results. That includes `UMNT`, since mounts are not recorded.
    Null,
    Portmap(Query),
    Mount {
        path: Bytes,
    },
    ListMounts,
    ListExports,
    /// The only procedure of NFSv4.
    Compound(v4::Request),
    /// Every NFSv3 procedure starts with the handle of a file or directory.
    Nfs {
        handle: Bytes,
        procedure: Procedure,
    },
}

#[derive(Debug)]
pub enum Procedure {
    GetAttr,
    SetAttr { attributes: sattr3, guard: sattrguard3 },
    Lookup { name: Bytes },
    Access { requested: u32 },
    ReadLink,
    Read { offset: u64, count: u32 },
    Write { offset: u64, stable: stable_how, data: Bytes },
    Create { name: Bytes, how: createhow3 },
    MkDir { name: Bytes, attributes: sattr3 },
    Symlink { name: Bytes, attributes: sattr3, target: Bytes },
    MkNod { name: Bytes, what: mknoddata3 },
    Remove { name: Bytes, expect: Removal },
    Rename { name: Bytes, to_directory: Bytes, to_name: Bytes },
    Link { directory: Bytes, name: Bytes },
    ReadDir { cookie: u64, count: u32, is_plus: bool },
    FsStat,
    FsInfo,
    PathConf,
    Commit,
}

impl Call {
    pub fn decode(program: u32, version: u32, procedure: u32, input: &mut Decoder) -> Result<Self, Rejection> {
        let supported = match program {
            nfs3::PROGRAM => nfs3::VERSION..=v4::VERSION,
            mount::PROGRAM => MOUNT_VERSION_MIN..=mount::VERSION,
            portmap::PROGRAM => crate::portmap::VERSIONS,
            _ => return Err(Rejection::Program),
        };
        if !supported.contains(&version) {
            return Err(Rejection::ProgramVersion { low: *supported.start(), high: *supported.end() });
        }
        match program {
            _ if procedure == NULL_PROCEDURE => Ok(Self::Null),
            mount::PROGRAM => Ok(match MOUNT_PROGRAM::try_from(procedure).map_err(|_| Rejection::Procedure)? {
                // The older versions differ only in this procedure, whose handles are those of NFSv2.
                MOUNT_PROGRAM::MOUNTPROC3_MNT if version != mount::VERSION => {
                    return Err(Rejection::ProgramVersion { low: mount::VERSION, high: mount::VERSION });
                }
                MOUNT_PROGRAM::MOUNTPROC3_MNT => Self::Mount { path: input.opaque()? },
                MOUNT_PROGRAM::MOUNTPROC3_DUMP => Self::ListMounts,
                MOUNT_PROGRAM::MOUNTPROC3_EXPORT => Self::ListExports,
                _ => Self::Null,
            }),
            portmap::PROGRAM => Query::decode(version, procedure, input).map(Self::Portmap),
            nfs3::PROGRAM if version == v4::VERSION => match procedure {
                v4::COMPOUND => Ok(Self::Compound(v4::Request::decode(input)?)),
                _ => Err(Rejection::Procedure),
            },
            nfs3::PROGRAM => {
                let procedure = NFS_PROGRAM::try_from(procedure).map_err(|_| Rejection::Procedure)?;
                Ok(Self::Nfs { handle: input.opaque()?, procedure: Procedure::decode(procedure, input)? })
            }
            _ => Err(Rejection::Procedure),
        }
    }

    /// Returns the bytes of memory that the call and its reply may take, besides the record.
    pub fn memory_bytes(&self) -> usize {
        let operations = if let Self::Compound(compound) = self { compound.operation_bytes() } else { 0 };
        operations + self.reply_bytes()
    }

    /// Returns how many bytes of file or directory data the reply may carry.
    pub fn reply_bytes(&self) -> usize {
        match self {
            Self::Nfs { procedure: Procedure::Read { count, .. } | Procedure::ReadDir { count, .. }, .. } => {
                *count as usize
            }
            Self::Compound(compound) => compound.reply_bytes(),
            _ => 0,
        }
    }
}

impl Procedure {
    /// Decodes the arguments that follow the handle. Fields are evaluated in the order written, which is that of the RFC.
    fn decode(procedure: NFS_PROGRAM, input: &mut Decoder) -> Result<Self, Rejection> {
        use NFS_PROGRAM as P;
        Ok(match procedure {
            P::NFSPROC3_NULL => return Err(Rejection::Procedure),
            P::NFSPROC3_GETATTR => Self::GetAttr,
            P::NFSPROC3_SETATTR => Self::SetAttr { attributes: input.fixed()?, guard: input.fixed()? },
            P::NFSPROC3_LOOKUP => Self::Lookup { name: input.opaque()? },
            P::NFSPROC3_ACCESS => Self::Access { requested: input.fixed()? },
            P::NFSPROC3_READLINK => Self::ReadLink,
            P::NFSPROC3_READ => Self::Read { offset: input.fixed()?, count: TRANSFER_BYTES_MAX.min(input.fixed()?) },
            P::NFSPROC3_WRITE => {
                let offset = input.fixed()?;
                let count = input.fixed::<u32>()?;
                let stable = input.fixed()?;
                let data = input.opaque()?;
                if count as usize != data.len() {
                    return Err(Rejection::Garbage);
                }
                Self::Write { offset, stable, data }
            }
            P::NFSPROC3_CREATE => Self::Create { name: input.opaque()?, how: input.fixed()? },
            P::NFSPROC3_MKDIR => Self::MkDir { name: input.opaque()?, attributes: input.fixed()? },
            P::NFSPROC3_SYMLINK => {
                Self::Symlink { name: input.opaque()?, attributes: input.fixed()?, target: input.opaque()? }
            }
            P::NFSPROC3_MKNOD => Self::MkNod { name: input.opaque()?, what: input.fixed()? },
            P::NFSPROC3_REMOVE => Self::Remove { name: input.opaque()?, expect: Removal::NotDirectory },
            P::NFSPROC3_RMDIR => Self::Remove { name: input.opaque()?, expect: Removal::Directory },
            P::NFSPROC3_RENAME => {
                Self::Rename { name: input.opaque()?, to_directory: input.opaque()?, to_name: input.opaque()? }
            }
            P::NFSPROC3_LINK => Self::Link { directory: input.opaque()?, name: input.opaque()? },
            P::NFSPROC3_READDIR | P::NFSPROC3_READDIRPLUS => {
                // Cookies never expire, so their verifier is unused. `dircount` is only a hint.
                let cookie = input.fixed()?;
                let _verifier = input.fixed::<u64>()?;
                let is_plus = procedure == P::NFSPROC3_READDIRPLUS;
                let _dircount = is_plus.then(|| input.fixed::<u32>()).transpose()?;
                Self::ReadDir { cookie, count: DIRECTORY_BYTES_MAX.min(input.fixed()?), is_plus }
            }
            P::NFSPROC3_FSSTAT => Self::FsStat,
            P::NFSPROC3_FSINFO => Self::FsInfo,
            P::NFSPROC3_PATHCONF => Self::PathConf,
            P::NFSPROC3_COMMIT => {
                // The whole file is committed, whatever the range.
                let _offset = input.fixed::<u64>()?;
                let _count = input.fixed::<u32>()?;
                Self::Commit
            }
        })
    }

    pub const fn is_idempotent(&self) -> bool {
        matches!(self, Self::GetAttr | Self::Commit) || self.attributes_in_failure() == 1
    }

    /// Returns the number of optional attributes in a failure reply: one for a read, and two for each inode that is changed.
    pub const fn attributes_in_failure(&self) -> usize {
        match self {
            Self::GetAttr => 0,
            Self::Lookup { .. } | Self::Access { .. } | Self::ReadLink | Self::Read { .. } | Self::ReadDir { .. } => 1,
            Self::FsStat | Self::FsInfo | Self::PathConf => 1,
            Self::SetAttr { .. } | Self::Write { .. } | Self::Commit | Self::Remove { .. } => 2,
            Self::Create { .. } | Self::MkDir { .. } | Self::Symlink { .. } | Self::MkNod { .. } => 2,
            Self::Link { .. } => 3,
            Self::Rename { .. } => 4,
        }
    }
}
