//! Reads of the replicated state, and conditional updates of its records.

use futures::future::BoxFuture;
use namespace::{StoreError, View};
use thiserror::Error;
use types::{
    Action, AuditEvent, Condition, ErrorKind, Operation, OperationError, Outcome, Principal, Record, RecordUpdate,
    Request,
};
use wire::{ErrorCode, Failure, RequestId};

/// Attempts of a conditional update. Each conflict means that another writer has succeeded, so only a record that
/// very many nodes write at once can use them up.
const ATTEMPTS_MAX: u32 = 64;

type Outcomes = Vec<Result<Outcome, OperationError>>;

/// The only access to the replicated state. Callers mostly use the methods of `dyn State`, which build on these.
///
/// `E` is the type of the errors. Code that depends on the implementation can choose a more detailed one than the default.
pub trait State<E: From<StateError> + Into<StateError> + Send + 'static = StateError>: Send + Sync + 'static {
    /// Proposes an operation on behalf of `principal`, or else of this node.
    fn submit(&self, principal: Option<Principal>, operation: Operation) -> BoxFuture<'_, Result<Outcome, E>>;

    /// Proposes requests in order, and returns the result of each. They must be safe to repeat, since some may have been
    /// applied when this fails.
    ///
    /// The provided method drops session keys, so an implementation that serves sessions must override it.
    fn propose_all(&self, requests: Vec<Request>) -> BoxFuture<'_, Result<Outcomes, E>> {
        Box::pin(async move {
            let mut outcomes = Vec::new();
            for Request { author, operation, .. } in requests {
                let result = self.submit(author.map(|author| author.principal), operation).await;
                outcomes.push(match result.map_err(Into::<StateError>::into) {
                    Ok(outcome) => Ok(outcome),
                    Err(StateError::Rejected(error)) => Err(error),
                    Err(error) => return Err(E::from(error)),
                });
            }
            Ok(outcomes)
        })
    }

    /// Returns a linearizable view. Decisions must be based on it, since this node may lag behind the leader.
    fn latest(&self) -> BoxFuture<'_, Result<View, E>>;

    /// Like [`Self::latest`], but may rely on the leader's lease. The view can be briefly stale after the leader's machine
    /// was paused, so it suits data that clients cache anyway.
    fn latest_leased(&self) -> BoxFuture<'_, Result<View, E>> {
        self.latest()
    }

    /// Returns the locally applied state, which may be stale.
    fn view(&self) -> Result<View, E>;

    /// Waits until this node has applied a log entry after `index`. It may return early or never, so callers also poll.
    fn applied_after(&self, _index: u64) -> BoxFuture<'_, ()> {
        Box::pin(std::future::pending())
    }

    /// Like [`Self::applied_after`], for a task that has no work until the state changes. It returns within seconds even
    /// without a change. The provided method returns at once, which leaves the task polling.
    fn idle_after(&self, _index: u64) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Waits until every current copy of the metadata has all that this node has applied. It must precede each deletion of blocks or
    /// repository objects (docs/protocols/storage-deletion.md#copies-of-the-metadata). The provided method is for a state without copies.
    fn until_copied(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Returns whether this node is the Raft leader.
    fn is_leader(&self) -> bool;
}

/// Who changes a record, and what the audit log says about it.
#[derive(Clone, Debug)]
pub struct By {
    principal: Option<Principal>,
    event: Option<AuditEvent>,
}

impl By {
    /// This node's own bookkeeping, which is not audited.
    pub const NODE: Self = Self { principal: None, event: None };

    /// An action whose plan supplies the audit event, because that depends on the records.
    pub const fn principal(principal: Principal) -> Self {
        Self { principal: Some(principal), event: None }
    }

    /// An audited action on `resource`, which is given by its user-visible name.
    pub fn user(principal: Principal, action: Action, resource: impl Into<String>) -> Self {
        Self { principal: Some(principal), event: Some(AuditEvent { action, resource: resource.into() }) }
    }
}

