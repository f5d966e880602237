//! Usage accounting for users, groups and directories.
//!
//! Usage is tracked for every user, so a new user quota takes effect immediately. For groups, see [`super::groups`].
//! A directory has a usage row only
//! while it has a quota, or while inodes still have it as their scope after the quota's removal. Operations accumulate their
//! charges in the transaction; [`super::enforcement`] checks and writes them when the operation completes.

use types::{Account, Lin};

use crate::error::Result;
use crate::schema::rows::{AccountUsage, Charge};
use crate::schema::tables::Usages;
use crate::storage::{PendingUsage, Read as _, Transaction};

impl Transaction<'_> {
    /// Returns an account's usage, including the current operation's charges.
    pub fn used(&self, account: Account) -> Result<AccountUsage> {
        match self.accounts.get(&account) {
            Some(pending) => Ok(pending.now),
            None => Ok(self.row::<Usages>(&account)?.unwrap_or_default()),
        }
    }

    pub fn charge_account(&mut self, account: Account, amount: AccountUsage) -> Result<()> {
        let pending = self.pending(account)?;
        pending.now = pending.now.plus(amount);
        Ok(())
    }

    fn credit_account(&mut self, account: Account, amount: AccountUsage) -> Result<()> {
        let pending = self.pending(account)?;
        pending.now = pending.now.minus(amount);
        Ok(())
    }

    /// Charges an inode to its user and its group.
    pub fn charge_owner(&mut self, lin: Lin, charge: Charge) -> Result<()> {
        self.owner_accounts(lin, charge).try_for_each(|account| self.charge_account(account, charge.used()))
    }

    pub fn credit_owner(&mut self, lin: Lin, charge: Charge) -> Result<()> {
        self.owner_accounts(lin, charge).try_for_each(|account| self.credit_account(account, charge.used()))
    }

    fn owner_accounts(&self, lin: Lin, charge: Charge) -> impl Iterator<Item = Account> + use<> {
        let group = self.progress.quotas.gid_tracking.includes(lin).then_some(Account::Group(charge.gid));
        std::iter::once(Account::User(charge.uid)).chain(group)
    }

    pub fn charge_directories(&mut self, directories: &[Lin], amount: AccountUsage) -> Result<()> {
        directories.iter().try_for_each(|&lin| self.charge_account(Account::Directory(lin), amount))
    }

    /// Charges directories without enforcing their limits on this amount.
    pub fn charge_exempt(&mut self, directories: &[Lin], amount: AccountUsage) -> Result<()> {
        self.charge_directories(directories, amount)?;
        for &lin in directories {
            let pending = self.pending(Account::Directory(lin))?;
            pending.exempt = pending.exempt.plus(amount);
        }
        Ok(())
    }

    pub fn credit_directories(&mut self, directories: &[Lin], amount: AccountUsage) -> Result<()> {
        directories.iter().try_for_each(|&lin| self.credit_account(Account::Directory(lin), amount))
    }

    /// Updates usage after an existing inode changed owner, group or size.
    pub fn recount_inode(&mut self, lin: Lin, before: Charge, now: Charge) -> Result<()> {
        if before == now {
            return Ok(());
        }
        self.credit_owner(lin, before)?;
        self.charge_owner(lin, now)?;
        if before.bytes != now.bytes {
            let above = self.scope_chain(self.scope(lin)?)?;
            self.credit_directories(&above, before.used())?;
            self.charge_directories(&above, now.used())?;
        }
        Ok(())
    }

    fn pending(&mut self, account: Account) -> Result<&mut PendingUsage> {
        let used = self.used(account)?;
        let untouched = PendingUsage { stored: used, exempt: AccountUsage::default(), now: used };
        Ok(self.accounts.entry(account).or_insert(untouched))
    }
}
