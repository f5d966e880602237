//! Reads from and proposals to the replicated state.

use std::sync::Arc;

use control::{State, StateError};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use namespace::{LeaseCounts, View};
use parking_lot::Mutex;
use runtime::{Clock, blocking};
use tokio::sync::watch;
use types::{Author, NodeId, Operation, OperationError, Outcome, Principal, Request};
use wire::RequestId;

use crate::accounts::DirectoryCache;
use crate::leases::Delays;
use crate::{ActionRate, ClusterError};

/// One node's [`State`] on Raft. This crate and the file services also use the group itself, and the leases; everything
/// else takes the trait. Read closures run on a blocking thread, except that of `peek`.
#[derive(Clone)]
pub struct ReplicatedState {
    /// This node's ID.
    pub node: NodeId,
    /// The Raft group.
    pub consensus: consensus::Handle,
    pub(crate) clock: Clock,
    /// Notifies when a recall has been applied or cleared; fed by [`crate::leases::RecallWatcher`].
    pub(crate) lease_counts: watch::Sender<LeaseCounts>,
    /// The delays that lease holders have caused, as [`crate::leases::DelayLimiter`] measures them.
    pub(crate) lease_delays: Arc<Mutex<Delays>>,
    pub(crate) directory_cache: Arc<DirectoryCache>,
    action_rate: Option<Arc<ActionRate>>,
}

impl ReplicatedState {
    /// Creates the handle of a node.
    pub fn new(node: NodeId, consensus: consensus::Handle, clock: Clock) -> Self {
        Self {
            node,
            consensus,
            clock,
            lease_counts: watch::Sender::default(),
            lease_delays: Arc::default(),
            directory_cache: Arc::default(),
            action_rate: None,
        }
    }

    /// Limits the operations that [`Self::propose_for`] proposes for users. Sessions have their own limit.
    #[must_use]
    pub fn with_action_rate(self, rate: ActionRate) -> Self {
        Self { action_rate: Some(Arc::new(rate)), ..self }
    }

    /// Proposes an operation on this node's own behalf.
    pub async fn propose(&self, operation: Operation) -> Result<Outcome, ClusterError> {
        self.propose_for(Principal::Node(self.node), operation).await
    }

    /// Proposes an operation on behalf of `principal`.
    ///
    /// The request has no session key, so the operation must be safe to repeat or its caller must handle an unknown
    /// outcome. Audited actions are deduplicated by the current request ID.
    pub async fn propose_for(&self, principal: Principal, operation: Operation) -> Result<Outcome, ClusterError> {
        if let Some(rate) = self.action_rate.as_ref().filter(|_| !matches!(operation, Operation::OpenSession { .. })) {
            rate.admit(&principal, self.clock.now())?;
        }
        let request_id = RequestId::current().map(|request| request.to_string());
        let author = Some(Author { principal, node: self.node, request_id });
        let results = self.propose_all(vec![Request { key: None, author, operation }]).await?;
        let result = results.into_iter().next().ok_or_else(|| ClusterError::InvalidResponse {
            peer: "the leader".to_owned(),
            reason: "no result for the request".to_owned(),
        })?;
        Ok(result?)
    }

    /// Performs a linearizable read.
    pub async fn read<T, E>(&self, read: impl FnOnce(View) -> Result<T, E> + Send + 'static) -> Result<T, ClusterError>
    where
        T: Send + 'static,
        E: Into<ClusterError> + Send + 'static,
    {
        let view = self.consensus.read().await?;
        blocking(move || read(view)).await.map_err(Into::into)
    }

    /// Performs a read that relies on the leader's lease; see [`consensus::Handle::read_leased`].
    pub async fn read_leased<T, E>(
        &self,
        read: impl FnOnce(View) -> Result<T, E> + Send + 'static,
    ) -> Result<T, ClusterError>
    where
        T: Send + 'static,
        E: Into<ClusterError> + Send + 'static,
    {
        let view = self.consensus.read_leased().await?;
        blocking(move || read(view)).await.map_err(Into::into)
    }

    /// Like [`Self::read_local`], on the calling thread. Only for a few lookups of rows that are normally cached, which
    /// take less time than a round trip to the blocking pool.
    pub fn peek<T, E: Into<ClusterError>>(&self, read: impl FnOnce(View) -> Result<T, E>) -> Result<T, ClusterError> {
        read(self.consensus.local_view()?).map_err(Into::into)
    }

    /// Reads the locally applied state, which may be stale.
    pub async fn read_local<T, E>(
        &self,
        read: impl FnOnce(View) -> Result<T, E> + Send + 'static,
    ) -> Result<T, ClusterError>
    where
        T: Send + 'static,
        E: Into<ClusterError> + Send + 'static,
    {
        let view = self.consensus.local_view()?;
        blocking(move || read(view)).await.map_err(Into::into)
    }
}

impl State for ReplicatedState {
    fn submit(&self, principal: Option<Principal>, operation: Operation) -> BoxFuture<'_, Result<Outcome, StateError>> {
        let principal = principal.unwrap_or(Principal::Node(self.node));
        self.propose_for(principal, operation).map(|result| Ok(result?)).boxed()
    }

    fn submit_all(
        &self,
        operations: Vec<Operation>,
    ) -> BoxFuture<'_, Result<Vec<Result<Outcome, OperationError>>, StateError>> {
        let requests = operations.into_iter().map(|operation| Request { key: None, author: None, operation });
        self.propose_all(requests.collect()).map(|result| Ok(result?)).boxed()
    }

    fn latest(&self) -> BoxFuture<'_, Result<View, StateError>> {
        self.consensus.read().map(|view| Ok(view.map_err(ClusterError::from)?)).boxed()
    }

    fn view(&self) -> Result<View, StateError> {
        Ok(self.consensus.local_view().map_err(ClusterError::from)?)
    }

    fn applied_after(&self, index: u64) -> BoxFuture<'_, ()> {
        self.consensus.wait_applied(index + 1).map(drop).boxed()
    }

    fn is_leader(&self) -> bool {
        self.consensus.is_leader()
    }
}
