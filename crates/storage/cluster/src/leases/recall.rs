//! Proposals and reads that recall the leases in their way, and the holders' long poll.
//!
//! A [`RecallWatcher`] follows the applied state on behalf of all requests that wait for a recall, so that other
//! commits do not wake them.

use std::time::Duration;

use consensus::RequestResult;
use control::Task;
use namespace::{StoreError, View};
use runtime::metrics::{Counter, Gauge};
use runtime::{Clock, Metrics};
use tokio::time::Instant;
use types::{LeaseConflict, LeaseOperation, Operation, OperationError, Recall, Request, SessionId};

use crate::{ClusterError, ReplicatedState, Result};

/// How long one request waits for holders: until a silent one has been revoked, but less than a client waits for a response.
/// After a change of the leader it can take longer, and the client then repeats its request.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(13);
/// A directory whose holders have answered within this time may soon be leased again. After a slower answer it gets no lease
/// for the whole cooldown, or the next change would wait as long.
const PROMPT_ANSWER: Duration = Duration::from_secs(1);
/// How long a poll waits for a recall. Holders poll continuously, so this is also how often they renew their leases.
const POLL_MAX: Duration = Duration::from_secs(1);
/// Recalls per poll.
const POLLED_MAX: usize = 1024;
/// The pause after each look of the [`RecallWatcher`], so that a busy cluster does not pay for one with every commit.
const WATCH_PAUSE: Duration = Duration::from_millis(5);

impl ReplicatedState {
    /// Implements [`control::State::propose_all`]. When a request conflicts with a lease, it recalls the lease and proposes the
    /// request again, with all that follow it, which must be safe to repeat.
    ///
    /// # Errors
    /// Raft failed, or a holder is slow ([`OperationError::Leased`]). Some requests may have been applied.
    #[runtime::boxed]
    pub(crate) async fn propose_recalling(&self, mut requests: Vec<Request>) -> Result<Vec<RequestResult>> {
        if !self.owner_checked.is_cancelled() {
            Box::pin(self.await_owner_check(&requests)).await?;
        }
        let deadline = self.clock.now() + WAIT_MAX;
        let mut done = Vec::with_capacity(requests.len());
        loop {
            let mut results = self.consensus.propose(requests.clone()).await?;
            let must_wait = |error: &_| {
                matches!(error, OperationError::Leased(_) | OperationError::Reserved { .. } | OperationError::Deferred)
            };
            let Some(first) = results.iter().position(|result| result.as_ref().is_err_and(must_wait)) else {
                done.append(&mut results);
                return Ok(done);
            };
            let waiting = results.drain(first..).next();
            done.append(&mut results);
            requests.drain(..first);
            match waiting {
                Some(Err(OperationError::Leased(conflict))) => Box::pin(self.recall(conflict, deadline)).await?,
                _ if self.clock.now() >= deadline => return Err(OperationError::Deferred.into()),
                Some(Err(OperationError::Reserved { account })) => Box::pin(self.reclaim(account)).await?,
                // It followed another request of its session in the log entry.
                _ => {}
            }
        }
    }

    /// Repeats a read for as long as it fails with [`OperationError::Leased`], recalling the leases each time; see
    /// [`View::check_leases`].
    ///
    /// # Errors
    /// The read failed otherwise, or a holder is slow.
    pub async fn recalling<T, F: Future<Output = Result<T>>>(&self, read: impl Fn() -> F) -> Result<T> {
        let deadline = self.clock.now() + WAIT_MAX;
        loop {
            match read().await {
                Err(ClusterError::Operation(OperationError::Leased(conflict))) => {
                    Box::pin(self.recall(conflict, deadline)).await?;
                }
                result => return result,
            }
        }
    }

    /// Returns the epoch of a session's leases and its outstanding recalls, after waiting briefly for one. The answer is no
    /// older than the call, so a holder that gets no recall knows that none can be overdue for some time.
    ///
    /// # Errors
    /// Raft failed, or the session has expired.
    pub async fn poll_recalls(&self, session: SessionId) -> Result<(u64, Vec<Recall>)> {
        let deadline = self.clock.now() + POLL_MAX;
        self.latest().await?;
        let read = move |view: &View| -> Result<(u64, Vec<Recall>)> {
            let state = view.session(session)?.filter(|state| !state.has_expired);
            let epoch = state.ok_or(OperationError::NoSession { session })?.log.epoch;
            let recalls = view.recalls(Some(session)).take(POLLED_MAX).map(|found| Ok(found?.recall));
            Ok((epoch, recalls.collect::<Result<_, StoreError>>()?))
        };
        self.watch_recalls(deadline, read, |(_, recalls)| !recalls.is_empty()).await
    }

