//! Exports and users.

use types::UserRole;
use wire::{Connection, Numbered as _, v1};

use super::all_pages;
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
    pub async fn console_link(&self, role: Option<UserRole>) -> Result<v1::ConsoleLink, ClientError> {
        let send = |to: Connection| {
            let request = v1::CreateLinkRequest { role: role.map_or(0, UserRole::number) };
            async move { to.console().create_link(request).await }
        };
        // Retrying is safe: a link from a lost response is never disclosed, and expires.
        self.router().call("create a console link", send).await
    }

    /// Lists the exports by name.
    pub async fn exports(&self) -> Result<Vec<v1::Export>, ClientError> {
        Ok(all_pages!(self, "list the exports", exports.list(ListExportsRequest).exports).exports)
    }

    /// Lists the users by name, including revoked ones.
    pub async fn users(&self) -> Result<Vec<v1::User>, ClientError> {
        Ok(all_pages!(self, "list the users", users.list(ListUsersRequest).users).users)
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
        /// Returns an export.
        get_export(GetExportRequest) -> Export = exports.get, "get the export"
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
        /// Returns a user.
        get_user(GetUserRequest) -> User = users.get, "get the user"
    }
    rpc! {
        /// Revokes all certificates of a user.
        revoke_user(RevokeUserRequest) -> User = users.revoke, "revoke the user"
    }
}
