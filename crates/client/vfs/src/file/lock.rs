//! Cluster-wide advisory locks.
//!
//! Locks also order file data between clients: buffered writes are committed before a lock is released or converted, and the
//! file is revalidated once one is acquired. A lock may protect other files too; see [`crate::session::Tenure`].
//!
//! Under an exclusive lease, the only owner that locks a file cannot meet a conflict, so its locks go through the change log.

use std::sync::atomic::Ordering;
use std::time::Duration;

use runtime::Shutdown;
use rustix::io::Errno;
use types::{Change, HeldLock, Lock, LockKind, LockRange};
use wire::ErrorCode;

use super::lock_shares::{Claim, Holder};
use super::{FileHandle, OpenFile};
use crate::log::NO_CHANGE;
use crate::{Program, Requester, Result, Vfs};

/// How long a call waits for a holder that neither answers nor is evicted. An eviction takes less than a minute, but starts again
/// after an outage or a change of the leader.
const SILENCE_MAX: Duration = Duration::from_secs(300);
const PROBE_PAUSE: Duration = Duration::from_millis(10);
/// How many live holders a handle remembers. Forgetting one only costs another probe.
const LIVE_HOLDERS_MAX: usize = 256;

impl Vfs {
    /// Acquires or converts a lock without waiting. Snapshots are immutable, so locks in them always succeed.
    ///
    /// # Errors
    /// `EAGAIN` if another owner holds a conflicting lock; `ENOLCK` if the file or the local `user` has too many. Confirm
    /// `EAGAIN` with [`Self::live_conflict`] before reporting it to a program.
    pub async fn try_lock(&self, handle: &FileHandle, lock: Lock, user: u32) -> Result<()> {
        let Some(file) = &handle.file else { return Ok(()) };
        let _turn = file.locking.lock().await;
        self.check_locks(handle)?;
        let holder = Holder { lin: file.lin, kind: lock.kind, owner: lock.owner };
        let claim = Some(Claim { user, handle: handle.id, mode: lock.mode });
        self.check_lock_share(holder, lock.range, claim)?;
        self.flush_protected(handle, holder).await;
        let change = Change::Lock { lin: file.lin, lock };
        let record = || self.lock_shares.lock().record(holder, lock.range, claim);
        let may_log = self.lock_shares.lock().is_far_from_limits(holder);
        if may_log && self.is_uncontended(file, lock).await && !self.lock_shares.lock().lost.contains(&holder) {
            // Recorded first, so that a replay of the log finds the holder.
            let former = record();
            if self.log_change(&change).is_some() {
                return Ok(());
            }
            self.lock_shares.lock().replace(holder, former);
        }
        self.register_unless_covered(file);
        let result = Box::pin(self.commit_lock_change(holder, &change)).await;
        // After `EIO` the lock may have been granted, so closing the file must release it.
        if result.err().is_none_or(|error| error.0 == Errno::IO) {
            record();
        }
        match result {
            // The file was deleted before the cluster learned that it is open. Nobody can open it any more.
            Err(error) if error.0 == Errno::STALE && handle.inline.is_some() => {}
            result => result?,
        }
        // What a lease covers is current anyway.
        self.attributes.invalidate(file.lin);
        // A replay may have lost the lock already.
        self.check_locks(handle)
    }

    fn check_lock_share(&self, holder: Holder, range: LockRange, claim: Option<Claim>) -> Result<()> {
        if self.lock_shares.lock().admits(holder, range, claim) { Ok(()) } else { Err(Errno::NOLCK.into()) }
    }

    fn is_only_owner(&self, file: &OpenFile, kind: LockKind, owner: u64) -> bool {
        self.lock_shares.lock().on(file.lin).all(|(other, _)| other.kind != kind || other.owner == owner)
    }

    /// Fails with `EIO` if the current task's program holds a lost lock.
    pub(crate) fn ensure_unfenced(&self) -> Result<()> {
        if self.lock_shares.lock().is_fenced(Program::current()) { Err(Errno::IO.into()) } else { Ok(()) }
    }

    /// Returns whether it is certain that no other owner, here or elsewhere, has a lock of the same kind.
    async fn is_uncontended(&self, file: &OpenFile, lock: Lock) -> bool {
        let lin = file.lin;
        if !self.is_only_owner(file, lock.kind, lock.owner) || self.own(lin).await.is_none() {
            return false;
        }
        let is_known =
            || self.leases().is_some_and(|local| local.tree.covered(lin).is_some_and(|file| file.has_no_foreign_locks));
        if !is_known() && self.drain_changes_to(lin).await.is_ok() {
            let stamp = self.attributes.stamp();
            let session = self.sessions.id();
            let locks = Box::pin(self.client.locks(lin)).await;
            if locks.is_ok_and(|locks| locks.iter().all(|lock| lock.held.session == session)) {
                self.local.lock().tree.learn_no_foreign_locks(lin, stamp);
            }
        }
        is_known()
    }

