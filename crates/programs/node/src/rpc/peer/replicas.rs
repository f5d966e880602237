//! The `Replicas` service: reads and writes of blocks on this node's own volumes.

use std::collections::BTreeSet;

use blockstore::volumes::Requester;
use cluster::ClusterError;
use cluster::data::{Put, priority_of, to_message};
use cluster::maintenance::{Totals, scrub_node};
use service::blocks::{Page, block_parts, placement_group, read_until_full, stored_blocks};
use tonic::{Request, Response};
use types::{BlockPart, NodeId, OperationError, PgId, PgVersion, PlacementGroup, Replica};
use wire::peer::replicas_server::Replicas;
use wire::{RpcResult, peer, v1};

use super::PeerService;
use crate::daemon::NewVolume;
use crate::rpc::{calling_node, parse_class};

#[tonic::async_trait]
impl Replicas for PeerService {
    type ScrubStream = Totals;

    async fn put(&self, request: Request<peer::PutRequest>) -> RpcResult<peer::PutResponse> {
        calling_node(&request)?;
        let member = self.daemon.member()?;
        let priority = priority_of(request.get_ref());
        let peer::PutRequest { pg, pg_version, blocks, probe_bytes, forward_to, .. } = request.into_inner();
        let group = placement_group(&member.files, PgId(pg), PgVersion(pg_version)).await?;
        let own = local_replica(&group, member.node())?;
        if probe_bytes > 0 {
            member.volumes.check_room(own.volume, probe_bytes, priority).await.map_err(ClusterError::from)?;
            return Ok(Response::new(peer::PutResponse::default()));
        }
        let put = Put { group, blocks: stored_blocks(blocks)? };
        let forward_to: Vec<_> = forward_to.into_iter().map(NodeId).collect();
        let times = member.files.writer.store_and_forward(&put, &own, &forward_to, priority).await?;
        let micros = times.into_iter().map(|time| u64::try_from(time.as_micros()).unwrap_or(u64::MAX));
        Ok(Response::new(peer::PutResponse { stored_after_micros: micros.collect() }))
    }

    async fn take_acknowledgements(
        &self,
        request: Request<peer::TakeAcknowledgementsRequest>,
    ) -> RpcResult<peer::TakeAcknowledgementsResponse> {
        calling_node(&request)?;
        Ok(Response::new(self.daemon.member()?.files.acknowledgements.take(request.into_inner())))
    }

    async fn get(&self, request: Request<peer::GetRequest>) -> RpcResult<peer::GetResponse> {
        calling_node(&request)?;
        let member = self.daemon.member()?;
        let peer::GetRequest { ids, ranges, background, urgent, read_ahead } = request.into_inner();
        if !read_ahead.is_empty() {
            let announced = block_parts(read_ahead, Vec::new())?.iter().map(|part| part.id).collect();
            member.files.reader.read_ahead_locally(announced).await?;
        }
        if background {
            let ids: Vec<_> = block_parts(ids, ranges)?.iter().map(|part| part.id).collect();
            let requester = if urgent { Requester::Urgent } else { Requester::Background };
            let found = Box::pin(member.volumes.read_background(&ids, requester)).await;
            let blocks = found.into_iter().map(|(id, block)| to_message(id, block)).collect();
            return Ok(Response::new(peer::GetResponse { blocks, remaining: 0 }));
        }
        let read_local = |part: BlockPart| async move {
            Ok(member.volumes.get(part).await?.map(|block| to_message(part.id, block)))
        };
        let Page { blocks, remaining } = read_until_full(block_parts(ids, ranges)?, read_local).await?;
        Ok(Response::new(peer::GetResponse { blocks, remaining }))
    }

    async fn find(&self, request: Request<peer::FindRequest>) -> RpcResult<peer::FindResponse> {
        calling_node(&request)?;
        let member = self.daemon.member()?;
        Ok(Response::new(cluster::repair::find_blocks(&member.volumes, request.into_inner()).await?))
    }

    async fn scrub(&self, request: Request<peer::ScrubRequest>) -> RpcResult<Self::ScrubStream> {
        calling_node(&request)?;
        let member = self.daemon.member()?;
        let volumes = request.get_ref().volumes.iter().map(|volume| wire::uuid("volumes", volume).map(types::VolumeId));
        let volumes = volumes.collect::<Result<BTreeSet<_>, _>>()?;
        Ok(Response::new(scrub_node(member.scrub_context(), volumes.into_iter().collect())))
    }

    async fn list_unused_disks(
        &self,
        _: Request<v1::ListUnusedDisksRequest>,
    ) -> RpcResult<v1::ListUnusedDisksResponse> {
        Ok(Response::new(self.daemon.unused_disks().await))
    }

    async fn add_replacement(
        &self,
        request: Request<peer::AddReplacementRequest>,
    ) -> RpcResult<peer::AddReplacementResponse> {
        let principal = types::Principal::Node(calling_node(&request)?);
        let peer::AddReplacementRequest { dir, disk_class, needed_bytes } = request.into_inner();
        let new = NewVolume { principal, dir: dir.into(), class: parse_class(disk_class)?, needed_bytes };
        Ok(Response::new(peer::AddReplacementResponse { volume: self.daemon.add_volume(new).await?.volume }))
    }

    async fn find_previous(
        &self,
        request: Request<peer::FindPreviousRequest>,
    ) -> RpcResult<peer::FindPreviousResponse> {
        calling_node(&request)?;
        Ok(Response::new(self.daemon.member()?.previous_blocks().serve_find(request.into_inner()).await?))
    }

    async fn read_previous(
        &self,
        request: Request<peer::ReadPreviousRequest>,
    ) -> RpcResult<peer::ReadPreviousResponse> {
        calling_node(&request)?;
        Ok(Response::new(self.daemon.member()?.previous_blocks().serve_read(request.into_inner()).await?))
    }

    async fn remove_previous(
        &self,
        request: Request<peer::RemovePreviousRequest>,
    ) -> RpcResult<peer::RemovePreviousResponse> {
        calling_node(&request)?;
        Ok(Response::new(self.daemon.member()?.previous_blocks().serve_remove(request.into_inner()).await?))
    }
}

fn local_replica(group: &PlacementGroup, node: NodeId) -> Result<Replica, ClusterError> {
    Ok(group.replica_of(node).cloned().ok_or(OperationError::NoReplica { pg: group.id, node })?)
}
