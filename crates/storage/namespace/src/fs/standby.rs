//! The steps with which a standby changes its files (docs/protocols/protection-standby.md#applying-a-difference).

use bytes::Bytes;
use types::{
    CloneRange, ClusterRole, Content, FileKind, Lin, Name, NewExtent, OperationError, Outcome, Quantity, RecordKind,
    Rename, RenameMode, Revision, SnapshotId, StandbyStep, Timestamp, UseKind, XattrMode,
};

use super::extents::FileRange;
use super::inode::entry_key;
use super::truncate::{Truncations, XATTRS};
use super::{clone, rename, set_attributes, write, xattr};
use crate::error::{Failure, Result, in_use};
use crate::schema::change_flags::ChangeFlags;
use crate::schema::keys::{ContentKey, ExtentKey, XattrKey};
use crate::schema::rows::{Body, EntryRow};
use crate::schema::tables::{Extents, Inodes, Xattrs};
use crate::schema::validate::check_times;
use crate::storage::{KeyAndVersion, ReadPoint, Rows, Transaction, tree, version};
use crate::{record, snapshot};

pub fn perform(tx: &mut Transaction<'_>, step: &StandbyStep) -> Result<Outcome, Failure> {
    match step {
        StandbyStep::Snapshot { name } => {
            return snapshot::take_as_it_is(tx, name, snapshot::Origin::default()).map(Outcome::Snapshot);
        }
        StandbyStep::Rename { parent, from, to } => match tx.entry(&entry_key(*parent, from))? {
            Some(entry) => move_entry(tx, entry.lin, (*parent, from), (*parent, to)),
            None => Ok(()),
        },
        StandbyStep::MoveDirectory { lin, parent, name } => move_directory(tx, *lin, *parent, name),
        StandbyStep::Remove { parent, name } => {
            let key = entry_key(*parent, name);
            match tx.entry(&key)? {
                Some(entry) => keeping_times(tx, &[*parent, entry.lin], |tx| tx.unlink(&key, entry)),
                None => Ok(()),
            }
        }
        &StandbyStep::Update { lin, mode, uid, gid, size, atime, mtime, ctime } => {
            check_times(&[Some(atime), Some(mtime), Some(ctime)])?;
            let flags = resize(tx, lin, size)?;
            let mut inode = tx.inode(lin)?;
            let row = &mut inode.row;
            (row.mode, row.uid, row.gid) = (mode & 0o7777, uid, gid);
            (row.atime, row.mtime, row.ctime) = (atime, mtime, ctime);
            Ok(tx.save_without_ctime(inode, flags | ChangeFlags::ATTRIBUTES).map(drop)?)
        }
        StandbyStep::SetXattrs { lin, xattrs } => keeping_times(tx, &[*lin], |tx| set_xattrs(tx, *lin, xattrs)),
        StandbyStep::Write { lin, dropped, content, shared } => {
            replace_extents(tx, *lin, dropped, content)?;
            super::shared::import(tx, *lin, shared)
        }
        &StandbyStep::RestoreExtent { lin, snapshot, offset, length } => {
            let (snapshot, length, from_offset, to_offset) = (Some(snapshot), length.into(), offset, offset);
            let clone = CloneRange { from: lin, snapshot, from_offset, to: lin, to_offset, length, mtime: None };
            clone::clone_extent(tx, &clone)
        }
        StandbyStep::CloneExtent(clone) => {
            if let Body::Extents(since) = tx.file(clone.to)?.row.body {
                let content = ContentKey { lin: clone.to, since };
                let end = ExtentKey { content, offset: clone.to_offset.saturating_add(clone.length) };
                let truncations = tx.truncations(content)?;
                drop_across(tx, &truncations, end)?;
            }
            clone::clone_extent(tx, clone)?;
            tx.check_placement_later(clone.to)?;
            Ok(tx.convert_clone(clone.to)?)
        }
    }?;
    Ok(Outcome::Done)
}

/// Returns the cluster's role, unless it is a primary.
pub fn role(rows: &dyn Rows) -> Result<Option<ClusterRole>, Failure> {
    Ok(record::get(rows, ClusterRole::NAME)?)
}

