//! The `Pools` service.

use cluster::balance::{list_pools, update_pool};
use tonic::{Request, Response, Status};
use wire::v1;
use wire::v1::pools_server::Pools;

use crate::rpc::{principal, service};

service!(PoolsService);

#[tonic::async_trait]
impl Pools for PoolsService {
    async fn list(&self, _: Request<v1::ListPoolsRequest>) -> Result<Response<v1::ListPoolsResponse>, Status> {
        let member = self.daemon.member()?;
        Ok(Response::new(list_pools(&member.state, &member.survey).await?))
    }

    async fn update(&self, request: Request<v1::UpdatePoolRequest>) -> Result<Response<v1::ListPoolsResponse>, Status> {
        let member = self.daemon.member()?;
        let principal = principal(&request)?;
        member.require_formed().await?;
        update_pool(&member.state, principal, request.into_inner()).await?;
        Ok(Response::new(list_pools(&member.state, &member.survey).await?))
    }
}
