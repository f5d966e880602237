//! The Raft transport over the gRPC `Raft` service.

use std::error::Error;
use std::time::Duration;

use bytes::Bytes;
use consensus::{MessageKind, Transport, TransportError};
use futures::future::{BoxFuture, Either};
use tonic::Status;
use types::NodeId;
use wire::data::Method as _;
use wire::{RequestId, peer};

use super::processes::Discarded;
use super::{Peers, Traffic};

/// The only Raft group so far.
const GROUP: u32 = 0;

/// Sends Raft messages over mutual TLS, with heartbeats on a separate connection.
///
/// Addresses come from the registry rather than the Raft membership. Updating the membership needs a quorum, which
/// could never form if two of three nodes changed address together.
impl Transport for Peers {
    fn send<'a>(
        &'a self,
        to: NodeId,
        address: &'a str,
        kind: MessageKind,
        payload: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<Bytes, TransportError>> {
        Box::pin(async move {
            let stamp = self.processes.stamp(to);
            let asked = stamp.peer_token;
            let registered = self.registry.node(to).map(|node| node.address);
            let address = registered.as_deref().unwrap_or(address);
            let (traffic, wire_kind) = match kind {
                MessageKind::Heartbeat => (Traffic::Urgent, peer::RaftKind::Message),
                MessageKind::Replication => (Traffic::Log, peer::RaftKind::Message),
                MessageKind::Forward => (Traffic::Log, peer::RaftKind::Forward),
                MessageKind::Snapshot => (Traffic::Bulk, peer::RaftKind::Snapshot),
            };
            let unreachable =
                |reason: String| TransportError::Unreachable { node: to, address: address.to_owned(), reason };
            if let Some(eviction) = self.processes.eviction() {
                return Err(unreachable(eviction.to_string()));
            }
            let connection = self.channel_at(to, address, traffic).map_err(|error| unreachable(error.to_string()))?;
            let from = self.node.0;
            let message =
                peer::RaftMessage { group: GROUP, from, to: to.0, kind: wire_kind.into(), payload, stamp: Some(stamp) };
            let exchange = match kind {
                // These must not wait for the handshake of a data connection.
                MessageKind::Heartbeat => Either::Left(message.over_grpc(&connection)),
                _ => Either::Right(connection.call(message)),
            };
            let response = self.clock.timeout(deadline, exchange).await;
            let no_response =
                |reason: String| TransportError::NoAnswer { node: to, address: address.to_owned(), reason };
            match response {
                Ok(Ok(reply)) => match self.processes.accept_response(to, reply.get_ref().stamp.as_ref(), asked) {
                    Ok(()) => Ok(reply.into_inner().payload),
                    Err(reason @ Discarded::Refused) => Err(unreachable(reason.to_string())),
                    Err(reason @ Discarded::Outdated) => Err(no_response(reason.to_string())),
                },
                Ok(Err(status)) if never_connected(&status) => Err(unreachable(status.to_string())),
                Ok(Err(status)) if is_from_peer(&status) => {
                    Err(TransportError::Rejected { node: to, reason: status.message().to_owned() })
                }
                Ok(Err(status)) => Err(no_response(status.to_string())),
                Err(timed_out) => Err(no_response(timed_out.to_string())),
            }
        })
    }

    fn is_lost(&self, node: NodeId) -> bool {
        self.liveness.is_lost(node) || self.processes.eviction().is_some()
    }

    fn process(&self, node: NodeId) -> u64 {
        self.processes.accepted(node)
    }

    fn request_name(&self) -> Option<String> {
        RequestId::current().map(|name| name.to_string())
    }
}

/// Returns whether connecting failed, in which case the message was certainly not delivered.
fn never_connected(status: &Status) -> bool {
    let mut causes = std::iter::successors(Some(status as &(dyn Error + 'static)), |&cause| cause.source());
    causes.any(|cause| cause.is::<tonic::ConnectError>())
}

/// Returns whether the status came from the peer, which always attaches details unless its authorizer rejects the
/// request.
pub fn is_from_peer(status: &Status) -> bool {
    !status.details().is_empty()
        || matches!(status.code(), tonic::Code::PermissionDenied | tonic::Code::Unauthenticated)
}
