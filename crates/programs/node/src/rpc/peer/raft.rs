//! The `Raft` service: receives Raft messages from peers.

use cluster::ClusterError;
use cluster::net::Eviction;
use consensus::ConsensusError;
use tonic::{Request, Response};
use types::ErrorKind;
use wire::peer::raft_server::Raft;
use wire::{ErrorCode, Failure, RpcResult, peer};

use super::PeerService;
use crate::rpc::calling_node;

#[tonic::async_trait]
impl Raft for PeerService {
    async fn exchange(&self, request: Request<peer::RaftMessage>) -> RpcResult<peer::RaftReply> {
        let caller = calling_node(&request)?;
        let message = request.into_inner();
        if message.from != caller.0 || message.group != 0 {
            let text = format!("node {caller} sent a message as node {} of group {}", message.from, message.group);
            return Err(Failure::new(ErrorKind::Denied, ErrorCode::FalseSender, text).into());
        }
        let member = self.daemon.member()?;
        if let Err(refusal) = member.peers.admit(caller, message.stamp.as_ref()).await {
            return Ok(Response::new(peer::RaftReply { stamp: Some(refusal), ..Default::default() }));
        }
        let served = member.state.consensus.serve(message.payload).await;
        if matches!(served, Err(ConsensusError::Expelled)) {
            member.peers.processes.evict(Eviction::Diverged);
        }
        let payload = served.map_err(ClusterError::from)?;
        Ok(Response::new(peer::RaftReply { payload, stamp: Some(member.peers.processes.stamp(caller)) }))
    }
}
