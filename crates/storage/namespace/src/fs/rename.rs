//! Rename and exchange, as in Linux `renameat2`.

use types::{Export, FileKind, Lin, OperationError, Outcome, Rename, RenameMode};

use crate::error::Failure;
use crate::fs::inode::{entry_exists, entry_key};
use crate::fs::xattr;
use crate::schema::change_flags::ChangeFlags;
use crate::schema::keys::{EntryKey, XattrKey};
use crate::schema::rows::EntryRow;
use crate::schema::tables::Xattrs;
use crate::storage::{ReadPoint, Transaction, tree, version};

/// A directory entry with its key.
struct Dentry {
    key: EntryKey,
    entry: EntryRow,
}

/// Renames an entry, or exchanges two.
pub fn rename(tx: &mut Transaction<'_>, rename: &Rename) -> Result<Outcome, Failure> {
    tx.directory(rename.from_parent)?;
    tx.linked_directory(rename.to_parent)?;
    let from = dentry(tx, entry_key(rename.from_parent, &rename.from_name))?;
    let to = entry_key(rename.to_parent, &rename.to_name);
    match (rename.mode, tx.entry(&to)?) {
        (RenameMode::NoReplace, Some(_)) => Err(entry_exists(&to).into()),
        (RenameMode::Exchange, _) => {
            let to = dentry(tx, to)?;
            exchange(tx, from, to)
        }
        // POSIX: renaming a link onto another link to the same file is a no-op.
        (RenameMode::Replace, Some(target)) if target.lin == from.entry.lin => Ok(()),
        (RenameMode::Replace, Some(target)) => replace(tx, from, Dentry { key: to, entry: target }),
        (RenameMode::Replace | RenameMode::NoReplace, None) => {
            reject_cycle(tx, &from, to.parent)?;
            move_entry(tx, from, to)
        }
    }?;
    Ok(Outcome::Done)
}

/// Renames for a client. A directory of a recycle bin that gets another parent becomes an ordinary one: if it is later moved
/// into a bin, its files must not pass for those that were deleted one by one, whose `ctime` says when.
pub fn rename_and_unmark(tx: &mut Transaction<'_>, request: &Rename) -> Result<Outcome, Failure> {
    let outcome = rename(tx, request)?;
    if request.from_parent == request.to_parent {
        return Ok(outcome);
    }
    let exchanged = (request.mode == RenameMode::Exchange).then(|| entry_key(request.from_parent, &request.from_name));
    for key in exchanged.into_iter().chain([entry_key(request.to_parent, &request.to_name)]) {
        let moved = dentry(tx, key)?.entry;
        let mark = XattrKey { lin: moved.lin, name: Export::RECYCLE_MARK.into() };
        let is_marked = moved.kind == FileKind::Directory && version::<Xattrs>(tx, ReadPoint::Head, &mark)?.is_some();
        if is_marked {
            xattr::remove(tx, mark.lin, &mark.name)?;
        }
    }
    Ok(outcome)
}

fn dentry(tx: &Transaction<'_>, key: EntryKey) -> Result<Dentry, Failure> {
    let entry = tree::existing_entry(tx, ReadPoint::Head, &key)?;
    Ok(Dentry { key, entry })
}

/// Renames onto an existing entry.
fn replace(tx: &mut Transaction<'_>, from: Dentry, to: Dentry) -> Result<(), Failure> {
    // Linux checks for cycles before the kind of the target.
    reject_cycle(tx, &from, to.key.parent)?;
    let lin = to.entry.lin;
    match [from.entry.kind, to.entry.kind].map(|kind| kind == FileKind::Directory) {
        [true, false] => return Err(OperationError::NotDirectory { lin }.into()),
        [false, true] => return Err(OperationError::IsDirectory { lin }.into()),
        _ => {}
    }
    tx.unlink(&to.key, to.entry)?;
    move_entry(tx, from, to.key)
}

fn move_entry(tx: &mut Transaction<'_>, from: Dentry, to: EntryKey) -> Result<(), Failure> {
    tx.move_scope(from.entry.lin, from.key.parent, to.parent)?;
    tx.check_placement_of_moved(from.entry.lin, from.key.parent, to.parent)?;
    tx.remove_entry(&from.key, from.entry)?;
    tx.add_entry(&to, from.entry)?;
    record_move(tx, from.entry.lin)
}

fn exchange(tx: &mut Transaction<'_>, from: Dentry, to: Dentry) -> Result<(), Failure> {
    if from.entry.lin == to.entry.lin {
        return Ok(());
    }
    reject_cycle(tx, &from, to.key.parent)?;
    reject_cycle(tx, &to, from.key.parent)?;
    tx.move_scope(from.entry.lin, from.key.parent, to.key.parent)?;
    tx.move_scope(to.entry.lin, to.key.parent, from.key.parent)?;
    tx.check_placement_of_moved(from.entry.lin, from.key.parent, to.key.parent)?;
    tx.check_placement_of_moved(to.entry.lin, to.key.parent, from.key.parent)?;
    tx.remove_entry(&from.key, from.entry)?;
    tx.remove_entry(&to.key, to.entry)?;
    tx.add_entry(&from.key, to.entry)?;
    tx.add_entry(&to.key, from.entry)?;
    record_move(tx, from.entry.lin)?;
    record_move(tx, to.entry.lin)
}

fn record_move(tx: &mut Transaction<'_>, lin: Lin) -> Result<(), Failure> {
    let inode = tx.inode(lin)?;
    if inode.row.kind == FileKind::Directory {
        tx.event_cache.paths.clear();
    }
    tx.save(inode, ChangeFlags::LINKS)?;
    // Invalidate the cached parent.
    tx.parents.remove(&lin);
    Ok(())
}

/// Rejects moving a directory into its own subtree.
fn reject_cycle(tx: &mut Transaction<'_>, moved: &Dentry, into: Lin) -> Result<(), Failure> {
    if moved.entry.kind != FileKind::Directory || moved.key.parent == into {
        return Ok(());
    }
    tx.walk_up(into, |above| match above == moved.entry.lin {
        true => Err(OperationError::Cycle { lin: above }),
        false => Ok(()),
    })
}
