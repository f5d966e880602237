//! The session in which a stateful client has its open handles and locks (docs/protocols/access.md#nfs-state).
//!
//! Any node can resume such a session. It skips far ahead in the sequence numbers, so the state machine rejects whatever the
//! previous node still proposes, including the end of the session.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use cluster::{ClusterError, ReplicatedState};
use namespace::SessionState;
use runtime::Clock;
use rustix::io::Errno;
use tokio::sync::watch;
use types::{
    Author, Change, HeldLock, Lin, Lock, Operation, OperationError, Outcome, Principal, Recall, Request, RequestKey,
    Revision, SessionId,
};
use vfs::{Error, Node, Result};

use crate::{Access, Gateway, errno, retry};

/// The owner of all these sessions. No caller of the API can open or use one.
pub const OWNER: Principal = Principal::Anonymous;
/// A node that resumes a session skips between one and two times this many sequence numbers. The amount is random, so that one
/// of two nodes that do so at once fences the other.
const SKIPPED_MIN: u64 = 1 << 32;
const RELEASES_PER_PROPOSAL: usize = 256;
/// The number of results that the cluster caches for a session, which bounds the span of sequence numbers in flight.
const WINDOW: u64 = 1024;

/// Why an operation of a [`ClientSession`] failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::From)]
pub enum SessionError {
    /// The session has expired, or another node has resumed it.
    Lost,
    /// Another owner holds this conflicting lock.
    Locked(HeldLock),
    /// Any other reason. After `EAGAIN`, the outcome is unknown.
    #[from]
    Failed(Error),
}

/// A client's session. While it holds locks, it must be used at least every [`types::LOCK_LEASE`].
pub struct ClientSession {
    state: ReplicatedState,
    clock: Clock,
    id: SessionId,
    next_sequence: u64,
    /// Committed before any later change.
    releases: VecDeque<Change>,
    /// The sequence numbers of the slots in use.
    slots: watch::Sender<BTreeSet<u64>>,
    /// Proposals below this sequence number may have an unknown outcome, and must not apply after a later one.
    abandoned_below: u64,
    /// The handles that were closed within the last [`WINDOW`], by ascending sequence number.
    closed: VecDeque<(u64, Lin)>,
}

/// A sequence number for one request, which runs concurrently with the session's others. Those wait once they are far ahead, so
/// its holder must not wait for the session.
pub struct RequestSlot {
    pub(crate) key: RequestKey,
    slots: watch::Sender<BTreeSet<u64>>,
}

impl RequestSlot {
    /// Returns the sequence number.
    pub const fn sequence(&self) -> u64 {
        self.key.sequence
    }
}

impl Drop for RequestSlot {
    fn drop(&mut self) {
        self.slots.send_if_modified(|slots| slots.remove(&self.key.sequence));
    }
}

impl Gateway {
    /// Opens a session for a client.
    pub async fn open_session(&self, label: &str) -> Result<ClientSession> {
        let open = || self.state.propose_for(OWNER, Operation::OpenSession { label: label.to_owned() });
        let Outcome::Session(id) = retry(&self.options.clock, open).await? else { return Err(Errno::IO.into()) };
        Ok(self.client_session(id, 1))
    }

    /// Returns the live sessions of clients whose labels start with `prefix`, oldest first.
    pub async fn find_sessions(&self, prefix: String) -> Result<Vec<SessionState>> {
        let is_match = move |session: &SessionState| {
            session.owner == Some(OWNER) && !session.has_expired && session.label.starts_with(&prefix)
        };
        self.catch_up().await?;
        self.state.read_local(move |view| view.find_sessions(&is_match)).await.map_err(errno)
    }

    /// Takes over a session from the node that has used it so far.
    pub async fn resume_session(&self, found: &SessionState) -> Result<ClientSession, SessionError> {
        let skipped = SKIPPED_MIN + self.options.seed.below(SKIPPED_MIN);
        let mut session = self.client_session(found.id, found.low_water.saturating_add(skipped));
        session.renew().await?;
        Ok(session)
    }

