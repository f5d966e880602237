//! The ACLs and owners of files and directories, and the deletion of trees.

use std::collections::BTreeSet;

use bytes::Bytes;
use types::problem::{Problem, Remedy, Span, Text};
use types::{ErrorKind, text};
use wire::v1;

use crate::{Client, Result, printable};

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
        /// Reports whose access a move would change.
        preview_move(PreviewMoveRequest) -> PreviewMoveResponse = permissions.preview_move, "preview the move";
        /// Starts a job that removes a directory with everything below it.
        delete_tree(DeleteTreeRequest) -> DeleteTreeResponse = trees.delete, "delete the folder";
        /// Lists homes and recycle bins.
        personal_directories(ListPersonalRequest) -> ListPersonalResponse = trees.list_personal, "list the homes and recycle bins";
        /// Gives a home or a recycle bin to another user.
        hand_over(HandOverRequest) -> HandOverResponse = trees.hand_over, "hand the folder over";
    }

    /// Returns the files at or below `path` that SMB users have open, but could not open again. An open file keeps its access when
    /// an ACL changes. Files that cannot be checked are left out.
    pub async fn refused_open_files(&self, path: Bytes) -> Vec<v1::OpenFile> {
        let listing = self.open_files(v1::ListOpenFilesRequest { path, local: false }).await.unwrap_or_default();
        if listing.truncated || !listing.unreachable_nodes.is_empty() {
            self.warn(
                Text::from("not all open files were checked, and SMB clients keep those")
                    .remedy(Remedy::list_open_files()),
            );
        }
        let mut refused = Vec::new();
        for file in listing.files {
            let actor = file.actor.as_ref().filter(|actor| actor.protocol == "smb");
            let Some(uid) = actor.and_then(|actor| actor.uid) else { continue };
            let action = if file.mode == "write" { "edit" } else { "read" };
            let request = v1::CheckAccessRequest { path: file.path.clone(), user: uid.to_string() };
            let verdicts = self.check_access(request).await.unwrap_or_default().verdicts;
            if verdicts.iter().any(|verdict| verdict.action == action && !verdict.allowed) {
                refused.push(file);
            }
        }
        refused
    }

    /// Ends the SMB connections that have lost access to an open file since [`Self::refused_open_files`] returned `before`.
    /// Those in `before` are only named, because they may be a file admin's, or come through another export.
    pub async fn disconnect_refused(&self, path: Bytes, before: &[v1::OpenFile]) -> Result<()> {
        let mut ended = BTreeSet::new();
        for v1::OpenFile { id, path, actor, .. } in self.refused_open_files(path).await {
            let user = printable(actor.unwrap_or_default().user.as_bytes());
            let file = printable(&path);
            if before.iter().any(|old| old.id == id && old.path == path) {
                self.warn(
                    text!("{} still has {} open over SMB", Span::user(user), Span::path(file))
                        .remedy(Remedy::close_open_file(id)),
                );
            } else if ended.insert(id.clone()) {
                match self.close_open_file(v1::CloseOpenFileRequest { id }).await {
                    Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                    _ => self.warn(text!(
                        "disconnected {}, who had {} open over SMB",
                        Span::user(user),
                        Span::path(file)
                    )),
                }
            }
        }
        Ok(())
    }

    fn warn(&self, warning: impl Into<Problem>) {
        if let Some(handle) = self.router().on_warning.get() {
            handle(&warning.into().or_code(wire::ErrorCode::Warning));
        }
    }
}
