//! Lock queries.

use types::{HeldLock, Lin, Lock, LockKind, SessionId};

use super::View;
use crate::error::{Failure, Result};
use crate::schema::keys::LockOwner;
use crate::schema::tables::{Locked, Sessions};
use crate::session::locks::{conflict, has_locks, held_lock, locks_on};
use crate::storage::{Read as _, ReadPoint, tree};

/// A lock with the label of its session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedLock {
    /// The lock.
    pub held: HeldLock,
    /// The session's label.
    pub label: String,
}

/// Advisory locks. Always read at the head.
impl View {
    /// Returns a lock that conflicts with `wanted`, as `F_GETLK` does.
    pub fn conflicting_lock(&self, lin: Lin, session: SessionId, wanted: &Lock) -> Result<Option<HeldLock>, Failure> {
        tree::inode(&*self.rows, ReadPoint::Head, lin)?;
        let owner = LockOwner { lin, kind: wanted.kind, session, owner: wanted.owner };
        let all = locks_on(&*self.rows, lin, wanted.kind)?;
        Ok(conflict(&*self.rows, self.progress.ticks, &all, owner, wanted)?)
    }

    /// Returns the locks of live sessions on a file, byte-range locks first.
    pub fn locks(&self, lin: Lin) -> Result<Vec<NamedLock>, Failure> {
        tree::inode(&*self.rows, ReadPoint::Head, lin)?;
        let mut locks = Vec::new();
        for kind in [LockKind::Range, LockKind::Whole] {
            for (key, row) in locks_on(&*self.rows, lin, kind)? {
                let session = key.owner.session;
                if has_locks(&*self.rows, self.progress.ticks, session)? {
                    let label = self.rows.row::<Sessions>(&session)?.map(|session| session.label);
                    locks.push(NamedLock { held: held_lock(&key, &row), label: label.unwrap_or_default() });
                }
            }
        }
        locks.sort_by_key(|NamedLock { held, .. }| {
            (held.lock.kind == LockKind::Whole, held.lock.range.start, held.session)
        });
        Ok(locks)
    }

    /// Returns the files on which a session has taken locks, in ascending order. The locks may have lapsed.
    pub fn locked_by(&self, session: SessionId) -> Result<Vec<Lin>> {
        let rows = self.rows.rows_of::<Locked>(session);
        let mut files = rows.map(|row| row.map(|(key, _)| key.lin)).collect::<Result<Vec<_>, _>>()?;
        files.dedup();
        Ok(files)
    }
}
