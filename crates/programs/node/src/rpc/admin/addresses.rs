//! The `Addresses` service.

use tonic::{Request, Response};
use types::FloatingAddress;
use wire::v1::addresses_server::Addresses;
use wire::{RpcResult, v1};

use crate::rpc::{AdminService, invalid_setting, principal};

#[tonic::async_trait]
impl Addresses for AdminService {
    async fn create(&self, request: Request<v1::CreateAddressRequest>) -> RpcResult<v1::Address> {
        let v1::CreateAddressRequest { address, interface, validate_only } = request.get_ref();
        let address = FloatingAddress::new(address, interface).map_err(invalid_setting)?;
        let addresses = self.daemon.member()?.addresses();
        if let Some(confinement) = self.daemon.config.confinement.of_caller(&request) {
            confinement.check_floating(address.ip)?;
        }
        Ok(Response::new(match validate_only {
            true => addresses.validate(&address).await?,
            false => addresses.create(principal(&request)?, address).await?,
        }))
    }

    async fn list(&self, _: Request<v1::ListFloatingAddressesRequest>) -> RpcResult<v1::ListFloatingAddressesResponse> {
        let addresses = self.daemon.member()?.addresses().list().await?;
        Ok(Response::new(v1::ListFloatingAddressesResponse { addresses }))
    }

    async fn update(&self, _: Request<v1::UpdateAddressRequest>) -> RpcResult<v1::Address> {
        Err(invalid_setting("an address cannot change").into())
    }

    async fn delete(&self, request: Request<v1::DeleteAddressRequest>) -> RpcResult<v1::DeleteAddressResponse> {
        let ip = request.get_ref().address.split('/').next().unwrap_or_default().parse();
        let ip = ip.map_err(|_| invalid_setting("expected an IP address from `holdfast address list`"))?;
        self.daemon.member()?.addresses().delete(principal(&request)?, ip).await?;
        Ok(Response::new(v1::DeleteAddressResponse {}))
    }
}
