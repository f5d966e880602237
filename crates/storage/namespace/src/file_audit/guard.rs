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

fn check(tx: &mut Transaction<'_>, condition: &Expected) -> Result<(), Failure> {
    let (lin, holds) = match condition {
        Expected::Revision { lin, revision } => {
            let has_level_4 = tx.has_level_4()?;
            let inode = version::<Inodes>(tx, ReadPoint::Head, lin)?;
            // Rewrites since then are no conflict, except in the log of release 0.4.0.
            let unchanged = inode.map(|inode| {
                let first = inode.row.rewritten_from.filter(|_| has_level_4).unwrap_or(inode.revision);
                first..=inode.revision
            });
            (*lin, unchanged.is_some_and(|unchanged| unchanged.contains(revision)))
        }
        Expected::Entry { parent, name, lin } => {
            let entry = tx.entry(&entry_key(*parent, name))?;
            (*parent, entry.map(|entry| entry.lin) == *lin)
        }
    };
    if holds { Ok(()) } else { Err(OperationError::RangeChanged { lin, offset: 0 }.into()) }
}
