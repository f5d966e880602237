//! The `Quotas` service: manages user, group and directory quotas.

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use bytes::Bytes;
use cluster::ClusterError;
use namespace::View;
use tonic::{Request, Response};
use types::{Account, Limits, Operation, Quota, QuotaOperation};
use wire::v1::quotas_server::Quotas;
use wire::{InvalidMessage, Page, RpcResult, v1};

use crate::rpc::{AdminService, principal};

impl AdminService {
    /// Returns a quota with its current usage.
    async fn current_quota(&self, account: Account) -> RpcResult<v1::Quota> {
        let read = move |view: View| with_path(&view, view.quota(account)?);
        Ok(Response::new(self.daemon.member()?.state.read(read).await?))
    }
}

#[tonic::async_trait]
impl Quotas for AdminService {
    async fn set(&self, request: Request<v1::SetQuotaRequest>) -> RpcResult<v1::Quota> {
        let principal = principal(&request)?;
        let v1::SetQuotaRequest { account, limits } = request.into_inner();
        let account = account_of(account)?;
        let limits = Limits::from(limits.ok_or(InvalidMessage::Missing { field: "limits" })?);
        let set = QuotaOperation::Set { account, limits };
        self.daemon.member()?.state.propose_for(principal, Operation::Quota(set)).await?;
        self.current_quota(account).await
    }

    async fn get(&self, request: Request<v1::GetQuotaRequest>) -> RpcResult<v1::Quota> {
        self.current_quota(account_of(request.into_inner().account)?).await
    }

    async fn list(&self, request: Request<v1::ListQuotasRequest>) -> RpcResult<v1::ListQuotasResponse> {
        let page = Page::<AccountKey>::new(request.get_ref().page_size, &request.get_ref().page_token)?;
        let read = move |view: View| -> Result<_, ClusterError> {
            let mut quotas = view.quotas(page.after.map(|key| key.0), page.limit())?;
            let next_page_token = page.truncate(&mut quotas, |quota| AccountKey(quota.account));
            let quotas = quotas.into_iter().map(|quota| with_path(&view, quota)).collect::<Result<_, _>>()?;
            Ok(v1::ListQuotasResponse { quotas, next_page_token })
        };
        Ok(Response::new(self.daemon.member()?.state.read(read).await?))
    }

    async fn delete(&self, request: Request<v1::DeleteQuotaRequest>) -> RpcResult<v1::DeleteQuotaResponse> {
        let principal = principal(&request)?;
        let account = account_of(request.into_inner().account)?;
        let state = &self.daemon.member()?.state;
        state.propose_for(principal, Operation::Quota(QuotaOperation::Remove { account })).await?;
        Ok(Response::new(v1::DeleteQuotaResponse {}))
    }
}

/// An account in a page token: a LIN, `u` and a UID, or `g` and a GID.
#[derive(Clone, Copy)]
struct AccountKey(Account);

impl fmt::Display for AccountKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Account::Directory(lin) => write!(f, "{}", lin.0),
            Account::User(uid) => write!(f, "u{uid}"),
            Account::Group(gid) => write!(f, "g{gid}"),
        }
    }
}

impl FromStr for AccountKey {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        Ok(Self(match text.split_at_checked(1) {
            Some(("u", uid)) => Account::User(uid.parse()?),
            Some(("g", gid)) => Account::Group(gid.parse()?),
            _ => Account::Directory(text.parse()?),
        }))
    }
}

fn account_of(account: Option<v1::Account>) -> Result<Account, InvalidMessage> {
    account.ok_or(InvalidMessage::Missing { field: "account" })?.try_into()
}

/// Converts a quota and adds its directory's path for display.
fn with_path(view: &View, quota: Quota) -> Result<v1::Quota, ClusterError> {
    let path = match quota.account {
        Account::Directory(lin) => view.directory_path(lin)?.unwrap_or_default(),
        Account::User(_) | Account::Group(_) => Bytes::new(),
    };
    Ok(v1::Quota { path, ..quota.into() })
}
