//! Asks which process is at a node's address, before [`Processes`](super::Processes) accepts another in its place.

use std::time::Duration;

use futures::future::join_all;
use types::{Node, NodeId};
use wire::peer::{AnnounceRequest, AnnounceResponse, Refusal, Stamp};

use super::{Peers, Traffic};

/// A process that takes longer can be replaced. It then has to restart, so a wrong guess loses nothing.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// For a node that is offline already. It delays a node that has left an address at which nothing responds.
const OFFLINE_PROBE_TIMEOUT: Duration = Duration::from_millis(300);

impl Peers {
    /// Decides whether to serve a heartbeat or Raft message from `node`.
    ///
    /// # Errors
    /// The sender or this process may not act as its node. The error is the stamp for an otherwise empty response.
    pub async fn admit(&self, node: NodeId, stamp: Option<&Stamp>) -> Result<(), Stamp> {
        let accepted = self.processes.accepted(node);
        let mut gone = None;
        if let Some(newcomer) = stamp.filter(|stamp| stamp.token != accepted) {
            Box::pin(self.refuse_duplicate(node, newcomer.token)).await?;
            gone = Some(accepted);
        }
        self.processes.accept_request(node, stamp, gone).map_err(|refusal| self.processes.refusal(node, refusal))
    }

    /// Fails if a process with another token responds at the node's address.
    async fn refuse_duplicate(&self, id: NodeId, token: u64) -> Result<(), Stamp> {
        let Some(node) = self.registry.node(id) else { return Ok(()) };
        let timeout = if self.liveness.is_alive(id) { PROBE_TIMEOUT } else { OFFLINE_PROBE_TIMEOUT };
        let running = self.probe(&node, timeout).await.and_then(|response| response.stamp);
        if running.is_none_or(|running| running.token == token) {
            return Ok(());
        }
        tracing::warn!(node = %node.name, address = %node.address, "refusing a second process of a running node");
        Err(Stamp { running_at: node.address, ..self.processes.refusal(id, Refusal::Duplicate) })
    }

    /// Returns the response of the process at a node's address, if that is in time and may act as the node.
    pub(super) async fn probe(&self, node: &Node, timeout: Duration) -> Option<AnnounceResponse> {
        let stamp = self.processes.stamp(node.id);
        let asked = stamp.peer_token;
        let mut client = self.channel(node, Traffic::Urgent).ok()?.liveness();
        let request = AnnounceRequest { stamp: Some(stamp), probe: true, ..AnnounceRequest::default() };
        let response = self.call(node.id, timeout, client.announce(request)).await.ok()?;
        self.processes.accept_response(node.id, response.stamp.as_ref(), asked).ok()?;
        Some(response)
    }

    /// Returns a running node that has applied a log entry after `index`, if there is one.
    #[runtime::boxed]
    pub async fn find_node_beyond(&self, index: u64) -> Option<Node> {
        let ask = |node: Node| async move {
            let response = self.probe(&node, PROBE_TIMEOUT).await?;
            (response.applied_index > index).then_some(node)
        };
        join_all(self.others().into_iter().map(ask)).await.into_iter().flatten().next()
    }
}
