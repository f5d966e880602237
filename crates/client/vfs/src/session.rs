//! The cluster session, replaced transparently when its lease expires, and the final flush before its end.
//!
//! A lease expires when the client has been suspended or partitioned for too long. Open files remain usable by LIN in the
//! new session, but locks must be reclaimed; see [`crate::file::GrantedLocks`] and [`Tenure`].

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use client::{Client, ClientError, Session};
use parking_lot::Mutex;
use runtime::Clock;
use rustix::io::Errno;
use types::{Change, LOCK_LEASE, Outcome, SessionId};
use wire::ErrorCode;

use crate::{Program, Result, Vfs};

const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The start of the label of a mount's session.
pub const MOUNT_LABEL: &str = "mount on ";

/// The locks and names that the client held when a change began. The client cannot know which files they protect, so a change
/// that bypasses the log must not commit after any of them has been lost.
#[derive(Clone, Copy, Default)]
pub struct Tenure {
    /// The session, if it had locks.
    locked_in: Option<SessionId>,
    /// The number of earlier calls of [`Vfs::end_tenure`].
    conflicts: u64,
    /// Of a change through a handle: the session in which that was opened for writing.
    opened_in: Option<SessionId>,
    /// Whether the program that makes the change held a lost lock already.
    pub is_fenced: bool,
}

impl Tenure {
    /// Returns the tenure that ends as soon as either of the two does.
    pub fn and(self, other: Self) -> Self {
        let locked_in = self.locked_in.into_iter().chain(other.locked_in).min();
        let opened_in = self.opened_in.into_iter().chain(other.opened_in).min();
        let is_fenced = self.is_fenced || other.is_fenced;
        Self { locked_in, conflicts: self.conflicts.min(other.conflicts), opened_in, is_fenced }
    }
}

/// An operation that is under way in a session.
pub trait Request<T>: Future<Output = Result<T, ClientError>> {}

impl<T, F: Future<Output = Result<T, ClientError>>> Request<T> for F {}

pub struct Sessions {
    label: String,
    current: Mutex<Session>,
    clock: Clock,
    closing: AtomicBool,
    is_replaceable: AtomicBool,
    conflicts: AtomicU64,
}

impl Sessions {
    pub async fn open(client: &Client, label: String, clock: Clock) -> Result<Self, ClientError> {
        let session = client.open_session(&label).await?;
        client.read_as(session.id());
        Ok(Self {
            current: Mutex::new(session),
            label,
            clock,
            closing: AtomicBool::new(false),
            is_replaceable: AtomicBool::new(true),
            conflicts: AtomicU64::new(0),
        })
    }

    pub fn id(&self) -> SessionId {
        self.current.lock().id()
    }

    pub fn current(&self) -> Session {
        self.current.lock().clone()
    }

    /// Runs an operation, and once more in a new session if the cluster rejects it because the session has expired.
    pub async fn run<T, F: Request<T>>(&self, operation: impl Fn(Session) -> F) -> Result<T> {
        let session = self.current();
        let started = self.clock.now();
        match Box::pin(operation(session.clone())).await {
            Err(error) if error.code() == ErrorCode::NoSession => {
                // After a long series of retries, an early one may have been applied before the session expired.
                let may_have_applied = self.clock.now() - started > LOCK_LEASE / 2;
                let session = self.replace(&session).await?;
                if may_have_applied { Err(error.into()) } else { Ok(Box::pin(operation(session)).await?) }
            }
            result => Ok(result?),
        }
    }

    async fn replace(&self, expired: &Session) -> Result<Session> {
        if !self.is_replaceable.load(Ordering::SeqCst) {
            self.begin_close();
            return Err(Errno::NOTCONN.into());
        }
        let new = expired.client().open_session(&self.label).await?;
        let mut current = self.current.lock();
        if current.id() == expired.id() {
            tracing::warn!(session = %expired.id(), "session expired");
            new.client().read_as(new.id());
            *current = new;
        }
        Ok(current.clone())
    }

    /// Makes [`Self::ensure_open`] fail from now on. An expired session is still replaced, for the changes that remain.
    pub fn begin_close(&self) {
        self.closing.store(true, Ordering::SeqCst);
    }

    /// Fails with `ENOTCONN` once the client is shutting down.
    pub fn ensure_open(&self) -> Result<()> {
        if self.closing.load(Ordering::SeqCst) { Err(Errno::NOTCONN.into()) } else { Ok(()) }
    }

    pub async fn close(&self) -> Result<()> {
        // The session stays replaceable until now, because the final flush may need a new one.
        self.is_replaceable.store(false, Ordering::SeqCst);
        Ok(self.current().close().await?)
    }
}

impl Vfs {
    /// Returns the current session.
    pub fn session_id(&self) -> SessionId {
        self.sessions.id()
    }

    /// Returns the ID of the cluster, if that has told it.
    pub fn cluster_id(&self) -> Option<types::ClusterId> {
        self.sessions.current().cluster()
    }

    /// Closes the session of a client that is known to be dead, which releases its leases and locks.
    ///
    /// # Errors
    /// The session is another user's, or the cluster is unreachable.
    pub async fn close_other_session(&self, session: SessionId) -> Result<(), ClientError> {
        self.client.close_session(session).await
    }

