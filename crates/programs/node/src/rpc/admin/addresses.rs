//! The `Addresses` service.

use std::net::IpAddr;

use tonic::{Request, Response};
use types::FloatingAddress;
use types::problem::Remedy;
use wire::v1::addresses_server::Addresses;
use wire::{Failure, RpcResult, v1};

use crate::rpc::{AdminService, invalid_setting, principal};

#[tonic::async_trait]
impl Addresses for AdminService {
    async fn create(&self, request: Request<v1::CreateAddressRequest>) -> RpcResult<v1::Address> {
        let v1::CreateAddressRequest { address, interface, validate_only } = request.get_ref();
        let addresses = self.daemon.member()?.addresses();
        let address = addresses.parse(address, interface).await?;
        self.confine_address(&request, &address)?;
        Ok(Response::new(match validate_only {
            true => addresses.validate(&address, None).await?,
            false => addresses.create(principal(&request)?, address).await?,
        }))
    }

    async fn list(&self, _: Request<v1::ListFloatingAddressesRequest>) -> RpcResult<v1::ListFloatingAddressesResponse> {
        let addresses = self.daemon.member()?.addresses().list().await?;
        Ok(Response::new(v1::ListFloatingAddressesResponse { addresses }))
    }

    async fn update(&self, request: Request<v1::UpdateAddressRequest>) -> RpcResult<v1::Address> {
        let v1::UpdateAddressRequest { address, new_address, interface, take_shares } = request.get_ref();
        let member = self.daemon.member()?;
        let addresses = member.addresses();
        let ip = parse_ip(address)?;
        let new = match (new_address.as_str(), interface.as_str()) {
            ("", "") => None,
            ("", _) => Some(addresses.parse(address, interface).await?),
            _ => Some(addresses.parse(new_address, interface).await?),
        };
        new.iter().try_for_each(|new| self.confine_address(&request, new))?;
        let updated = addresses.update(principal(&request)?, ip, new, *take_shares).await?;
        member.smb.settle().await?;
        Ok(Response::new(updated))
    }

    async fn delete(&self, request: Request<v1::DeleteAddressRequest>) -> RpcResult<v1::DeleteAddressResponse> {
        let member = self.daemon.member()?;
        member.addresses().delete(principal(&request)?, parse_ip(&request.get_ref().address)?).await?;
        member.smb.settle().await?;
        Ok(Response::new(v1::DeleteAddressResponse {}))
    }
}

impl AdminService {
    fn confine_address<T>(&self, request: &Request<T>, address: &FloatingAddress) -> Result<(), Failure> {
        let confinement = self.daemon.config.confinement.of_caller(request);
        confinement.map_or(Ok(()), |confinement| confinement.check_floating(address.ip))
    }
}

/// Parses an address with or without its prefix length.
fn parse_ip(address: &str) -> Result<IpAddr, Failure> {
    let ip = address.split('/').next().unwrap_or_default().parse();
    ip.map_err(|_| invalid_setting("expected a floating IP address").remedy(Remedy::list_addresses()))
}
