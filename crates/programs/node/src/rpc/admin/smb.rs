//! The `Smb` service: the membership of an Active Directory domain.

use tonic::{Request, Response};
use types::ErrorKind;
use types::problem::Remedy;
use wire::v1::smb_server::Smb;
use wire::{ErrorCode, Failure, RpcResult, v1};

use crate::rpc::{AdminService, principal};

#[tonic::async_trait]
impl Smb for AdminService {
    async fn join_domain(&self, request: Request<v1::JoinDomainRequest>) -> RpcResult<v1::SmbDomain> {
        self.reject_in_test().await?;
        // Samba, which runs as root, would connect to any host that the caller names, and trust it.
        if self.daemon.config.confinement.of_caller(&request).is_some() {
            let message = "a remote admin may not join a domain";
            return Err(Failure::new(ErrorKind::Denied, ErrorCode::Confined, message)
                .remedy(Remedy::use_node_socket())
                .into());
        }
        let principal = principal(&request)?;
        let member = std::sync::Arc::clone(self.daemon.member()?);
        let request = request.into_inner();
        // The domain has the machine account before the cluster records the join.
        let work = Box::pin(async move { member.smb.join(principal, request).await });
        Ok(Response::new(self.daemon.member()?.audit.detached("join domain", work).await??))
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
