//! The session in which a stateful client has its open handles and locks (docs/protocols/access.md#nfs-state).
//!
//! Any node can resume such a session. It skips far ahead in the sequence numbers, so the state machine rejects whatever the
//! previous node still proposes, including the end of the session.

use std::collections::VecDeque;

use cluster::{ClusterError, ReplicatedState, format_level};
use namespace::SessionState;
use runtime::Clock;
use rustix::io::Errno;
use types::{Author, Change, Lin, Lock, Operation, OperationError, Outcome, Principal, Request, RequestKey, SessionId};
use vfs::{Error, Node, Result};

use crate::{Access, Gateway, errno, retry};

/// The owner of all these sessions. No caller of the API can open or use one.
pub const OWNER: Principal = Principal::Anonymous;
/// A node that resumes a session skips between one and two times this many sequence numbers. The amount is random, so that one
/// of two nodes that do so at once fences the other.
const SKIPPED_MIN: u64 = 1 << 32;
const RELEASES_PER_PROPOSAL: usize = 256;

/// Why an operation of a [`ClientSession`] failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionError {
    /// The session has expired, or another node has resumed it.
    Lost,
    /// Another owner holds this conflicting lock.
    Locked(Lock),
    /// Any other reason. After `EAGAIN`, the outcome is unknown.
    Failed(Error),
}

impl From<Error> for SessionError {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

/// A client's session. While it holds locks, it must be used at least every [`types::LOCK_LEASE`].
pub struct ClientSession {
    state: ReplicatedState,
    clock: Clock,
    id: SessionId,
    next_sequence: u64,
    /// Committed before any later change.
    releases: VecDeque<Change>,
}

impl Gateway {
    /// Opens a session for a client.
    pub async fn open_session(&self, label: &str) -> Result<ClientSession> {
        let open = || self.state.propose_for(OWNER, Operation::OpenSession { label: label.to_owned() });
        match retry(&self.options.clock, open).await? {
            Outcome::Session(id) => Ok(self.client_session(id, 1)),
            _ => Err(Errno::IO.into()),
        }
    }

    /// Returns the live sessions of clients whose labels start with `prefix`, oldest first.
    pub async fn find_sessions(&self, prefix: String) -> Result<Vec<SessionState>> {
        let is_match = move |session: &SessionState| {
            session.owner == Some(OWNER) && !session.has_expired && session.label.starts_with(&prefix)
        };
        self.read(move |view| Ok(view.find_sessions(&is_match)?)).await
    }

    /// Takes over a session from the node that has used it so far.
    pub async fn resume_session(&self, found: &SessionState) -> Result<ClientSession, SessionError> {
        let skipped = SKIPPED_MIN + self.options.seed.below(SKIPPED_MIN);
        let mut session = self.client_session(found.id, found.low_water.saturating_add(skipped));
        session.renew().await?;
        Ok(session)
    }

    fn client_session(&self, id: SessionId, next_sequence: u64) -> ClientSession {
        let clock = self.options.clock.clone();
        ClientSession { state: self.state.clone(), clock, id, next_sequence, releases: VecDeque::new() }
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
        let author = if matches!(change, Change::OpenHandle { .. }) { self.author(caller)? } else { None };
        self.commit_releases().await?;
        let operation = match caller.subject() {
            Some(subject) => Operation::ChangeAs { subject: Box::new(subject.clone()), change },
            None => Operation::Change(change),
        };
        self.propose_by(author, vec![operation]).await
    }

    /// Returns the author that names the opener of a handle. Format level 1 cannot store it.
    fn author(&self, caller: &Access) -> Result<Option<Author>> {
        let level = self.state.peek(|view| format_level::current(&view)).map_err(errno)?;
        let node = self.state.node;
        Ok((level >= 2).then(|| Author {
            principal: Principal::Node(node),
            node,
            request_id: None,
            origin: caller.origin(),
        }))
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

    async fn propose(&mut self, operations: Vec<Operation>) -> Result<(), SessionError> {
        self.propose_by(None, operations).await
    }

    /// Proposes operations, and returns the first rejection. Earlier ones of unknown outcome can no longer apply afterwards.
    async fn propose_by(&mut self, author: Option<Author>, operations: Vec<Operation>) -> Result<(), SessionError> {
        let low_water = self.next_sequence;
        self.next_sequence += operations.len() as u64;
        let keyed = |(sequence, operation)| Request {
            key: Some(RequestKey { session: self.id, sequence, low_water }),
            author: author.clone(),
            operation,
        };
        let requests: Vec<_> = (low_water..).zip(operations).map(keyed).collect();
        let results = retry(&self.clock, || self.state.propose_all(requests.clone())).await?;
        match results.into_iter().find_map(Result::err) {
            None => Ok(()),
            Some(OperationError::NoSession { .. } | OperationError::OutsideWindow { .. }) => Err(SessionError::Lost),
            Some(OperationError::Locked { held, .. }) => Err(SessionError::Locked(held.lock)),
            Some(error) => Err(errno(error.into()).into()),
        }
    }
}
