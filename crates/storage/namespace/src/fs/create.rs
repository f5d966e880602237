//! Creates inodes of all kinds.

use std::collections::BTreeMap;

use bytes::Bytes;
use types::{
    Content, Create, FileKind, Lin, NewInode, OperationError, Outcome, Quantity, SYMLINK_LENGTH_MAX, XATTRS_MAX,
};

use super::write::inline_body;
use super::xattr::check_xattr;
use crate::blocks::publish::check_length;
use crate::error::{Failure, out_of_range};
use crate::fs::inode::{entry_exists, entry_key};
use crate::schema::keys::{ContentKey, EntryKey, XattrKey};
use crate::schema::rows::{Body, EntryRow, InodeRow, xattr_length};
use crate::schema::tables::Xattrs;
use crate::schema::validate::check_times;
use crate::storage::{Transaction, genesis};

/// Creates an inode with its name, attributes and content, optionally opening a handle on it.
pub fn create(tx: &mut Transaction<'_>, create: &Create) -> Result<Outcome, Failure> {
    let new = &create.inode;
    check_times(&[new.atime, new.mtime])?;
    // Linux validates a symlink's target before looking up the name.
    let body = body(tx, new)?;
    let mut parent = tx.linked_directory(create.parent)?;
    let key = entry_key(create.parent, &create.name);
    if let Some(existing) = tx.entry(&key)? {
        replace(tx, create, &key, existing)?;
        parent = tx.directory(create.parent)?;
    }
    // A logged `mkdir` has been acknowledged already. Its client leaves every so many levels to be checked here.
    if new.kind == FileKind::Directory && create.lin.is_none() {
        tx.walk_up(create.parent, |_| Ok(()))?;
    }
    let lin = create.lin.unwrap_or(Lin(tx.revision().0));
    if create.lin.is_some() {
        tx.use_reserved_lin(lin)?;
    }
    let row = store_content(tx, lin, new, body)?;
    tx.add_entry_to(parent, &key, EntryRow { lin, kind: new.kind })?;
    let created = tx.insert_inode(lin, tx.scope_in(create.parent)?, row)?;
    // A client answers no recalls while it replays its log.
    if create.lin.is_some() && new.kind == FileKind::Directory && tx.precondition.is_none() {
        tx.lease_new_directory(lin)?;
    }
    if create.open {
        tx.open_handle(lin)?;
    }
    Ok(Outcome::Inode(created))
}

/// Stores a new inode's extents and extended attributes, and returns its row.
pub fn store_content(tx: &mut Transaction<'_>, lin: Lin, new: &NewInode, body: Body) -> Result<InodeRow, Failure> {
    let size = size(new, &body)?;
    if let Content::Extents(extents) = &new.content {
        let end = tx.publish_first(ContentKey { lin, since: tx.revision() }, extents)?;
        if end > size {
            return Err(OperationError::OutOfRange { what: Quantity::ContentEnd, value: end, limit: size }.into());
        }
    }
    let mut row = row(tx, new, body, size);
    put_xattrs(tx, lin, &mut row, new)?;
    Ok(row)
}

/// Unlinks the existing entry if the request allows replacing it.
fn replace(tx: &mut Transaction<'_>, create: &Create, key: &EntryKey, existing: EntryRow) -> Result<(), Failure> {
    if !create.replace {
        return Err(entry_exists(key).into());
    }
    if existing.kind == FileKind::Directory {
        return Err(OperationError::IsDirectory { lin: existing.lin }.into());
    }
    tx.unlink(key, existing)
}

fn row(tx: &Transaction<'_>, new: &NewInode, body: Body, size: u64) -> InodeRow {
    InodeRow {
        kind: new.kind,
        mode: new.mode & 0o7777,
        uid: new.uid,
        gid: new.gid,
        nlink: if new.kind == FileKind::Directory { 2 } else { 1 },
        size,
        atime: new.atime.unwrap_or(tx.file_time()),
        mtime: new.mtime.unwrap_or(tx.file_time()),
        ctime: tx.file_time(),
        body,
        // The counters start at zero, and `insert_inode` sets `changed`.
        ..genesis::root()
    }
}

/// Returns the body that matches a new inode's kind and content.
pub fn body(tx: &Transaction<'_>, new: &NewInode) -> Result<Body, OperationError> {
    let wrong = OperationError::WrongContent { kind: new.kind };
    match (new.kind, &new.content) {
        (FileKind::Symlink, Content::Empty) => check_target(&new.target),
        (_, _) if !new.target.is_empty() => Err(wrong),
        (FileKind::Directory, Content::Empty) => Ok(Body::Directory),
        (FileKind::File, Content::Inline(bytes)) => inline_body(tx, bytes),
        (FileKind::File, Content::Empty | Content::Extents(_)) => Ok(Body::Extents(tx.revision())),
        (FileKind::Pipe | FileKind::Socket, Content::Empty) => Ok(Body::Nothing),
        (FileKind::CharDevice | FileKind::BlockDevice, Content::Device(device)) => Ok(Body::Device(*device)),
        (_, _) => Err(wrong),
    }
}

fn check_target(target: &Bytes) -> Result<Body, OperationError> {
    match target.len() {
        0 => Err(types::NameError::Empty.into()),
        1..=SYMLINK_LENGTH_MAX => Ok(Body::Target(target.clone())),
        length => Err(out_of_range(Quantity::TargetLength, length, SYMLINK_LENGTH_MAX)),
    }
}

/// Returns the new inode's size. A file's declared size must cover its inline data.
fn size(new: &NewInode, body: &Body) -> Result<u64, OperationError> {
    match body {
        Body::Directory | Body::Nothing | Body::Device(_) => Ok(0),
        Body::Target(target) => Ok(target.len() as u64),
        Body::Inline(bytes) if new.size < bytes.len() as u64 => {
            Err(OperationError::OutOfRange { what: Quantity::ContentEnd, value: bytes.len() as u64, limit: new.size })
        }
        Body::Inline(_) | Body::Extents(_) => check_length(new.size),
    }
}

/// Stores the extended attributes and counts them in `row`. For duplicate names the last value wins.
fn put_xattrs(tx: &mut Transaction<'_>, lin: Lin, row: &mut InodeRow, new: &NewInode) -> Result<(), Failure> {
    let xattrs = &new.xattrs;
    if xattrs.len() > XATTRS_MAX {
        return Err(out_of_range(Quantity::Xattrs, xattrs.len(), XATTRS_MAX).into());
    }
    for (name, value) in xattrs {
        check_xattr(name, value)?;
        tx.put_version::<Xattrs>(&XattrKey { lin, name: name.clone() }, value.clone())?;
    }
    let lengths: BTreeMap<&Bytes, u64> = xattrs.iter().map(|(name, value)| (name, xattr_length(name, value))).collect();
    row.xattrs = u32::try_from(lengths.len()).unwrap_or(u32::MAX);
    row.xattrs_length = lengths.values().sum();
    Ok(())
}
