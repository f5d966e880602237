//! The `Nodes` service: draining, removal and maintenance of nodes, and their volumes.

use cluster::membership::{Mode, NodeAdmin, drain_progress};
use tonic::{Request, Response};
use types::{NodeId, VolumeId};
use wire::v1::nodes_server::Nodes;
use wire::{Failure, RpcResult, v1};

use crate::daemon::Command;
use crate::rpc::{AdminService, invalid_setting, principal};

impl AdminService {
    fn node_admin<T>(&self, request: &Request<T>, node: u64) -> Result<NodeAdmin<'_>, Failure> {
        let member = self.daemon.member()?;
        Ok(NodeAdmin {
            state: &member.state,
            survey: &member.survey,
            principal: principal(request)?,
            node: NodeId(node),
        })
    }
}

#[tonic::async_trait]
impl Nodes for AdminService {
    async fn set_mode(&self, request: Request<v1::SetNodeModeRequest>) -> RpcResult<v1::SetNodeModeResponse> {
        let change = request.get_ref();
        let mode = match change.mode() {
            v1::NodeMode::InService => Mode::InService,
            v1::NodeMode::Maintenance => Mode::Maintenance,
            v1::NodeMode::Draining => Mode::Draining,
            v1::NodeMode::Removing => Mode::Removing,
            v1::NodeMode::Unspecified => return Err(invalid_setting("the mode is missing or unknown").into()),
        };
        let admin = self.node_admin(&request, change.node)?;
        admin.set_mode(mode, change.force).await?;
        Ok(Response::new(v1::SetNodeModeResponse {}))
    }

    async fn progress(&self, request: Request<v1::DrainProgressRequest>) -> RpcResult<v1::DrainProgress> {
        let v1::DrainProgressRequest { node, volume } = request.into_inner();
        let volume = if volume.is_empty() { None } else { Some(VolumeId(wire::uuid("volume", &volume)?)) };
        let member = self.daemon.member()?;
        Ok(Response::new(drain_progress(&member.state, NodeId(node), volume).await?))
    }

    async fn add_volume(&self, request: Request<v1::AddVolumeRequest>) -> RpcResult<v1::AddVolumeResponse> {
        let principal = principal(&request)?;
        let dir = std::path::PathBuf::from(request.into_inner().dir);
        let volume = self.daemon.submit(|reply| Command::AddVolume { principal, dir, reply }).await?;
        Ok(Response::new(v1::AddVolumeResponse { volume: volume.to_string() }))
    }

    async fn retire_volume(&self, request: Request<v1::RetireVolumeRequest>) -> RpcResult<v1::RetireVolumeResponse> {
        let change = request.get_ref();
        let admin = self.node_admin(&request, change.node)?;
        let volume = VolumeId(wire::uuid("volume", &change.volume)?);
        admin.retire_volume(volume, change.accept_loss).await?;
        Ok(Response::new(v1::RetireVolumeResponse {}))
    }
}
