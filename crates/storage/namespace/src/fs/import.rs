//! Imports from a backup (docs/protocols/protection-repository.md#repository-owner).
//!
//! A file gets its name in the same operation as its content, or after its last extent, so no reader sees a part of
//! it. No step updates a timestamp, not even the parent directory's, except for its `ctime` in an overwrite.

use bytes::Bytes;
use types::{
    Anchor, Change, ClusterRole, ConditionFault, FileKind, Import, ImportLock, ImportStep, Lin, NewExtent, NewInode,
    OperationError, Outcome, Quantity, Record as _, RecordKind, SessionId, SharedExtent, Timestamp, UseKind,
};

use super::create::{body, store_content};
use super::inode::{LINKS_MAX, entry_exists, entry_key};
use super::xattr::{check_xattr, increment_count};
use super::{bookkeeping, standby};
use crate::backup::{policy, site};
use crate::blocks::location::Imported;
use crate::blocks::publish::check_length;
use crate::error::{Failure, Result, in_use};
use crate::quota::enforcement::Enforcement;
use crate::schema::change_flags::ChangeFlags;
use crate::schema::keys::{EntryKey, LinkKey, RecordKey, XattrKey};
use crate::schema::rows::{EntryRow, InodeRow, Present, xattr_length};
use crate::schema::tables::{Entries, Inodes, Links, Records, Xattrs};
use crate::schema::validate::check_times;
use crate::storage::{Read as _, ReadPoint, Transaction, version};

/// Applies a step, if its job is still running.
pub fn perform(tx: &mut Transaction<'_>, import: &Import) -> Result<Outcome, Failure> {
    let &Import { ref lock, ref step, ref tiered, overwrite, ref coded } = import;
    if !has_lock(tx, lock)? {
        let kind = ImportLock::KIND.to_owned();
        let name = lock.clone();
        return Err(OperationError::ConditionFailed { kind, name, fault: ConditionFault::Missing }.into());
    }
    tx.check_leases_for_import(step, overwrite)?;
    tx.imported.extend(tiered.iter().map(|(block, copy)| (*block, Imported::Tiered(copy.clone()))));
    tx.imported.extend(coded.iter().map(|&(block, shards)| (block, Imported::Coded(shards))));
    let is_standby = lock.starts_with(ImportLock::STANDBY_PREFIX);
    let may_recreate = is_standby || lock.starts_with(ImportLock::REPETITION_PREFIX);
    match step {
        ImportStep::Standby(step) => {
            let outcome = standby::perform(tx, step)?;
            if !matches!(outcome, Outcome::Done) {
                return Ok(outcome);
            }
            Ok(())
        }
        ImportStep::Create { lin, inode, ctime, anchor, shared } if may_recreate => {
            standby::check_reusable(tx, *lin)?;
            create(tx, *lin, inode, *ctime, anchor, shared, false)?;
            Ok(tx.index_recreation(*lin)?)
        }
        ImportStep::ReserveLins { count } => return reserve(tx, *count),
        ImportStep::AttachSite(site) => return site::insert(tx, site),
        ImportStep::SetBase { policy, target, taken } => policy::set_base(tx, *policy, target, *taken),
        ImportStep::Create { lin: Lin::ROOT, inode, ctime, .. } => update_root(tx, inode, *ctime),
        ImportStep::Create { lin, inode, ctime, anchor, shared } => {
            create(tx, *lin, inode, *ctime, anchor, shared, overwrite)
        }
        ImportStep::Extend { lin, from, to, extents, shared } => {
            extend(tx, *lin, *from, *to, extents)?;
            super::shared::import(tx, *lin, shared)
        }
        ImportStep::AddXattrs { lin, xattrs } => add_xattrs(tx, *lin, xattrs),
        ImportStep::Link { lin, size, parent, name } => link(tx, *lin, *size, entry_key(*parent, name), overwrite),
    }?;
    tx.settle_accounts(if overwrite || is_standby { Enforcement::Skip } else { Enforcement::Enforced })?;
    tx.free_unused_blocks()?;
    Ok(Outcome::Done)
}

/// Returns whether a change can alter what a backup would record.
pub const fn modifies_files(change: &Change) -> bool {
    !matches!(change, bookkeeping!())
}