    /// Recalls the conflicting leases and waits until they are released or revoked.
    async fn recall(&self, conflict: LeaseConflict, deadline: Instant) -> Result<()> {
        let started = self.clock.now();
        if started < deadline {
            self.propose_lease_operation(LeaseOperation::Recall(conflict.clone())).await?;
            let waited_for = conflict.clone();
            let is_recalling = move |view: &View| Ok(view.is_recalling(&waited_for)?);
            if !self.watch_recalls(deadline, is_recalling, |is_recalling| !is_recalling).await? {
                if self.clock.now() - started < PROMPT_ANSWER {
                    self.propose_lease_operation(LeaseOperation::ShortenCooldowns(conflict.directories)).await?;
                }
                return Ok(());
            }
        }
        Err(OperationError::Leased(conflict).into())
    }

    /// Proposes an operation that is never rejected, and waits until this node has applied it too.
    pub(super) async fn propose_lease_operation(&self, operation: LeaseOperation) -> Result<()> {
        let request = Request { key: None, author: None, operation: Operation::Lease(operation) };
        self.consensus.propose(vec![request]).await?;
        self.latest().await?;
        Ok(())
    }

    /// Reads the local state whenever the recalls have changed, until the result `is_final` or the deadline passes. Returns
    /// the last result.
    pub(super) async fn watch_recalls<T: Send + 'static>(
        &self,
        deadline: Instant,
        read: impl Fn(&View) -> Result<T> + Clone + Send + 'static,
        is_final: impl Fn(&T) -> bool,
    ) -> Result<T> {
        let mut changes = self.lease_counts.subscribe();
        loop {
            let read = read.clone();
            let result = self.read_local(move |view| read(&view)).await?;
            let remaining = deadline.saturating_duration_since(self.clock.now());
            let is_done = is_final(&result) || remaining.is_zero();
            if is_done || self.clock.timeout(remaining, changes.changed()).await.is_err() {
                return Ok(result);
            }
        }
    }
}

/// The task that announces changes of the outstanding recalls, and exports the lease metrics.
pub struct RecallWatcher {
    state: ReplicatedState,
    leases: Gauge,
    exclusive: Gauge,
    outstanding: Gauge,
    recalls: Counter,
    revocations: Counter,
}

impl RecallWatcher {
    /// Creates the task and registers its metrics.
    pub fn new(state: ReplicatedState, metrics: &Metrics) -> Self {
        Self {
            state,
            leases: metrics.gauge("namespace_leases", "Directory leases of all clients"),
            exclusive: metrics.gauge("namespace_exclusive_leases", "Exclusive directory leases of all clients"),
            outstanding: metrics
                .gauge("namespace_outstanding_recalls", "Lease recalls and flush requests that await their holder"),
            recalls: metrics.counter("namespace_lease_recalls", "Lease recalls and flush requests in the cluster"),
            revocations: metrics
                .counter("namespace_lease_revocations", "Times that a client lost its leases for ignoring a recall"),
        }
    }
}

impl Task for RecallWatcher {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration> {
        loop {
            let view = self.state.view()?;
            let counts = view.lease_counts();
            let next_index = view.applied_index() + 1;
            drop(view);
            self.leases.set(counts.held.all.cast_signed());
            self.exclusive.set(counts.held.exclusive.cast_signed());
            self.outstanding.set(counts.outstanding.cast_signed());
            self.recalls.inc_by(counts.issued.saturating_sub(self.recalls.get()));
            self.revocations.inc_by(counts.revocations.saturating_sub(self.revocations.get()));
            self.state.lease_counts.send_if_modified(|known| {
                let before = std::mem::replace(known, counts);
                before.issued != counts.issued || before.outstanding != counts.outstanding
            });
            clock.sleep(WATCH_PAUSE).await;
            // This also times out in an idle cluster.
            if self.state.consensus.wait_applied(next_index).await.is_err() {
                return Ok(WATCH_PAUSE);
            }
        }
    }
}