    /// Returns a lock that conflicts with `lock` and whose holder has been alive since the handle was opened, if any (`F_GETLK`).
    /// Waits until a silent holder answers or is evicted.
    ///
    /// Programs take a lock as proof that its holder is running. SQLite, for example, then trusts the index in its `-shm` file, and
    /// would overwrite committed transactions if that had been left behind by a dead mount.
    ///
    /// # Errors
    /// `EIO` if the cluster is unreachable; `EINTR` if `interrupt` is cancelled during the wait; `ENOLCK` if the holder keeps its
    /// session for minutes without answering.
    #[runtime::boxed]
    pub async fn live_conflict(&self, handle: &FileHandle, lock: Lock, interrupt: &Shutdown) -> Result<Option<Lock>> {
        let lin = handle.node.lin;
        let deadline = self.clock.now() + SILENCE_MAX;
        while let Some(held) = self.conflicting_lock(handle, lock).await? {
            if held.session == self.sessions.id() || handle.live_holders.lock().contains(&held.session) {
                return Ok(Some(held.lock));
            }
            if self.clock.now() >= deadline {
                tracing::error!(%lin, %held, "the holder of a lock does not answer; `holdfast fs open --close` ends its session");
                return Err(Errno::NOLCK.into());
            }
            let probe = self.sessions.run(|session| async move { session.probe_conflict(lin, lock).await });
            if let Some(live) = interrupt.unless_cancelled(probe).await.ok_or(Errno::INTR)?? {
                let mut holders = handle.live_holders.lock();
                holders.truncate(LIVE_HOLDERS_MAX - 1);
                holders.insert(0, live.session);
                return Ok(Some(live.lock));
            }
            self.clock.sleep(PROBE_PAUSE).await;
        }
        Ok(None)
    }

    /// Returns a lock that conflicts with `lock`, if any. Its holder may have died, which does not matter to a caller that waits.
    ///
    /// # Errors
    /// `EIO` if the cluster is unreachable.
    pub async fn conflicting_lock(&self, handle: &FileHandle, lock: Lock) -> Result<Option<HeldLock>> {
        let Some(file) = &handle.file else { return Ok(None) };
        if self.is_uncontended(file, lock).await {
            return Ok(None);
        }
        let lin = file.lin;
        self.drain_changes_to(lin).await?;
        match self.sessions.run(|session| async move { session.conflicting_lock(lin, lock).await }).await {
            Err(error) if error.0 == Errno::STALE && handle.inline.is_some() => Ok(None),
            conflict => conflict,
        }
    }

    /// Releases an owner's locks in a range. An owner that has no lock on the file costs no request.
    ///
    /// # Errors
    /// `EIO` if the cluster is unreachable; `ENOLCK` if splitting a lock would make too many.
    pub async fn unlock(&self, handle: &FileHandle, kind: LockKind, owner: u64, range: LockRange) -> Result<()> {
        let holder = Holder { lin: handle.node.lin, kind, owner };
        let has_locks = self.lock_shares.lock().on(holder.lin).any(|(other, _)| other == holder);
        let Some(file) = handle.file.as_ref().filter(|_| has_locks) else { return Ok(()) };
        let _turn = file.locking.lock().await;
        self.check_lock_share(holder, range, None)?;
        if range == LockRange::ALL {
            // The fence ends at once, because `close` does not wait for the release.
            self.lock_shares.lock().lost.remove(&holder);
        }
        self.flush_protected(handle, holder).await;
        let change = Change::Unlock { lin: file.lin, kind, owner, range };
        // Unlocking the middle of a range adds a lock.
        let may_split = self.is_only_owner(file, kind, owner) && self.lock_shares.lock().is_far_from_limits(holder);
        let may_log = range == LockRange::ALL || may_split;
        if !may_log || self.log_change(&change).is_none() {
            Box::pin(self.commit_lock_change(holder, &change)).await?;
        }
        self.lock_shares.lock().record(holder, range, None);
        Ok(())
    }

    /// Releases the locks that belong to the open file description rather than to a process (`flock(2)`, `F_OFD_SETLK`).
    pub(super) async fn unlock_handle(&self, handle: &FileHandle) -> Result<()> {
        let Some(file) = &handle.file else { return Ok(()) };
        let holders: Vec<_> = self.lock_shares.lock().on(file.lin).filter(|(_, id)| *id == handle.id).collect();
        for (Holder { kind, owner, .. }, _) in holders {
            Box::pin(self.unlock(handle, kind, owner, LockRange::ALL)).await?;
        }
        Ok(())
    }

    /// Fails with `EIO` if a lock acquired through the handle has been lost, as NFSv4 does, or a standby has reverted its file.
    pub(crate) fn check_locks(&self, handle: &FileHandle) -> Result<()> {
        let Some(file) = &handle.file else { return Ok(()) };
        let held = self.lock_shares.lock();
        let is_lost = held.on(file.lin).any(|(holder, id)| id == handle.id && held.lost.contains(&holder));
        drop(held);
        if is_lost { Err(Errno::IO.into()) } else { self.check_not_reverted(self.tenure_of(handle)) }
    }

    /// Flushes a file before a holder changes its locks. If one is exclusive, it may protect any file that its user is writing.
    async fn flush_protected(&self, handle: &FileHandle, holder: Holder) {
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
    async fn commit_lock_change(&self, holder: Holder, change: &Change) -> Result<()> {
        loop {
            self.drain_log().await?;
            let session = self.sessions.current();
            if self.local.lock().locks.session == session.id() {
                // An owner that lost its locks must not continue as if it still held them.
                if matches!(change, Change::Lock { .. }) && self.lock_shares.lock().lost.contains(&holder) {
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
