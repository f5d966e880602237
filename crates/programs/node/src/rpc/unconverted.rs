//! What a node tells the other members while it waits for the conversion of its metadata (docs/protocols/base.md#conversion).

use std::sync::Arc;

use auth::Acceptor;
use cluster::format_level::conversion::position_message;
use cluster::net::Peers;
use cluster::pki::Pki;
use consensus::Position;
use runtime::Tasks;
use runtime::net::TcpListener;
use tonic::{Request, Response};
use types::{ClusterId, ErrorKind};
use wire::peer::liveness_server::{self, Liveness};
use wire::{ErrorCode, Failure, RpcResult, peer};

use super::server::serve_nodes;
use super::{calling_node, check_address};
use crate::Result;
use crate::daemon::Daemon;

/// Answers probes with the end of the node's log.
pub struct Unconverted {
    pub peers: Peers,
    pub log_end: Position,
}

#[tonic::async_trait]
impl Liveness for Unconverted {
    async fn announce(&self, request: Request<peer::AnnounceRequest>) -> RpcResult<peer::AnnounceResponse> {
        let caller = calling_node(&request)?;
        let peer::AnnounceRequest { address, stamp, probe } = request.into_inner();
        if check_address(&address).is_ok() {
            self.peers.registry.announce(caller, &address);
        }
        // A running member must not count this node as online.
        if !probe {
            let message = "the node waits for the conversion of its metadata";
            return Err(Failure::new(ErrorKind::Unavailable, ErrorCode::Starting, message).into());
        }
        Ok(Response::new(peer::AnnounceResponse {
            stamp: Some(self.peers.processes.answer_probe(caller, stamp.as_ref())),
            format_level: crate::format_level(),
            unconverted_log_end: Some(position_message(self.log_end)),
            ..Default::default()
        }))
    }
}

/// Returns the future that serves `service` on the TLS port until `tasks` shuts down.
pub fn serve_unconverted(
    daemon: &Arc<Daemon>,
    cluster: ClusterId,
    pki: &Pki,
    service: Unconverted,
    listener: TcpListener,
    tasks: Tasks,
) -> Result<impl Future<Output = Result<()>> + use<>> {
    let credentials = pki.credentials.borrow();
    let roots = pki.roots.borrow();
    let clock = daemon.platform.clock.clone();
    let acceptor = Acceptor::new(&credentials, &roots.current()?, None, daemon.limits.acceptor.clone(), clock.clone())?;
    acceptor.set_credentials(&credentials, &roots.all()?)?;
    Ok(serve_nodes(cluster, acceptor, liveness_server::methods(service), listener, tasks, clock))
}
