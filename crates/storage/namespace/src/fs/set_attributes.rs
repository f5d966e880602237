//! `setattr`, including truncation.

use types::{Acl, AttributeChanges, FileKind, Lin, OperationError, Outcome};

use super::inode::Cause;
use super::write::{inline_body, inline_index};
use crate::blocks::publish::check_length;
use crate::error::Failure;
use crate::schema::change_flags::ChangeFlags;
use crate::schema::keys::{ContentKey, XattrKey};
use crate::schema::rows::Body;
use crate::schema::tables::Xattrs;
use crate::schema::validate::check_times;
use crate::storage::{Inode, ReadPoint, Transaction, version};

/// Sets the given attributes. An explicit mode takes precedence over the set-ID clearing caused by a size or owner
/// change.
///
/// Every change updates `ctime`, including one of `atime`, as POSIX specifies for
/// [utimensat](https://pubs.opengroup.org/onlinepubs/9799919799/functions/futimens.html). Reads update neither.
pub fn set_attributes(tx: &mut Transaction<'_>, lin: Lin, changes: &AttributeChanges) -> Result<Outcome, Failure> {
    check_times(&[changes.atime, changes.mtime])?;
    let mut inode = tx.inode(lin)?;
    let mut flags = ChangeFlags::ATTRIBUTES;
    if let Some(size) = changes.size {
        resize(tx, &mut inode, size)?;
        tx.note_fragmentation(&mut inode)?;
        inode.row.mtime = tx.file_time();
        flags = flags | ChangeFlags::CONTENT | tx.drop_privileges(&mut inode, Cause::Write)?;
    }
    if changes.uid.is_some() || changes.gid.is_some() {
        flags = flags | tx.drop_privileges(&mut inode, Cause::Chown)?;
    }
    if let Some(mode) = changes.mode.filter(|_| inode.row.xattrs > 0)
        && apply_mode_to_acl(tx, lin, mode)?
    {
        flags = flags | ChangeFlags::XATTRS;
    }
    let row = &mut inode.row;
    row.mode = changes.mode.map_or(row.mode, |mode| mode & 0o7777);
    row.uid = changes.uid.unwrap_or(row.uid);
    row.gid = changes.gid.unwrap_or(row.gid);
    row.atime = changes.atime.unwrap_or(row.atime);
    row.mtime = changes.mtime.unwrap_or(row.mtime);
    Ok(Outcome::Inode(tx.save(inode, flags)?))
}

/// Gives the access ACL the permission bits of `mode`, as `acl(5)` specifies. Returns whether that has changed it. Its length
/// stays the same.
fn apply_mode_to_acl(tx: &mut Transaction<'_>, lin: Lin, mode: u32) -> Result<bool, Failure> {
    let key = XattrKey { lin, name: Acl::ACCESS.into() };
    let acl = version::<Xattrs>(tx, ReadPoint::Head, &key)?.and_then(|stored| Acl::decode(&stored.row));
    let Some(acl) = acl.filter(|acl| acl.mode() != mode & 0o777) else { return Ok(false) };
    tx.put_version::<Xattrs>(&key, acl.with_mode(mode).encode())?;
    Ok(true)
}

/// Truncates a file, or extends it with a hole.
pub fn resize(tx: &mut Transaction<'_>, inode: &mut Inode, size: u64) -> Result<(), Failure> {
    let lin = inode.lin;
    match inode.row.kind {
        FileKind::File => check_length(size)?,
        FileKind::Directory => return Err(OperationError::IsDirectory { lin }.into()),
        kind @ (FileKind::Symlink
        | FileKind::Pipe
        | FileKind::Socket
        | FileKind::CharDevice
        | FileKind::BlockDevice) => {
            return Err(OperationError::WrongKind { lin, kind }.into());
        }
    };
    match &inode.row.body {
        Body::Inline(bytes) => inode.row.body = inline_body(tx, &bytes.slice(..inline_index(bytes, size)))?,
        body @ Body::Extents(_) if size == 0 => {
            tx.drop_body(lin, body)?;
            inode.row.body = Body::Extents(tx.revision());
        }
        Body::Extents(since) if size < inode.row.size => {
            tx.truncate_at(ContentKey { lin, since: *since }, size)?;
            tx.churn.remove(size - 1, inode.row.size - size, false);
        }
        Body::Extents(_) | Body::Directory | Body::Target(_) | Body::Nothing | Body::Device(_) => {}
    }
    inode.row.size = size;
    Ok(())
}
