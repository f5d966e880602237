//! Group commit: concurrent requests share one log entry.
//!
//! The [`Batcher`] forms the batches. This module stamps each with the leader's wall clock (the only place where time
//! enters the state machine), proposes it and distributes the results.
//!
//! If an entry exceeds the apply budget, the state machine applies a prefix and ignores the rest. The leader proposes
//! those requests again, ahead of all later requests except quick ones; their callers see only the delay. Rejecting
//! them instead would penalize unrelated clients, and sessions would cache the rejection.

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is committed")]

mod batcher;
mod forward;

use futures::FutureExt;
use openraft::impls::ProgressResponder;
use runtime::{Clock, Tasks};
use types::Timestamp;

pub(crate) use self::batcher::Batcher;
use self::batcher::Submission;
pub(crate) use self::forward::{ForwardSender, Forwarder};
use crate::Batching;
use crate::apply::Raft;
use crate::metrics::Metrics;
use crate::raft::payload::assemble;
use crate::raft::{Payload, Rejection, WriteError, WriteResult, not_leader};

/// Proposes batches to the local Raft core.
#[derive(Clone)]
struct Proposer {
    raft: Raft,
    clock: Clock,
    metrics: Metrics,
}

/// Starts the proposer task. Submissions succeed only while this node is the leader.
pub(crate) fn start(tasks: &Tasks, raft: Raft, clock: Clock, batching: Batching, metrics: Metrics) -> Batcher {
    let proposer = Proposer { raft, clock: clock.clone(), metrics };
    Batcher::start(tasks, "proposer", clock, batching, move |batch| proposer.clone().propose(batch).boxed())
}

impl Proposer {
    /// Proposes a batch as one entry and replies once it is applied. Returns the unapplied submissions.
    async fn propose(self, batch: Vec<Submission>) -> Vec<Submission> {
        let wall = self.clock.wall();
        let started = self.clock.now();
        let proposed_at = Timestamp { seconds: wall.seconds, nanoseconds: wall.nanoseconds };
        let payload = Payload(assemble(proposed_at, batch.iter().map(|submission| &submission.requests)));
        self.metrics.proposed_entries.inc();
        self.metrics.proposals.inc_by(batch.iter().map(|submission| submission.requests.count as u64).sum());
        if let Some(first) = batch.iter().map(|submission| submission.queued).min() {
            let waited = started.saturating_duration_since(first);
            self.metrics.proposal_wait_seconds.observe(waited.as_secs_f64());
        }
        let (responder, written) = ProgressResponder::complete_only();
        let result = match self.raft.client_write_ff(payload, Some(responder)).await {
            Ok(()) => written.await.ok(),
            Err(_) => None,
        };
        let took = self.clock.now().saturating_duration_since(started);
        self.metrics.entry_seconds.observe(took.as_secs_f64());
        distribute_results(batch, result)
    }
}

/// Replies to the completed submissions and returns the others.
fn distribute_results(batch: Vec<Submission>, written: Option<WriteResult>) -> Vec<Submission> {
    let results = match written {
        Some(Ok(response)) => response.data.0,
        Some(Err(WriteError::ForwardToLeader(forward))) => return reject_all(batch, &not_leader(forward.leader_id)),
        Some(Err(
            WriteError::LogEntryDiscarded(_) | WriteError::ChangeMembershipError(_) | WriteError::PreconditionFailed(_),
        ))
        | None => return reject_all(batch, &Rejection::OutcomeUnknown),
    };
    let progressed = !results.is_empty();
    let mut results = results.into_iter();
    let unapplied: Vec<_> = batch.into_iter().filter_map(|submission| submission.advance(&mut results)).collect();
    // An entry that applies nothing indicates a state machine bug; retrying would loop forever.
    if progressed { unapplied } else { reject_all(unapplied, &Rejection::OutcomeUnknown) }
}

/// Fails every submission in the batch.
fn reject_all(batch: Vec<Submission>, rejection: &Rejection) -> Vec<Submission> {
    batch.into_iter().for_each(|submission| submission.finish(Err(rejection.clone())));
    Vec::new()
}
