//! Exports, their users, and the floating addresses that serve them.

use types::UserRole;
use wire::{Numbered as _, v1};

use crate::{Client, Result};

impl Client {
    /// Creates a one-time login link to the console of the connected node.
    ///
    /// # Errors
    /// `Denied` if `role` exceeds the caller's; `Conflict` if the console is disabled.
    pub async fn console_link(&self, role: Option<UserRole>) -> Result<v1::ConsoleLink> {
        let request = v1::CreateLinkRequest { role: role.map_or(0, UserRole::number) };
        // Retrying is safe: a link from a lost response is never disclosed, and expires.
        call!(self, "create a console link", console.create_link(request)).await
    }

    /// Lists the exports by name.
    pub async fn exports(&self) -> Result<Vec<v1::Export>> {
        Ok(all_pages!(self, "list the exports", exports.list(ListExportsRequest).exports).exports)
    }

    /// Lists the users by name, including revoked ones.
    pub async fn users(&self) -> Result<Vec<v1::User>> {
        Ok(all_pages!(self, "list the users", users.list(ListUsersRequest).users).users)
    }

    rpcs! {
        /// Creates a floating address.
        create_address(CreateAddressRequest) -> Address = addresses.create, "create the address", Call, or_locally;
        /// Changes a floating address.
        update_address(UpdateAddressRequest) -> Address = addresses.update, "change the address", Call, or_locally;
        /// Lists all floating addresses.
        floating_addresses() -> Vec<v1::Address> = addresses.list(ListFloatingAddressesRequest).addresses, "list the addresses";
        /// Exports a directory.
        create_export(CreateExportRequest) -> Export = exports.create, "create the export";
        /// Changes the settings of an export.
        update_export(UpdateExportRequest) -> Export = exports.update, "update the export";
        /// Returns an export.
        get_export(GetExportRequest) -> Export = exports.get, "get the export";
        /// Returns what a mount needs to apply the access lists.
        resolve_access(ResolveAccessRequest) -> ResolveAccessResponse = exports.resolve_access, "read the access lists";
        /// Deletes an export, but not its files.
        delete_export(DeleteExportRequest) -> DeleteExportResponse = exports.delete, "delete the export";
        /// Creates a user and obtains its first certificate.
        create_user(CreateUserRequest) -> UserCertificate = users.create, "create the user";
        /// Changes a user's exports, IDs, certificate lifetime or end date.
        update_user(UpdateUserRequest) -> User = users.update, "update the user";
        /// Obtains another certificate for a user.
        renew_user(RenewUserRequest) -> UserCertificate = users.renew, "renew the certificate";
        /// Returns a user.
        get_user(GetUserRequest) -> User = users.get, "get the user";
        /// Revokes all certificates of a user.
        revoke_user(RevokeUserRequest) -> RevokeUserResponse = users.revoke, "revoke the user";
        /// Starts a job that replaces the CA's key and root certificate.
        rotate_authority(RotateAuthorityRequest) -> Job = cluster.rotate_authority, "rotate the CA";
        /// Raises the cluster's format level, which cannot be undone.
        raise_format_level(RaiseFormatLevelRequest) -> RaiseFormatLevelResponse = cluster.raise_format_level, "upgrade the cluster";
        /// Deletes a floating address.
        delete_address(DeleteAddressRequest) -> DeleteAddressResponse = addresses.delete, "delete the address";
    }
}
