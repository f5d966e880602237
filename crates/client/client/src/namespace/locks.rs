//! What a session holds: advisory locks on files, and pins of snapshots.

use types::{Change, HeldLock, Lin, Lock, SnapshotId};
use wire::{InvalidMessage, v1};

use crate::error::checked;
use crate::{Client, Result, Session};

/// A lock and the label of the session that holds it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedLock {
    /// The lock.
    pub held: HeldLock,
    /// The label of its session.
    pub label: String,
}

impl Session {
    /// Acquires a lock without blocking, replacing the owner's locks on that range. The lock survives leader changes
    /// and lasts until it is released or the session ends.
    ///
    /// POSIX releases a process's byte-range locks when it closes any descriptor of the file. A gateway implements that
    /// by unlocking [`types::LockRange::ALL`].
    ///
    /// While it holds locks, the session must execute a change at least every [`types::LOCK_LEASE`]. It must also answer the
    /// flush requests of [`Session::poll_recalls`], because mounts wait for that before they report its locks to programs.
    ///
    /// # Errors
    /// `Conflict` if there are too many locks or, with the code `locked`, if another lock conflicts; see
    /// [`Session::conflicting_lock`].
    pub async fn lock(&self, lin: Lin, lock: Lock) -> Result<()> {
        self.execute_one("lock the file", Change::Lock { lin, lock }).await.map(drop)
    }

    /// Returns a lock that conflicts with `wanted`, if any. Its holder may have died.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist.
    pub async fn conflicting_lock(&self, lin: Lin, wanted: Lock) -> Result<Option<HeldLock>> {
        self.test_lock(lin, wanted, false).await
    }

    /// Like [`Session::conflicting_lock`], but returns the lock only if its holder answers a probe within a few seconds. `None`
    /// therefore does not mean that the lock is free.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist.
    pub async fn probe_conflict(&self, lin: Lin, wanted: Lock) -> Result<Option<HeldLock>> {
        self.test_lock(lin, wanted, true).await
    }

    async fn test_lock(&self, lin: Lin, wanted: Lock, probe_holder: bool) -> Result<Option<HeldLock>> {
        let action = "test the lock";
        let request = v1::TestLockRequest { lin: lin.0, session: self.id().0, lock: Some(wanted.into()), probe_holder };
        let v1::TestLockResponse { conflict, holder_is_alive } =
            call!(self.client(), action, namespace.test_lock(request)).await?;
        checked(action, conflict.filter(|_| holder_is_alive || !probe_holder).map(HeldLock::try_from).transpose())
    }

    /// Prevents deletion of a snapshot until the session unpins it or ends. Pinning is idempotent.
    ///
    /// # Errors
    /// `NotFound` if the snapshot does not exist or is being deleted; `Conflict` if the session has too many pins.
    pub async fn pin_snapshot(&self, snapshot: SnapshotId, label: &str) -> Result<()> {
        let pin = Change::PinSnapshot { snapshot, label: label.to_owned() };
        self.execute_one("pin the snapshot", pin).await.map(drop)
    }

    /// Removes the session's pin from a snapshot.
    pub async fn unpin_snapshot(&self, snapshot: SnapshotId) -> Result<()> {
        self.execute_one("unpin the snapshot", Change::UnpinSnapshot { snapshot }).await.map(drop)
    }
}

impl Client {
    /// Lists the locks on an inode: byte-range locks by start offset, then whole-file locks.
    ///
    /// # Errors
    /// `NotFound` if the inode does not exist.
    pub async fn locks(&self, lin: Lin) -> Result<Vec<NamedLock>> {
        let action = "list the locks";
        let locks = call!(self, action, namespace.list_locks(v1::ListLocksRequest { lin: lin.0 })).await?.locks;
        checked(action, locks.into_iter().map(named).collect())
    }
}

fn named(mut lock: v1::HeldLock) -> Result<NamedLock, InvalidMessage> {
    let label = std::mem::take(&mut lock.label);
    Ok(NamedLock { held: lock.try_into()?, label })
}
