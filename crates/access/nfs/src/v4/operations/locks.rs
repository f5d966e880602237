//! Byte-range locks. They are the cluster's own, so they conflict with those of every mount and node.

use bytes::Bytes;
use types::{Change, FileKind, HeldLock, Lock, LockKind, LockMode, LockRange, SessionId};
use vfs::{Node, View};

use super::Compound;
use crate::procedures::Context;
use crate::v4::back_channel::{WAITER_LIFETIME, Waiter};
use crate::v4::files::{Kind, READ, WRITE};
use crate::v4::liveness::confirm_holder;
use crate::v4::request::{self, READ_LT, WRITE_LT};
use crate::v4::status::{Result, Status};
use crate::v4::xdr::StateId;

impl Compound<'_> {
    pub(super) async fn lock(&mut self, request: request::Lock) -> Result<()> {
        let request::Lock { mode, is_blocking, is_reclaim, range, state, new_owner } = request;
        let (context, node) = self.inode(Status::ISDIR)?;
        let client = self.client()?;
        let mut guard = client.lock().await?;
        let given = client.files.lock().get_for(self.cursor()?.resolve(state)?, node)?;
        if given.share().is_some() != new_owner.is_some() {
            return Err(Status::BAD_STATEID);
        }
        let needed = if mode == LockMode::Shared { READ } else { WRITE };
        if client.files.lock().share_of(&given).access & needed == 0 {
            return Err(Status::OPENMODE);
        }
        match (is_reclaim, client.has_reclaimed()) {
            (true, true) => return Err(Status::NO_GRACE),
            (false, false) => return Err(Status::GRACE),
            _ => {}
        }
        let owner = new_owner.as_ref().map_or(given.owner, |name| self.lock_owner(name));
        if let Some(name) = new_owner {
            self.server.v4.lock_owner_names.lock().get_or_insert_with(owner, || name);
        }
        let lock = Lock { kind: LockKind::Range, owner, range, mode };
        // Snapshots are immutable, so locks in them always succeed.
        let is_live = node.view == View::Head;
        if is_reclaim && is_live && !holds(&context, node, client.session_id(), lock).await? {
            return Err(Status::RECLAIM_BAD);
        }
        let kind = if given.share().is_some() { Kind::Locks { open: given.id.other } } else { given.kind };
        let known = client.files.lock().of(node).find(|state| state.owner == owner && state.kind == kind);
        guard.ensure_handle(&context.access, node).await?;
        // The state precedes the lock, so that `CLOSE` releases one whose outcome is unknown.
        let state = known.map_or_else(|| guard.add_state(node, owner, kind), Ok)?;
        if is_live && let Some(conflict) = guard.execute(&context.access, Change::Lock { lin: node.lin, lock }).await? {
            if known.is_none() {
                client.files.lock().remove(state.id.other);
            }
            // The holder may be waiting for this client's answer to a probe.
            drop(guard);
            if is_blocking {
                self.notify_when_free(context.export_id, node, lock);
            } else {
                confirm_holder(&self.server.gateway, &client, node, conflict.session).await?;
            }
            return Err(self.deny(conflict.lock));
        }
        if is_reclaim && is_live {
            guard.add_reclaimed(node.lin, owner, range)?;
        }
        let id = client.files.lock().advance(state);
        self.return_state(id);
        Ok(())
    }

    /// Returns the result flags of `OPEN` that describe locks.
    pub(super) fn locking_flags(&self) -> u32 {
        const LOCKTYPE_POSIX: u32 = 0x4;
        const MAY_NOTIFY_LOCK: u32 = 0x20;
        LOCKTYPE_POSIX | if self.back_channel().is_some() { MAY_NOTIFY_LOCK } else { 0 }
    }

    /// Returns `None` if the client is left to poll.
    fn notify_when_free(&self, export_id: u64, node: Node, lock: Lock) -> Option<()> {
        let back_channel = self.back_channel()?;
        let client = self.client().ok()?;
        let owner = self.server.v4.lock_owner_names.lock().get(&lock.owner)?.clone();
        let account = self.server.v4.lock_waiters.account(&client.id.to_string(), self.route().peer.into());
        back_channel.add_waiter(Waiter {
            lin: node.lin,
            wanted: HeldLock { session: client.session_id()?, lock },
            handle: self.server.handles.encode(export_id, node),
            owner,
            expiry: self.server.clock.now() + WAITER_LIFETIME,
            _charge: account.charge(1).ok()?,
        });
        Some(())
    }

    pub(super) async fn test_lock(&mut self, mode: LockMode, range: LockRange, owner: Bytes) -> Result<()> {
        let (context, node) = self.inode(Status::ISDIR)?;
        match context.access.stat(node).await?.attributes.kind {
            FileKind::File => {}
            FileKind::Directory => return Err(Status::ISDIR),
            FileKind::Symlink => return Err(Status::SYMLINK),
            _ => return Err(Status::WRONG_TYPE),
        }
        let client = self.client()?;
        let own = (client.session_id(), self.lock_owner(&owner));
        let locks = context.access.locks(node).await?;
        let conflict = locks.into_iter().map(|named| named.held).find(|&HeldLock { session, lock }| {
            let overlaps = lock.kind == LockKind::Range && lock.range.overlaps(range);
            (Some(session), lock.owner) != own && overlaps && !lock.mode.is_compatible_with(mode)
        });
        let Some(conflict) = conflict else { return Ok(()) };
        confirm_holder(&self.server.gateway, &client, node, conflict.session).await?;
        Err(self.deny(conflict.lock))
    }

    pub(super) async fn unlock(&mut self, id: StateId, range: LockRange) -> Result<()> {
        let (context, node) = self.inode(Status::ISDIR)?;
        let client = self.client()?;
        // The next holder must see the writes. A failure changes the write verifier.
        context.access.vfs().write_back_node(node).await;
        let mut guard = client.lock().await?;
        let state = client.files.lock().get_for(self.cursor()?.resolve(id)?, node)?;
        if state.share().is_some() {
            return Err(Status::BAD_STATEID);
        }
        if node.view == View::Head {
            let change = Change::Unlock { lin: node.lin, kind: LockKind::Range, owner: state.owner, range };
            guard.execute(&context.access, change).await?;
        }
        let id = client.files.lock().advance(state);
        self.return_state(id);
        Ok(())
    }

    pub(super) fn test_state_ids(&mut self, ids: &[StateId]) -> Result<()> {
        let client = self.client()?;
        self.output.u32(ids.len() as u32);
        for id in ids {
            self.output.u32(client.files.lock().get(*id).err().unwrap_or(Status::OK).0);
        }
        Ok(())
    }

    pub(super) async fn free_state_id(&mut self, id: StateId) -> Result<()> {
        let id = self.current.as_ref().map_or(Ok(id), |cursor| cursor.resolve(id))?;
        let client = self.client()?;
        let _guard = client.lock().await?;
        let state = client.files.lock().get(id)?;
        if state.share().is_some() {
            return Err(Status::LOCKS_HELD);
        }
        // The operation has no file handle, and so no export. The state ID is the client's authority.
        let access = self.server.gateway.unrestricted_access().await?;
        let is_own = |session, lock: Lock| {
            Some(session) == client.session_id() && lock.kind == LockKind::Range && lock.owner == state.owner
        };
        if access.locks(state.node).await?.iter().any(|named| is_own(named.held.session, named.held.lock)) {
            return Err(Status::LOCKS_HELD);
        }
        client.files.lock().remove(state.id.other);
        Ok(())
    }

    fn lock_owner(&self, owner: &[u8]) -> u64 {
        self.server.v4.hash("lock owner", &[owner])
    }

    /// Appends `LOCK4denied`. It does not reveal the holder.
    fn deny(&mut self, Lock { range, mode, .. }: Lock) -> Status {
        let length = if range.end == u64::MAX { u64::MAX } else { range.end - range.start };
        self.output.u64(range.start).u64(length).u32(if mode == LockMode::Shared { READ_LT } else { WRITE_LT });
        self.output.u64(0).opaque(b"");
        Status::DENIED
    }
}

/// Returns whether the owner of a lock has locked all of its range already, in any mode.
async fn holds(context: &Context<'_>, node: Node, session: Option<SessionId>, lock: Lock) -> Result<bool> {
    let held = context.access.locks(node).await?.into_iter().map(|named| named.held);
    let own = held.filter(|held| Some(held.session) == session && held.lock.kind == LockKind::Range);
    let ascending = own.filter(|held| held.lock.owner == lock.owner).map(|held| held.lock.range);
    let extend = |reached: u64, held: LockRange| if held.start <= reached { reached.max(held.end) } else { reached };
    Ok(ascending.fold(lock.range.start, extend) >= lock.range.end)
}
