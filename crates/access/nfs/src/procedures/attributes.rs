//! The attributes of files and of the file system.

use nfs3_types::nfs3::{
    self, ACCESS3resok, FSINFO3resok, FSSTAT3resok, GETATTR3resok, PATHCONF3resok, SETATTR3resok, nfsstat3, nfstime3,
    sattr3, sattrguard3, set_atime, set_mtime,
};
use types::{AttributeChanges, Attributes, FileKind, NAME_LENGTH_MAX, Permissions};
use vfs::{Node, Stat, StatFs};

use super::{Context, file_wcc};
use crate::TRANSFER_BYTES_MAX;
use crate::call::DIRECTORY_BYTES_MAX;
use crate::convert::{Result, Status, attribute_changes, nfs_time, option};

/// The namespace's limit on hard links.
pub const LINKS_MAX: u32 = 65_000;
/// The number of inodes has no fixed limit, but some programs take zero for a full file system.
pub const FREE_INODES: u64 = 1 << 30;
const PAGE_BYTES: u32 = 4096;

impl Context<'_> {
    pub(super) async fn get_attributes(&self, node: Node) -> Result<GETATTR3resok> {
        Ok(GETATTR3resok { obj_attributes: self.attributes(&self.access.stat(node).await?) })
    }

    pub(super) async fn set_attributes(&self, node: Node, new: &sattr3, guard: sattrguard3) -> Result<SETATTR3resok> {
        let before = self.access.stat(node).await?;
        if option(guard).is_some_and(|ctime| ctime != nfs_time(before.attributes.ctime)) {
            return Err(Status(nfsstat3::NFS3ERR_NOT_SYNC));
        }
        let has_client_time = matches!(new.atime, set_atime::SET_TO_CLIENT_TIME(_))
            || matches!(new.mtime, set_mtime::SET_TO_CLIENT_TIME(_));
        if has_client_time {
            self.check_client_time(&before)?;
        }
        let after = self.change_attributes(&before, attribute_changes(new, self.access.vfs().now())).await?;
        Ok(SETATTR3resok { obj_wcc: file_wcc(&before, self.post_op(&after)) })
    }

    /// Checks that the caller may choose a file's times. The state machine cannot tell them from the current time, which any
    /// writer may set (`utimensat(2)`).
    pub fn check_client_time(&self, file: &Stat) -> Result<()> {
        let is_allowed = self.access.is_read_only(file.node) || self.access.credentials().owns(&file.attributes);
        if is_allowed { Ok(()) } else { Err(Status(nfsstat3::NFS3ERR_PERM)) }
    }

    pub async fn change_attributes(&self, file: &Stat, mut changes: AttributeChanges) -> Result<Stat> {
        if let Some(mode) = changes.mode.filter(|_| completes_exclusive_create(&file.attributes, &changes)) {
            changes.mode = Some(Box::pin(self.access.inherited_mode(file.node, mode)).await?);
        }
        let is_empty = changes == AttributeChanges::default();
        Ok(if is_empty { file.clone() } else { self.access.set_attributes(file.node, changes).await? })
    }

    pub(super) async fn check_access(&self, node: Node, requested: u32) -> Result<ACCESS3resok> {
        let stat = self.access.stat(node).await?;
        Ok(ACCESS3resok { obj_attributes: self.post_op(&stat), access: self.granted_access(&stat).await? & requested })
    }

    /// Returns the bits of `ACCESS` that the caller has, which mean the same in all versions.
    pub async fn granted_access(&self, stat: &Stat) -> Result<u32> {
        const CHANGE: u32 = nfs3::ACCESS3_MODIFY | nfs3::ACCESS3_EXTEND;
        let (execute, write, to_write) = match stat.attributes.kind {
            FileKind::Directory => {
                (nfs3::ACCESS3_LOOKUP, CHANGE | nfs3::ACCESS3_DELETE, Permissions::WRITE | Permissions::EXECUTE)
            }
            _ => (nfs3::ACCESS3_EXECUTE, CHANGE, Permissions::WRITE),
        };
        // Writing to a device or FIFO does not change the file system.
        let is_read_only =
            self.access.is_read_only(stat.node) && matches!(stat.attributes.kind, FileKind::File | FileKind::Directory);
        let permissions = self.access.permissions(stat).await?;
        let grant = |needed, bits| if permissions.contains(needed) { bits } else { 0 };
        Ok(grant(Permissions::READ, nfs3::ACCESS3_READ)
            | grant(Permissions::EXECUTE, execute)
            | grant(to_write, if is_read_only { 0 } else { write }))
    }

    /// Returns the space that applies to a directory, or else to the export.
    pub async fn usage(&self, stat: &Stat) -> Result<StatFs> {
        let is_directory = stat.attributes.kind == FileKind::Directory;
        Ok(self.access.vfs().stat_fs(if is_directory { stat.node } else { self.access.root() }).await?)
    }

    pub(super) async fn file_system_usage(&self, node: Node) -> Result<FSSTAT3resok> {
        let stat = self.access.stat(node).await?;
        let usage = self.usage(&stat).await?;
        Ok(FSSTAT3resok {
            obj_attributes: self.post_op(&stat),
            tbytes: usage.capacity_bytes,
            fbytes: usage.available_bytes,
            abytes: usage.available_bytes,
            tfiles: usage.inodes.saturating_add(FREE_INODES),
            ffiles: FREE_INODES,
            afiles: FREE_INODES,
            invarsec: 0,
        })
    }

    pub(super) async fn file_system_info(&self, node: Node) -> Result<FSINFO3resok> {
        Ok(FSINFO3resok {
            obj_attributes: self.post_op(&self.access.stat(node).await?),
            rtmax: TRANSFER_BYTES_MAX,
            rtpref: TRANSFER_BYTES_MAX,
            rtmult: PAGE_BYTES,
            wtmax: TRANSFER_BYTES_MAX,
            wtpref: TRANSFER_BYTES_MAX,
            wtmult: PAGE_BYTES,
            dtpref: DIRECTORY_BYTES_MAX,
            maxfilesize: i64::MAX.unsigned_abs(),
            time_delta: nfstime3 { seconds: 0, nseconds: 1 },
            properties: nfs3::FSF3_LINK | nfs3::FSF3_SYMLINK | nfs3::FSF3_HOMOGENEOUS | nfs3::FSF3_CANSETTIME,
        })
    }

    pub(super) async fn path_limits(&self, node: Node) -> Result<PATHCONF3resok> {
        Ok(PATHCONF3resok {
            obj_attributes: self.post_op(&self.access.stat(node).await?),
            linkmax: LINKS_MAX,
            name_max: NAME_LENGTH_MAX as u32,
            no_trunc: true,
            chown_restricted: true,
            case_insensitive: false,
            case_preserving: true,
        })
    }
}

/// An exclusive create without attributes leaves an empty, private file whose times hold the verifier. The client then sends the
/// mode that it was to be created with, and the real times.
fn completes_exclusive_create(file: &Attributes, changes: &AttributeChanges) -> bool {
    let has_verifier = file.atime.nanoseconds == 0 && file.mtime.nanoseconds == 0;
    let is_new = file.kind == FileKind::File && file.nlink == 1 && file.size == 0 && file.mode & 0o177 == 0;
    is_new && has_verifier && changes.mtime.is_some()
}
