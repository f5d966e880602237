//! User, group and directory quotas.
//!
//! - [`enforcement`] rejects operations that exceed a limit. Start here.
//! - [`allowance`] reserves room for the changes that clients have buffered.
//! - [`accounting`] tracks the usage of each account.
//! - [`groups`] starts and stops that for groups.
//! - [`scopes`] determines which directory quotas an inode counts toward.
//! - [`subtree`] moves a directory with its contents between them.
//! - [`ancestor_index`] bounds how deeply directory quotas can nest.
//!
//! This module sets and removes quotas. Files are charged their logical size, holes included, because truncation could
//! not determine allocated bytes without scanning the extents.

mod accounting;
pub mod allowance;
pub mod ancestor_index;
pub mod enforcement;
mod groups;
mod scopes;
mod subtree;

use types::{Account, Limits, OperationError, Outcome, QuotaOperation, SessionId};

use crate::error::Failure;
use crate::quota::enforcement::Enforcement;
use crate::schema::rows::{QuotaRow, SessionRow};
use crate::schema::tables::{Quotas, Sessions};
use crate::storage::{Read as _, Transaction};

/// Maximum directory entries, and inodes, counted per operation.
const COUNT_ENTRIES_MAX: u32 = 10_000;

/// Applies a quota operation.
pub fn perform(tx: &mut Transaction<'_>, operation: &QuotaOperation) -> Result<Outcome, Failure> {
    let outcome = match operation {
        QuotaOperation::Set { account, limits } => set(tx, *account, *limits),
        QuotaOperation::Remove { account } => remove(tx, *account),
        QuotaOperation::Count { entries_max } => count(tx, *entries_max),
        QuotaOperation::Exempt { session } => exempt(tx, *session),
    }?;
    // Existing data is counted, never rejected.
    tx.settle_accounts(Enforcement::Skip)?;
    Ok(outcome)
}

/// Sets a quota. A new quota on a non-empty directory, or the first on a group, is enforced only after a recount; user
/// usage is always known.
fn set(tx: &mut Transaction<'_>, account: Account, limits: Limits) -> Result<Outcome, Failure> {
    if let Some(row) = tx.row::<Quotas>(&account)? {
        tx.put::<Quotas>(&account, &QuotaRow { limits, ..row });
        return Ok(Outcome::Done);
    }
    let row = QuotaRow::new(limits, tx.revision());
    match account {
        Account::User(_) => {
            tx.put::<Quotas>(&account, &row);
            tx.progress.quotas.users += 1;
        }
        Account::Group(_) => {
            tx.put::<Quotas>(&account, &row);
            tx.add_group_quota();
        }
        Account::Directory(lin) => {
            let directory = tx.linked_directory(lin)?;
            tx.begin_quota(lin, &row)?;
            if directory.row.size > 0 {
                tx.begin_recount(lin)?;
            }
        }
    }
    Ok(Outcome::Done)
}

/// Removes a quota. A directory's contents then fall into the enclosing scope.
fn remove(tx: &mut Transaction<'_>, account: Account) -> Result<Outcome, Failure> {
    tx.row::<Quotas>(&account)?.ok_or(OperationError::NoQuota { account })?;
    match account {
        Account::User(_) => {
            tx.delete::<Quotas>(&account);
            tx.progress.quotas.users = tx.progress.quotas.users.saturating_sub(1);
        }
        Account::Group(_) => {
            tx.delete::<Quotas>(&account);
            tx.remove_group_quota();
        }
        Account::Directory(lin) => {
            tx.end_quota(lin)?;
            if tx.directory(lin)?.row.size > 0 {
                tx.begin_recount(lin)?;
            }
        }
    }
    Ok(Outcome::Done)
}

fn count(tx: &mut Transaction<'_>, entries_max: u32) -> Result<Outcome, Failure> {
    let limit = entries_max.clamp(1, COUNT_ENTRIES_MAX) as usize;
    tx.recount_entries(limit)?;
    tx.count_groups(limit)?;
    Ok(Outcome::Remaining(u64::from(tx.progress.quotas.is_counting())))
}

fn exempt(tx: &mut Transaction<'_>, session: SessionId) -> Result<Outcome, Failure> {
    let row = SessionRow { is_quota_exempt: true, ..tx.session(session)? };
    tx.put::<Sessions>(&session, &row);
    Ok(Outcome::Done)
}
