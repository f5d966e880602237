//! Queries for quotas and allowances.

use types::{
    Account, AllowanceRequest, ExportTerms, FileOwner, Headroom, Lin, LogPosition, OperationError, Quota, QuotaState,
    SessionId,
};

use super::View;
use crate::error::{Failure, Result};
use crate::quota::allowance::{Coverage, plan, shares_of};
use crate::quota::enforcement::saturated;
use crate::schema::keys::KeyRange;
use crate::schema::rows::{AccountUsage, GidTracking, QuotaRow, inodes_max};
use crate::schema::tables::{Quotas, Scopes, Sessions, Usages};
use crate::storage::{Read as _, ReadPoint, tree};

/// Quotas. Always read at the head.
impl View {
    /// Returns an account's quota and usage.
    pub fn quota(&self, account: Account) -> Result<Quota, Failure> {
        Ok(self.find_quota(account)?.ok_or(OperationError::NoQuota { account })?)
    }

    /// Returns up to `limit` quotas after `after`: directories first, then groups, then users, each in id order.
    pub fn quotas(&self, after: Option<Account>, limit: usize) -> Result<Vec<Quota>> {
        let rows = self.rows.rows::<Quotas>(KeyRange::all().after_cursor(after)).take(limit);
        rows.map(|row| row.and_then(|(account, row)| self.with_usage(account, row))).collect()
    }

    /// Returns the inodes and bytes owned by a user, with or without a quota.
    pub fn owned_by(&self, uid: u32) -> Result<(u64, u64)> {
        let used = self.used(Account::User(uid))?;
        Ok((used.inodes, saturated(used.bytes)))
    }

    /// Returns the enforced quota with the fewest free bytes among those that cover a directory's contents.
    pub fn tightest_quota(&self, directory: Lin) -> Result<Option<Quota>, Failure> {
        tree::directory(&*self.rows, ReadPoint::Head, directory)?;
        let limiting = self.quotas_over(directory)?.into_iter().filter(|quota| quota.state == QuotaState::Enforced);
        Ok(limiting.filter(|quota| quota.limits.bytes.is_some()).min_by_key(Quota::free_bytes))
    }

    /// Returns what the quotas leave for an owner at a file or in a directory. One whose usage is still being counted
    /// leaves nothing, since it may turn out to be exhausted.
    pub fn quota_headroom(&self, lin: Lin, owner: FileOwner) -> Result<Headroom, Failure> {
        tree::inode(&*self.rows, ReadPoint::Head, lin)?;
        let mut quotas = self.quotas_over(lin)?;
        quotas.extend(self.find_quota(Account::User(owner.uid))?);
        quotas.extend(self.find_quota(Account::Group(owner.gid))?);
        if quotas.iter().any(|quota| quota.state == QuotaState::Counting) {
            return Ok(Headroom::default());
        }
        let free_inodes = |quota: &Quota| Some(inodes_max(quota.limits)?.saturating_sub(quota.used_inodes));
        Ok(Headroom {
            bytes: quotas.iter().filter_map(Quota::free_bytes).min().unwrap_or(u64::MAX),
            inodes: quotas.iter().filter_map(free_inodes).min().unwrap_or(u64::MAX),
        })
    }

    /// Returns the quotas on an inode and on the directories above it, innermost first.
    fn quotas_over(&self, lin: Lin) -> Result<Vec<Quota>> {
        let mut quotas = Vec::new();
        let mut next = Some(lin);
        while let Some(lin) = next {
            quotas.extend(self.find_quota(Account::Directory(lin))?);
            next = self.rows.row::<Scopes>(&lin)?;
        }
        Ok(quotas)
    }

    fn find_quota(&self, account: Account) -> Result<Option<Quota>> {
        self.rows.row::<Quotas>(&account)?.map(|row| self.with_usage(account, row)).transpose()
    }

    /// Returns whether a quota recount is in progress.
    pub fn has_pending_recount(&self) -> bool {
        self.progress.quotas.is_counting()
    }

    fn with_usage(&self, account: Account, row: QuotaRow) -> Result<Quota> {
        let counts = self.progress.quotas;
        let is_stale = matches!(account, Account::Group(_)) && counts.gid_tracking == GidTracking::Clearing;
        let used = if is_stale { AccountUsage::default() } else { self.used(account)? };
        let state = if row.is_enforced(account, counts) { QuotaState::Enforced } else { QuotaState::Counting };
        Ok(Quota { account, limits: row.limits, used_bytes: saturated(used.bytes), used_inodes: used.inodes, state })
    }

    fn used(&self, account: Account) -> Result<AccountUsage> {
        Ok(self.rows.row::<Usages>(&account)?.unwrap_or_default())
    }
}

/// What is left of a session's allowance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Allowance {
    /// The export's settings when it was granted.
    pub terms: Option<ExportTerms>,
    /// Bytes of file data.
    pub bytes: u64,
    /// Logged changes.
    pub changes: u64,
    /// The position of the next logged change.
    pub next: LogPosition,
    /// Whether the session has an exclusive lease, without which it logs no changes to files.
    pub has_exclusive_leases: bool,
}

/// Allowances. Always read at the head.
impl View {
    /// Returns a session's allowance, if it has a valid one.
    pub fn allowance(&self, session: SessionId) -> Result<Option<Allowance>> {
        let ticks = self.progress.ticks;
        let row = self.rows.row::<Sessions>(&session)?.filter(|row| !row.has_expired(ticks));
        Ok(row.map(|row| row.leases).filter(|leases| leases.allowance.is_valid(ticks)).map(|leases| Allowance {
            terms: leases.allowance.terms,
            bytes: leases.allowance.bytes,
            changes: leases.allowance.changes,
            next: leases.next,
            has_exclusive_leases: leases.held.exclusive > 0,
        }))
    }

    /// Returns the answer to a request, or `None` if [`types::AllowanceOperation::Grant`] has to be applied first.
    ///
    /// # Errors
    /// The session has expired, or the place does not exist.
    pub fn coverage(&self, request: &AllowanceRequest) -> Result<Option<Coverage>, Failure> {
        let plan = plan(&*self.rows, &self.progress, request)?;
        Ok(plan.allowance.is_none().then_some(plan.coverage))
    }

    /// Returns whether an allowance has an unused share of a quota.
    pub fn is_reserved(&self, account: Account) -> Result<bool> {
        let Some(quota) = self.rows.row::<Quotas>(&account)? else { return Ok(false) };
        Ok(!shares_of(&*self.rows, self.progress.ticks, account, &quota)?.is_empty())
    }
}
