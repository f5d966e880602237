//! Flush requests, which ask the holders of exclusive leases for the changes that they have buffered.
//!
//! A holder that does not answer keeps its leases and its changes. Its request stays outstanding until it answers, or its
//! leases end for another reason.
//!
//! A *probe* is a flush request to the holder of a lock, whose only purpose is to learn whether that client is alive.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use namespace::{Failure, StoreError, View};
use types::{LEASE_VALIDITY, LeaseOperation, Lin, LogPosition, Principal, Revision, SessionId};

use crate::{ReplicatedState, Result};

/// How long holders have to answer. A request that flushes twice must still end before its client stops waiting.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// How many of the holders that did not answer are named in warnings.
const NAMED_MAX: usize = 5;
/// How many directories' leases are read at a time.
const LEASE_PAGE: usize = 1024;

/// The holders of exclusive leases that an operation concerns.
#[derive(Clone, Debug)]
pub enum Holders {
    /// Those with a lease on this directory or below it.
    Below(Lin),
    /// Those with a lease on one of these absolute paths, below it or on the way to it.
    OnPaths(Vec<Vec<u8>>),
    /// Those whose session this user has opened.
    Of(Principal),
}

impl Holders {
    /// Every holder.
    pub const ALL: Self = Self::Below(Lin::ROOT);

    fn sessions(&self, view: &View) -> Result<BTreeSet<SessionId>, Failure> {
        let mut sessions = BTreeSet::new();
        match self {
            Self::Below(directory) => sessions = view.writers_below(*directory)?,
            Self::OnPaths(paths) => {
                for path in paths {
                    sessions.extend(view.writers_on_path(path)?);
                }
            }
            Self::Of(user) => {
                for writer in view.writers_below(Lin::ROOT)? {
                    sessions.extend(is_opened_by(view, writer, user)?.then_some(writer));
                }
            }
        }
        Ok(sessions)
    }
}

fn is_opened_by(view: &View, session: SessionId, user: &Principal) -> Result<bool, StoreError> {
    Ok(view.session(session)?.is_some_and(|session| session.owner.as_ref() == Some(user)))
}

/// Whose settings have changed.
#[derive(Clone, Debug)]
pub enum Updated {
    /// Those of the export with this root.
    Export(Lin),
    /// Those of this user.
    User(Principal),
}

impl Updated {
    fn concerns(&self, view: &View, holder: SessionId, directory: Lin) -> Result<bool, Failure> {
        Ok(match self {
            Self::Export(root) => view.is_beneath(directory, *root)?,
            Self::User(user) => is_opened_by(view, holder, user)?,
        })
    }
}

/// The holders of leases of either mode that an update concerns, at a revision.
struct Audience {
    revision: Revision,
    /// Those with an exclusive lease anywhere.
    writers: BTreeSet<SessionId>,
    /// The others, to which no flush request can be sent.
    readers: BTreeSet<SessionId>,
}

impl Audience {
    fn read(view: &View, updated: &Updated) -> Result<Self, Failure> {
        let mut holders = BTreeSet::new();
        let mut page = view.leases(Lin(0), LEASE_PAGE)?;
        while let Some(last) = page.last().map(|lease| lease.directory) {
            for lease in page {
                if !holders.contains(&lease.session) && updated.concerns(view, lease.session, lease.directory)? {
                    holders.insert(lease.session);
                }
            }
            page = view.leases(last, LEASE_PAGE)?;
        }
        let all_writers = view.writers_below(Lin::ROOT)?;
        let readers = &holders - &all_writers;
        Ok(Self { revision: view.revision(), writers: &holders & &all_writers, readers })
    }
}

impl ReplicatedState {
    /// Asks holders to send the changes that they made before the call, and to confirm their allowances before they accept
    /// more. Waits a few seconds at most. Those that have not answered by then are named in the log, and in a
    /// [warning](wire::warning) to the caller of the current request.
    ///
    /// # Errors
    /// Raft failed.
    pub async fn flush_holders(&self, holders: Holders) -> Result<()> {
        warn_about(&self.silent_holders(holders).await?);
        Ok(())
    }

