//! User, group and directory quotas, and the chargeback of usage.

use bytes::Bytes;
use types::{Account, Limits, Quota};
use wire::v1;

use crate::{Client, Result};

/// A quota and the path of its directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedQuota {
    /// The quota.
    pub quota: Quota,
    /// The directory's path; empty for a user or group quota, or if the path exceeds `PATH_MAX`.
    pub path: Bytes,
}

impl Client {
    /// Creates a quota or changes its limits.
    ///
    /// # Errors
    /// `NotFound` if the directory does not exist; `InvalidRequest` if it is not a directory.
    pub async fn set_quota(&self, account: Account, limits: Limits) -> Result<NamedQuota> {
        let action = "set the quota";
        let request = v1::SetQuotaRequest { account: Some(account.into()), limits: Some(limits.into()) };
        named(action, call!(self, action, quotas.set(request)).await?)
    }

    /// Returns a quota and its usage.
    ///
    /// # Errors
    /// `NotFound` if the account has no quota.
    pub async fn quota(&self, account: Account) -> Result<NamedQuota> {
        let action = "get the quota";
        let request = v1::GetQuotaRequest { account: Some(account.into()) };
        named(action, call!(self, action, quotas.get(request)).await?)
    }

    /// Lists directory quotas by LIN, then group quotas by GID, then user quotas by UID.
    pub async fn quotas(&self) -> Result<Vec<NamedQuota>> {
        let action = "list the quotas";
        let quotas = all_pages!(self, action, quotas.list(ListQuotasRequest).quotas).quotas;
        quotas.into_iter().map(|quota| named(action, quota)).collect()
    }

    /// Removes a quota.
    ///
    /// # Errors
    /// `NotFound` if the account has no quota.
    pub async fn remove_quota(&self, account: Account) -> Result<()> {
        let request = v1::DeleteQuotaRequest { account: Some(account.into()) };
        call!(self, "delete the quota", quotas.delete(request)).await.map(drop)
    }

    rpcs! {
        /// Changes the billing settings, and returns the prices.
        ///
        /// # Errors
        /// `InvalidRequest` if a value is out of range.
        configure_billing(ConfigureBillingRequest) -> PriceList = billing.configure, "configure billing";
        /// Returns the invoices of a month.
        ///
        /// # Errors
        /// `Conflict` if billing has never been enabled; `NotFound` if the month or the owner has no invoice.
        invoices(InvoicesRequest) -> InvoiceList = billing.invoices, "get the invoices";
        /// Returns the payouts of a month.
        ///
        /// # Errors
        /// `Conflict` if billing has never been enabled; `NotFound` if the month or the lender has no payout.
        payouts(PayoutsRequest) -> PayoutList = billing.payouts, "get the payouts";
        /// Returns the prices in force, and their notices.
        ///
        /// # Errors
        /// `Conflict` if billing has never been enabled.
        prices(PricesRequest) -> PriceList = billing.prices, "get the prices";
    }
}

fn named(action: &'static str, mut quota: v1::Quota) -> Result<NamedQuota> {
    let path = std::mem::take(&mut quota.path);
    Ok(NamedQuota { quota: super::checked(action, quota.try_into())?, path })
}
