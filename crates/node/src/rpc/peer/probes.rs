//! The `Probes` service: both sides of the measurements of a diagnosis.

use tonic::{Request, Response, Status};
use wire::peer;
use wire::peer::probes_server::Probes;

use crate::diagnosis::{prober, workloads};
use crate::rpc::{check_address, service};

service!(ProbesService);

#[tonic::async_trait]
impl Probes for ProbesService {
    async fn run(&self, request: Request<peer::ProbeRequest>) -> Result<Response<peer::ProbeResponse>, Status> {
        Ok(Response::new(workloads::run(&self.daemon, request.into_inner()).await?))
    }

    async fn measure(&self, request: Request<peer::MeasureRequest>) -> Result<Response<peer::Measurement>, Status> {
        let target = request.into_inner();
        check_address(&target.address)?;
        Ok(Response::new(prober::measure(self.daemon.member()?, target).await?))
    }
}
