//! The `Probes` service: both sides of the measurements of a diagnosis, and the check of a new floating address.

use tonic::{Request, Response};
use wire::peer::probes_server::Probes;
use wire::{RpcResult, peer};

use super::PeerService;
use crate::diagnosis::{prober, workloads};
use crate::rpc::{check_address, invalid_setting};

#[tonic::async_trait]
impl Probes for PeerService {
    async fn run(&self, request: Request<peer::ProbeRequest>) -> RpcResult<peer::ProbeResponse> {
        Ok(Response::new(workloads::run(&self.daemon, request.into_inner()).await?))
    }

    async fn measure(&self, request: Request<peer::MeasureRequest>) -> RpcResult<peer::Measurement> {
        let target = request.into_inner();
        check_address(&target.address)?;
        Ok(Response::new(prober::measure(self.daemon.member()?, target).await?))
    }

    async fn check_address(
        &self,
        request: Request<peer::CheckAddressRequest>,
    ) -> RpcResult<peer::CheckAddressResponse> {
        let peer::CheckAddressRequest { address, interface } = request.into_inner();
        let address = types::FloatingAddress::new(&address, &interface).map_err(invalid_setting)?;
        Ok(Response::new(self.daemon.member()?.addresses().check(address).await?))
    }
}