    /// Like [`Self::flush_holders`], but returns descriptions of those that have not answered.
    ///
    /// # Errors
    /// Raft failed.
    pub async fn silent_holders(&self, holders: Holders) -> Result<Vec<String>> {
        let read = move |view: View| holders.sessions(&view).map(|sessions| (view.revision(), sessions));
        let (revision, sessions) = self.read(read).await?;
        self.describe_sessions(Box::pin(self.flush(revision, sessions, LeaseOperation::FlushSessions)).await?).await
    }

    /// Returns whether the holder of a lock has shown, within a few seconds, that it is alive after this call began
    /// (docs/protocols/access.md#locks-of-dead-clients).
    ///
    /// # Errors
    /// Raft failed.
    #[runtime::boxed]
    pub async fn probe_holder(&self, holder: SessionId) -> Result<bool> {
        let read = move |view: View| view.session(holder).map(|session| (view.revision(), session));
        let (revision, Some(before)) = self.read(read).await? else { return Ok(false) };
        let silent = self.flush(revision, BTreeSet::from([holder]), LeaseOperation::ProbeSessions).await?;
        let after = self.read_local(move |view: View| view.session(holder)).await?;
        // The request also disappears when the session ends or its leases are revoked. Only an answer advances its log. An NFS
        // client has neither leases nor a log.
        let has_advanced = |log: LogPosition| log.epoch == before.log.epoch && log.index > before.log.index;
        Ok(silent.is_empty() && after.is_some_and(|after| after.is_nfs_client() || has_advanced(after.log)))
    }

    /// Returns the sessions that have a flush request to answer according to this node's state, each with the revision that issued
    /// it. Waits up to `limit` for them to differ from `known`.
    ///
    /// # Errors
    /// The local state cannot be read.
    #[runtime::boxed]
    pub async fn flush_requests(
        &self,
        known: &BTreeMap<SessionId, Revision>,
        limit: Duration,
    ) -> Result<BTreeMap<SessionId, Revision>> {
        let read = |view: &View| -> Result<BTreeMap<SessionId, Revision>> {
            let mut requests = BTreeMap::new();
            for found in view.recalls(None) {
                let found = found?;
                requests.extend(found.recall.directory.is_none().then_some((found.session, found.issued)));
            }
            Ok(requests)
        };
        self.watch_recalls(self.clock.now() + limit, read, |requests| requests != known).await
    }

    /// Makes the holders of leases read the settings of their export and user again, which they do before they answer
    /// any request or recall. Like [`Self::flush_holders`], but also recalls the leases of those that have only shared ones.
    ///
    /// # Errors
    /// Raft failed.
    pub async fn refresh_holders(&self, updated: Updated) -> Result<()> {
        let Audience { revision, writers, readers } = self.read(move |view| Audience::read(&view, &updated)).await?;
        let flushed = Box::pin(self.flush(revision, writers, LeaseOperation::FlushSessions));
        let (silent, ()) =
            futures::future::try_join(flushed, Box::pin(self.recall_sessions(readers, LEASE_VALIDITY))).await?;
        warn_about(&self.describe_sessions(silent).await?);
        Ok(())
    }

    /// Recalls all leases, while none can be granted. Returns once they have been released or no longer count, with
    /// descriptions of the holders of exclusive ones which have not answered.
    ///
    /// # Errors
    /// Raft failed.
    pub async fn recall_all_leases(&self) -> Result<Vec<String>> {
        let Audience { writers, readers, .. } =
            self.read(|view: View| Audience::read(&view, &Updated::Export(Lin::ROOT))).await?;
        Box::pin(self.recall_sessions(&writers | &readers, LEASE_VALIDITY)).await?;
        let silent = self.read(|view: View| view.writers_below(Lin::ROOT)).await?;
        self.describe_sessions(silent.into_iter().collect()).await
    }

    /// Recalls the leases of those who hold one at or below a directory. A lease outlasts the permission to search its path.
    ///
    /// # Errors
    /// Raft failed.
    pub async fn recall_leases_below(&self, directory: Lin) -> Result<()> {
        let Audience { writers, readers, .. } =
            self.read(move |view: View| Audience::read(&view, &Updated::Export(directory))).await?;
        // A hostile holder goes on using its leases until they are revoked.
        Box::pin(self.recall_sessions(&writers | &readers, super::recall::WAIT_MAX)).await
    }

