//! Quota enforcement.
//!
//! An operation first does all its work and is then checked on its net effect: it is rejected if an account's usage
//! both grew and exceeds its limit. Replacing a file therefore frees space for the new one, and an account that is over
//! quota can still delete, truncate and rename.

use types::{Account, OperationError, Resource};

use super::allowance::{room, shares_of};
use crate::error::{Failure, Result};
use crate::schema::rows::{AccountUsage, QuotaRow, inodes_max};
use crate::schema::tables::{Quotas, Usages};
use crate::storage::{PendingUsage, Read as _, Transaction};

/// Whether quota limits apply to an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Enforcement {
    /// Reject the operation if it exceeds a limit.
    Enforced,
    /// Only update usage: the operation accounts for data that already exists, or that its job has checked, or that
    /// an allowance pays for.
    Skip,
}

impl Transaction<'_> {
    /// Checks the operation's charges against the quotas, then writes the usage rows.
    pub fn settle_accounts(&mut self, enforcement: Enforcement) -> Result<(), Failure> {
        for (account, pending) in std::mem::take(&mut self.accounts) {
            if enforcement == Enforcement::Enforced {
                match self.enforce_quota(account, &pending) {
                    Err(Failure::Rejected(_)) if self.is_caller_exempt()? => {}
                    result => result?,
                }
            }
            if pending.now == pending.stored {
                continue;
            }
            if pending.now == AccountUsage::default() {
                self.delete::<Usages>(&account);
                self.drop_stale_scope(account)?;
            } else {
                self.put::<Usages>(&account, &pending.now);
            }
        }
        Ok(())
    }

    fn is_caller_exempt(&self) -> Result<bool, Failure> {
        let Some(caller) = self.caller else { return Ok(false) };
        Ok(self.live_session(caller)?.is_some_and(|session| session.is_quota_exempt))
    }

    /// Returns the quota that limits an account's growth, if any.
    pub fn enforced_quota(&self, account: Account, growth: AccountUsage) -> Result<Option<QuotaRow>> {
        let counts = self.progress.quotas;
        let quotas = match account {
            Account::Directory(_) => counts.directories,
            Account::User(_) => counts.users,
            Account::Group(_) => counts.groups,
        };
        if quotas == 0 || growth == AccountUsage::default() {
            return Ok(None);
        }
        Ok(self.row::<Quotas>(&account)?.filter(|quota| quota.is_enforced(account, counts)))
    }

    fn enforce_quota(&self, account: Account, pending: &PendingUsage) -> Result<(), Failure> {
        let before = pending.stored.plus(pending.exempt);
        let now = pending.now;
        let growth = pending.growth();
        let Some(quota) = self.enforced_quota(account, growth)? else { return Ok(()) };
        let check_limit = |resource, limit: Option<u64>, before: u128, now: u128| {
            let Some(limit) = limit.filter(|&limit| now > before && now > limit.into()) else { return Ok(()) };
            let needed = saturated(now - before);
            Err(OperationError::OverQuota { account, resource, used: saturated(before), needed, limit })
        };
        check_limit(Resource::Bytes, quota.limits.bytes, before.bytes, now.bytes)?;
        check_limit(Resource::Inodes, inodes_max(quota.limits), before.inodes.into(), now.inodes.into())?;
        let shares = shares_of(self, self.progress.ticks, account, &quota)?;
        let reserved = shares.into_iter().fold(AccountUsage::default(), |sum, (_, left)| sum.plus(left));
        let free = room(quota.limits, now);
        if (growth.bytes > 0 && reserved.bytes > free.bytes) || (growth.inodes > 0 && reserved.inodes > free.inodes) {
            return Err(OperationError::Reserved { account }.into());
        }
        Ok(())
    }
}

impl PendingUsage {
    /// Returns what the operation adds that limits apply to.
    pub const fn growth(&self) -> AccountUsage {
        self.now.minus(self.stored.plus(self.exempt))
    }
}

/// Converts a byte count for reporting, saturating at `u64::MAX`.
pub fn saturated(bytes: u128) -> u64 {
    u64::try_from(bytes).unwrap_or(u64::MAX)
}
