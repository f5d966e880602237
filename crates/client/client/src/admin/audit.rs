//! The audit log, the file audit, open files, blocked users and ransomware incidents.

use wire::v1;

use crate::{Client, Result};

impl Client {
    /// Blocks or unblocks a user. Returns warnings about what a block does not prevent.
    pub async fn block_user(&self, name: &str, blocked: bool) -> Result<Vec<v1::Problem>> {
        let action = if blocked { "block the user" } else { "unblock the user" };
        let request = v1::BlockUserRequest { name: name.to_owned(), blocked };
        Ok(call!(self, action, file_audit.block_user(request)).await?.warnings)
    }

    rpcs! {
        /// Returns the suspected ransomware attack that has not been dismissed, if any.
        incident() -> Option<v1::Incident> = file_audit.get_incident(GetIncidentRequest).incident, "get the incident";
        /// Lists one page of audit records, newest first.
        audit_log(ListAuditRequest) -> ListAuditResponse = audit.list, "read the audit log";
        /// Lists one page of file events, newest first. A page may be empty although more follow.
        file_events(ListFileEventsRequest) -> ListFileEventsResponse = file_audit.list, "read the file audit";
        /// Lists the files that clients have open or locked.
        open_files(ListOpenFilesRequest) -> ListOpenFilesResponse = file_audit.list_open_files, "list the open files";
        /// Sets the size limit of the file audit, in bytes. 0 turns it off.
        resize_file_audit(ResizeFileAuditRequest) -> FileAuditStatus = file_audit.resize, "resize the file audit";
        /// Ends the session or SMB connection that has an ID from [`Self::open_files`].
        close_open_file(CloseOpenFileRequest) -> CloseOpenFileResponse = file_audit.close_open_file, "close the file";
    }
}
