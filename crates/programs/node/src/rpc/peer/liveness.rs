//! The `Liveness` service: heartbeats between nodes.

use tonic::{Request, Response};
use wire::peer::liveness_server::Liveness;
use wire::{RpcResult, peer};

use crate::rpc::{calling_node, check_address, daemon_service};

daemon_service!(LivenessService);

#[tonic::async_trait]
impl Liveness for LivenessService {
    async fn announce(&self, request: Request<peer::AnnounceRequest>) -> RpcResult<peer::AnnounceResponse> {
        let caller = calling_node(&request)?;
        let address = request.into_inner().address;
        check_address(&address)?;
        let member = self.daemon.member()?;
        let peers = &member.peers;
        peers.registry.announce(caller, &address);
        peers.liveness.record_contact(caller);
        let unreachable = peers.unreachable().into_iter().map(types::NodeId::get).collect();
        let data_dir_full = member.metadata_space.check_growth().is_err();
        Ok(Response::new(peer::AnnounceResponse { unreachable, data_dir_full }))
    }
}
