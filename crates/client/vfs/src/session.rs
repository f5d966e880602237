//! The cluster session, replaced transparently when its lease expires.
//!
//! A lease expires when the client has been suspended or partitioned for too long. Open files remain usable by LIN in the
//! new session, but locks are lost; see [`crate::FileHandle`].

use std::sync::atomic::{AtomicBool, Ordering};

use client::{Client, ClientError, Session};
use parking_lot::Mutex;
use runtime::Clock;
use rustix::io::Errno;
use types::{Change, LOCK_LEASE, Outcome, SessionId};
use wire::ErrorCode;

use crate::{Result, Vfs};

/// The start of the label of a mount's session.
pub const MOUNT_LABEL: &str = "mount on ";

pub struct Sessions {
    label: String,
    current: Mutex<Session>,
    clock: Clock,
    closing: AtomicBool,
    is_replaceable: AtomicBool,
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
        })
    }

    pub fn id(&self) -> SessionId {
        self.current.lock().id()
    }

    pub fn current(&self) -> Session {
        self.current.lock().clone()
    }

    /// Runs an operation, and once more in a new session if the cluster rejects it because the session has expired.
    pub async fn run<T, F>(&self, operation: impl Fn(Session) -> F) -> Result<T>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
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
            tracing::warn!(session = %expired.id(), "session expired; its locks are lost");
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

    /// Makes changes and write-back fail with `ENOTCONN` once the current session has ended or been fenced. By default they
    /// continue in a new session, which would defeat a fence.
    pub fn forbid_new_sessions(&self) {
        self.sessions.is_replaceable.store(false, Ordering::SeqCst);
    }

    /// Runs a synchronous change, once the changes that precede it have been committed.
    pub(crate) async fn after_log<T, F>(&self, operation: impl Fn(Session) -> F) -> Result<T>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        self.drain_log_before_change().await?;
        self.sessions.run(operation).await
    }

    /// Commits one change synchronously.
    pub(crate) async fn commit(&self, action: &'static str, change: Change) -> Result<Outcome> {
        let change = &change;
        self.after_log(|session| async move { session.execute_one(action, change.clone()).await }).await
    }
}
