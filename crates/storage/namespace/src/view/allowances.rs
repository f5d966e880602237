//! Allowances.

use types::{Account, AllowanceRequest, ExportTerms, LogPosition, SessionId};

use super::View;
use crate::error::{Failure, StoreError};
use crate::quota::allowance::{Coverage, plan, shares_of};
use crate::schema::tables::{Quotas, Sessions};
use crate::storage::read::Read as _;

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
    pub fn allowance(&self, session: SessionId) -> Result<Option<Allowance>, StoreError> {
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
    pub fn is_reserved(&self, account: Account) -> Result<bool, StoreError> {
        let Some(quota) = self.rows.row::<Quotas>(&account)? else { return Ok(false) };
        Ok(!shares_of(&*self.rows, self.progress.ticks, account, &quota)?.is_empty())
    }
}