    /// Recalls all leases of sessions. One that has not answered within [`LEASE_VALIDITY`] has stopped using them.
    async fn recall_sessions(&self, sessions: BTreeSet<SessionId>, wait: Duration) -> Result<()> {
        let deadline = self.clock.now() + wait;
        let recall = |session| self.propose_lease_operation(LeaseOperation::RecallSession(session));
        let recalls: Vec<_> = sessions.iter().copied().map(recall).collect();
        futures::future::try_join_all(recalls).await?;
        let is_recalling = move |view: &View| -> Result<bool> {
            Ok(sessions.iter().find_map(|session| view.recalls(Some(*session)).next()).transpose()?.is_some())
        };
        self.watch_recalls(deadline, is_recalling, |is_recalling| !is_recalling).await.map(drop)
    }

    async fn describe_sessions(&self, sessions: Vec<SessionId>) -> Result<Vec<String>> {
        if sessions.is_empty() { Ok(Vec::new()) } else { self.read_local(move |view| describe(&view, &sessions)).await }
    }

    /// Sends flush requests with the operation `ask`. Returns the sessions that have not answered in time.
    async fn flush(
        &self,
        start: Revision,
        mut unasked: BTreeSet<SessionId>,
        ask: fn(Vec<SessionId>) -> LeaseOperation,
    ) -> Result<Vec<SessionId>> {
        let deadline = self.clock.now() + WAIT_MAX;
        // A session has one request at a time, and its answer to an earlier one may lack recent changes. So each session
        // first answers any request from before `start`, and then a new one.
        let mut awaited: BTreeMap<_, _> = unasked.iter().map(|session| (*session, start)).collect();
        while !awaited.is_empty() {
            let requests = awaited.clone();
            let read = move |view: &View| Ok(answered(view, &requests)?);
            let mut sessions = self.watch_recalls(deadline, read, |sessions: &Vec<_>| !sessions.is_empty()).await?;
            if sessions.is_empty() {
                break;
            }
            for session in &sessions {
                awaited.remove(session);
            }
            sessions.retain(|session| unasked.remove(session));
            if !sessions.is_empty() {
                self.propose_lease_operation(ask(sessions.clone())).await?;
                let issued = self.view()?.revision();
                awaited.extend(sessions.into_iter().map(|session| (session, issued)));
            }
        }
        Ok(awaited.into_keys().collect())
    }
}

/// Returns the sessions that have no outstanding flush request from their revision or before it.
fn answered(view: &View, requests: &BTreeMap<SessionId, Revision>) -> Result<Vec<SessionId>, StoreError> {
    let mut sessions = Vec::new();
    for (&session, &revision) in requests {
        let first = view.recalls(Some(session)).next().transpose()?;
        if first.is_none_or(|first| first.recall.directory.is_some() || first.issued > revision) {
            sessions.push(session);
        }
    }
    Ok(sessions)
}

fn describe(view: &View, silent: &[SessionId]) -> Result<Vec<String>, StoreError> {
    let mut holders = Vec::new();
    for &id in silent.iter().take(NAMED_MAX) {
        let Some(session) = view.session(id)? else { continue };
        // The client chooses its label, but not its owner or address.
        let owner = session.owner.map(|owner| format!(" of {owner}")).unwrap_or_default();
        let address = session.address.map(|address| format!(" at {address}")).unwrap_or_default();
        holders.push(format!("session {id}{owner}{address} ({:?})", session.label));
    }
    if silent.len() > NAMED_MAX {
        holders.push(format!("{} more sessions", silent.len() - NAMED_MAX));
    }
    Ok(holders)
}

fn warn_about(silent: &[String]) {
    for holder in silent {
        let warning =
            format!("left out the unsent changes of {holder}, which did not answer within {} s", WAIT_MAX.as_secs());
        tracing::warn!("{warning}");
        wire::warning::add(warning);
    }
}
