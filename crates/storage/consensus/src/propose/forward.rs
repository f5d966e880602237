//! Batches a follower's proposals into messages to the leader.
//!
//! The leader replies to a message once all of its requests are done, so quick requests use separate messages and do
//! not wait for slow ones.
//!
//! Only idempotent (keyed) requests take this path. When the leader changes, in-flight messages are dropped with an
//! unknown outcome and the callers retry on the new leader.

use futures::FutureExt;
use openraft::async_runtime::watch::WatchReceiver;
use runtime::{Clock, Tasks};
use tokio::sync::watch;
use tokio::time::Instant;
use types::NodeId;

use crate::apply::Raft;
use crate::net::Network;
use crate::net::message::{Message, Part, Response, encode_message, leader_response};
use crate::propose::Batcher;
use crate::propose::batcher::Submission;
use crate::raft::{EncodedRequests, Rejection, Reply, not_leader, status_of};
use crate::{Batching, MessageKind};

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
    pub raft: Raft,
    pub leader: watch::Receiver<Option<NodeId>>,
    pub network: Network,
}

impl ForwardSender {
    /// Starts the batching tasks.
    pub fn start(self, tasks: &Tasks, clock: &Clock, batching: Batching) -> Forwarder {
        let start = |name| {
            let sender = self.clone();
            let send = move |batch| sender.clone().forward(batch).boxed();
            Batcher::start(tasks, name, clock.clone(), batching, send)
        };
        Forwarder { quick: start("quick-forwarder"), slow: start("forwarder") }
    }

    /// Sends a batch and replies to its callers. The leader re-proposes unapplied requests, so none are returned.
    async fn forward(mut self, batch: Vec<Submission>) -> Vec<Submission> {
        match self.send(batch.iter().map(part).collect()).await {
            Ok(replies) => batch.into_iter().zip(replies).for_each(|(submission, reply)| submission.finish(reply)),
            Err(rejection) => batch.into_iter().for_each(|submission| submission.finish(Err(rejection.clone()))),
        }
        Vec::new()
    }

    /// Returns one reply per part.
    async fn send(&mut self, parts: Vec<Part>) -> Result<Vec<Reply>, Rejection> {
        let status = status_of(&self.raft.metrics().borrow_watched());
        let leader = status.leader.filter(|leader| *leader != status.node).ok_or(not_leader(None))?;
        let address = status.address_of(leader).ok_or(not_leader(None))?;
        let Network { transport, timing, metrics, .. } = &self.network;
        metrics.forward_messages.inc();
        let count = parts.len();
        let bytes = encode_message(leader, &Message::ProposeAll(parts));
        let sent = transport.send(leader, address, MessageKind::Forward, bytes, timing.request_deadline);
        let response = tokio::select! {
            biased;
            response = sent => response,
            _ = self.leader.wait_for(|known| *known != Some(leader)) => return Err(Rejection::OutcomeUnknown),
        };
        if let Response::ProposedAll(replies) = leader_response(response, Rejection::OutcomeUnknown)?
            && replies.len() == count
        {
            return Ok(replies);
        }
        Err(Rejection::OutcomeUnknown)
    }
}

fn part(submission: &Submission) -> Part {
    let EncodedRequests { count, bytes, .. } = submission.requests.clone();
    Part { name: submission.name.clone(), count: count as u64, bytes }
}
