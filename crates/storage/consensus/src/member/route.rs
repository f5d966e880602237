//! Routes requests to the leader and retries them.
//!
//! Every request completes by its deadline. A read is retried after [`crate::Timing::message_deadline`], since a leader
//! with a hung disk is replaced in that time. An idempotent proposal is retried as soon as the leader changes, but not
//! merely because the leader is slow, which would add to its load.

use std::time::Duration;

use tokio::time::Instant;
use types::NodeId;

use crate::member::LocalMember;
use crate::net::message::{Message, Response, encode_message, leader_response};
use crate::raft::{Change, EncodedRequests, Rejection, RequestResult};
use crate::{ConsensusError, MessageKind, Result};

/// The delay between retries.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// How often a request that waits for a leader checks whether the quorum is lost.
const QUORUM_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a former leader has to answer a request that cannot be retried.
const FORMER_LEADER_GRACE: Duration = Duration::from_millis(500);

/// Whether a request with an unknown outcome may be retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retry {
    /// A repeat has no effect or returns the original result.
    Idempotent,
    /// Retry only if the request is known not to have been proposed.
    AtMostOnce,
}

/// A request that only the leader can serve.
#[derive(Debug)]
pub(crate) enum LeaderRequest {
    Propose(EncodedRequests),
    ReadIndex(ReadMode),
    Change(Change),
}

/// How the leader confirms its leadership for a read index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadMode {
    /// A quorum round.
    Quorum,
    /// Its lease, falling back to a quorum round.
    Lease,
}

impl LeaderRequest {
    /// Returns the rejection to report when no response arrives.
    const fn no_response(&self) -> Rejection {
        match self {
            Self::ReadIndex(_) => Rejection::Stalled,
            Self::Propose(_) | Self::Change(_) => Rejection::OutcomeUnknown,
        }
    }
}

/// The result of a [`LeaderRequest`].
#[derive(Debug)]
pub(crate) enum LeaderResponse {
    Results(Vec<RequestResult>),
    Index(u64),
    Done,
}

/// How the presumed leader has answered a [`LeaderRequest`].
pub(crate) type Answer = Result<LeaderResponse, Rejection>;

/// The retry state of one request.
struct Attempts {
    retry: Retry,
    last: Rejection,
}

impl Attempts {
    fn new(retry: Retry) -> Self {
        Self { retry, last: Rejection::NotLeader { leader: None } }
    }

    /// Records a rejection. Returns it as an error if a retry would be useless or unsafe.
    fn record(&mut self, rejection: Rejection) -> Result<(), Rejection> {
        match rejection {
            Rejection::OutcomeUnknown if self.retry == Retry::Idempotent => self.last = Rejection::OutcomeUnknown,
            // Once an attempt may have been applied, no later rejection can rule that out.
            _ if self.last == Rejection::OutcomeUnknown && is_transient(&rejection) => {}
            _ if self.last == Rejection::OutcomeUnknown => return Err(Rejection::OutcomeUnknown),
            _ if is_transient(&rejection) => self.last = rejection,
            _ => return Err(rejection),
        }
        Ok(())
    }
}

/// Returns whether a retry, here or on another leader, may succeed.
fn is_transient(rejection: &Rejection) -> bool {
    match rejection {
        Rejection::NotLeader { .. }
        | Rejection::Unreachable
        | Rejection::Busy { .. }
        | Rejection::Stalled
        | Rejection::ProgressUnknown { .. } => true,
        Rejection::OutcomeUnknown
        | Rejection::Overloaded
        | Rejection::TooLarge { .. }
        | Rejection::Membership { .. } => false,
    }
}

impl LocalMember {
    /// Runs a request on the leader, retrying until the deadline while that is safe.
    pub async fn run_on_leader(&self, request: &LeaderRequest, retry: Retry) -> Result<LeaderResponse> {
        let deadline = self.clock.now() + self.options.timing.request_deadline;
        let mut attempts = Attempts::new(retry);
        loop {
            if self.is_quorum_lost() {
                return Err(self.failure(attempts.last));
            }
            // Boxed to keep the futures of all proposals and reads small.
            match Box::pin(self.attempt(request, retry, deadline)).await {
                Ok(response) => return Ok(response),
                Err(rejection) => attempts.record(rejection).map_err(|rejection| self.failure(rejection))?,
            }
            if self.clock.now() + RETRY_DELAY >= deadline {
                return Err(self.failure(attempts.last));
            }
            self.wait_for_leader(deadline).await?;
        }
    }

