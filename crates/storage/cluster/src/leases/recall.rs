//! Proposals and reads that recall the leases in their way, and the holders' long poll.

use std::time::Duration;

use namespace::{StoreError, View};
use runtime::blocking;
use tokio::time::Instant;
use types::{LeaseConflict, LeaseOperation, Operation, OperationError, Outcome, Recall, Request, SessionId};

use crate::{ClusterError, ReplicatedState};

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

impl ReplicatedState {
    /// Implements [`control::State::propose_all`]. When a request conflicts with a lease, it recalls the lease and proposes the
    /// request again, with all that follow it, which must be safe to repeat.
    ///
    /// # Errors
    /// Raft failed, or a holder is slow ([`OperationError::Leased`]). Some requests may have been applied.
    #[runtime::boxed]
    pub(crate) async fn propose_recalling(
        &self,
        mut requests: Vec<Request>,
    ) -> Result<Vec<Result<Outcome, OperationError>>, ClusterError> {
        if !self.owner_checked.is_cancelled() {
            Box::pin(self.await_owner_check(&requests)).await?;
        }
        let deadline = self.clock.now() + WAIT_MAX;
        let mut done = Vec::with_capacity(requests.len());
        loop {
            let mut results = self.consensus.propose(requests.clone()).await?;
            let must_wait = |result: &_| {
                matches!(
                    result,
                    Err(OperationError::Leased(_) | OperationError::Reserved { .. } | OperationError::Deferred)
                )
            };
            let Some(first) = results.iter().position(must_wait) else {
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
    pub async fn recalling<T, F>(&self, read: impl Fn() -> F) -> Result<T, ClusterError>
    where
        F: Future<Output = Result<T, ClusterError>>,
    {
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
    pub async fn poll_recalls(&self, session: SessionId) -> Result<(u64, Vec<Recall>), ClusterError> {
        let deadline = self.clock.now() + POLL_MAX;
        self.latest().await?;
        let read = move |view: &View| -> Result<(u64, Vec<Recall>), ClusterError> {
            let state = view.session(session)?.filter(|state| !state.has_expired);
            let epoch = state.ok_or(OperationError::NoSession { session })?.log.epoch;
            let recalls = view.recalls(Some(session)).take(POLLED_MAX).map(|found| Ok(found?.recall));
            Ok((epoch, recalls.collect::<Result<_, StoreError>>()?))
        };
        self.watch_recalls(deadline, read, |(_, recalls)| !recalls.is_empty()).await
    }

    /// Recalls the conflicting leases and waits until they are released or revoked.
    async fn recall(&self, conflict: LeaseConflict, deadline: Instant) -> Result<(), ClusterError> {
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
    pub(super) async fn propose_lease_operation(&self, operation: LeaseOperation) -> Result<(), ClusterError> {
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
        read: impl Fn(&View) -> Result<T, ClusterError> + Clone + Send + 'static,
        is_final: impl Fn(&T) -> bool,
    ) -> Result<T, ClusterError> {
        let mut changes = self.lease_counts.subscribe();
        loop {
            let view = self.view()?;
            let read = read.clone();
            let result = blocking(move || read(&view)).await?;
            let remaining = deadline.saturating_duration_since(self.clock.now());
            if is_final(&result)
                || remaining.is_zero()
                || self.clock.timeout(remaining, changes.changed()).await.is_err()
            {
                return Ok(result);
            }
        }
    }
}
