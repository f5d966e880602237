//! The `Cluster` service: bootstrap, join and status.

use auth::{Caller, Inviter};
use cluster::ClusterError;
use cluster::pki::rotation::Rotation;
use cluster::status::{Scope, cluster_status};
use tonic::{Request, Response};
use types::problem::Remedy;
use types::{ErrorKind, Operation, Timestamp};
use wire::v1::cluster_server::Cluster;
use wire::{ErrorCode, Failure, RpcResult, v1};

use super::fsck;
use super::redaction::Redaction;
use crate::daemon::Command;
use crate::rpc::{AdminService, is_from_node, principal, too_many};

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
        let inviter = match request.extensions().get::<Caller>() {
            Some(Caller::User { name, generation, .. }) => {
                Some(Inviter { name: name.clone(), generation: *generation })
            }
            _ => None,
        };
        let count = request.into_inner().count;
        if !(1..=TOKENS_MAX).contains(&count) {
            return Err(too_many("count", count as usize).into());
        }
        let tokens = member.issue_tokens(principal, inviter, count).await?;
        Ok(Response::new(v1::CreateTokensResponse { tokens }))
    }

    async fn join(&self, request: Request<v1::JoinClusterRequest>) -> RpcResult<v1::JoinClusterResponse> {
        let v1::JoinClusterRequest { token, labels } = request.into_inner();
        let labels = labels.unwrap_or_default().applied_to(self.daemon.config.labels())?;
        Ok(Response::new(self.daemon.submit(|reply| Command::Join { token, labels, reply }).await?))
    }

    async fn get_capacity_history(&self, _: Request<v1::GetCapacityHistoryRequest>) -> RpcResult<v1::CapacityHistory> {
        Ok(Response::new(Box::pin(cluster::capacity::history(&self.daemon.member()?.survey)).await?))
    }

    async fn accept_time(&self, request: Request<v1::AcceptTimeRequest>) -> RpcResult<v1::AcceptTimeResponse> {
        let (member, principal, request) = self.unpack(request)?;
        let shown = wire::time("shown", request.shown)?;
        let is_far_ahead = move |view: namespace::View| {
            let ahead = view.state_time().seconds_after(shown);
            let is_far = view.time_jump().is_none() && ahead > namespace::TIME_SLACK.as_secs();
            Ok::<_, ClusterError>(is_far.then_some(ahead))
        };
        if let Some(ahead) = member.state.read(is_far_ahead).await? {
            let reason =
                format!("there is no clock jump to accept, and cluster time is {ahead} s ahead of the given time");
            return Err(Failure::new(ErrorKind::Conflict, ErrorCode::TimeAhead, reason)
                .remedy(Remedy::rewind_cluster_time())
                .into());
        }
        member.state.propose_for(principal, Operation::AcceptTime { shown }).await?;
        let state_time = member.state.read(|view| Ok::<_, ClusterError>(view.state_time())).await?;
        Ok(Response::new(v1::AcceptTimeResponse { state_time: Some(state_time.into()) }))
    }

    async fn rewind_time(&self, request: Request<v1::RewindTimeRequest>) -> RpcResult<v1::RewindTimeResponse> {
        let (member, principal, request) = self.unpack(request)?;
        let actual = wire::time("actual", request.actual)?;
        check_rewind(&cluster_status(&member.survey, &member.identity, Scope::AllNodes).await?, actual)?;
        member.state.propose_for(principal, Operation::RewindTime { actual }).await?;
        let state_time = member.state.read(|view| Ok::<_, ClusterError>(view.state_time())).await?;
        Ok(Response::new(v1::RewindTimeResponse { state_time: Some(state_time.into()) }))
    }

    async fn fsck(&self, _: Request<v1::FsckRequest>) -> RpcResult<Self::FsckStream> {
        Ok(Response::new(fsck::start(self.daemon.member()?)?))
    }

    async fn list_addresses(&self, _: Request<v1::ListAddressesRequest>) -> RpcResult<v1::ListAddressesResponse> {
        let member = self.daemon.member()?;
        let cluster = member.identity.cluster.to_string();
        let authority_pem = member.pki.roots.borrow().trusted_pem();
        let addresses = service::node_addresses(&member.peers, &member.config.network.advertise);
        Ok(Response::new(v1::ListAddressesResponse { cluster, addresses, authority_pem }))
    }

    async fn rotate_authority(&self, request: Request<v1::RotateAuthorityRequest>) -> RpcResult<v1::Job> {
        let (member, principal, _) = self.unpack(request)?;
        let rotation = Rotation::next(&member.pki_context()).await?;
        Ok(Response::new(member.jobs().start(principal, &rotation).await?))
    }

    async fn list_holds(&self, _: Request<v1::ListHoldsRequest>) -> RpcResult<v1::ListHoldsResponse> {
        let holds = self.daemon.member()?.state.read(|view| view.records::<control::hold::Hold>()).await?;
        Ok(Response::new(v1::ListHoldsResponse { holds: holds.into_iter().map(|hold| hold.value.into()).collect() }))
    }

    async fn release_hold(&self, request: Request<v1::ReleaseHoldRequest>) -> RpcResult<v1::ReleaseHoldResponse> {
        let (member, principal, v1::ReleaseHoldRequest { id }) = self.unpack(request)?;
        control::hold::release(&member.state, principal, &id).await?;
        Ok(Response::new(v1::ReleaseHoldResponse {}))
    }

    async fn raise_format_level(
        &self,
        request: Request<v1::RaiseFormatLevelRequest>,
    ) -> RpcResult<v1::RaiseFormatLevelResponse> {
        let (member, principal, v1::RaiseFormatLevelRequest { level }) = self.unpack(request)?;
        let former_level = cluster::format_level::raise(&member.state, &member.survey, principal, level).await?;
        Ok(Response::new(v1::RaiseFormatLevelResponse { former_level }))
    }

    async fn status(&self, request: Request<v1::ClusterStatusRequest>) -> RpcResult<v1::ClusterStatus> {
        let scope = if is_from_node(&request) { Scope::ThisNode } else { Scope::AllNodes };
        let member = self.daemon.member()?;
        let status = match cluster_status(&member.survey, &member.identity, scope).await {
            Ok(status) => Box::pin(member.alerts.explain(status)).await?,
            Err(error) => member.alerts.of_damage().ok_or(error)?,
        };
        // Another node needs the errors, to show them to its own operators.
        Ok(Response::new(if is_from_node(&request) { status } else { Redaction::of(&request).status(status) }))
    }
}

/// Fails unless the clocks of all reachable nodes show the actual time, and cluster time is ahead of them.
fn check_rewind(status: &v1::ClusterStatus, actual: Timestamp) -> Result<(), Failure> {
    let refuse = |reason: String| Err(Failure::new(ErrorKind::Conflict, ErrorCode::TimeNotRewound, reason));
    let state_time = status.state_time.unwrap_or_default();
    let mut is_ahead = false;
    for (node, clock) in status.nodes.iter().filter_map(|status| Some((status.node.as_ref()?, status.clock?.now?))) {
        let difference = clock.seconds.abs_diff(actual.seconds);
        if difference > namespace::TIME_SLACK.as_secs() {
            let advice = "correct it, or give the current time";
            return refuse(format!("the clock of node {} is {difference} s from the given time: {advice}", node.name));
        }
        // Clock reports have whole seconds.
        is_ahead |= state_time.seconds > clock.seconds.saturating_add(1);
    }
    let reason = "cluster time is not ahead of the clocks, so it cannot be set back";
    if is_ahead { Ok(()) } else { refuse(reason.to_owned()) }
}
