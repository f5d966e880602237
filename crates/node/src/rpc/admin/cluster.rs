//! The `Cluster` service: bootstrap, join and status.

use cluster::ClusterError;
use cluster::status::{Scope, cluster_status};
use tonic::{Request, Response, Status};
use types::Operation;
use wire::v1;
use wire::v1::cluster_server::Cluster;

use super::fsck;
use crate::daemon::Command;
use crate::rpc::{is_from_node, principal, service, too_many};

const TOKENS_MAX: u32 = 64;

service!(ClusterService);

#[tonic::async_trait]
impl Cluster for ClusterService {
    type FsckStream = fsck::ReportStream;

    async fn initialize(
        &self,
        request: Request<v1::InitializeRequest>,
    ) -> Result<Response<v1::InitializeResponse>, Status> {
        let principal = principal(&request)?;
        let v1::InitializeRequest { bootstrap_expect, admin, labels } = request.into_inner();
        let labels = labels.unwrap_or_default().applied_to(self.daemon.config.labels())?;
        let created = self
            .daemon
            .submit(|reply| Command::Bootstrap { principal, bootstrap_expect, admin, labels, reply })
            .await?;
        Ok(Response::new(v1::InitializeResponse {
            cluster: created.cluster.to_string(),
            address: created.address,
            authority_pem: created.authority_pem,
            admin_certificate_pem: created.admin.chain_pem,
            admin_key_pem: created.admin.key_pem.expose().to_owned(),
            tokens: created.tokens,
        }))
    }

    async fn create_tokens(
        &self,
        request: Request<v1::CreateTokensRequest>,
    ) -> Result<Response<v1::CreateTokensResponse>, Status> {
        let member = self.daemon.member()?;
        let principal = principal(&request)?;
        let count = request.into_inner().count;
        if !(1..=TOKENS_MAX).contains(&count) {
            return Err(too_many("count", count as usize).into());
        }
        let tokens = member.issue_tokens(principal, count).await?;
        Ok(Response::new(v1::CreateTokensResponse { tokens }))
    }

    async fn join(
        &self,
        request: Request<v1::JoinClusterRequest>,
    ) -> Result<Response<v1::JoinClusterResponse>, Status> {
        let v1::JoinClusterRequest { token, labels } = request.into_inner();
        let labels = labels.unwrap_or_default().applied_to(self.daemon.config.labels())?;
        let joined = self.daemon.submit(|reply| Command::Join { token, labels, reply }).await?;
        Ok(Response::new(v1::JoinClusterResponse { node: joined.node.0, cluster: joined.cluster.to_string() }))
    }

    async fn accept_time(
        &self,
        request: Request<v1::AcceptTimeRequest>,
    ) -> Result<Response<v1::AcceptTimeResponse>, Status> {
        let member = self.daemon.member()?;
        let principal = principal(&request)?;
        let shown = wire::time("shown", request.into_inner().shown)?;
        member.state.propose_for(principal, Operation::AcceptTime { shown }).await?;
        let state_time = member.state.read(|view| Ok::<_, ClusterError>(view.state_time())).await?;
        Ok(Response::new(v1::AcceptTimeResponse { state_time: Some(state_time.into()) }))
    }

    async fn fsck(&self, _: Request<v1::FsckRequest>) -> Result<Response<Self::FsckStream>, Status> {
        let member = self.daemon.member()?;
        Ok(Response::new(fsck::start(&member.state, &member.background, &member.fsck_slot)?))
    }

    async fn status(&self, request: Request<v1::ClusterStatusRequest>) -> Result<Response<v1::ClusterStatus>, Status> {
        let scope = if is_from_node(&request) { Scope::ThisNode } else { Scope::AllNodes };
        let member = self.daemon.member()?;
        Ok(Response::new(cluster_status(&member.state, &member.survey, &member.identity, scope).await?))
    }
}