/// Returns the snapshot that the clients of a standby read.
pub fn served(rows: &dyn Rows) -> Result<Option<SnapshotId>, Failure> {
    Ok(if let Some(ClusterRole::Standby { served, .. }) = role(rows)? { served } else { None })
}

/// Returns the revision at which the standby's test began, if one is running.
pub fn test_start(rows: &dyn Rows) -> Result<Option<Revision>, Failure> {
    Ok(if let Some(ClusterRole::Testing { since }) = role(rows)? { Some(since) } else { None })
}

/// Returns whether a running test keeps a snapshot from being deleted, because it is older than the test.
pub fn predates_test(rows: &dyn Rows, snapshot: SnapshotId) -> Result<bool, Failure> {
    Ok(test_start(rows)?.is_some_and(|since| snapshot.0 <= since.0))
}

/// Fails during a test. It guards the changes that the test's end could not undo.
pub fn reject_in_test(rows: &dyn Rows, kind: RecordKind, name: &str) -> Result<(), Failure> {
    test_start(rows)?.map_or(Ok(()), |_| Err(in_use(kind, name, UseKind::Test).into()))
}

/// Fails while the extended attributes of a removed inode with this LIN are still being dropped.
pub fn check_reusable(tx: &Transaction<'_>, lin: Lin) -> Result<(), Failure> {
    if tx.truncations(ContentKey { lin, since: XATTRS })?.is_empty() {
        return Ok(());
    }
    Err(in_use(RecordKind::File, lin, UseKind::Truncations).into())
}

