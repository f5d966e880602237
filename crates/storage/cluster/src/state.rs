//! Reads from and proposals to the replicated state.

use std::ops::Deref;
use std::sync::Arc;

use control::{State, StateError};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use namespace::{LeaseCounts, View};
use parking_lot::Mutex;
use runtime::{Clock, Shutdown};
use tokio::sync::watch;
use types::{
    Author, ClusterRole, NodeId, Operation, OperationError, Outcome, Principal, QuotaOperation, RecordUpdate, Request,
};
use wire::RequestId;

use crate::accounts::DirectoryCache;
use crate::leases::{Affected, Delays};
use crate::{ActionRate, ClusterError, Result};

/// One node's [`State`] on Raft, with the Raft group and the leases. Code that needs neither takes the trait.
///
/// It dereferences to a `dyn State` that fails with [`ClusterError`], and coerces to a plain `dyn State`. Where the trait is
/// imported, a call of one of its own methods must choose between them, as in `<dyn State>::view(&state)`.
#[derive(Clone)]
pub struct ReplicatedState {
    /// This node's ID.
    pub node: NodeId,
    /// The Raft group, for membership, status and shutdown. Reads and proposals go through [`State`].
    pub consensus: consensus::Handle,
    /// Is signalled once this process need no longer ask the sites whether the cluster is still the primary.
    pub owner_checked: Shutdown,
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
            owner_checked: Shutdown::new(),
            clock,
            lease_counts: watch::Sender::default(),
            lease_delays: Arc::default(),
            directory_cache: Arc::default(),
            action_rate: None,
        }
    }

    /// Limits the operations that [`State::submit`] proposes for users. Sessions have their own limit.
    #[must_use]
    pub fn with_action_rate(self, rate: ActionRate) -> Self {
        Self { action_rate: Some(Arc::new(rate)), ..self }
    }

    /// Proposes an update. It is not an error if one of its conditions no longer holds.
    pub(crate) async fn update_if_current(&self, update: RecordUpdate) -> Result<()> {
        match State::<ClusterError>::submit(self, None, update.into()).await {
            Err(ClusterError::Operation(OperationError::ConditionFailed { .. })) => Ok(()),
            result => result.map(drop),
        }
    }

    async fn propose_one(&self, principal: Principal, operation: Operation) -> Result<Outcome> {
        if let Some(rate) = self.action_rate.as_ref().filter(|_| !matches!(operation, Operation::OpenSession { .. })) {
            rate.admit(&principal, self.clock.now())?;
        }
        if !matches!(principal, Principal::Node(_))
            && is_mirrored(&operation)
            && matches!(self.consensus.local_view()?.role()?, Some(ClusterRole::Standby { .. }))
        {
            wire::warning::add(
                "this cluster is a standby, and keeps only its SMB addresses and the users that it has blocked: \
                 the primary's next backup overwrites other changes to exports, accounts, blocks, \
                 links and quotas, so make them there too",
            );
        }
        // Scheduled work must not wait for clients, and jobs flush at the points that they choose.
        let follow_up = match Affected::by(&operation).filter(|_| !matches!(principal, Principal::Node(_))) {
            Some(affected) => Some(Box::pin(self.flush_affected(affected)).await?),
            None => None,
        };
        let request_id = RequestId::current().map(|request| request.to_string());
        let author = Some(Author { principal, node: self.node, request_id, origin: None });
        let results = self.propose_recalling(vec![Request { key: None, author, operation }]).await?;
        let result = results.into_iter().next().ok_or_else(|| ClusterError::InvalidResponse {
            peer: "the leader".to_owned(),
            reason: "no result for the request".to_owned(),
        })?;
        let outcome = result?;
        if let Some(follow_up) = follow_up {
            Box::pin(self.follow_up(follow_up)).await?;
        }
        Ok(outcome)
    }
}

/// Returns whether an operation changes settings that a standby takes from its primary.
fn is_mirrored(operation: &Operation) -> bool {
    match operation {
        Operation::Quota(QuotaOperation::Set { .. } | QuotaOperation::Remove { .. }) => true,
        Operation::Records(update) => {
            update.writes.iter().any(|write| ClusterRole::MIRRORED_KINDS.contains(&write.kind.as_str()))
        }
        _ => false,
    }
}

impl Deref for ReplicatedState {
    type Target = dyn State<ClusterError>;

    fn deref(&self) -> &Self::Target {
        self
    }
}

impl<E: From<ClusterError> + From<StateError> + Into<StateError> + Send + 'static> State<E> for ReplicatedState {
    fn submit(&self, principal: Option<Principal>, operation: Operation) -> BoxFuture<'_, Result<Outcome, E>> {
        let principal = principal.unwrap_or(Principal::Node(self.node));
        self.propose_one(principal, operation).map(convert::<_, _, E>).boxed()
    }

    fn propose_all(&self, requests: Vec<Request>) -> BoxFuture<'_, Result<Vec<Result<Outcome, OperationError>>, E>> {
        self.propose_recalling(requests).map(convert::<_, _, E>).boxed()
    }

    fn latest(&self) -> BoxFuture<'_, Result<View, E>> {
        self.consensus.read().map(convert::<_, _, E>).boxed()
    }

    fn latest_leased(&self) -> BoxFuture<'_, Result<View, E>> {
        self.consensus.read_leased().map(convert::<_, _, E>).boxed()
    }

    fn view(&self) -> Result<View, E> {
        convert(self.consensus.local_view())
    }

    fn applied_after(&self, index: u64) -> BoxFuture<'_, ()> {
        self.consensus.wait_applied(index + 1).map(drop).boxed()
    }

    fn idle_after(&self, index: u64) -> BoxFuture<'_, ()> {
        // The request deadline ends the wait.
        <Self as State<E>>::applied_after(self, index)
    }

    fn until_copied(&self) -> BoxFuture<'_, ()> {
        self.wait_for_copies().boxed()
    }

    fn is_leader(&self) -> bool {
        self.consensus.is_leader()
    }
}

fn convert<T, R: Into<ClusterError>, E: From<ClusterError>>(result: Result<T, R>) -> Result<T, E> {
    result.map_err(|error| E::from(error.into()))
}
