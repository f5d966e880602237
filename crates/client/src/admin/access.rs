//! Exports and users.

use wire::{Connection, v1};

use crate::{Client, ClientError};

/// Defines a method that sends a request unchanged, with retries, and returns the response.
macro_rules! rpc {
    ($(#[$doc:meta])* $name:ident($request:ident) -> $response:ident = $service:ident.$method:ident, $action:literal) => {
        $(#[$doc])*
        ///
        /// # Errors
        /// Fails if the request is rejected, or if no node responds.
        pub async fn $name(&self, request: v1::$request) -> Result<v1::$response, ClientError> {
            let send = |to: Connection| {
                let request = Clone::clone(&request);
                async move { to.$service().$method(request).await }
            };
            self.router().call($action, send).await
        }
    };
}
pub(super) use rpc;

impl Client {
    /// Creates a one-time login link to the console of the connected node.
    ///
    /// # Errors
    /// `Denied` if `role` exceeds the caller's; `Conflict` if the console is disabled.
    pub async fn console_link(&self, role: Option<&str>) -> Result<v1::ConsoleLink, ClientError> {
        let send = |to: Connection| {
            let request = v1::CreateLinkRequest { role: role.map(str::to_owned) };
            async move { to.console().create_link(request).await }
        };
        // Retrying is safe: a link from a lost response is never disclosed, and expires.
        self.router().call("create a console link", send).await
    }

    rpc! {
        /// Exports a directory.
        create_export(CreateExportRequest) -> Export = exports.create, "create the export"
    }
    rpc! {
        /// Changes the settings of an export.
        update_export(UpdateExportRequest) -> Export = exports.update, "update the export"
    }
    rpc! {
        /// Lists the exports, and the addresses that serve them over NFS.
        exports(ListExportsRequest) -> ListExportsResponse = exports.list, "list the exports"
    }
    rpc! {
        /// Deletes an export, but not its files.
        delete_export(DeleteExportRequest) -> DeleteExportResponse = exports.delete, "delete the export"
    }
    rpc! {
        /// Creates a user and obtains its first certificate.
        create_user(CreateUserRequest) -> UserCertificate = users.create, "create the user"
    }
    rpc! {
        /// Obtains another certificate for a user.
        renew_user(RenewUserRequest) -> UserCertificate = users.renew, "renew the certificate"
    }
    rpc! {
        /// Lists the users, including revoked ones.
        users(ListUsersRequest) -> ListUsersResponse = users.list, "list the users"
    }
    rpc! {
        /// Revokes all certificates of a user.
        revoke_user(RevokeUserRequest) -> User = users.revoke, "revoke the user"
    }
}
