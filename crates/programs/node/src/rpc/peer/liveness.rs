//! The `Liveness` service: heartbeats between nodes.

use tonic::{Request, Response};
use wire::peer::liveness_server::Liveness;
use wire::{RpcResult, peer};

use super::PeerService;
use crate::rpc::{calling_node, check_address};

#[tonic::async_trait]
impl Liveness for PeerService {
    async fn announce(&self, request: Request<peer::AnnounceRequest>) -> RpcResult<peer::AnnounceResponse> {
        let caller = calling_node(&request)?;
        let peer::AnnounceRequest { address, stamp, probe } = request.into_inner();
        let member = self.daemon.member()?;
        let peers = &member.peers;
        if probe {
            let stamp = Some(peers.processes.answer_probe(caller, stamp.as_ref()));
            let applied_index = member.state.consensus.status().applied.unwrap_or_default();
            return Ok(Response::new(peer::AnnounceResponse { stamp, applied_index, ..Default::default() }));
        }
        check_address(&address)?;
        if let Err(refusal) = peers.admit(caller, stamp.as_ref()).await {
            return Ok(Response::new(peer::AnnounceResponse { stamp: Some(refusal), ..Default::default() }));
        }
        peers.registry.announce(caller, &address);
        peers.liveness.record_contact(caller);
        let unreachable = peers.unreachable().into_iter().map(types::NodeId::get).collect();
        let data_dir_full = member.metadata_space.check_growth().is_err();
        let stamp = Some(peers.processes.stamp(caller));
        Ok(Response::new(peer::AnnounceResponse { unreachable, data_dir_full, stamp, ..Default::default() }))
    }
}