/// Fails during a cluster recovery, and unless the cluster is the primary. The snapshots of a recovery become the bases of
/// incremental backups, so a client's change in one of them would never be backed up.
pub fn check_writable(tx: &Transaction<'_>) -> Result<(), Failure> {
    reject_if_locked(tx, |role| *role == ClusterRole::Demoting)
}

/// Like [`check_writable`], for backups and the maintenance of sites, which a former primary still runs.
pub fn reject_during_recovery(tx: &Transaction<'_>) -> Result<(), Failure> {
    standby::reject_in_test(tx, RecordKind::File, "/")?;
    reject_if_locked(tx, |role| !matches!(role, ClusterRole::Standby { .. }))
}

fn reject_if_locked(tx: &Transaction<'_>, is_exempt: fn(&ClusterRole) -> bool) -> Result<(), Failure> {
    if !is_recovering(tx)? {
        return Ok(());
    }
    let by = match standby::role(tx)? {
        None => UseKind::Recovery,
        Some(role) if is_exempt(&role) => return Ok(()),
        Some(_) => UseKind::NotPrimary,
    };
    Err(in_use(RecordKind::File, "/", by).into())
}

/// Returns whether the recovery's lock is in force. A standby's test suspends it.
pub fn is_recovering(tx: &Transaction<'_>) -> Result<bool, Failure> {
    Ok(has_lock(tx, ImportLock::RECOVERY)? && standby::test_start(tx)?.is_none())
}

fn has_lock(tx: &Transaction<'_>, name: &str) -> Result<bool> {
    Ok(tx.row::<Records>(&RecordKey::of::<ImportLock>(name))?.is_some())
}

fn reserve(tx: &mut Transaction<'_>, count: u64) -> Result<Outcome, Failure> {
    // A recovery keeps the LINs of the backup, which clients of the empty cluster may have reserved.
    if is_recovering(tx)? {
        tx.cancel_reservations()?;
    }
    Ok(Outcome::Lin(tx.skip_revisions(count)?))
}

fn create(
    tx: &mut Transaction<'_>,
    lin: Lin,
    new: &NewInode,
    ctime: Timestamp,
    anchor: &Anchor,
    shared: &[SharedExtent],
    overwrite: bool,
) -> Result<(), Failure> {
    if let Some(existing) = version::<Inodes>(tx, ReadPoint::Head, &lin)? {
        return match anchor {
            Anchor::Handle(session) if existing.row.nlink == 0 => open_handle(tx, lin, *session),
            Anchor::Handle(_) | Anchor::Entry(..) => Ok(()),
        };
    }
    if lin.0 >= tx.revision().0 {
        return Err(OperationError::OutOfRange { what: Quantity::Lin, value: lin.0, limit: tx.revision().0 }.into());
    }
    check_times(&[new.atime, new.mtime, Some(ctime)])?;
    let body = body(tx, new)?;
    let row = InodeRow { ctime, ..store_content(tx, lin, new, body)? };
    match anchor {
        Anchor::Entry(parent, name) => {
            add_entry(tx, &entry_key(*parent, name), EntryRow { lin, kind: new.kind }, overwrite)?;
            tx.insert_inode(lin, tx.scope_in(*parent)?, row)?;
            tx.check_placement_of_imported(lin, &new.content)?;
        }
        Anchor::Handle(session) => {
            tx.insert_inode(lin, None, InodeRow { nlink: 0, ..row.expect_file(lin)? })?;
            open_handle(tx, lin, *session)?;
        }
    }
    super::shared::import(tx, lin, shared)
}

fn open_handle(tx: &mut Transaction<'_>, lin: Lin, session: SessionId) -> Result<(), Failure> {
    tx.caller = Some(session);
    tx.open_handle(lin).map(drop)
}

fn update_root(tx: &mut Transaction<'_>, new: &NewInode, ctime: Timestamp) -> Result<(), Failure> {
    check_times(&[new.atime, new.mtime, Some(ctime)])?;
    let mut root = tx.directory(Lin::ROOT)?;
    let row = &mut root.row;
    (row.mode, row.uid, row.gid) = (new.mode & 0o7777, new.uid, new.gid);
    (row.atime, row.mtime, row.ctime) = (new.atime.unwrap_or(ctime), new.mtime.unwrap_or(ctime), ctime);
    tx.save_without_ctime(root, ChangeFlags::ATTRIBUTES)?;
    add_xattrs(tx, Lin::ROOT, &new.xattrs)
}

