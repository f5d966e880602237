//! The conditions of a guarded change.

use types::{Expected, OperationError};

use crate::error::Failure;
use crate::fs::inode::entry_key;
use crate::schema::tables::Inodes;
use crate::storage::{ReadPoint, Transaction, version};

/// Fails with `RangeChanged` unless all conditions hold.
pub fn check_expected(tx: &mut Transaction<'_>, expected: &[Expected]) -> Result<(), Failure> {
    tx.budget.charge(expected.len());
    expected.iter().try_for_each(|condition| check(tx, condition))
}

fn check(tx: &Transaction<'_>, condition: &Expected) -> Result<(), Failure> {
    let (lin, holds) = match condition {
        Expected::Revision { lin, revision } => {
            let inode = version::<Inodes>(tx, ReadPoint::Head, lin)?;
            // Rewrites since then are no conflict.
            let unchanged = inode.map(|inode| inode.row.rewritten_from.unwrap_or(inode.revision)..=inode.revision);
            (*lin, unchanged.is_some_and(|unchanged| unchanged.contains(revision)))
        }
        Expected::Entry { parent, name, lin } => {
            let entry = tx.entry(&entry_key(*parent, name))?;
            (*parent, entry.map(|entry| entry.lin) == *lin)
        }
    };
    if holds { Ok(()) } else { Err(OperationError::RangeChanged { lin, offset: 0 }.into()) }
}
