//! The `Smb` service.

use tonic::{Request, Response};
use types::ErrorKind;
use wire::v1::smb_server::Smb;
use wire::{ErrorCode, Failure, RpcResult, v1};

use crate::rpc::{AdminService, principal};

#[tonic::async_trait]
impl Smb for AdminService {
    async fn create_user(&self, request: Request<v1::CreateSmbUserRequest>) -> RpcResult<v1::SmbUser> {
        let principal = principal(&request)?;
        Ok(Response::new(self.daemon.member()?.smb().create_user(principal, request.into_inner()).await?))
    }

    async fn set_password(&self, request: Request<v1::SetSmbPasswordRequest>) -> RpcResult<v1::SmbUser> {
        let principal = principal(&request)?;
        let v1::SetSmbPasswordRequest { name, password } = request.into_inner();
        Ok(Response::new(self.daemon.member()?.smb().set_password(principal, name, &password).await?))
    }

    async fn list_users(&self, _: Request<v1::ListSmbUsersRequest>) -> RpcResult<v1::ListSmbUsersResponse> {
        Ok(Response::new(v1::ListSmbUsersResponse { users: self.daemon.member()?.smb().users().await? }))
    }

    async fn delete_user(&self, request: Request<v1::DeleteSmbUserRequest>) -> RpcResult<v1::DeleteSmbUserResponse> {
        let principal = principal(&request)?;
        self.daemon.member()?.smb().delete_user(principal, request.into_inner().name).await?;
        Ok(Response::new(v1::DeleteSmbUserResponse {}))
    }

    async fn join_domain(&self, request: Request<v1::JoinDomainRequest>) -> RpcResult<v1::SmbDomain> {
        // Samba, which runs as root, would connect to any host that the caller names, and trust it.
        if self.daemon.config.confinement.of_caller(&request).is_some() {
            let message = "a remote admin may not join a domain: run the command on a node with --socket";
            return Err(Failure::new(ErrorKind::Denied, ErrorCode::Confined, message).into());
        }
        let principal = principal(&request)?;
        Ok(Response::new(self.daemon.member()?.smb().join(principal, request.into_inner()).await?))
    }

    async fn get_domain(&self, _: Request<v1::GetDomainRequest>) -> RpcResult<v1::SmbDomain> {
        Ok(Response::new(self.daemon.member()?.smb().domain().await?))
    }

    async fn refresh_domain(&self, _: Request<v1::GetDomainRequest>) -> RpcResult<v1::SmbDomain> {
        let smb = self.daemon.member()?.smb();
        Box::pin(smb.refresh_domain()).await?;
        Ok(Response::new(smb.domain().await?))
    }

    async fn leave_domain(&self, request: Request<v1::LeaveDomainRequest>) -> RpcResult<v1::LeaveDomainResponse> {
        self.daemon.member()?.smb().leave(principal(&request)?).await?;
        Ok(Response::new(v1::LeaveDomainResponse {}))
    }
}
