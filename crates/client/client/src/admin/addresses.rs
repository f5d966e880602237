//! Floating addresses.

use wire::v1;

use crate::{Client, ClientError};

impl Client {
    /// Lists all floating addresses.
    pub async fn floating_addresses(&self) -> Result<Vec<v1::Address>, ClientError> {
        let request = v1::ListFloatingAddressesRequest {};
        Ok(call!(self, "list the addresses", addresses.list(request)).await?.addresses)
    }

    /// Creates a floating address.
    pub async fn create_address(&self, request: v1::CreateAddressRequest) -> Result<v1::Address, ClientError> {
        call_or_locally!(self, "create the address", addresses.create(request), Call).await
    }

    /// Changes a floating address.
    pub async fn update_address(&self, request: v1::UpdateAddressRequest) -> Result<v1::Address, ClientError> {
        call_or_locally!(self, "change the address", addresses.update(request), Call).await
    }

    rpcs! {
        /// Deletes a floating address.
        delete_address(DeleteAddressRequest) -> DeleteAddressResponse = addresses.delete, "delete the address";
    }
}
