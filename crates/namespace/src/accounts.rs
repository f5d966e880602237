//! Usage accounting for users and directories.
//!
//! Usage is tracked for every user, so a new user quota takes effect immediately. A directory has a usage row only
//! while it has a quota, or while the recount after the quota's removal is in progress. Operations accumulate their
//! charges in the transaction; [`super::enforcement`] checks and writes them when the operation completes.

use types::{Account, Lin, OperationError, Resource};

use crate::error::{Failure, StoreError};
use crate::read::Read as _;
use crate::rows::{QuotaCounts, QuotaRow, Used};
use crate::tables::{Quotas, Usages};
use crate::transaction::Transaction;

/// What one inode is charged, and to which user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holding {
    pub uid: u32,
    /// The size of a regular file; 0 for other kinds.
    pub bytes: u64,
}

/// An account's usage during one operation.
#[derive(Clone, Copy)]
pub struct PendingUsage {
    /// Usage at the start of the operation.
    stored: Used,
    /// Charges that count toward usage but must not cause a rejection.
    exempt: Used,
    /// Current usage.
    now: Used,
}

/// Whether quota limits apply to an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Judgement {
    /// Reject the operation if it exceeds a limit.
    Enforced,
    /// Only update usage: the operation accounts for data that already exists.
    Skip,
}

impl Holding {
    pub const fn used(self) -> Used {
        Used { inodes: 1, bytes: self.bytes as u128 }
    }
}

impl Used {
    pub const fn plus(self, other: Self) -> Self {
        Self { inodes: self.inodes.saturating_add(other.inodes), bytes: self.bytes.saturating_add(other.bytes) }
    }

    pub const fn minus(self, other: Self) -> Self {
        Self { inodes: self.inodes.saturating_sub(other.inodes), bytes: self.bytes.saturating_sub(other.bytes) }
    }
}

impl QuotaRow {
    /// Returns whether the initial recount for this directory quota has finished.
    pub const fn is_counted(&self, counts: QuotaCounts) -> bool {
        counts.recounts == 0 || self.since.0 < counts.recounting_since.0
    }
}

impl Transaction<'_> {
    /// Returns an account's usage, including the current operation's charges.
    pub fn used(&self, account: Account) -> Result<Used, StoreError> {
        match self.accounts.get(&account) {
            Some(pending) => Ok(pending.now),
            None => Ok(self.row::<Usages>(&account)?.unwrap_or_default()),
        }
    }

    pub fn charge_user(&mut self, uid: u32, amount: Used) -> Result<(), StoreError> {
        let pending = self.pending(Account::User(uid))?;
        pending.now = pending.now.plus(amount);
        Ok(())
    }

    pub fn credit_user(&mut self, uid: u32, amount: Used) -> Result<(), StoreError> {
        let pending = self.pending(Account::User(uid))?;
        pending.now = pending.now.minus(amount);
        Ok(())
    }

    pub fn charge_directories(&mut self, directories: &[Lin], amount: Used) -> Result<(), StoreError> {
        for &lin in directories {
            let pending = self.pending(Account::Directory(lin))?;
            pending.now = pending.now.plus(amount);
        }
        Ok(())
    }

    /// Charges directories without enforcing their limits on this amount.
    pub fn tolerate(&mut self, directories: &[Lin], amount: Used) -> Result<(), StoreError> {
        self.charge_directories(directories, amount)?;
        for &lin in directories {
            let pending = self.pending(Account::Directory(lin))?;
            pending.exempt = pending.exempt.plus(amount);
        }
        Ok(())
    }

    pub fn credit_directories(&mut self, directories: &[Lin], amount: Used) -> Result<(), StoreError> {
        for &lin in directories {
            let pending = self.pending(Account::Directory(lin))?;
            pending.now = pending.now.minus(amount);
        }
        Ok(())
    }

    /// Updates usage after an existing inode changed owner or size.
    pub fn recount_inode(&mut self, lin: Lin, before: Holding, now: Holding) -> Result<(), StoreError> {
        if before == now {
            return Ok(());
        }
        self.credit_user(before.uid, before.used())?;
        self.charge_user(now.uid, now.used())?;
        if before.bytes != now.bytes {
            let above = self.directories_above(self.scope(lin)?)?;
            self.credit_directories(&above, before.used())?;
            self.charge_directories(&above, now.used())?;
        }
        Ok(())
    }

    /// Checks the operation's charges against the quotas, then writes the usage rows.
    pub fn settle_accounts(&mut self, enforcement: Judgement) -> Result<(), Failure> {
        for (account, pending) in std::mem::take(&mut self.accounts) {
            if enforcement == Judgement::Enforced {
                self.enforce_quota(account, &pending)?;
            }
            if pending.now == pending.stored {
                continue;
            }
            if pending.now == Used::default() {
                self.delete::<Usages>(&account);
                self.forget_scope_of_gone(account)?;
            } else {
                self.put::<Usages>(&account, &pending.now);
            }
        }
        Ok(())
    }

    fn enforce_quota(&self, account: Account, pending: &PendingUsage) -> Result<(), Failure> {
        let (before, now) = (pending.stored.plus(pending.exempt), pending.now);
        let counts = self.progress.quotas;
        let quotas = match account {
            Account::Directory(_) => counts.directories,
            Account::User(_) => counts.users,
        };
        if quotas == 0 || (now.inodes <= before.inodes && now.bytes <= before.bytes) {
            return Ok(());
        }
        let Some(quota) = self.row::<Quotas>(&account)? else { return Ok(()) };
        if matches!(account, Account::Directory(_)) && !quota.is_counted(counts) {
            return Ok(());
        }
        check_limit(account, Resource::Bytes, quota.limits.bytes, (before.bytes, now.bytes))?;
        let inodes = (before.inodes.into(), now.inodes.into());
        Ok(check_limit(account, Resource::Inodes, quota.limits.inodes, inodes)?)
    }

    fn pending(&mut self, account: Account) -> Result<&mut PendingUsage, StoreError> {
        let used = self.used(account)?;
        let untouched = PendingUsage { stored: used, exempt: Used::default(), now: used };
        Ok(self.accounts.entry(account).or_insert(untouched))
    }
}

fn check_limit(
    account: Account,
    resource: Resource,
    limit: Option<u64>,
    (before, now): (u128, u128),
) -> Result<(), OperationError> {
    match limit {
        Some(limit) if now > before && now > limit.into() => {
            let (used, needed) = (saturated(before), saturated(now - before));
            Err(OperationError::OverQuota { account, resource, used, needed, limit })
        }
        _ => Ok(()),
    }
}

/// Converts a byte count for reporting, saturating at `u64::MAX`.
pub fn saturated(bytes: u128) -> u64 {
    u64::try_from(bytes).unwrap_or(u64::MAX)
}
