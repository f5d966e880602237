//! The ACLs of files and directories.

use crate::Client;

impl Client {
    rpcs! {
        /// Returns the owner, group and ACL of a file.
        get_acl(GetAclRequest) -> FileAcl = permissions.get_acl, "get the permissions";
        /// Changes entries of an ACL.
        set_acl(SetAclRequest) -> SetAclResponse = permissions.set_acl, "change the permissions";
        /// Reports what a user may do with a file, and which entry decides.
        check_access(CheckAccessRequest) -> AccessReport = permissions.check_access, "check the access";
        /// Reports what a recursive change of an ACL would do.
        preview_acl(PreviewAclRequest) -> PreviewAclResponse = permissions.preview_acl, "preview the change";
    }
}