/// Runs an ordinary change, and then gives the inodes that it has left their former times.
fn keeping_times(
    tx: &mut Transaction<'_>,
    lins: &[Lin],
    change: impl FnOnce(&mut Transaction<'_>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut times = Vec::<(Lin, Timestamp, Timestamp)>::new();
    for &lin in lins {
        let row = tx.inode(lin)?.row;
        times.push((lin, row.mtime, row.ctime));
    }
    change(tx)?;
    for (lin, mtime, ctime) in times {
        if version::<Inodes>(tx, ReadPoint::Head, &lin)?.is_some() {
            let mut inode = tx.inode(lin)?;
            (inode.row.mtime, inode.row.ctime) = (mtime, ctime);
            tx.save_without_ctime(inode, ChangeFlags::ATTRIBUTES)?;
        }
    }
    Ok(())
}

fn move_entry(tx: &mut Transaction<'_>, lin: Lin, from: (Lin, &Name), to: (Lin, &Name)) -> Result<(), Failure> {
    let from_name = from.1.clone();
    let to_name = to.1.clone();
    let request = Rename { from_parent: from.0, from_name, to_parent: to.0, to_name, mode: RenameMode::NoReplace };
    keeping_times(tx, &[from.0, to.0, lin], |tx| rename::rename(tx, &request).map(drop))
}

fn move_directory(tx: &mut Transaction<'_>, lin: Lin, parent: Lin, name: &Name) -> Result<(), Failure> {
    let mut inode = tx.directory(lin)?;
    let link = tree::links(&*tx, ReadPoint::Head, lin).next().transpose()?;
    match link {
        Some((old_parent, old_name)) if (old_parent, &old_name) == (parent, name) => Ok(()),
        Some((old_parent, old_name)) => move_entry(tx, lin, (old_parent, &old_name), (parent, name)),
        None if lin == Lin::ROOT => Err(OperationError::Cycle { lin }.into()),
        None => keeping_times(tx, &[parent], |tx| {
            let key = entry_key(parent, name);
            tx.expect_free(&key)?;
            tx.add_entry(&key, EntryRow { lin, kind: FileKind::Directory })?;
            tx.enter_directory(&inode, parent)?;
            tx.parents.remove(&lin);
            inode.row.nlink = 2;
            Ok(tx.save_without_ctime(inode, ChangeFlags::LINKS | ChangeFlags::ATTRIBUTES).map(drop)?)
        }),
    }
}

/// Sets the length of a regular file, and returns the flags of that change.
fn resize(tx: &mut Transaction<'_>, lin: Lin, size: u64) -> Result<ChangeFlags, Failure> {
    let mut inode = tx.inode(lin)?;
    let is_removed = inode.row.nlink == 0;
    if inode.row.kind != FileKind::File || (inode.row.size == size && !is_removed) {
        return Ok(ChangeFlags::default());
    }
    // The repository lists all extents of a file that returns, and no tombstones.
    if is_removed {
        set_attributes::resize(tx, &mut inode, 0)?;
    }
    set_attributes::resize(tx, &mut inode, size)?;
    tx.save_without_ctime(inode, ChangeFlags::CONTENT | ChangeFlags::ATTRIBUTES)?;
    Ok(ChangeFlags::CONTENT)
}

fn set_xattrs(tx: &mut Transaction<'_>, lin: Lin, xattrs: &[(Bytes, Option<Bytes>)]) -> Result<(), Failure> {
    for (name, value) in xattrs {
        if let Some(value) = value {
            xattr::set(tx, lin, name, value, XattrMode::Any)?;
        } else if version::<Xattrs>(tx, ReadPoint::Head, &XattrKey { lin, name: name.clone() })?.is_some() {
            xattr::remove(tx, lin, name)?;
        }
    }
    Ok(())
}

fn replace_extents(tx: &mut Transaction<'_>, lin: Lin, dropped: &[u64], content: &Content) -> Result<(), Failure> {
    let mut inode = tx.file(lin)?;
    let end = match content {
        Content::Inline(bytes) => {
            tx.drop_body(lin, &inode.row.body)?;
            inode.row.body = write::inline_body(tx, bytes)?;
            bytes.len() as u64
        }
        Content::Empty if matches!(inode.row.body, Body::Inline(_)) && !dropped.contains(&0) => 0,
        Content::Empty => {
            let key = tx.convert_to_extents(&mut inode)?;
            drop_replaced(tx, key, dropped, &[]).map(|()| 0)?
        }
        Content::Extents(extents) => {
            let key = tx.convert_to_extents(&mut inode)?;
            drop_replaced(tx, key, dropped, extents)?;
            tx.publish(key, extents)?
        }
        Content::Device(_) => return Err(OperationError::WrongKind { lin, kind: inode.row.kind }.into()),
    };
    if end > inode.row.size {
        return Err(OperationError::OutOfRange { what: Quantity::ContentEnd, value: end, limit: inode.row.size }.into());
    }
    tx.check_placement_of_imported(lin, content)?;
    Ok(tx.save_without_ctime(inode, ChangeFlags::CONTENT).map(drop)?)
}

/// Drops the extents that start at the offsets `dropped`, and those of which publishing `new` would leave the end.
fn drop_replaced(tx: &mut Transaction<'_>, content: ContentKey, dropped: &[u64], new: &[NewExtent]) -> Result<()> {
    let truncations = tx.truncations(content)?;
    tx.budget.charge(dropped.len());
    for &offset in dropped {
        let range = FileRange { start: offset, end: offset.saturating_add(1) };
        let found = tx.first_in(content, range, 1)?.extents.pop();
        drop_whole(tx, &truncations, found.filter(|(key, _)| key.offset == offset))?;
    }
    for NewExtent { extent, .. } in new {
        let end = ExtentKey { content, offset: extent.offset.saturating_add(extent.length.into()) };
        drop_across(tx, &truncations, end)?;
    }
    Ok(())
}

/// Drops the extent that starts before `at` and ends after it, if there is one.
pub(super) fn drop_across(tx: &mut Transaction<'_>, pending: &Truncations, at: ExtentKey) -> Result<()> {
    let found = tree::extent_across(&*tx, ReadPoint::Head, at)?;
    drop_whole(tx, pending, found)
}

fn drop_whole(tx: &mut Transaction<'_>, pending: &Truncations, found: Option<KeyAndVersion<Extents>>) -> Result<()> {
    let Some((key, extent)) = found else { return Ok(()) };
    let death = pending.death(key.offset, extent.revision).unwrap_or(tx.revision());
    tx.drop_extent(key, &extent.row, death)
}
