//! Checks advisory locks and the per-session lock index.

use types::HeldLock;

use super::Checker;
use crate::error::Result;
use crate::schema::family::Family;
use crate::schema::keys::{Key as _, KeyRange, LockKey};
use crate::schema::tables::{Locked, Locks, Sessions};
use crate::session::locks::{LOCKS_OF_FILE_MAX, LOCKS_OF_SESSION_MAX, has_locks, held_lock};
use crate::storage::{Read as _, count};

impl Checker<'_> {
    /// Checks that each lock is on an existing inode, is indexed under its session, and neither overlaps its owner's
    /// other locks nor conflicts with another live lock.
    pub(super) fn locks(&mut self) -> Result<()> {
        // Live locks of the current file and kind; adjacent in key order and bounded in number.
        let mut live: Vec<(LockKey, HeldLock)> = Vec::new();
        // The previous lock, and the file's lock count including those of dead sessions.
        let mut before: Option<(LockKey, HeldLock)> = None;
        let mut of_file: u64 = 0;
        for row in self.rows.all::<Locks>() {
            let (key, row) = row?;
            let bytes = key.encode();
            let owner = key.owner;
            let lock = held_lock(&key, &row);
            let same_file = |other: &LockKey| (other.owner.lin, other.owner.kind) == (owner.lin, owner.kind);
            of_file = if before.is_some_and(|(before, _)| same_file(&before)) { of_file + 1 } else { 1 };
            self.expect(of_file <= LOCKS_OF_FILE_MAX, Family::Lock, &bytes, "file exceeds the lock limit");
            let exists = self.head_inode(owner.lin)?.is_some();
            self.expect(exists, Family::Lock, &bytes, "inode does not exist");
            let listed = self.rows.row::<Locked>(&owner.locked())?.is_some();
            self.expect(listed, Family::Lock, &bytes, "lock is missing from the session index");
            self.expect(key.start < row.end, Family::Lock, &bytes, "lock range is empty");
            let disjoint = before.is_none_or(|(other, before)| other.owner != owner || are_disjoint(before, lock));
            self.expect(disjoint, Family::Lock, &bytes, "lock overlaps or adjoins another of the same owner");
            before = Some((key, lock));
            live.retain(|(other, _)| same_file(other));
            if has_locks(self.rows, self.progress.ticks, owner.session)? {
                let no_conflict =
                    live.iter().all(|(other, held_lock)| other.owner == owner || compatible(*held_lock, lock));
                self.expect(no_conflict, Family::Lock, &bytes, "lock conflicts with another lock");
                live.push((key, lock));
            }
        }
        self.locked()
    }

    /// Checks the session index and each session's lock count.
    fn locked(&mut self) -> Result<()> {
        for row in self.rows.all::<Locked>() {
            let (key, _) = row?;
            let was_opened = key.session.0 <= self.progress.revision.0;
            self.expect(was_opened, Family::Locked, &key.encode(), "session id is in the future");
            let any = self.rows.rows::<Locks>(KeyRange::prefix(key.locks())).next().is_some();
            self.expect(any, Family::Locked, &key.encode(), "session has no such lock");
        }
        for row in self.rows.all::<Sessions>() {
            let (id, session) = row?;
            let mut locks = 0;
            for row in self.rows.rows_of::<Locked>(id) {
                locks += count(self.rows.rows::<Locks>(KeyRange::prefix(row?.0.locks())))?;
            }
            let counted = locks == session.locks && locks <= LOCKS_OF_SESSION_MAX;
            self.expect(counted, Family::Session, &id.encode(), format!("lock count is wrong: found {locks}"));
        }
        Ok(())
    }
}

/// Returns whether one owner may hold both locks. Adjacent locks of the same mode must have been merged.
fn are_disjoint(one: HeldLock, next: HeldLock) -> bool {
    let end = one.lock.range.end;
    let start = next.lock.range.start;
    end < start || (end == start && one.lock.mode != next.lock.mode)
}

/// Returns whether two different owners may hold these locks.
fn compatible(one: HeldLock, other: HeldLock) -> bool {
    !one.lock.range.overlaps(other.lock.range) || one.lock.mode.is_compatible_with(other.lock.mode)
}
