//! User, group and directory quotas.

use bytes::Bytes;
use types::{Account, Limits, Quota};
use wire::v1;

use crate::{Client, ClientError};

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
    pub async fn set_quota(&self, account: Account, limits: Limits) -> Result<NamedQuota, ClientError> {
        let action = "set the quota";
        let request = v1::SetQuotaRequest { account: Some(account.into()), limits: Some(limits.into()) };
        named(action, call!(self, action, quotas.set(request)).await?)
    }

    /// Returns a quota and its usage.
    ///
    /// # Errors
    /// `NotFound` if the account has no quota.
    pub async fn quota(&self, account: Account) -> Result<NamedQuota, ClientError> {
        let action = "get the quota";
        let request = v1::GetQuotaRequest { account: Some(account.into()) };
        named(action, call!(self, action, quotas.get(request)).await?)
    }

    /// Lists directory quotas by LIN, then group quotas by GID, then user quotas by UID.
    pub async fn quotas(&self) -> Result<Vec<NamedQuota>, ClientError> {
        let action = "list the quotas";
        let quotas = all_pages!(self, action, quotas.list(ListQuotasRequest).quotas).quotas;
        quotas.into_iter().map(|quota| named(action, quota)).collect()
    }

    /// Removes a quota.
    ///
    /// # Errors
    /// `NotFound` if the account has no quota.
    pub async fn remove_quota(&self, account: Account) -> Result<(), ClientError> {
        let request = v1::DeleteQuotaRequest { account: Some(account.into()) };
        call!(self, "delete the quota", quotas.delete(request)).await.map(drop)
    }
}

fn named(action: &'static str, mut quota: v1::Quota) -> Result<NamedQuota, ClientError> {
    let path = std::mem::take(&mut quota.path);
    Ok(NamedQuota { quota: super::checked(action, quota.try_into())?, path })
}
