//! The cluster session, replaced transparently when its lease expires.
//!
//! A lease expires when the client has been suspended or partitioned for too long. Open files remain usable by LIN in the
//! new session, but locks are lost; see [`crate::FileHandle`].

use client::{Client, ClientError, Session};
use parking_lot::Mutex;
use types::{Attributes, Change, Outcome, SessionId};
use wire::code;

use crate::{Result, Vfs};

pub struct Sessions {
    label: String,
    current: Mutex<Session>,
}

impl Sessions {
    pub async fn open(client: &Client, label: String) -> Result<Self, ClientError> {
        Ok(Self { current: Mutex::new(client.open_session(&label).await?), label })
    }

    pub fn id(&self) -> SessionId {
        self.current.lock().id()
    }

    /// Runs an operation, and once more in a new session if the cluster rejects it because the session has expired.
    pub async fn run<T, F>(&self, operation: impl Fn(Session) -> F) -> Result<T>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        let session = self.current.lock().clone();
        match Box::pin(operation(session.clone())).await {
            Err(error) if error.code() == code::NO_SESSION => {
                Ok(Box::pin(operation(self.replace(&session).await?)).await?)
            }
            result => Ok(result?),
        }
    }

    async fn replace(&self, expired: &Session) -> Result<Session> {
        let new = expired.client().open_session(&self.label).await?;
        let mut current = self.current.lock();
        if current.id() == expired.id() {
            tracing::warn!(session = %expired.id(), "session expired; its locks are lost");
            *current = new;
        }
        Ok(current.clone())
    }

    pub async fn close(&self) -> Result<()> {
        let session = self.current.lock().clone();
        Ok(session.close().await?)
    }
}

impl Vfs {
    /// Commits one change.
    pub(crate) async fn commit(&self, action: &'static str, change: Change) -> Result<Outcome> {
        let change = &change;
        self.sessions.run(|session| async move { session.execute_one(action, change.clone()).await }).await
    }

    /// Commits a change that returns the attributes of an inode.
    pub(crate) async fn commit_inode(&self, action: &'static str, change: Change) -> Result<Attributes> {
        match self.commit(action, change).await? {
            Outcome::Inode(attributes) => Ok(attributes),
            outcome => {
                tracing::error!(action, ?outcome, "unexpected response");
                Err(rustix::io::Errno::IO.into())
            }
        }
    }
}
