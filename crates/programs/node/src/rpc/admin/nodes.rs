//! The `Nodes` service: draining, removal and maintenance of nodes, and their volumes.

use std::time::Duration;

use cluster::membership::{Mode, NodeAdmin, drain_progress};
use cluster::net::Traffic;
use tonic::{Request, Response};
use types::{Action, NodeId, Principal, RecordUpdate, VolumeId};
use wire::peer::replicas_client::ReplicasClient;
use wire::v1::nodes_server::Nodes;
use wire::{Failure, RpcResult, peer, v1};

use crate::daemon::{Member, NewVolume};
use crate::rpc::{AdminService, invalid_setting, parse_class, principal};

/// How long another node may take to list its disks.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);

impl AdminService {
    fn node_admin<T>(&self, request: &Request<T>, node: u64) -> Result<NodeAdmin<'_>, Failure> {
        let Member { state, survey, .. } = &**self.daemon.member()?;
        Ok(NodeAdmin { state, survey, principal: principal(request)?, node: NodeId(node) })
    }

    /// Returns the node that a request names, unless that is this one.
    fn other_node(&self, node: u64) -> Result<Option<NodeId>, Failure> {
        Ok((node != 0 && NodeId(node) != self.daemon.member()?.state.node).then_some(NodeId(node)))
    }

    async fn replicas_of(&self, node: NodeId) -> Result<ReplicasClient, Failure> {
        let member = self.daemon.member()?;
        let owner = member.state.read_local(move |view| view.node(node)).await?;
        Ok(member.peers.channel(&owner, Traffic::Log)?.replicas())
    }

    /// Adds a volume to this node or another. `needed_bytes` is set if it replaces one.
    async fn add_to_node(
        &self,
        principal: Principal,
        v1::AddVolumeRequest { dir, disk_class, node }: v1::AddVolumeRequest,
        needed_bytes: Option<u64>,
    ) -> Result<v1::AddVolumeResponse, Failure> {
        let Some(node) = self.other_node(node)? else {
            let new = NewVolume { principal, dir: dir.into(), class: parse_class(disk_class)?, needed_bytes };
            return self.daemon.add_volume(new).await;
        };
        let mut client = self.replicas_of(node).await?;
        let request = peer::AddReplacementRequest { dir, disk_class, needed_bytes };
        let added = self.daemon.member()?.peers.call(node, wire::REQUEST_TIMEOUT_MAX, client.add_replacement(request));
        Ok(v1::AddVolumeResponse { volume: added.await?.volume, existed: false })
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
        self.node_admin(&request, change.node)?.set_mode(mode, change.force).await?;
        Ok(Response::new(v1::SetNodeModeResponse {}))
    }

    async fn progress(&self, request: Request<v1::DrainProgressRequest>) -> RpcResult<v1::DrainProgress> {
        let v1::DrainProgressRequest { node, volume } = request.into_inner();
        let volume = if volume.is_empty() { None } else { Some(VolumeId(wire::uuid("volume", &volume)?)) };
        Ok(Response::new(drain_progress(&self.daemon.member()?.survey, NodeId(node), volume).await?))
    }

    async fn list_unused_disks(
        &self,
        request: Request<v1::ListUnusedDisksRequest>,
    ) -> RpcResult<v1::ListUnusedDisksResponse> {
        let request = request.into_inner();
        let Some(node) = self.other_node(request.node)? else {
            return Ok(Response::new(self.daemon.unused_disks().await));
        };
        let mut client = self.replicas_of(node).await?;
        let peers = &self.daemon.member()?.peers;
        Ok(Response::new(peers.call(node, LIST_TIMEOUT, client.list_unused_disks(request)).await?))
    }

    async fn add_volume(&self, request: Request<v1::AddVolumeRequest>) -> RpcResult<v1::AddVolumeResponse> {
        let (member, principal, request) = self.unpack(request)?;
        let other = self.other_node(request.node)?;
        let added = Box::pin(self.add_to_node(principal.clone(), request, None)).await?;
        if let Some(node) = other {
            // That node has audited the addition as this node's.
            let event = RecordUpdate::default().audited(Action::AddVolume, format!("{} on node {node}", added.volume));
            member.state.propose_for(principal, event.into()).await?;
        }
        Ok(Response::new(added))
    }

    async fn replace_volume(&self, request: Request<v1::ReplaceVolumeRequest>) -> RpcResult<v1::Job> {
        let change = request.get_ref();
        let admin = self.node_admin(&request, change.node)?;
        let old = VolumeId(wire::uuid("volume", &change.volume)?);
        let v1::ReplaceVolumeRequest { dir, disk_class, node, .. } = change.clone();
        let principal = admin.principal.clone();
        let add = |needed_bytes| async move {
            let new = v1::AddVolumeRequest { dir, disk_class, node };
            let added = self.add_to_node(principal, new, Some(needed_bytes)).await?;
            Ok::<_, Failure>(VolumeId(wire::uuid("volume", &added.volume)?))
        };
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