    /// Returns whether the holder of a lock has shown, within a few seconds, that it is alive after this call began.
    pub async fn probe_holder(&self, holder: SessionId) -> Result<bool> {
        self.state.probe_holder(holder).await.map_err(errno)
    }

    /// Returns the sessions that are being probed, each with the revision of its probe. Waits up to `limit` for them to differ
    /// from `known`.
    pub async fn probes(
        &self,
        known: &BTreeMap<SessionId, Revision>,
        limit: Duration,
    ) -> Result<BTreeMap<SessionId, Revision>> {
        self.state.flush_requests(known, limit).await.map_err(errno)
    }

    fn client_session(&self, id: SessionId, next_sequence: u64) -> ClientSession {
        ClientSession {
            state: self.state.clone(),
            clock: self.options.clock.clone(),
            id,
            next_sequence,
            releases: VecDeque::new(),
            slots: watch::Sender::default(),
            abandoned_below: 0,
            closed: VecDeque::new(),
        }
    }
}

impl ClientSession {
    /// Returns the session's ID.
    pub const fn id(&self) -> SessionId {
        self.id
    }

    /// Opens a handle or changes a lock on behalf of a caller.
    pub async fn execute(&mut self, caller: &Access, change: Change) -> Result<(), SessionError> {
        if let Change::OpenHandle { lin } | Change::Lock { lin, .. } = &change {
            caller.ensure_unblocked(Node::head(*lin))?;
        }
        self.commit_releases().await?;
        self.propose_all(vec![self.request(caller, change)]).await
    }

    /// Reserves a sequence number for [`Access::create_and_open`] or [`Access::open_handle`].
    pub async fn slot(&mut self) -> Result<RequestSlot, SessionError> {
        self.commit_releases().await?;
        let key = self.allocate(1).await;
        self.slots.send_if_modified(|slots| slots.insert(key.sequence));
        Ok(RequestSlot { key, slots: self.slots.clone() })
    }

    /// Returns whether a release may have overtaken the request with this sequence number, which has opened a handle.
    pub fn may_have_closed(&self, lin: Lin, sequence: u64) -> bool {
        let mut later = self.closed.iter().rev().take_while(|(number, _)| *number > sequence);
        sequence + WINDOW < self.next_sequence
            || later.any(|(_, closed)| *closed == lin)
            || self.releases.contains(&Change::CloseHandle { lin })
    }

    /// Builds the request for a change. Its author tells the cluster who opens a handle, and which gateway to fence when it
    /// takes a lock away.
    fn request(&self, caller: &Access, change: Change) -> Request {
        let node = self.state.node;
        let origin = caller.caller.actor.as_ref().map(|actor| actor.origin);
        let has_author = !runtime::host::fault_point("planted-unfenced-write");
        let author = has_author.then_some(Author { principal: Principal::Node(node), node, request_id: None, origin });
        let operation = match caller.subject().cloned() {
            Some(subject) => Operation::ChangeAs { subject: Box::new(subject), change },
            None => Operation::Change(change),
        };
        Request { key: None, author, operation }
    }

    /// Closes handles or releases all locks of owners. If that fails, the next use of the session repeats it.
    pub async fn release(&mut self, changes: Vec<Change>) -> Result<(), SessionError> {
        self.releases.extend(changes);
        self.commit_releases().await
    }

    /// Renews the leases of the session and of its locks.
    pub async fn renew(&mut self) -> Result<(), SessionError> {
        self.commit_releases().await?;
        // A change without effect.
        self.propose(vec![Operation::Change(Change::CloseHandle { lin: Lin::ROOT })]).await
    }