impl<E: From<StateError> + Into<StateError> + Send + 'static> dyn State<E> {
    /// Proposes an operation on this node's own behalf.
    pub fn propose(&self, operation: impl Into<Operation>) -> BoxFuture<'_, Result<Outcome, E>> {
        self.submit(None, operation.into())
    }

    /// Proposes an operation on behalf of `principal`.
    ///
    /// The request has no session key, so the operation must be safe to repeat or its caller must handle an unknown
    /// outcome. Audited actions are deduplicated by the current request ID.
    pub fn propose_for(&self, principal: Principal, operation: Operation) -> BoxFuture<'_, Result<Outcome, E>> {
        self.submit(Some(principal), operation)
    }

    /// Like [`State::propose_all`], for operations without a session or an author.
    pub fn submit_all(&self, operations: Vec<Operation>) -> BoxFuture<'_, Result<Outcomes, E>> {
        let requests = operations.into_iter().map(|operation| Request { key: None, author: None, operation });
        self.propose_all(requests.collect())
    }

    /// Runs `read` on a linearizable view, on a blocking thread.
    pub async fn read<T, R>(&self, read: impl FnOnce(View) -> Result<T, R> + Send + 'static) -> Result<T, E>
    where
        T: Send + 'static,
        R: Into<E> + Send + 'static,
    {
        let view = self.latest().await?;
        runtime::blocking(move || read(view)).await.map_err(Into::into)
    }

    /// Runs `read` on a view from [`State::latest_leased`], on a blocking thread.
    pub async fn read_leased<T, R>(&self, read: impl FnOnce(View) -> Result<T, R> + Send + 'static) -> Result<T, E>
    where
        T: Send + 'static,
        R: Into<E> + Send + 'static,
    {
        let view = self.latest_leased().await?;
        runtime::blocking(move || read(view)).await.map_err(Into::into)
    }

    /// Runs `read` on the locally applied state, which may be stale, on a blocking thread.
    pub async fn read_local<T, R>(&self, read: impl FnOnce(View) -> Result<T, R> + Send + 'static) -> Result<T, E>
    where
        T: Send + 'static,
        R: Into<E> + Send + 'static,
    {
        let view = self.view()?;
        runtime::blocking(move || read(view)).await.map_err(Into::into)
    }

    /// Like `read_local`, on the calling thread. Only for a few lookups of rows that are normally cached, which
    /// take less time than a round trip to the blocking pool.
    pub fn peek<T, R: Into<E>>(&self, read: impl FnOnce(View) -> Result<T, R>) -> Result<T, E> {
        read(self.view()?).map_err(Into::into)
    }
}

impl dyn State {
    /// Changes one record, which starts as its default, and returns the result of `change`.
    ///
    /// `change` runs again if the record was modified meanwhile. Nothing is proposed if it changes nothing, unless the
    /// update is audited.
    pub async fn update<R, T>(
        &self,
        name: &str,
        by: By,
        change: impl Fn(&mut R) -> T + Send + Sync,
    ) -> Result<T, StateError>
    where
        R: Record + Clone + Default + PartialEq + Send + 'static,
        T: Send,
    {
        let key = name.to_owned();
        let is_audited = by.event.is_some();
        let read = move |view: &View| view.record::<R>(&key);
        self.transact(by, read, |stored| {
            let condition = Condition::as_read(stored.as_ref());
            let before = stored.map(|stored| stored.value).unwrap_or_default();
            let mut record = before.clone();
            let result = change(&mut record);
            let update = RecordUpdate::default();
            Ok((if is_audited || record != before { update.put(name, &record, condition) } else { update }, result))
        })
        .await
    }

    /// Changes any number of records atomically. `read` runs on a blocking thread, and `plan` turns its result into
    /// conditional writes and a value to return. Both run again if a condition fails. A plan without writes is neither
    /// proposed nor audited.
    ///
    /// # Errors
    /// [`StateError::Contended`] if the conditions keep failing.
    pub async fn transact<S, T, R, E>(
        &self,
        by: By,
        read: impl FnOnce(&View) -> Result<S, R> + Clone + Send + Sync + 'static,
        plan: impl Fn(S) -> Result<(RecordUpdate, T), E> + Send + Sync,
    ) -> Result<T, E>
    where
        S: Send + 'static,
        T: Send,
        R: Into<StateError> + Send + 'static,
        E: From<StateError> + Send,
    {
        for attempt in 0..ATTEMPTS_MAX {
            let read = read.clone();
            let (update, result) = plan(self.read(move |view| read(&view)).await?)?;
            if update.writes.is_empty() {
                return Ok(result);
            }
            let audit = by.event.clone().or(update.audit);
            let is_audited = audit.is_some();
            let proposal = self.submit(by.principal.clone(), RecordUpdate { audit, writes: update.writes }.into());
            let outcome = match RequestId::current().filter(|_| attempt > 0 && is_audited) {
                Some(request) => request.retry(attempt).scope(proposal).await,
                None => proposal.await,
            };
            match outcome {
                Ok(_) => return Ok(result),
                Err(StateError::Rejected(OperationError::ConditionFailed { .. })) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(StateError::Contended.into())
    }
}

/// Turns the error for something that does not exist, or no longer does, into `None`.
pub fn optional<T>(result: Result<T, namespace::Failure>) -> Result<Option<T>, namespace::Failure> {
    match result {
        Err(failure) if failure.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// An error from proposing to or reading the replicated state.
#[derive(Debug, Error)]
pub enum StateError {
    /// The state machine rejected the operation.
    #[error(transparent)]
    Rejected(#[from] OperationError),
    /// The outcome is unknown: there was no leader, or the response was lost.
    #[error("the cluster is unavailable: {source}")]
    Unavailable {
        /// The underlying error.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// Other writers came first in every attempt of an update.
    #[error("a record was modified concurrently in every attempt: try again")]
    Contended,
    /// The operation exceeds the maximum size of a Raft entry, so retrying cannot help.
    #[error(
        "a job operation exceeds the Raft entry size limit: {source}; the repository has too many parts for this \
         release: add a new site and back up there"
    )]
    TooLarge {
        /// The underlying error, which includes the size.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The state cannot be read.
    #[error("cannot read the cluster state: {0}")]
    Read(#[from] StoreError),
    /// The function that was given a view has failed, for a reason of its own.
    #[error(transparent)]
    Query(#[from] Failure),
}

impl StateError {
    /// Returns the error's category.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::Rejected(error) => error.kind(),
            Self::Unavailable { .. } | Self::Contended => ErrorKind::Unavailable,
            Self::TooLarge { .. } => ErrorKind::InvalidRequest,
            Self::Read(error) => error.kind(),
            Self::Query(failure) => failure.kind,
        }
    }
}

impl From<namespace::Failure> for StateError {
    fn from(failure: namespace::Failure) -> Self {
        match failure {
            namespace::Failure::Rejected(error) => Self::Rejected(error),
            namespace::Failure::Store(error) => Self::Read(error),
        }
    }
}

impl From<StateError> for Failure {
    fn from(error: StateError) -> Self {
        let code = match error {
            StateError::Rejected(error) => return error.into(),
            StateError::Query(failure) => return failure,
            StateError::Unavailable { ref source } if let Some(failure) = source.downcast_ref::<Self>() => {
                return failure.clone();
            }
            StateError::Unavailable { .. } | StateError::TooLarge { .. } => ErrorCode::Consensus,
            StateError::Contended => ErrorCode::Contended,
            StateError::Read(_) => ErrorCode::StateStore,
        };
        Self::new(error.kind(), code, error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use serde::{Deserialize, Serialize};

    use super::*;
    use crate::LocalCluster;

    #[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
    struct Counter(u32);

    impl Record for Counter {
        const KIND: &'static str = "counter";
    }

    /// Adds one to a counter, while another writer sets it to 100 during each of the first `conflicts` attempts.
    async fn increment(cluster: &LocalCluster, by: By, conflicts: u32) -> (Result<u32, StateError>, u32) {
        let attempts = AtomicU32::new(0);
        let change = |counter: &mut Counter| {
            if attempts.fetch_add(1, Ordering::Relaxed) < conflicts {
                cluster.apply(None, RecordUpdate::default().put("c", &Counter(100), Condition::Any).into()).unwrap();
            }
            counter.0 += 1;
            counter.0
        };
        let result = cluster.state(1).update("c", by, change).await;
        (result, attempts.into_inner())
    }

    #[tokio::test]
    async fn audited_update_is_repeated_after_a_conflict() {
        let cluster = LocalCluster::default();
        let by = By::user(Principal::User(0), Action::ScheduleVerification, "cloud");
        let (result, attempts) = RequestId::new(0, 1).scope(increment(&cluster, by, 2)).await;
        assert_eq!((result.unwrap(), attempts), (101, 3));
        assert_eq!(cluster.audited(), ["repo.schedule_verification cloud"]);
    }

    #[tokio::test]
    async fn update_gives_up_after_a_bounded_number_of_conflicts() {
        let (result, attempts) = increment(&LocalCluster::default(), By::NODE, u32::MAX).await;
        assert!(matches!(result, Err(StateError::Contended)), "{result:?}");
        assert_eq!(attempts, ATTEMPTS_MAX);
    }

    #[tokio::test]
    async fn update_that_changes_nothing_is_not_proposed() {
        let cluster = LocalCluster::default();
        cluster.state(1).update("c", By::NODE, |_: &mut Counter| ()).await.unwrap();
        assert_eq!(cluster.view().applied_index(), 0);
    }
}
