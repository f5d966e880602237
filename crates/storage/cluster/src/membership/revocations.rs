//! Keeps a node's copy of the user records up to date, and closes the sessions of those who have lost their access.

use std::collections::BTreeSet;
use std::time::Duration;

use auth::Revocations;
use control::Task;
use namespace::View;
use runtime::Clock;
use tokio::time::Instant;
use types::{NodeId, Operation, Principal, Timestamp, User};

use crate::{ClusterError, ReplicatedState};

/// Bounds how long a node accepts a certificate after it has applied the revocation.
const INTERVAL: Duration = Duration::from_millis(500);
/// A node that lags may open a session after its owner's revocation, so the sessions are examined again at this interval.
const RESCAN_INTERVAL: Duration = Duration::from_secs(30);

/// The task that copies the user records, so that checking a request takes no read of the state store.
#[derive(Clone)]
pub struct RevocationSync {
    /// The user records.
    pub state: ReplicatedState,
    /// The list that the node's listener consults.
    pub list: Revocations,
}

impl RevocationSync {
    /// Loads the list from the locally applied state.
    pub async fn load(state: ReplicatedState) -> Result<Self, ClusterError> {
        let sync = Self { state, list: Revocations::default() };
        sync.refresh().await?;
        Ok(sync)
    }

    /// Brings the list up to the locally applied state.
    pub async fn refresh(&self) -> Result<(), ClusterError> {
        self.list.extend(self.state.read_local(|view| view.records::<User>()).await?);
        Ok(())
    }

    /// Brings the list up to everything that has been committed.
    pub async fn catch_up(&self) -> Result<(), ClusterError> {
        self.list.extend(self.state.read(|view| view.records::<User>()).await?);
        Ok(())
    }
}

impl Task for RevocationSync {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration, ClusterError> {
        self.refresh().await.map(|()| INTERVAL)
    }
}

/// Who may have sessions.
#[derive(PartialEq, Eq)]
struct Owners {
    /// The users that are revoked or past their end date.
    former_users: BTreeSet<String>,
    nodes: BTreeSet<NodeId>,
}

impl Owners {
    fn read(view: &View, now: Timestamp) -> Result<Self, ClusterError> {
        let former = view.records::<User>()?.into_iter().filter(|user| !user.value.is_active(now));
        let nodes = view.nodes()?.iter().map(|node| node.id).collect();
        Ok(Self { former_users: former.map(|user| user.name).collect(), nodes })
    }

    fn excludes(&self, owner: &Principal) -> bool {
        match owner {
            Principal::Admin(name) | Principal::Client(name) => self.former_users.contains(name),
            Principal::Node(node) => !self.nodes.contains(node),
            _ => false,
        }
    }
}

/// Closes the sessions of revoked and ended users and of removed nodes, which frees their locks, leases and open files.
pub async fn close_sessions_without_owner(state: &ReplicatedState, now: Timestamp) -> Result<(), ClusterError> {
    let find = move |view: View| {
        let owners = Owners::read(&view, now)?;
        let orphaned = view.find_sessions(|session| session.owner.as_ref().is_some_and(|owner| owners.excludes(owner)));
        Ok::<_, ClusterError>(orphaned?)
    };
    let sessions = state.read_local(find).await?;
    let closings = sessions.iter().map(|session| Operation::CloseSession { session: session.id }).collect();
    <dyn control::State>::submit_all(state, closings).await.map_err(wire::Failure::from)?;
    Ok(())
}

/// The leader's task that runs [`close_sessions_without_owner`] when somebody has lost access.
pub struct SessionCloser {
    state: ReplicatedState,
    last_scan: Option<(Owners, Instant)>,
}

impl SessionCloser {
    /// Creates the task.
    pub const fn new(state: ReplicatedState) -> Self {
        Self { state, last_scan: None }
    }
}

impl Task for SessionCloser {
    type Error = ClusterError;

    async fn step(&mut self, clock: &Clock) -> Result<Duration, ClusterError> {
        if !self.state.consensus.is_leader() {
            return Ok(INTERVAL);
        }
        let now = control::wall_time(clock);
        let owners = self.state.read_local(move |view| Owners::read(&view, now)).await?;
        if self.last_scan.as_ref().is_none_or(|(last, at)| *last != owners || clock.now() >= *at + RESCAN_INTERVAL) {
            close_sessions_without_owner(&self.state, now).await?;
            self.last_scan = Some((owners, clock.now()));
        }
        Ok(INTERVAL)
    }
}