    /// Makes changes and write-back fail with `ENOTCONN` once the current session has ended or been fenced. By default they
    /// continue in a new session, which would defeat a fence.
    pub fn forbid_new_sessions(&self) {
        self.sessions.is_replaceable.store(false, Ordering::SeqCst);
    }

    /// Returns the tenure of a change that begins now.
    pub(crate) fn tenure(&self) -> Tenure {
        self.tenure_for(Program::current())
    }

    fn tenure_for(&self, program: Option<Program>) -> Tenure {
        // A replay changes these in the opposite order.
        let session = self.local.lock().locks.session;
        let conflicts = self.sessions.conflicts.load(Ordering::SeqCst);
        let held = self.lock_shares.lock();
        let locked_in = (!held.is_empty()).then_some(session);
        Tenure { locked_in, conflicts, opened_in: None, is_fenced: held.is_fenced(program) }
    }

    /// Like [`Self::tenure`], for a change through a handle.
    pub(crate) fn tenure_of(&self, handle: &crate::FileHandle) -> Tenure {
        let tenure = self.tenure_for(handle.program);
        let is_fenced = tenure.is_fenced || self.local.lock().lost_names.fences(handle.job, handle.node().lin);
        Tenure { opened_in: handle.opened_in, is_fenced, ..tenure }
    }

    /// Fails with `EIO` if the end of a standby's test has reverted the file since the tenure's handle was opened.
    pub(crate) fn check_not_reverted(&self, tenure: Tenure) -> Result<()> {
        let is_reverted = tenure.opened_in.is_some_and(|session| self.sessions.current.lock().has_discarded(session));
        if is_reverted { Err(Errno::IO.into()) } else { Ok(()) }
    }

    /// Ends the tenure of all changes in progress, because a replay has lost a lock, a name or a file to another client.
    pub(crate) fn end_tenure(&self) {
        self.sessions.conflicts.fetch_add(1, Ordering::SeqCst);
    }

    /// Fails with `EIO` if a tenure is known to have ended. The cluster rejects a session that has ended unnoticed.
    pub(crate) fn check_tenure(&self, tenure: Tenure) -> Result<()> {
        let has_ended = tenure.is_fenced
            || tenure.locked_in.is_some_and(|session| session != self.sessions.id())
            || tenure.conflicts < self.sessions.conflicts.load(Ordering::SeqCst);
        if has_ended { Err(Errno::IO.into()) } else { self.check_not_reverted(tenure) }
    }

    /// Runs a synchronous change, once the changes that precede it have been committed.
    pub(crate) async fn after_log<T, F: Request<T>>(&self, operation: impl Fn(Session) -> F) -> Result<T> {
        self.drain_log_before_change().await?;
        self.sessions.run(operation).await
    }

    /// Like [`Self::after_log`], but fails with `EIO` instead of making the change after `tenure` has ended.
    pub(crate) async fn within<T, F: Request<T>>(&self, tenure: Tenure, operation: impl Fn(Session) -> F) -> Result<T> {
        let attempt = move |session| {
            let request = self.check_tenure(tenure).map(|()| Box::pin(operation(session)));
            async move {
                match request {
                    Ok(request) => request.await.map(Ok),
                    Err(error) => Ok(Err(error)),
                }
            }
        };
        self.after_log(attempt).await.flatten()
    }

    /// Commits one change synchronously, [within](Self::within) a tenure.
    pub(crate) async fn commit(&self, tenure: Tenure, action: &'static str, change: Change) -> Result<Outcome> {
        let change = &change;
        self.within(tenure, |session| async move { session.execute_one(action, change.clone()).await }).await
    }

    /// Refuses further changes, and waits until none that was accepted is uncommitted. It outlasts any outage, so the caller
    /// decides by the [`Self::backlog`] when to give up. [`Self::shutdown`] then reports any loss. Cancel-safe.
    pub async fn commit_all(&self) {
        self.sessions.begin_close();
        while self.has_uncommitted() {
            // A failure is either retried, or recorded as a loss.
            let _ = self.flush_all().await;
            if self.has_uncommitted() {
                self.clock.sleep(RETRY_DELAY).await;
            }
        }
    }

    pub(crate) fn has_uncommitted(&self) -> bool {
        // Buffers move to the log, so they are checked first.
        let has_buffers = self.open_files.lock().values().any(|file| file.pending().is_some());
        has_buffers || !self.local.lock().log.is_clean()
    }

    /// Returns what remains to be committed.
    pub fn backlog(&self) -> Backlog {
        let stored_blocks = self.client.stored_blocks();
        let buffered = self.dirty_bytes.load(Ordering::SeqCst);
        let local = self.local.lock();
        let changes = local.log.appended() - local.log.completed();
        Backlog { changes, bytes: (buffered + local.log.uncommitted_bytes()) as u64, stored_blocks }
    }

    /// Returns how long the uploads in flight may take on a slow link, without any change of the backlog.
    pub fn upload_grace(&self) -> Duration {
        self.client.upload_grace()
    }
}

/// What a client has accepted but not committed. It differs from an earlier value if there has been progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// The records in the change log.
    pub changes: u64,
    /// The bytes of file data, in the log and in buffers.
    pub bytes: u64,
    /// How many blocks have been stored so far. A large write stores many before it commits.
    pub stored_blocks: u64,
}
