//! Cluster-wide advisory locks.
//!
//! Locks also order file data between clients: buffered writes are committed before a lock is released or converted, and the
//! file is revalidated once one is acquired. A lock may protect other files too; see [`crate::session::Tenure`].
//!
//! Under an exclusive lease, the only owner that locks a file cannot meet a conflict, so its locks go through the change log.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use rustix::io::Errno;
use types::{Change, Lock, LockKind, LockRange};
use wire::ErrorCode;

use super::lock_shares::{Claim, Holder};
use super::{FileHandle, OpenFile};
use crate::log::NO_CHANGE;
use crate::{Program, Requester, Result, Vfs};

/// The owners that may hold locks on a file.
pub type LockOwners = HashMap<(LockKind, u64), LockOwner>;

/// How an owner acquired its latest lock on a file.
#[derive(Clone, Copy)]
pub struct LockOwner {
    handle: u64,
    /// Whether a replay could not take or reclaim it.
    is_lost: bool,
}

impl OpenFile {
    /// Returns whether any owner holds a lock on the file that has not been lost.
    pub(super) fn is_locked(&self) -> bool {
        self.lock_owners.lock().values().any(|by| !by.is_lost)
    }

    fn has_lost_lock(&self, key: (LockKind, u64)) -> bool {
        self.lock_owners.lock().get(&key).is_some_and(|by| by.is_lost)
    }

    fn is_only_owner(&self, kind: LockKind, owner: u64) -> bool {
        self.lock_owners.lock().keys().all(|other| other.0 != kind || other.1 == owner)
    }
}

impl Vfs {
    /// Acquires or converts a lock without waiting (`F_SETLK`). Snapshots are immutable, so locks in them always succeed.
    ///
    /// # Errors
    /// `EAGAIN` if another owner holds a conflicting lock; `ENOLCK` if the file or the local `user` has too many.
    pub async fn try_lock(self: &Arc<Self>, handle: &FileHandle, lock: Lock, user: u32) -> Result<()> {
        let Some(file) = &handle.file else { return Ok(()) };
        let _turn = file.locking.lock().await;
        self.check_locks(handle)?;
        let holder = Holder { lin: file.lin, kind: lock.kind, owner: lock.owner };
        let claim = Some(Claim { user, mode: lock.mode });
        self.check_lock_share(holder, lock.range, claim)?;
        self.flush_protected(handle, holder).await;
        self.acquire_lock(handle, file, holder, lock).await?;
        // Only a recorded owner is ever unlocked.
        if file.lock_owners.lock().contains_key(&(lock.kind, lock.owner)) {
            self.lock_shares.lock().record(holder, lock.range, claim);
        }
        // A replay may have lost the lock already.
        self.check_locks(handle)
    }

    fn check_lock_share(&self, holder: Holder, range: LockRange, claim: Option<Claim>) -> Result<()> {
        if self.lock_shares.lock().admits(holder, range, claim) { Ok(()) } else { Err(Errno::NOLCK.into()) }
    }

    /// The caller holds the file's `locking`.
    async fn acquire_lock(
        self: &Arc<Self>,
        handle: &FileHandle,
        file: &OpenFile,
        holder: Holder,
        lock: Lock,
    ) -> Result<()> {
        let key = (lock.kind, lock.owner);
        let is_first = !file.lock_owners.lock().contains_key(&key);
        let first = LockOwner { handle: handle.id, is_lost: false };
        let record = || file.lock_owners.lock().entry(key).or_insert(first).handle = handle.id;
        let change = Change::Lock { lin: file.lin, lock };
        let may_log = !file.has_lost_lock(key) && self.lock_shares.lock().is_far_from_limits(holder);
        if may_log && self.is_uncontended(file, lock).await {
            // Recorded first, so that a replay of the log finds the owner.
            record();
            if self.log_change(&change).is_some() {
                return Ok(());
            }
            if is_first {
                file.lock_owners.lock().remove(&key);
            }
        }
        self.register_unless_covered(file);
        match Box::pin(self.commit_lock_change(file, &change)).await {
            Ok(()) => record(),
            // The file was deleted before the cluster learned that it is open. Nobody can open it any more.
            Err(error) if error.0 == Errno::STALE && handle.inline.is_some() => {}
            Err(error) => {
                // The lock may have been granted, so closing the file must release it.
                if error.0 == Errno::IO && is_first {
                    record();
                }
                return Err(error);
            }
        }
        // What a lease covers is current anyway.
        self.attributes.invalidate(file.lin);
        Ok(())
    }

    /// Fails the handles that hold locks on a file, and all changes of their programs.
    pub(crate) fn lose_locks(&self, file: &OpenFile) {
        for (&(kind, owner), by) in file.lock_owners.lock().iter_mut() {
            by.is_lost = true;
            self.lock_shares.lock().lose(Holder { lin: file.lin, kind, owner });
        }
        // This covers the changes that have begun before the fence.
        self.end_tenure();
    }

    /// Fails with `EIO` if the current task's program holds a lost lock.
    pub(crate) fn ensure_unfenced(&self) -> Result<()> {
        if self.lock_shares.lock().is_fenced(Program::current()) { Err(Errno::IO.into()) } else { Ok(()) }
    }

