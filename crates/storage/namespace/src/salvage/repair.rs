//! Makes a copy consistent again after files and snapshots have lost rows.
//!
//! An affected file is removed as if it had never existed, so that no snapshot shows a part of it. A directory gets a new
//! inode with its old LIN, so that everything below it keeps its path. The change index cannot express either, so all backup
//! sets start again. The copy is not in use, and an interrupted repair begins with a new one.

use std::collections::BTreeSet;

use types::{
    Account, BlockId, BlockLocation, FileKind, FreedReplica, Lin, Revision, SiteId, SnapshotId, SnapshotState,
};

use super::affected::Affected;
use super::{clear, derived, report};
use crate::backup::{job, policy};
use crate::blocks::mappings::{first_use, uses};
use crate::error::{Failure, Result, StoreError};
use crate::schema::change_flags::ChangeFlags;
use crate::schema::family::Family;
use crate::schema::keys::{Key as _, KeyRange};
use crate::schema::rows::{Body, ChangedRow, InodeRow, Stamped, encode};
use crate::schema::tables::{
    Blocks, Changes, Deadlist, Entries, Inodes, Jobs, Locations, Opens, Orphans, Pgs, Pins, References, Scopes,
    Searches, SessionHandle, Sessions, Sites, Snapshots, Usages,
};
use crate::snapshot;
use crate::storage::{
    ApplyState, Database, Read as _, ReadPoint, Rows as _, Transaction, Version, decode_row, genesis, history_key,
    meta, split_history_key, tree, versions,
};

/// The families with keys that begin with a LIN, whose rows need no more than to be deleted with a file.
const BY_FILE: [Family; 10] = [
    Family::Inode,
    Family::Link,
    Family::Extent,
    Family::Xattr,
    Family::InodeHistory,
    Family::LinkHistory,
    Family::ExtentHistory,
    Family::XattrHistory,
    Family::TailLength,
    Family::Accessed,
];
/// The prefix of the temporary `meta` rows that mark the blocks in use, which may be too many for memory.
const MARK: &[u8] = b"used";

/// Repairs the store, and returns what is lost in lines for an administrator.
pub fn run(store: &Database, affected: &Affected) -> Result<Vec<String>> {
    transact(store, restart_backups)?;
    let losses = report::describe(store, affected)?;
    for &id in &affected.snapshots {
        transact(store, |tx| delete_snapshot(store, tx, id))?;
    }
    let mut miscounted = affected.xattrs.clone();
    for (&lin, &changed) in &affected.directories {
        replace_directory(store, lin, changed)?;
        miscounted.insert(lin);
    }
    for &lin in &affected.files {
        transact(store, |tx| release_file(store, tx, lin))?;
        remove_file(store, lin, &mut miscounted)?;
    }
    miscounted.iter().try_for_each(|&lin| recount_versions(store, lin))?;
    update_change_index(store, &affected.files, &miscounted)?;
    prune_deadlists(store)?;
    mark_used_blocks(store)?;
    forget_unused_blocks(store)?;
    derived::recount_usage(store)?;
    prune_scopes(store)?;
    transact(store, |tx| {
        tx.progress.last_change = tx.revision();
        Ok(())
    })?;
    Ok(losses)
}

