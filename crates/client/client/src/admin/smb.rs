//! The Active Directory domain of the SMB servers.

use wire::v1;

use crate::{Client, ClientError};

impl Client {
    /// Joins an Active Directory domain.
    pub async fn join_domain(&self, request: v1::JoinDomainRequest) -> Result<v1::SmbDomain, ClientError> {
        call_or_locally!(self, "join the domain", smb.join_domain(request), Long).await
    }

    rpcs! {
        /// Returns the Active Directory domain.
        smb_domain(GetDomainRequest) -> SmbDomain = smb.get_domain, "get the domain";
        /// Leaves the Active Directory domain.
        leave_domain(LeaveDomainRequest) -> LeaveDomainResponse = smb.leave_domain, "leave the domain";
        /// Copies the domain's users and groups now.
        refresh_domain(GetDomainRequest) -> SmbDomain = smb.refresh_domain, "refresh the domain's accounts", Long;
    }
}
