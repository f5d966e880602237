//! The audit log.

use wire::{Connection, v1};

use crate::{Client, ClientError};

impl Client {
    /// Lists one page of audit records, newest first.
    pub async fn audit_log(&self, request: v1::ListAuditRequest) -> Result<v1::ListAuditResponse, ClientError> {
        let request = &request;
        let send = |to: Connection| async move { to.audit().list(request.clone()).await };
        self.router().call("read the audit log", send).await
    }
}