    /// Tells those who probe the session that its client is alive. Unlike a release, this is not repeated after a failure,
    /// because it would then answer a later probe.
    pub async fn answer_probe(&mut self) -> Result<(), SessionError> {
        self.commit_releases().await?;
        let recalls = vec![Recall { directory: None, keep_shared: false }];
        self.propose(vec![Operation::Change(Change::ReleaseLeases { recalls })]).await
    }

    /// Ends the session, unless another node has resumed it.
    pub async fn close(mut self) -> Result<(), SessionError> {
        self.propose(vec![Operation::CloseSession { session: self.id }]).await
    }

    /// Returns the files that the session has open, each with its locks.
    pub async fn files(&self) -> Result<Vec<(Lin, Vec<Lock>)>> {
        let id = self.id;
        let read = move |view: namespace::View| {
            let with_locks = |lin| {
                let held = view.locks(lin)?.into_iter().map(|named| named.held);
                Ok::<_, ClusterError>((lin, held.filter(|held| held.session == id).map(|held| held.lock).collect()))
            };
            view.handles_of_session(id)?.into_iter().map(with_locks).collect::<Result<Vec<_>, ClusterError>>()
        };
        retry(&self.clock, || self.state.read_leased(read)).await
    }

    async fn commit_releases(&mut self) -> Result<(), SessionError> {
        while !self.releases.is_empty() {
            let batch: Vec<_> =
                self.releases.iter().take(RELEASES_PER_PROPOSAL).cloned().map(Operation::Change).collect();
            let count = batch.len();
            match self.propose(batch).await {
                Err(error @ (SessionError::Lost | SessionError::Failed(Error(Errno::AGAIN)))) => return Err(error),
                // Repeating a rejected release would block the session for good.
                Err(error) => tracing::warn!(session = %self.id, ?error, "cannot release a handle or lock"),
                Ok(()) => {}
            }
            self.releases.drain(..count);
        }
        Ok(())
    }

    /// Proposes operations, and returns the first rejection.
    async fn propose(&mut self, operations: Vec<Operation>) -> Result<(), SessionError> {
        let requests = operations.into_iter().map(|operation| Request { key: None, author: None, operation }).collect();
        self.propose_all(requests).await
    }

    /// Numbers and proposes requests. Earlier proposals of unknown outcome can no longer apply afterwards.
    async fn propose_all(&mut self, mut requests: Vec<Request>) -> Result<(), SessionError> {
        let first = self.allocate(requests.len() as u64).await;
        self.closed.retain(|(sequence, _)| sequence + WINDOW >= first.sequence);
        for (sequence, request) in (first.sequence..).zip(&mut requests) {
            request.key = Some(RequestKey { sequence, ..first });
            if let Operation::Change(Change::CloseHandle { lin }) = request.operation {
                self.closed.push_back((sequence, lin));
            }
        }
        let results = retry(&self.clock, || self.state.propose_all(requests.clone())).await;
        let results = results.inspect_err(|_| self.abandoned_below = self.next_sequence)?;
        results.into_iter().try_for_each(|result| match result {
            Ok(_) => Ok(()),
            Err(OperationError::NoSession { .. } | OperationError::OutsideWindow { .. }) => Err(SessionError::Lost),
            Err(OperationError::Locked { held, .. }) => Err(SessionError::Locked(held)),
            Err(error) => Err(errno(error.into()).into()),
        })
    }

    /// Returns the key of the first of `count` requests, once the slots in use allow its low-water mark to be high enough.
    async fn allocate(&mut self, count: u64) -> RequestKey {
        let sequence = self.next_sequence;
        self.next_sequence += count;
        let lowest = self.next_sequence.saturating_sub(WINDOW).max(self.abandoned_below);
        // The session has the sender, so this cannot fail.
        let _ = self.slots.subscribe().wait_for(|slots| slots.first().is_none_or(|oldest| *oldest >= lowest)).await;
        let low_water = self.slots.borrow().first().copied().unwrap_or(sequence);
        RequestKey { session: self.id, sequence, low_water }
    }
}