/// Applies an operation at the next revision.
pub fn transact(store: &Database, operation: impl FnOnce(&mut Transaction<'_>) -> Result<(), Failure>) -> Result<()> {
    let mut tx = Transaction::new(store, ApplyState::new(meta::progress(store)?));
    tx.begin(None);
    operation(&mut tx).map_err(|failure| match failure {
        Failure::Store(error) => error,
        Failure::Rejected(rejection) => StoreError::corrupt(Family::Meta.name(), meta::PROGRESS_KEY, rejection),
    })?;
    tx.commit();
    tx.finish().1.write(store)
}

fn restart_backups(tx: &mut Transaction<'_>) -> Result<(), Failure> {
    // A job that fails may be replaced by one at a site that its run has not tried.
    while let Some(site) = site_with_open_job(tx)? {
        job::abandon_all(tx, site, "a repair of the metadata has changed its snapshot")?;
    }
    let sites = tx.all::<Sites>().collect::<Result<Vec<_>, _>>()?;
    sites.into_iter().try_for_each(|(site, _)| policy::drop_bases(tx, site))
}

fn site_with_open_job(tx: &Transaction<'_>) -> Result<Option<SiteId>> {
    let open = tx.all::<Jobs>().find(|row| !row.as_ref().is_ok_and(|(_, job)| job.is_finished()));
    Ok(open.transpose()?.map(|(_, job)| job.site))
}

/// Deletes a snapshot even if it is locked or pinned by a session.
fn delete_snapshot(store: &Database, tx: &mut Transaction<'_>, id: SnapshotId) -> Result<(), Failure> {
    for row in store.rows_of::<Pins>(id) {
        let (pin, _) = row?;
        tx.delete::<Pins>(&pin);
        tx.update::<Sessions>(&pin.session, |session| session.pins.retain(|pinned| *pinned != id))?;
    }
    if let Some(row) = store.row::<Snapshots>(&id)? {
        snapshot::mark_deleting(tx, row);
    }
    Ok(())
}

/// Writes a directory's inode, without its counts. The snapshots that saw the lost one are those after `changed`.
fn replace_directory(store: &Database, lin: Lin, changed: Revision) -> Result<()> {
    let progress = meta::progress(store)?;
    let first_live = store
        .rows::<Snapshots>(KeyRange::all().from(&changed))
        .find(|row| !row.as_ref().is_ok_and(|(_, row)| row.snapshot.state != SnapshotState::Live));
    let revision = first_live.transpose()?.map_or(progress.revision, |(id, _)| Revision(id.0));
    let is_linked = lin == Lin::ROOT || tree::parent(store, ReadPoint::Head, lin)?.is_some();
    let nlink = if is_linked { 2 } else { 0 };
    let now = progress.time.now;
    let row = InodeRow { mode: 0o700, nlink, atime: now, mtime: now, ctime: now, changed, ..genesis::root() };
    store.put(Family::Inode, &lin.encode(), &encode(&Stamped { revision, row }))
}

/// Deletes the handles, locks and pending truncations of a file, which are counted elsewhere.
fn release_file(store: &Database, tx: &mut Transaction<'_>, lin: Lin) -> Result<(), Failure> {
    for row in store.rows_of::<Opens>(lin) {
        let (open, _) = row?;
        tx.delete::<Opens>(&open);
        tx.delete::<SessionHandle>(&open.reversed());
        tx.update::<Sessions>(&open.session, |session| session.handles = session.handles.saturating_sub(1))?;
    }
    for row in store.rows_of::<Orphans>(lin) {
        tx.delete::<Orphans>(&row?.0);
        tx.progress.orphans = tx.progress.orphans.saturating_sub(1);
    }
    Ok(tx.delete_locks_on(lin)?)
}

/// Deletes all versions of a file and of its entries, and adds their directories to `parents`.
fn remove_file(store: &Database, lin: Lin, parents: &mut BTreeSet<Lin>) -> Result<()> {
    let rows = KeyRange::of(lin);
    for (links, entries) in [(Family::Link, Family::Dentry), (Family::LinkHistory, Family::DentryHistory)] {
        for pair in store.scan(links, rows.clone()) {
            let (link, _) = pair?;
            // The key of a link is a LIN followed by the key of its entry, which has the same birth.
            let entry = link.get(size_of::<u64>()..).unwrap_or_default();
            parents.extend(entry.get(..size_of::<u64>()).and_then(Lin::decode));
            store.delete(entries, entry)?;
        }
    }
    BY_FILE.into_iter().try_for_each(|family| clear(store, family, rows.clone()))
}

fn recount_versions(store: &Database, lin: Lin) -> Result<()> {
    for family in [Family::Inode, Family::InodeHistory] {
        for pair in store.scan(family, KeyRange::of(lin)) {
            let (key, value) = pair?;
            let mut inode: Version<Inodes> = decode_row(family, &key, &value)?;
            let birth = if family == Family::Inode { inode.revision } else { split_history_key::<Inodes>(&key)?.1 };
            recount(store, lin, ReadPoint::At(birth), &mut inode.row)?;
            store.put(family, &key, &encode(&inode))?;
        }
    }
    Ok(())
}

/// Corrects an inode's counts of extended attributes, entries and subdirectories.
fn recount(store: &Database, lin: Lin, point: ReadPoint, inode: &mut InodeRow) -> Result<()> {
    let recorded = inode.xattrs;
    (inode.xattrs, inode.xattrs_length) = tree::xattr_totals(store, point, lin)?;
    if inode.xattrs < recorded {
        // A lost ACL may have denied what the mode allows.
        inode.mode &= !0o077;
    }
    if inode.body == Body::Directory && inode.nlink > 0 {
        inode.size = 0;
        inode.nlink = 2;
        for entry in versions::<Entries>(store, point, KeyRange::of(lin)) {
            inode.size += 1;
            inode.nlink += u32::from(entry?.1.row.kind == FileKind::Directory);
        }
    }
    Ok(())
}

fn update_change_index(store: &Database, removed: &BTreeSet<Lin>, changed: &BTreeSet<Lin>) -> Result<()> {
    let any_change = ChangeFlags::ALL.without(ChangeFlags::CREATED | ChangeFlags::REMOVED).bits();
    for row in store.all::<Changes>() {
        let (key, row) = row?;
        if removed.contains(&key.lin) {
            store.delete(Family::Changed, &key.encode())?;
        } else if changed.contains(&key.lin) {
            store.put(Family::Changed, &key.encode(), &encode(&ChangedRow { flags: row.flags | any_change, ..row }))?;
        }
    }
    Ok(())
}

/// Deletes the deadlist entries whose rows are gone.
fn prune_deadlists(store: &Database) -> Result<()> {
    for row in store.all::<Deadlist>() {
        let (dead, _) = row?;
        let key = if dead.family == Family::Changed { dead.key.clone() } else { history_key(&dead.key, dead.birth) };
        if store.get(dead.family, &key)?.is_none() {
            store.delete(Family::Deadlist, &dead.encode())?;
        }
    }
    Ok(())
}

fn mark_key(block: BlockId) -> Vec<u8> {
    [MARK, block.encode().as_slice()].concat()
}

/// Marks the blocks that an extent or a pending search names, and deletes the references that neither does.
fn mark_used_blocks(store: &Database) -> Result<()> {
    for found in uses(store, KeyRange::all()) {
        store.put(Family::Meta, &mark_key(found?.row.block), &[])?;
    }
    for row in store.all::<Searches>() {
        store.put(Family::Meta, &mark_key(row?.0.block), &[])?;
    }
    for row in store.all::<References>() {
        let (mapping, _) = row?;
        if store.row::<Searches>(&mapping)?.is_none() && first_use(store, mapping, types::BLOCK_LENGTH_MAX)?.is_none() {
            store.delete(Family::Reference, &mapping.encode())?;
        }
    }
    Ok(())
}

/// Makes orphans of the unmarked blocks. Unlike freed blocks, those stay on the volumes while the node holds back their
/// collection, so that a recovery can reuse them. Their sessions cannot publish their IDs again.
fn forget_unused_blocks(store: &Database) -> Result<()> {
    let is_used = |block| store.get(Family::Meta, &mark_key(block)).map(|mark| mark.is_some());
    for row in store.all::<Locations>() {
        let (block, location) = row?;
        match (&location, is_used(block)?) {
            (BlockLocation::Replicas { id, .. }, true) => store.put(Family::Meta, &mark_key(*id), &[])?,
            (BlockLocation::Replicas { .. }, false) => store.delete(Family::Location, &block.encode())?,
            (_, false) => transact(store, |tx| {
                tx.release_location(block, &location, FreedReplica::NO_QUARANTINE).map_err(Failure::Store)
            })?,
            (_, true) => {}
        }
    }
    for row in store.all::<Blocks>() {
        let (block, live) = row?;
        if !is_used(block)?
            && let Some(group) = store.row::<Pgs>(&live.pg)?
        {
            transact(store, |tx| tx.leave_group(block, &group).map(drop).map_err(Failure::Store))?;
            store.delete(Family::Block, &block.encode())?;
        }
    }
    clear(store, Family::Meta, KeyRange::prefix(MARK))
}

/// Deletes the scopes of missing inodes, except those of removed directories that still have usage.
fn prune_scopes(store: &Database) -> Result<()> {
    for row in store.all::<Scopes>() {
        let (lin, _) = row?;
        let has_usage = store.row::<Usages>(&Account::Directory(lin))?.is_some();
        if !has_usage && store.get(Family::Inode, &lin.encode())?.is_none() {
            store.delete(Family::Scope, &lin.encode())?;
        }
    }
    Ok(())
}
