//! Batches a follower's proposals into messages to the leader.
//!
//! The leader replies to a message once all of its requests are done, so quick requests use separate messages and do
//! not wait for slow ones.
//!
//! Only idempotent (keyed) requests take this path. When the leader changes, in-flight messages are dropped with an
//! unknown outcome and the callers retry on the new leader.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use openraft::async_runtime::watch::WatchReceiver;
use runtime::{Clock, Tasks};
use tokio::sync::watch;
use tokio::time::Instant;
use types::NodeId;

use crate::apply::Raft;
use crate::metrics::Metrics;
use crate::net::message::{Message, Part, Response, decode_response, encode_message};
use crate::propose::Batcher;
use crate::propose::batcher::Submission;
use crate::raft::payload::EncodedRequests;
use crate::raft::{Rejection, Reply, status_of};
use crate::{Batching, MessageKind, Options, Transport, TransportError};

/// Forwards proposals to a remote leader.
pub(crate) struct Forwarder {
    quick: Batcher,
    slow: Batcher,
}

impl Forwarder {
    /// Forwards requests in a batch and returns their results; see [`Batcher::submit`].
    pub async fn submit(&self, requests: EncodedRequests, name: Option<String>, deadline: Instant) -> Reply {
        let batcher = if requests.is_quick { &self.quick } else { &self.slow };
        batcher.submit(requests, name, deadline).await
    }
}

/// Sends batches to the leader.
#[derive(Clone)]
pub(crate) struct ForwardSender {
    node: NodeId,
    raft: Raft,
    leader: watch::Receiver<Option<NodeId>>,
    transport: Arc<dyn Transport>,
    /// The timeout of one message.
    limit: Duration,
    batching: Batching,
    metrics: Metrics,
}

impl ForwardSender {
    pub fn new(
        options: &Options,
        raft: &Raft,
        leader: &watch::Receiver<Option<NodeId>>,
        transport: &Arc<dyn Transport>,
        metrics: &Metrics,
    ) -> Self {
        Self {
            node: options.node,
            raft: raft.clone(),
            leader: leader.clone(),
            transport: Arc::clone(transport),
            limit: options.timing.request_deadline,
            batching: options.batching,
            metrics: metrics.clone(),
        }
    }

    /// Starts the batching tasks.
    pub fn start(self, tasks: &Tasks, clock: &Clock) -> Forwarder {
        let start = |name| {
            let sender = self.clone();
            let send = move |batch| sender.clone().forward(batch).boxed();
            Batcher::start(tasks, name, clock.clone(), self.batching, send)
        };
        Forwarder { quick: start("quick-forwarder"), slow: start("forwarder") }
    }

    /// Sends a batch and replies to its callers. The leader re-proposes unapplied requests, so none are returned.
    async fn forward(mut self, batch: Vec<Submission>) -> Vec<Submission> {
        let message = Message::ProposeAll(batch.iter().map(part).collect());
        let replies = match self.remote_leader() {
            Some((leader, address)) => self.send(leader, &address, &message, batch.len()).await,
            None => Err(Rejection::NotLeader { leader: None }),
        };
        match replies {
            Ok(replies) => batch.into_iter().zip(replies).for_each(|(submission, reply)| submission.finish(reply)),
            Err(rejection) => batch.into_iter().for_each(|submission| submission.finish(Err(rejection.clone()))),
        }
        Vec::new()
    }

    fn remote_leader(&self) -> Option<(NodeId, String)> {
        let status = status_of(self.node, &self.raft.metrics().borrow_watched());
        let leader = status.leader.filter(|leader| *leader != self.node)?;
        let member = status.members.into_iter().find(|member| member.node == leader)?;
        Some((leader, member.address))
    }

    async fn send(
        &mut self,
        leader: NodeId,
        address: &str,
        message: &Message,
        parts: usize,
    ) -> Result<Vec<Reply>, Rejection> {
        self.metrics.forward_messages.inc();
        let bytes = encode_message(leader, message);
        let sent = self.transport.send(leader, address, MessageKind::Forward, bytes, self.limit);
        let response = tokio::select! {
            biased;
            response = sent => response,
            _ = self.leader.wait_for(|known| *known != Some(leader)) => return Err(Rejection::OutcomeUnknown),
        };
        replies(response, parts)
    }
}

fn part(submission: &Submission) -> Part {
    let EncodedRequests { count, bytes, .. } = submission.requests.clone();
    Part { name: submission.name.clone(), count: count as u64, bytes }
}

/// Extracts the replies, checking that there is one per part.
fn replies(response: Result<Bytes, TransportError>, parts: usize) -> Result<Vec<Reply>, Rejection> {
    match response {
        Ok(bytes) => match decode_response(&bytes) {
            Ok(Response::ProposedAll(replies)) if replies.len() == parts => Ok(replies),
            Ok(_) | Err(_) => Err(Rejection::OutcomeUnknown),
        },
        Err(TransportError::Unreachable { .. } | TransportError::Rejected { .. }) => Err(Rejection::Unreachable),
        Err(TransportError::NoAnswer { .. }) => Err(Rejection::OutcomeUnknown),
    }
}