    async fn attempt(&self, request: &LeaderRequest, retry: Retry, deadline: Instant) -> Answer {
        let leader = *self.leader.borrow();
        match (leader, request) {
            (Some(leader), _) if leader == self.options.node => self.run_locally(request, deadline).await,
            (Some(leader), _) if !self.follows(leader) => Err(Rejection::NotLeader { leader: None }),
            (Some(_), LeaderRequest::Propose(requests)) if retry == Retry::Idempotent => {
                self.metrics.forwarded.inc_by(requests.count as u64);
                let results = self.forwarder.submit(requests.clone(), self.transport.request_name(), deadline).await;
                results.map(LeaderResponse::Results)
            }
            (Some(leader), _) => {
                let status = self.status();
                let address = status.address_of(leader).ok_or(Rejection::NotLeader { leader: None })?;
                tokio::select! {
                    biased;
                    response = self.run_remotely(request, leader, address, deadline) => response,
                    () = self.leader_replaced(leader), if retry == Retry::AtMostOnce => Err(request.no_response()),
                    () = self.leader_changed(Some(leader)), if retry == Retry::Idempotent => Err(request.no_response()),
                }
            }
            (None, _) => Err(Rejection::NotLeader { leader: None }),
        }
    }

    /// Runs a request on this node as the leader.
    pub async fn run_locally(&self, request: &LeaderRequest, deadline: Instant) -> Answer {
        match request {
            LeaderRequest::Propose(requests) => {
                Ok(LeaderResponse::Results(self.proposer.submit(requests.clone(), None, deadline).await?))
            }
            LeaderRequest::ReadIndex(mode) => {
                self.read_index_as_leader(*mode, deadline).await.map(LeaderResponse::Index)
            }
            LeaderRequest::Change(change) => {
                let changed = self.clock.timeout(self.remaining(deadline), self.change_as_leader(change)).await;
                changed.unwrap_or(Err(Rejection::OutcomeUnknown)).map(|()| LeaderResponse::Done)
            }
        }
    }

    /// Obtains a read index as the leader.
    async fn read_index_as_leader(&self, mode: ReadMode, deadline: Instant) -> Result<u64, Rejection> {
        let limit = self.remaining(deadline).min(self.options.timing.message_deadline);
        let confirmed = async {
            if mode == ReadMode::Lease
                && let Some(index) = self.lease.index().await?
            {
                self.metrics.leased_reads.inc();
                return Ok(index);
            }
            self.leader_rounds.join().await
        };
        self.clock.timeout(limit, confirmed).await.unwrap_or(Err(Rejection::Stalled))
    }

    fn remaining(&self, deadline: Instant) -> Duration {
        deadline.saturating_duration_since(self.clock.now())
    }

    async fn run_remotely(&self, request: &LeaderRequest, leader: NodeId, address: &str, deadline: Instant) -> Answer {
        let message = match request {
            LeaderRequest::Propose(requests) => {
                self.metrics.forwarded.inc_by(requests.count as u64);
                Message::Propose { count: requests.count as u64, bytes: requests.bytes.clone() }
            }
            LeaderRequest::ReadIndex(ReadMode::Quorum) => Message::ReadIndex,
            LeaderRequest::ReadIndex(ReadMode::Lease) => Message::ReadLeased,
            LeaderRequest::Change(change) => Message::Change(change.clone()),
        };
        let remaining = self.remaining(deadline);
        let limit = match request {
            LeaderRequest::ReadIndex(_) => remaining.min(self.options.timing.message_deadline),
            LeaderRequest::Propose(_) | LeaderRequest::Change(_) => remaining,
        };
        let bytes = encode_message(leader, &message);
        let sent = self.transport.send(leader, address, MessageKind::Forward, bytes, limit).await;
        match leader_response(sent, request.no_response())? {
            Response::Proposed(results) => results.map(LeaderResponse::Results),
            Response::ReadIndex(index) => index.map(LeaderResponse::Index),
            Response::Changed(done) => done.map(|()| LeaderResponse::Done),
            _ => Err(Rejection::OutcomeUnknown),
        }
    }

