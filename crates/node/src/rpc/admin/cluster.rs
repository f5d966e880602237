//! The `Cluster` service: bootstrap, join and status.

use cluster::ClusterError;
use cluster::status::{Scope, cluster_status};
use tonic::{Request, Response};
use types::Operation;
use wire::v1::cluster_server::Cluster;
use wire::{RpcResult, v1};

use super::fsck;
use crate::daemon::Command;
use crate::rpc::{AdminService, is_from_node, node_addresses, principal, too_many};

const TOKENS_MAX: u32 = 64;

#[tonic::async_trait]
impl Cluster for AdminService {
    type FsckStream = fsck::ReportStream;

    async fn initialize(&self, request: Request<v1::InitializeRequest>) -> RpcResult<v1::InitializeResponse> {
        let principal = principal(&request)?;
        let v1::InitializeRequest { bootstrap_expect, admin, labels } = request.into_inner();
        let labels = labels.unwrap_or_default().applied_to(self.daemon.config.labels())?;
        let command = |reply| Command::Bootstrap { principal, bootstrap_expect, admin, labels, reply };
        Ok(Response::new(self.daemon.submit(command).await?))
    }

    async fn create_tokens(&self, request: Request<v1::CreateTokensRequest>) -> RpcResult<v1::CreateTokensResponse> {
        let member = self.daemon.member()?;
        let principal = principal(&request)?;
        let count = request.into_inner().count;
        if !(1..=TOKENS_MAX).contains(&count) {
            return Err(too_many("count", count as usize).into());
        }
        let tokens = member.issue_tokens(principal, count).await?;
        Ok(Response::new(v1::CreateTokensResponse { tokens }))
    }

    async fn join(&self, request: Request<v1::JoinClusterRequest>) -> RpcResult<v1::JoinClusterResponse> {
        let v1::JoinClusterRequest { token, labels } = request.into_inner();
        let labels = labels.unwrap_or_default().applied_to(self.daemon.config.labels())?;
        Ok(Response::new(self.daemon.submit(|reply| Command::Join { token, labels, reply }).await?))
    }

    async fn accept_time(&self, request: Request<v1::AcceptTimeRequest>) -> RpcResult<v1::AcceptTimeResponse> {
        let member = self.daemon.member()?;
        let principal = principal(&request)?;
        let shown = wire::time("shown", request.into_inner().shown)?;
        member.state.propose_for(principal, Operation::AcceptTime { shown }).await?;
        let state_time = member.state.read(|view| Ok::<_, ClusterError>(view.state_time())).await?;
        Ok(Response::new(v1::AcceptTimeResponse { state_time: Some(state_time.into()) }))
    }

    async fn fsck(&self, _: Request<v1::FsckRequest>) -> RpcResult<Self::FsckStream> {
        let member = self.daemon.member()?;
        Ok(Response::new(fsck::start(&member.state, &member.background, &member.fsck_slot)?))
    }

    async fn list_addresses(&self, _: Request<v1::ListAddressesRequest>) -> RpcResult<v1::ListAddressesResponse> {
        let member = self.daemon.member()?;
        let cluster = member.identity.cluster.to_string();
        Ok(Response::new(v1::ListAddressesResponse { cluster, addresses: node_addresses(member) }))
    }

    async fn status(&self, request: Request<v1::ClusterStatusRequest>) -> RpcResult<v1::ClusterStatus> {
        let scope = if is_from_node(&request) { Scope::ThisNode } else { Scope::AllNodes };
        let member = self.daemon.member()?;
        Ok(Response::new(cluster_status(&member.state, &member.survey, &member.identity, scope).await?))
    }
}
