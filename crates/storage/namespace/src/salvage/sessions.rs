//! Ends all sessions without relying on their rows. The forced new cluster that follows a loss would end them anyway.

use super::clear;
use super::repair::transact;
use crate::error::{Failure, Result};
use crate::quota::enforcement::Enforcement;
use crate::schema::family::Family;
use crate::schema::keys::KeyRange;
use crate::schema::rows::HeldLeases;
use crate::schema::tables::{Inodes, Snapshots};
use crate::snapshot;
use crate::storage::{Database, Read as _, ReadPoint, versions};

/// The families of sessions and of what they hold.
pub const FAMILIES: [Family; 9] = [
    Family::Session,
    Family::Open,
    Family::SessionHandle,
    Family::Lock,
    Family::Locked,
    Family::Pin,
    Family::Lease,
    Family::SessionLease,
    Family::Recall,
];

/// Deletes all sessions and what only they kept, and returns a line for an administrator. Other rows must be consistent.
pub fn end_all(store: &Database) -> Result<String> {
    FAMILIES.into_iter().chain([Family::CachedResult]).try_for_each(|family| clear(store, family, KeyRange::all()))?;
    transact(store, |tx| {
        tx.progress.leases.held = HeldLeases::default();
        tx.progress.leases.outstanding = 0;
        // The record of an earlier epoch would tell a client that none of its later changes were applied.
        tx.forget_logs("", 0).map_err(Failure::Store)
    })?;
    for row in store.all::<Snapshots>() {
        let (id, row) = row?;
        if row.is_released {
            transact(store, |tx| snapshot::drop_released(tx, id))?;
        }
    }
    delete_unlinked(store)?;
    Ok("All sessions, with their locks, leases and the removed files that they had open.".to_owned())
}

fn delete_unlinked(store: &Database) -> Result<()> {
    for row in versions::<Inodes>(store, ReadPoint::Head, KeyRange::all()) {
        let (lin, found) = row?;
        if found.row.nlink == 0 {
            transact(store, |tx| {
                let inode = tx.inode(lin)?;
                tx.delete_inode(&inode)?;
                tx.settle_accounts(Enforcement::Skip)?;
                tx.free_unused_blocks().map_err(Failure::Store)
            })?;
        }
    }
    Ok(())
}
