//! The `Nodes` service: draining, removal and maintenance of nodes, and their volumes.

use cluster::membership::{Mode, NodeAdmin, drain_progress};
use cluster::net::Traffic;
use tonic::{Request, Response};
use types::{NodeId, VolumeId};
use wire::v1::nodes_server::Nodes;
use wire::{Failure, RpcResult, peer, v1};

use crate::daemon::NewVolume;
use crate::rpc::{AdminService, invalid_setting, parse_class, principal};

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

    /// Adds the new volume of a replacement to this node or another.
    async fn add_replacement(
        &self,
        admin: &NodeAdmin<'_>,
        change: &v1::ReplaceVolumeRequest,
        needed_bytes: u64,
    ) -> Result<VolumeId, Failure> {
        let v1::ReplaceVolumeRequest { dir, disk_class, .. } = change.clone();
        let node = admin.node;
        let volume = if node == admin.state.node {
            let principal = admin.principal.clone();
            let class = parse_class(disk_class)?;
            let new = NewVolume { principal, dir: dir.into(), class, needed_bytes: Some(needed_bytes) };
            self.daemon.add_volume(new).await?.volume
        } else {
            let peers = &self.daemon.member()?.peers;
            let owner = admin.state.read_local(move |view| view.node(node)).await?;
            let mut client = peers.channel(&owner, Traffic::Log)?.replicas();
            let request = peer::AddReplacementRequest { dir, disk_class, needed_bytes: Some(needed_bytes) };
            peers.call(node, wire::REQUEST_TIMEOUT_MAX, client.add_replacement(request)).await?.volume
        };
        Ok(VolumeId(wire::uuid("volume", &volume)?))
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
        Ok(Response::new(drain_progress(&member.survey, NodeId(node), volume).await?))
    }

    async fn list_unused_disks(
        &self,
        _: Request<v1::ListUnusedDisksRequest>,
    ) -> RpcResult<v1::ListUnusedDisksResponse> {
        Err(tonic::Status::unimplemented("ListUnusedDisks"))
    }

    async fn add_volume(&self, request: Request<v1::AddVolumeRequest>) -> RpcResult<v1::AddVolumeResponse> {
        let principal = principal(&request)?;
        let v1::AddVolumeRequest { dir, disk_class, .. } = request.into_inner();
        let volume = NewVolume { principal, dir: dir.into(), class: parse_class(disk_class)?, needed_bytes: None };
        Ok(Response::new(self.daemon.add_volume(volume).await?))
    }

    async fn replace_volume(&self, request: Request<v1::ReplaceVolumeRequest>) -> RpcResult<v1::Job> {
        let change = request.get_ref();
        let admin = self.node_admin(&request, change.node)?;
        let old = VolumeId(wire::uuid("volume", &change.volume)?);
        let add = |needed_bytes| self.add_replacement(&admin, change, needed_bytes);
        let replacement =
            Box::pin(admin.prepare_replacement(old, change.dir.as_ref(), change.accept_loss, add)).await?;
        let job = self.daemon.member()?.jobs().start(admin.principal.clone(), &replacement).await?;
        // The job does this too, but by then the balancer would have begun to fill the new volume from other disks.
        replacement.begin(admin.state).await?;
        Ok(Response::new(job))
    }

    async fn retire_volume(&self, request: Request<v1::RetireVolumeRequest>) -> RpcResult<v1::RetireVolumeResponse> {
        let change = request.get_ref();
        let admin = self.node_admin(&request, change.node)?;
        let volume = VolumeId(wire::uuid("volume", &change.volume)?);
        admin.retire_volume(volume, change.accept_loss).await?;
        Ok(Response::new(v1::RetireVolumeResponse {}))
    }
}
