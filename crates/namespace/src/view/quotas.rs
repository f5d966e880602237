//! Quota queries.

use types::{Account, Lin, Quota, QuotaState};

use super::View;
use crate::error::{Failure, StoreError};
use crate::quota::enforcement::saturated;
use crate::quota::no_quota;
use crate::schema::keys::KeyRange;
use crate::schema::rows::{AccountUsage, QuotaRow};
use crate::schema::tables::{Quotas, Scopes, Usages};
use crate::storage::history::ReadPoint;
use crate::storage::read::Read as _;
use crate::storage::tree;

/// Quotas. Always read at the head.
impl View {
    /// Returns an account's quota and usage.
    ///
    /// # Errors
    /// Fails if the account has no quota, or if the store cannot be read.
    pub fn quota(&self, account: Account) -> Result<Quota, Failure> {
        let row = self.rows.row::<Quotas>(&account)?.ok_or_else(|| no_quota(account))?;
        Ok(self.with_usage(account, row)?)
    }

    /// Returns up to `limit` quotas after `after`: directories first, then users, each in id order.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn quotas(&self, after: Option<Account>, limit: usize) -> Result<Vec<Quota>, StoreError> {
        let range = after.map_or_else(KeyRange::all, |account| KeyRange::all().after(&account));
        let rows = self.rows.rows::<Quotas>(range).take(limit);
        rows.map(|row| row.and_then(|(account, row)| self.with_usage(account, row))).collect()
    }

    /// Returns the inodes and bytes owned by a user, with or without a quota.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn owned_by(&self, uid: u32) -> Result<(u64, u64), StoreError> {
        let used = self.used(Account::User(uid))?;
        Ok((used.inodes, saturated(used.bytes)))
    }

    /// Returns the enforced quota with the fewest free bytes among those that cover a directory's contents.
    ///
    /// # Errors
    /// Fails if the LIN is not an existing directory, or if the store cannot be read.
    pub fn tightest_quota(&self, directory: Lin) -> Result<Option<Quota>, Failure> {
        tree::directory(&*self.rows, ReadPoint::Head, directory)?;
        let mut tightest: Option<Quota> = None;
        let mut next = Some(directory);
        while let Some(lin) = next {
            let account = Account::Directory(lin);
            if let Some(row) = self.rows.row::<Quotas>(&account)? {
                let quota = self.with_usage(account, row)?;
                let free = |quota: &Quota| quota.free_bytes().unwrap_or(u64::MAX);
                let limits = quota.state == QuotaState::Enforced && quota.limits.bytes.is_some();
                if limits && tightest.is_none_or(|tightest| free(&quota) < free(&tightest)) {
                    tightest = Some(quota);
                }
            }
            next = self.rows.row::<Scopes>(&lin)?;
        }
        Ok(tightest)
    }

    /// Returns whether a quota recount is in progress.
    #[must_use]
    pub fn has_pending_recount(&self) -> bool {
        self.progress.quotas.recounts > 0
    }

    fn with_usage(&self, account: Account, row: QuotaRow) -> Result<Quota, StoreError> {
        let used = self.used(account)?;
        let is_enforced = matches!(account, Account::User(_)) || row.is_counted(self.progress.quotas);
        Ok(Quota {
            account,
            limits: row.limits,
            used_bytes: saturated(used.bytes),
            used_inodes: used.inodes,
            state: if is_enforced { QuotaState::Enforced } else { QuotaState::Counting },
        })
    }

    fn used(&self, account: Account) -> Result<AccountUsage, StoreError> {
        Ok(self.rows.row::<Usages>(&account)?.unwrap_or_default())
    }
}
