//! The `Smb` service. Its RPCs for users change only the identity of an account, and never its role.

use tonic::{Request, Response};
use types::{Credentials, ErrorKind, LocalUser, Stored};
use wire::v1::smb_server::Smb;
use wire::{ErrorCode, Failure, RpcResult, v1};

use super::accounts::{Editor, Scope};
use crate::rpc::{AdminService, existing, invalid_setting, principal};

impl AdminService {
    async fn describe_smb_user(&self, name: String) -> RpcResult<v1::SmbUser> {
        let stored = self.daemon.member()?.state.read(move |view| existing::<LocalUser>(&view, &name)).await?;
        Ok(Response::new(message(stored)))
    }
}

fn message(Stored { name, value, .. }: Stored<LocalUser>) -> v1::SmbUser {
    v1::SmbUser { name, run_as: value.run_as.to_string(), admin: value.is_admin }
}

#[tonic::async_trait]
impl Smb for AdminService {
    async fn create_user(&self, request: Request<v1::CreateSmbUserRequest>) -> RpcResult<v1::SmbUser> {
        let editor = Editor::new(&self.daemon, &request)?;
        let v1::CreateSmbUserRequest { name, password, run_as, admin } = request.into_inner();
        let run_as = run_as.as_deref().map(str::parse::<Credentials>).transpose().map_err(invalid_setting)?;
        let request = v1::CreateAccountRequest {
            name: name.clone(),
            password: Some(password),
            uid: run_as.as_ref().map(|ids| ids.uid),
            primary_group: run_as.as_ref().map(|ids| ids.gid.to_string()),
            groups: run_as.iter().flat_map(|ids| &ids.groups).map(u32::to_string).collect(),
            file_admin: admin,
            ..Default::default()
        };
        Box::pin(editor.create(request, Scope::Identity)).await?;
        self.describe_smb_user(name).await
    }

    async fn set_password(&self, request: Request<v1::SetSmbPasswordRequest>) -> RpcResult<v1::SmbUser> {
        let editor = Editor::new(&self.daemon, &request)?;
        let v1::SetSmbPasswordRequest { name, password } = request.into_inner();
        // The editor would also accept a UID.
        self.describe_smb_user(name.clone()).await?;
        Box::pin(editor.set_password(&name, Some(password), Scope::Identity)).await?;
        self.describe_smb_user(name).await
    }

    async fn list_users(&self, _: Request<v1::ListSmbUsersRequest>) -> RpcResult<v1::ListSmbUsersResponse> {
        let users = self.daemon.member()?.state.read(|view| view.records::<LocalUser>()).await?;
        Ok(Response::new(v1::ListSmbUsersResponse { users: users.into_iter().map(message).collect() }))
    }

    async fn delete_user(&self, request: Request<v1::DeleteSmbUserRequest>) -> RpcResult<v1::DeleteSmbUserResponse> {
        let editor = Editor::new(&self.daemon, &request)?;
        Box::pin(editor.delete(&request.into_inner().name, Scope::Identity)).await?;
        Ok(Response::new(v1::DeleteSmbUserResponse {}))
    }

    async fn join_domain(&self, request: Request<v1::JoinDomainRequest>) -> RpcResult<v1::SmbDomain> {
        // Samba, which runs as root, would connect to any host that the caller names, and trust it.
        if self.daemon.config.confinement.of_caller(&request).is_some() {
            let message = "a remote admin may not join a domain: run the command on a node with --socket";
            return Err(Failure::new(ErrorKind::Denied, ErrorCode::Confined, message).into());
        }
        let principal = principal(&request)?;
        let member = std::sync::Arc::clone(self.daemon.member()?);
        let request = request.into_inner();
        // The domain has the machine account before the cluster records the join.
        let work = Box::pin(async move { member.smb().join(principal, request).await });
        Ok(Response::new(self.detached("join domain", work).await??))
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