fn extend(tx: &mut Transaction<'_>, lin: Lin, from: u64, to: u64, extents: &[NewExtent]) -> Result<(), Failure> {
    let mut inode = tx.file(lin)?;
    if inode.row.nlink > 0 || inode.row.size != from {
        return Err(OperationError::RangeChanged { lin, offset: from }.into());
    }
    let content = tx.convert_to_extents(&mut inode)?;
    let end = tx.publish(content, extents)?.max(from);
    if end > to {
        return Err(OperationError::OutOfRange { what: Quantity::ContentEnd, value: end, limit: to }.into());
    }
    inode.row.size = check_length(to)?;
    tx.save_without_ctime(inode, ChangeFlags::CONTENT | ChangeFlags::ATTRIBUTES)?;
    Ok(())
}

fn add_xattrs(tx: &mut Transaction<'_>, lin: Lin, xattrs: &[(Bytes, Bytes)]) -> Result<(), Failure> {
    let mut inode = tx.inode(lin)?;
    for (name, value) in xattrs {
        check_xattr(name, value)?;
        let key = XattrKey { lin, name: name.clone() };
        if version::<Xattrs>(tx, ReadPoint::Head, &key)?.is_none() {
            inode.row.xattrs = increment_count(inode.row.xattrs)?;
            inode.row.xattrs_length += xattr_length(name, value);
            tx.put_version::<Xattrs>(&key, value.clone())?;
        }
    }
    tx.save_without_ctime(inode, ChangeFlags::XATTRS)?;
    Ok(())
}

fn link(tx: &mut Transaction<'_>, lin: Lin, size: u64, key: EntryKey, overwrite: bool) -> Result<(), Failure> {
    let mut inode = tx.inode(lin)?;
    if tx.entry(&key)?.is_some_and(|entry| entry.lin == lin) {
        return Ok(());
    }
    match inode.row.nlink {
        _ if inode.row.kind == FileKind::Directory => return Err(OperationError::DirectoryLink { lin }.into()),
        0 if inode.row.size != size => return Err(OperationError::RangeChanged { lin, offset: inode.row.size }.into()),
        0 => tx.enter_directory(&inode, key.parent)?,
        LINKS_MAX.. => return Err(OperationError::TooManyLinks { lin }.into()),
        _ => tx.link_scope(&inode, key.parent)?,
    }
    add_entry(tx, &key, EntryRow { lin, kind: inode.row.kind }, overwrite)?;
    tx.check_placement_later(lin)?;
    inode.row.nlink += 1;
    tx.save_without_ctime(inode, ChangeFlags::LINKS | ChangeFlags::ATTRIBUTES)?;
    Ok(())
}

/// Adds a directory entry under a free name or, with `overwrite`, in place of a non-directory.
fn add_entry(tx: &mut Transaction<'_>, key: &EntryKey, entry: EntryRow, overwrite: bool) -> Result<(), Failure> {
    let mut parent = tx.linked_directory(key.parent)?;
    match tx.entry(key)? {
        None => {}
        Some(_) if !overwrite => return Err(entry_exists(key).into()),
        Some(old) if old.kind == FileKind::Directory => return Err(OperationError::IsDirectory { lin: old.lin }.into()),
        Some(old) => {
            let mtime = parent.row.mtime;
            tx.unlink(key, old)?;
            parent = tx.directory(key.parent)?;
            parent.row.mtime = mtime;
        }
    }
    if overwrite {
        // NFS clients may have cached the directory, and notice a change by its times.
        parent.row.ctime = tx.file_time();
    }
    parent.row.size += 1;
    let nlink = parent.row.nlink.checked_add((entry.kind == FileKind::Directory).into());
    parent.row.nlink = nlink.ok_or(OperationError::TooManyLinks { lin: key.parent })?;
    tx.save_without_ctime(parent, ChangeFlags::ATTRIBUTES)?;
    tx.insert_version::<Entries>(key, entry);
    tx.insert_version::<Links>(&LinkKey { lin: entry.lin, parent: key.parent, name: key.name.clone() }, Present);
    Ok(())
}
