//! The audit log.

use crate::Client;

impl Client {
    rpcs! {
        /// Lists one page of audit records, newest first.
        audit_log(ListAuditRequest) -> ListAuditResponse = audit.list, "read the audit log";
    }
}