    /// Waits for a leader change, or for [`RETRY_DELAY`] if a leader is known.
    async fn wait_for_leader(&self, deadline: Instant) -> Result<()> {
        let started = *self.leader.borrow();
        let limit = if started.is_some() { RETRY_DELAY } else { self.remaining(deadline).min(QUORUM_CHECK_INTERVAL) };
        // The caller retries whether or not this times out.
        let _ = self.clock.timeout(limit, self.leader_changed(started)).await;
        self.check_running()
    }

    /// Waits until the known leader differs from `known`, or the core stops.
    async fn leader_changed(&self, known: Option<NodeId>) {
        // The channel closes when the core stops, which the caller checks.
        let _ = self.leader.clone().wait_for(|leader| *leader != known).await;
    }

    /// Waits until another node has been the leader for [`FORMER_LEADER_GRACE`], or the core stops.
    async fn leader_replaced(&self, former: NodeId) {
        let _ = self.leader.clone().wait_for(|leader| leader.is_some_and(|leader| leader != former)).await;
        self.clock.sleep(FORMER_LEADER_GRACE).await;
    }

    /// Converts a rejection to the public error.
    pub fn failure(&self, rejection: Rejection) -> ConsensusError {
        let waited = self.options.timing.request_deadline;
        match rejection {
            Rejection::NotLeader { .. } | Rejection::Unreachable | Rejection::Stalled if self.is_quorum_lost() => {
                ConsensusError::NoQuorum
            }
            Rejection::NotLeader { .. } | Rejection::Unreachable => ConsensusError::NoLeader { waited },
            Rejection::OutcomeUnknown => ConsensusError::OutcomeUnknown,
            Rejection::Stalled => ConsensusError::Stalled { waited },
            Rejection::Overloaded => ConsensusError::Overloaded { waited },
            Rejection::TooLarge { bytes, requests } => {
                ConsensusError::TooLarge { bytes: bytes as usize, requests: requests as usize }
            }
            Rejection::Busy { reason } => ConsensusError::ChangeInProgress { reason },
            Rejection::Membership { reason } => ConsensusError::Membership { reason },
            unknown @ Rejection::ProgressUnknown { .. } => ConsensusError::Membership { reason: unknown.to_string() },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rejections() -> [Rejection; 8] {
        [
            Rejection::NotLeader { leader: None },
            Rejection::Unreachable,
            Rejection::Overloaded,
            Rejection::TooLarge { bytes: 1, requests: 1 },
            Rejection::Busy { reason: "another change".into() },
            Rejection::Membership { reason: "it is no member".into() },
            Rejection::Stalled,
            Rejection::ProgressUnknown { node: NodeId(4) },
        ]
    }

    #[test]
    fn unknown_outcome_is_never_downgraded() {
        for rejection in rejections() {
            let mut attempts = Attempts::new(Retry::Idempotent);
            attempts.record(Rejection::OutcomeUnknown).unwrap();
            let reported = attempts.record(rejection.clone()).err().unwrap_or(attempts.last);
            assert_eq!(reported, Rejection::OutcomeUnknown, "after: {rejection}");
        }
    }

    #[test]
    fn definite_rejection_is_reported() {
        for rejection in rejections() {
            let mut attempts = Attempts::new(Retry::AtMostOnce);
            let reported = attempts.record(rejection.clone()).err().unwrap_or(attempts.last);
            assert_eq!(reported, rejection);
        }
        let mut attempts = Attempts::new(Retry::AtMostOnce);
        assert_eq!(attempts.record(Rejection::OutcomeUnknown), Err(Rejection::OutcomeUnknown), "must not be retried");
    }
}
