//! The ACLs of files and directories.

use std::collections::BTreeSet;

use bytes::Bytes;
use wire::v1;

use crate::{Client, printable};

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

    /// Warns about each SMB connection that has a file open at or below `path` which its user could not open again. As on
    /// Windows, an open file keeps its access when an ACL changes. Files that cannot be checked are left out.
    pub async fn warn_about_open_files(&self, path: Bytes) {
        let Some(warn) = self.router().on_warning.get() else { return };
        let listing = self.open_files(v1::ListOpenFilesRequest { path, local: false }).await.unwrap_or_default();
        let mut named = BTreeSet::new();
        for v1::OpenFile { id, path, actor, mode, .. } in listing.files {
            let actor = actor.filter(|actor| actor.protocol == "smb" && !named.contains(&id));
            let Some(v1::Actor { uid: Some(uid), user, .. }) = actor else { continue };
            let action = if mode == "write" { "edit" } else { "read" };
            let request = v1::CheckAccessRequest { path: path.clone(), user: uid.to_string() };
            let verdicts = self.check_access(request).await.unwrap_or_default().verdicts;
            if verdicts.iter().any(|verdict| verdict.action == action && !verdict.allowed) {
                warn(&format!(
                    "{} can still {action} {}, which is open over SMB: to end that connection, run `holdfast fs open --close {id}`",
                    printable(user.as_bytes()),
                    printable(&path)
                ));
                named.insert(id);
            }
        }
    }
}
