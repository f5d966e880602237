//! The `Pools` service.

use cluster::balance::{list_pools, update_pool};
use tonic::{Request, Response};
use wire::v1::pools_server::Pools;
use wire::{RpcResult, v1};

use crate::rpc::AdminService;

#[tonic::async_trait]
impl Pools for AdminService {
    async fn list(&self, _: Request<v1::ListPoolsRequest>) -> RpcResult<v1::ListPoolsResponse> {
        let member = self.daemon.member()?;
        Ok(Response::new(list_pools(&member.state, &member.survey).await?))
    }

    async fn update(&self, request: Request<v1::UpdatePoolRequest>) -> RpcResult<v1::ListPoolsResponse> {
        let (member, principal, request) = self.unpack(request)?;
        member.files.require_formed().await?;
        update_pool(&member.state, &member.survey, principal, request).await?;
        Ok(Response::new(list_pools(&member.state, &member.survey).await?))
    }

    async fn scrub(&self, request: Request<v1::ScrubPoolRequest>) -> RpcResult<v1::Job> {
        let (member, principal, request) = self.unpack(request)?;
        Ok(Response::new(crate::scrub::start(member, principal, request.name).await?))
    }
}
