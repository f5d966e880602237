//! Cluster-wide advisory locks.
//!
//! Locks also order file data between clients: buffered writes commit before a lock is released or converted, and cached
//! data is discarded once one is acquired.

use rustix::io::Errno;
use types::{Change, Lock, LockKind, LockRange, SessionId};

use super::{FileHandle, OpenFile};
use crate::{Result, Vfs};

/// How an owner acquired its latest lock on a file.
#[derive(Clone, Copy)]
pub struct LockOwner {
    handle: u64,
    session: SessionId,
}

impl OpenFile {
    /// Returns whether any owner holds a lock on the file in a session.
    pub(super) fn is_locked_in(&self, session: SessionId) -> bool {
        self.lock_owners.lock().values().any(|by| by.session == session)
    }
}

impl Vfs {
    /// Acquires or converts a lock without waiting (`F_SETLK`). Snapshots are immutable, so locks in them always succeed.
    ///
    /// # Errors
    /// `EAGAIN` if another owner holds a conflicting lock; `ENOLCK` if there are too many.
    pub async fn try_lock(&self, handle: &FileHandle, lock: Lock) -> Result<()> {
        let Some(file) = &handle.file else { return Ok(()) };
        self.check_locks(handle)?;
        self.write_back_node(handle.node).await;
        let lin = file.lin;
        let held_in = file.lock_owners.lock().get(&lock.owner).map(|by| by.session);
        let acquire = |session: client::Session| async move {
            // An owner that lost its locks must not continue as if it still held them.
            if held_in.is_some_and(|id| id != session.id()) {
                return Ok(None);
            }
            session.lock(lin, lock).await.map(|()| Some(session.id()))
        };
        let record = |session| file.lock_owners.lock().insert(lock.owner, LockOwner { handle: handle.id, session });
        match self.sessions.run(acquire).await {
            Ok(session) => record(session.ok_or(Errno::IO)?),
            Err(error) => {
                // The lock may have been granted, so closing the file must release it.
                if error.0 == Errno::IO && held_in.is_none() {
                    record(self.sessions.id());
                }
                return Err(error);
            }
        };
        self.invalidate(file.lin);
        Ok(())
    }

    /// Returns a lock that conflicts with `lock`, if any (`F_GETLK`).
    ///
    /// # Errors
    /// `EIO` if the cluster is unreachable.
    pub async fn conflicting_lock(&self, handle: &FileHandle, lock: Lock) -> Result<Option<Lock>> {
        let Some(lin) = handle.file.as_ref().map(|file| file.lin) else { return Ok(None) };
        let conflict = self.sessions.run(|session| async move { session.conflicting_lock(lin, lock).await }).await?;
        Ok(conflict.map(|taken| taken.lock))
    }

    /// Releases an owner's locks in a range. An owner that has never locked the file costs no request.
    ///
    /// # Errors
    /// `EIO` if the cluster is unreachable.
    pub async fn unlock(&self, handle: &FileHandle, owner: u64, range: LockRange) -> Result<()> {
        let Some(file) = handle.file.as_ref().filter(|file| file.lock_owners.lock().contains_key(&owner)) else {
            return Ok(());
        };
        self.write_back_node(handle.node).await;
        self.commit("unlock the file", Change::Unlock { lin: file.lin, kind: LockKind::Range, owner, range }).await?;
        if range == LockRange::ALL {
            file.lock_owners.lock().remove(&owner);
        }
        Ok(())
    }

    /// Releases the locks that belong to the open file description rather than to a process (`flock(2)`, `F_OFD_SETLK`).
    pub(super) async fn unlock_handle(&self, handle: &FileHandle) -> Result<()> {
        let Some(file) = &handle.file else { return Ok(()) };
        let owners = file.lock_owners.lock().clone();
        for (owner, _) in owners.into_iter().filter(|(_, by)| by.handle == handle.id) {
            self.unlock(handle, owner, LockRange::ALL).await?;
        }
        Ok(())
    }

    /// Fails with `EIO` if a lock acquired through the handle was lost with an expired session, as NFSv4 does.
    pub(super) fn check_locks(&self, handle: &FileHandle) -> Result<()> {
        let is_lost = |by: &LockOwner| by.handle == handle.id && by.session != self.sessions.id();
        match &handle.file {
            Some(file) if file.lock_owners.lock().values().any(is_lost) => Err(Errno::IO.into()),
            _ => Ok(()),
        }
    }
}
