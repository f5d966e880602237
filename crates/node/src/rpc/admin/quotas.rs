//! The `Quotas` service: manages user and directory quotas.

use bytes::Bytes;
use cluster::ClusterError;
use namespace::View;
use tonic::{Request, Response, Status};
use types::{Account, Limits, Operation, Quota, QuotaOperation};
use wire::v1::quotas_server::Quotas;
use wire::{InvalidMessage, v1};

use crate::rpc::{principal, service};

/// Quotas per response; each can have a path of a few KiB.
const QUOTAS_MAX: u32 = 1024;

service!(QuotasService);

impl QuotasService {
    /// Returns a quota with its current usage. Lease holders also learn of changed limits by the flush request.
    async fn get(&self, account: Account) -> Result<Response<v1::Quota>, Status> {
        self.daemon.member()?.state.flush_holders().await?;
        let read =
            move |view: View| view.quota(account).map_err(ClusterError::from).and_then(|quota| with_path(&view, quota));
        Ok(Response::new(self.daemon.member()?.state.read(read).await?))
    }
}

#[tonic::async_trait]
impl Quotas for QuotasService {
    async fn set(&self, request: Request<v1::SetQuotaRequest>) -> Result<Response<v1::Quota>, Status> {
        let principal = principal(&request)?;
        let v1::SetQuotaRequest { account, limits } = request.into_inner();
        let account = account_of(account)?;
        let limits = Limits::from(limits.ok_or(InvalidMessage::Missing { field: "limits" })?);
        let set = QuotaOperation::Set { account, limits };
        let state = &self.daemon.member()?.state;
        // Changes that were buffered under the old limits must not be rejected under the new ones.
        state.flush_holders().await?;
        state.propose_for(principal, Operation::Quota(set)).await?;
        self.get(account).await
    }

    async fn show(&self, request: Request<v1::ShowQuotaRequest>) -> Result<Response<v1::Quota>, Status> {
        self.get(account_of(request.into_inner().account)?).await
    }

    async fn list(&self, request: Request<v1::ListQuotasRequest>) -> Result<Response<v1::ListQuotasResponse>, Status> {
        let v1::ListQuotasRequest { after, limit } = request.into_inner();
        let after = after.map(Account::try_from).transpose()?;
        let limit = limit.clamp(1, QUOTAS_MAX) as usize;
        let read = move |view: View| {
            let quotas = view.quotas(after, limit)?;
            quotas.into_iter().map(|quota| with_path(&view, quota)).collect::<Result<Vec<_>, ClusterError>>()
        };
        self.daemon.member()?.state.flush_holders().await?;
        let quotas = self.daemon.member()?.state.read(read).await?;
        Ok(Response::new(v1::ListQuotasResponse { quotas }))
    }

    async fn remove(
        &self,
        request: Request<v1::RemoveQuotaRequest>,
    ) -> Result<Response<v1::RemoveQuotaResponse>, Status> {
        let principal = principal(&request)?;
        let account = account_of(request.into_inner().account)?;
        self.daemon
            .member()?
            .state
            .propose_for(principal, Operation::Quota(QuotaOperation::Remove { account }))
            .await?;
        self.daemon.member()?.state.flush_holders().await?;
        Ok(Response::new(v1::RemoveQuotaResponse {}))
    }
}

fn account_of(account: Option<v1::Account>) -> Result<Account, InvalidMessage> {
    account.ok_or(InvalidMessage::Missing { field: "account" })?.try_into()
}

/// Converts a quota and adds its directory's path for display.
fn with_path(view: &View, quota: Quota) -> Result<v1::Quota, ClusterError> {
    let path = match quota.account {
        Account::Directory(lin) => view.directory_path(lin)?.unwrap_or_default(),
        Account::User(_) => Bytes::new(),
    };
    Ok(v1::Quota { path, ..quota.into() })
}
