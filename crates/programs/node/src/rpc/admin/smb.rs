//! The `Smb` service: the membership of an Active Directory domain.

use tonic::{Request, Response};
use wire::v1::smb_server::Smb;
use wire::{RpcResult, v1};

use crate::rpc::{AdminService, principal};

#[tonic::async_trait]
impl Smb for AdminService {
    async fn join_domain(&self, request: Request<v1::JoinDomainRequest>) -> RpcResult<v1::SmbDomain> {
        self.reject_in_test().await?;
        if let Some(confinement) = self.daemon.config.confinement.of_caller(&request) {
            let v1::JoinDomainRequest { realm, server, .. } = request.get_ref();
            confinement.check_domain(&self.daemon.platform.files, realm, server).await?;
        }
        let principal = principal(&request)?;
        let member = std::sync::Arc::clone(self.daemon.member()?);
        let request = request.into_inner();
        // The domain has the machine account before the cluster records the join.
        let work = Box::pin(async move { member.smb.join(principal, request).await });
        Ok(Response::new(self.daemon.member()?.audit.detached("join domain", work).await??))
    }

    async fn list_realms(&self, _: Request<v1::ListRealmsRequest>) -> RpcResult<v1::ListRealmsResponse> {
        let realms = self.daemon.config.confinement.realms(&self.daemon.platform.files).await;
        Ok(Response::new(v1::ListRealmsResponse { realms }))
    }

    async fn get_domain(&self, _: Request<v1::GetDomainRequest>) -> RpcResult<v1::SmbDomain> {
        Ok(Response::new(self.daemon.member()?.smb.domain().await?))
    }

    async fn refresh_domain(&self, _: Request<v1::GetDomainRequest>) -> RpcResult<v1::SmbDomain> {
        let smb = &self.daemon.member()?.smb;
        Box::pin(smb.refresh_domain()).await?;
        Ok(Response::new(smb.domain().await?))
    }

    async fn leave_domain(&self, request: Request<v1::LeaveDomainRequest>) -> RpcResult<v1::LeaveDomainResponse> {
        self.reject_in_test().await?;
        self.daemon.member()?.smb.leave(principal(&request)?).await?;
        Ok(Response::new(v1::LeaveDomainResponse {}))
    }
}
