//! The accounts of SMB clients.

use wire::v1;

use crate::{Client, ClientError};

impl Client {
    /// Joins an Active Directory domain.
    pub async fn join_domain(&self, request: v1::JoinDomainRequest) -> Result<v1::SmbDomain, ClientError> {
        call_or_locally!(self, "join the domain", smb.join_domain(request), Long).await
    }

    /// Copies the domain's users and groups now.
    pub async fn refresh_domain(&self, request: v1::GetDomainRequest) -> Result<v1::SmbDomain, ClientError> {
        call!(self, "refresh the domain's accounts", smb.refresh_domain(request), Long).await
    }

    rpcs! {
        /// Creates a local account.
        create_smb_user(CreateSmbUserRequest) -> SmbUser = smb.create_user, "create the SMB user";
        /// Replaces the password of a local account.
        set_smb_password(SetSmbPasswordRequest) -> SmbUser = smb.set_password, "set the password";
        /// Lists the local accounts by name.
        smb_users(ListSmbUsersRequest) -> ListSmbUsersResponse = smb.list_users, "list the SMB users";
        /// Deletes a local account.
        delete_smb_user(DeleteSmbUserRequest) -> DeleteSmbUserResponse = smb.delete_user, "delete the SMB user";
        /// Returns the Active Directory domain.
        smb_domain(GetDomainRequest) -> SmbDomain = smb.get_domain, "get the domain";
        /// Leaves the Active Directory domain.
        leave_domain(LeaveDomainRequest) -> LeaveDomainResponse = smb.leave_domain, "leave the domain";
    }
}
