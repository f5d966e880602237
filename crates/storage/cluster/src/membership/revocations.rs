//! Keeps a node's copy of the user records up to date, and closes the sessions of those who have lost their access.

use std::collections::BTreeSet;
use std::time::Duration;

use auth::Revocations;
use control::Task;
use namespace::View;
use runtime::Clock;
use tokio::time::Instant;
use types::{Directory, NodeId, Operation, Principal, Timestamp, User};

use crate::accounts::blocklist;
use crate::{ClusterError, ReplicatedState, Result};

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
    pub async fn load(state: ReplicatedState) -> Result<Self> {
        let sync = Self { state, list: Revocations::default() };
        sync.refresh().await?;
        Ok(sync)
    }

    /// Brings the list up to the locally applied state.
    pub async fn refresh(&self) -> Result<()> {
        let list = self.list.clone();
        self.state.read_local(move |view| copy_users(&view, &list)).await
    }

    /// Brings the list up to everything that has been committed.
    pub async fn catch_up(&self) -> Result<()> {
        let list = self.list.clone();
        self.state.read(move |view| copy_users(&view, &list)).await
    }
}

fn copy_users(view: &View, list: &Revocations) -> Result<()> {
    list.set_blocklist(view.revision(), blocklist(view)?);
    list.replace(view.revision(), view.records::<User>()?);
    Ok(())
}

impl Task for RevocationSync {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration> {
        self.refresh().await.map(|()| INTERVAL)
    }
}

/// Who may have sessions.
#[derive(PartialEq, Eq)]
struct Owners {
    /// The users that are revoked or past their end date, and those all of whose requests a block refuses.
    former_users: BTreeSet<String>,
    nodes: BTreeSet<NodeId>,
}

impl Owners {
    fn read(view: &View, directory: &Directory, now: Timestamp) -> Result<Self> {
        let blocked = blocklist(view)?;
        let is_blocked = |user: &User| {
            let uid = user.run_as.as_ref().map(|pinned| pinned.uid);
            blocked.find(uid, Some(user.name.as_str())).is_some()
                || uid.is_some_and(|uid| directory.retired_uids().contains(&uid))
        };
        let users = view.records::<User>()?.into_iter();
        let former = users.filter(|user| !user.value.is_active(now) || is_blocked(&user.value));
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

/// Closes the sessions of revoked, ended and blocked users and of removed nodes, which frees their locks, leases and open files.
pub async fn close_sessions_without_owner(state: &ReplicatedState, now: Timestamp) -> Result<()> {
    let replicated = state.clone();
    let find = move |view: View| {
        let owners = Owners::read(&view, &*replicated.directory(&view)?, now)?;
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

    async fn step(&mut self, clock: &Clock) -> Result<Duration> {
        if !self.state.consensus.is_leader() {
            return Ok(INTERVAL);
        }
        let now = control::wall_time(clock);
        let state = self.state.clone();
        let owners = self.state.read_local(move |view| Owners::read(&view, &*state.directory(&view)?, now)).await?;
        if self.last_scan.as_ref().is_none_or(|(last, at)| *last != owners || clock.now() >= *at + RESCAN_INTERVAL) {
            close_sessions_without_owner(&self.state, now).await?;
            self.last_scan = Some((owners, clock.now()));
        }
        Ok(INTERVAL)
    }
}

#[cfg(test)]
mod tests {
    use control::LocalCluster;
    use types::{BlockedUser, Blocklist, Condition, Credentials, RecordUpdate, UserRole};

    use super::*;

    #[test]
    fn block_ends_the_sessions_of_its_certificate_and_of_pinned_clients() {
        let now = Timestamp::default();
        let blocked = |name: &str, uid| BlockedUser { name: name.to_owned(), uid: Some(uid), since: now };
        let list = Blocklist { users: vec![blocked("bob", 7), blocked("ada", 8)], ..Blocklist::default() };
        let mut update = RecordUpdate::default().put(Blocklist::NAME, &list, Condition::Any);
        for (name, role, uid) in [
            ("bob", UserRole::Client, None),
            ("desk", UserRole::Client, Some(7)),
            ("laptop", UserRole::Client, Some(9)),
            ("host", UserRole::Client, None),
            ("ada", UserRole::Admin, None),
        ] {
            let user = User {
                name: name.to_owned(),
                role,
                generation: 1,
                exports: Vec::new(),
                run_as: uid.map(|uid| Credentials::new(uid, uid)),
                lifetime_seconds: 60,
                expires: now.plus(Duration::from_mins(1)),
                revoked: false,
                inherited: Vec::new(),
                keys: Vec::new(),
                ends: None,
                certified_by: Vec::new(),
                login: None,
            };
            update = update.put(name, &user, Condition::Any);
        }
        let cluster = LocalCluster::default();
        cluster.apply(None, update.into()).unwrap();
        assert_eq!(
            Vec::from_iter(Owners::read(&cluster.view(), &Directory::default(), now).unwrap().former_users),
            ["ada", "bob", "desk"]
        );
    }
}