    /// Returns whether it is certain that no other owner, here or elsewhere, has a lock of the same kind.
    async fn is_uncontended(&self, file: &OpenFile, lock: Lock) -> bool {
        let lin = file.lin;
        if !file.is_only_owner(lock.kind, lock.owner) || self.own(lin).await.is_none() {
            return false;
        }
        let is_known =
            || self.leases().is_some_and(|local| local.tree.covered(lin).is_some_and(|file| file.has_no_foreign_locks));
        if !is_known() && self.drain_changes_to(lin).await.is_ok() {
            let stamp = self.attributes.stamp();
            let session = self.sessions.id();
            if Box::pin(self.client.locks(lin))
                .await
                .is_ok_and(|locks| locks.iter().all(|lock| lock.held.session == session))
            {
                self.local.lock().tree.learn_no_foreign_locks(lin, stamp);
            }
        }
        is_known()
    }

    /// Returns a lock that conflicts with `lock`, if any (`F_GETLK`).
    ///
    /// # Errors
    /// `EIO` if the cluster is unreachable.
    pub async fn conflicting_lock(&self, handle: &FileHandle, lock: Lock) -> Result<Option<Lock>> {
        let Some(file) = &handle.file else { return Ok(None) };
        if self.is_uncontended(file, lock).await {
            return Ok(None);
        }
        let lin = file.lin;
        self.drain_changes_to(lin).await?;
        match self.sessions.run(|session| async move { session.conflicting_lock(lin, lock).await }).await {
            Err(error) if error.0 == Errno::STALE && handle.inline.is_some() => Ok(None),
            conflict => Ok(conflict?.map(|taken| taken.lock)),
        }
    }

    /// Releases an owner's locks in a range. An owner that has never locked the file costs no request.
    ///
    /// # Errors
    /// `EIO` if the cluster is unreachable; `ENOLCK` if splitting a lock would make too many.
    pub async fn unlock(
        self: &Arc<Self>,
        handle: &FileHandle,
        kind: LockKind,
        owner: u64,
        range: LockRange,
    ) -> Result<()> {
        let key = (kind, owner);
        let Some(file) = handle.file.as_ref().filter(|file| file.lock_owners.lock().contains_key(&key)) else {
            return Ok(());
        };
        let _turn = file.locking.lock().await;
        let holder = Holder { lin: file.lin, kind, owner };
        self.check_lock_share(holder, range, None)?;
        if file.has_lost_lock(key) {
            // The fence ends at once, because `close` does not wait for the release.
            self.lock_shares.lock().record(holder, range, None);
        }
        self.flush_protected(handle, holder).await;
        let change = Change::Unlock { lin: file.lin, kind, owner, range };
        // Unlocking the middle of a range adds a lock.
        let may_split = file.is_only_owner(kind, owner) && self.lock_shares.lock().is_far_from_limits(holder);
        let may_log = range == LockRange::ALL || may_split;
        if !may_log || self.log_change(&change).is_none() {
            Box::pin(self.commit_lock_change(file, &change)).await?;
        }
        self.lock_shares.lock().record(holder, range, None);
        if range == LockRange::ALL {
            file.lock_owners.lock().remove(&key);
        }
        Ok(())
    }

    /// Releases the locks that belong to the open file description rather than to a process (`flock(2)`, `F_OFD_SETLK`).
    pub(super) async fn unlock_handle(self: &Arc<Self>, handle: &FileHandle) -> Result<()> {
        let Some(file) = &handle.file else { return Ok(()) };
        let owners = file.lock_owners.lock().clone();
        for ((kind, owner), _) in owners.into_iter().filter(|(_, by)| by.handle == handle.id) {
            Box::pin(self.unlock(handle, kind, owner, LockRange::ALL)).await?;
        }
        Ok(())
    }

    /// Fails with `EIO` if a lock acquired through the handle has been lost, as NFSv4 does, or a standby has reverted its file.
    pub(crate) fn check_locks(&self, handle: &FileHandle) -> Result<()> {
        let Some(file) = &handle.file else { return Ok(()) };
        let is_lost = file.lock_owners.lock().values().any(|by| by.handle == handle.id && by.is_lost);
        if is_lost { Err(Errno::IO.into()) } else { self.check_not_reverted(self.tenure_of(handle)) }
    }

    /// Flushes a file before a holder changes its locks. If one is exclusive, it may protect any file that its user is writing.
    async fn flush_protected(self: &Arc<Self>, handle: &FileHandle, holder: Holder) {
        self.write_back_node(handle.node).await;
        if self.dirty_bytes.load(Ordering::SeqCst) > 0 && self.lock_shares.lock().has_exclusive(holder) {
            for file in self.files_written_by(handle.opener().and_then(Requester::user)) {
                // The file's own handles report a failure.
                let _ = self.write_back(&file).await;
            }
        }
    }

    /// Commits a lock or an unlock after the log, in the session that has the client's other locks. Unlike other changes, this
    /// works once the mount has stopped.
    async fn commit_lock_change(&self, file: &OpenFile, change: &Change) -> Result<()> {
        loop {
            self.drain_log().await?;
            let session = self.sessions.current();
            if self.local.lock().locks.session == session.id() {
                // An owner that lost its locks must not continue as if it still held them.
                if matches!(change, Change::Lock { lock, .. } if file.has_lost_lock((lock.kind, lock.owner))) {
                    return Err(Errno::IO.into());
                }
                let result = session.execute_one("change the file's locks", change.clone()).await;
                let locks = &mut self.local.lock().locks;
                let has_expired = result.as_ref().is_err_and(|error| error.code() == ErrorCode::NoSession);
                if !has_expired && self.sessions.id() == session.id() {
                    return Ok(result.map(|_| locks.learn(change, Requester::current().as_ref()))?);
                }
            }
            // The cluster rejects this record, which starts the replay.
            self.sessions.ensure_open()?;
            self.append_control(&mut self.local.lock(), NO_CHANGE);
        }
    }
}
