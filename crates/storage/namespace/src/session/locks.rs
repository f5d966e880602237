//! Advisory locks: `fcntl` byte-range locks and `flock` whole-file locks.
//!
//! A lock is granted immediately or rejected with the conflicting lock. Nothing waits here, so deadlock detection
//! (`EDEADLK`) is left to the layer that blocks clients. Owners are client-chosen ids within a session. An owner's
//! locks never overlap: a new lock replaces the owner's locks in its range, and adjacent locks of the same mode merge.
//!
//! Locks stop conflicting as soon as their session ends or its lease expires. Their rows are deleted later, in steps.

use std::collections::{BTreeMap, BTreeSet};

use types::{HeldLock, Lin, Lock, LockKind, LockMode, LockRange, OperationError, Outcome, Quantity, SessionId};

use crate::error::{Failure, Result};
use crate::schema::keys::{Key as _, KeyRange, LockKey, LockOwner, LockedKey, locks_of_file};
use crate::schema::rows::{LockRow, Present, SessionRow};
use crate::schema::tables::{Locked, Locks, Sessions};
use crate::storage::{Read as _, Rows, Transaction};

/// Maximum locks of one kind per file; each new lock is compared with all of them.
pub const LOCKS_OF_FILE_MAX: u64 = 4096;
/// Maximum locks added by one change: locking the middle of a range splits it in three.
const ADDED_PER_CHANGE_MAX: u64 = 2;
/// Maximum locks per session; bounds the cleanup after it ends.
pub const LOCKS_OF_SESSION_MAX: u64 = 65_536;
/// Locks of an ended session deleted per operation, rounded up to a complete file.
const DELETED_PER_STEP_MAX: usize = 4096;

/// One owner's locks by start offset: disjoint, with adjacent ranges in different modes.
type OwnerLocks = BTreeMap<u64, LockRow>;

impl Transaction<'_> {
    /// Acquires a lock for the calling session, replacing the owner's locks in that range.
    pub fn lock(&mut self, lin: Lin, lock: &Lock) -> Result<Outcome, Failure> {
        let &Lock { kind, owner, range, mode } = lock;
        check_range(kind, range)?;
        let owner = LockOwner { lin, kind, session: self.calling_session()?, owner };
        self.inode(lin)?;
        let all = self.load_locks(lin, kind)?;
        if let Some(held) = conflict(self, self.progress.ticks, &all, owner, lock)? {
            return Err(OperationError::Locked { lin, held }.into());
        }
        self.note_lock(lin, all.iter().map(|(key, _)| key.owner.session).collect())?;
        self.replace_locks(&all, owner, range, Some(mode))
    }

    /// Releases an owner's locks in a range.
    pub fn unlock(&mut self, lin: Lin, kind: LockKind, owner: u64, range: LockRange) -> Result<Outcome, Failure> {
        check_range(kind, range)?;
        let owner = LockOwner { lin, kind, session: self.calling_session()?, owner };
        let all = self.load_locks(lin, kind)?;
        self.replace_locks(&all, owner, range, None)
    }

    /// Loads all locks of one kind on a file. Near the limit, first deletes those of dead sessions so that they cannot
    /// exhaust it.
    fn load_locks(&mut self, lin: Lin, kind: LockKind) -> Result<Vec<(LockKey, LockRow)>> {
        let all = locks_on(self, lin, kind)?;
        self.budget.charge(all.len());
        if all.len() as u64 + ADDED_PER_CHANGE_MAX <= LOCKS_OF_FILE_MAX {
            return Ok(all);
        }
        let sessions: BTreeSet<SessionId> = all.iter().map(|(key, _)| key.owner.session).collect();
        let mut dead = BTreeSet::new();
        for session in sessions {
            if !has_locks(self, self.progress.ticks, session)? {
                dead.insert(session);
            }
        }
        let (gone, left): (Vec<_>, Vec<_>) = all.into_iter().partition(|(key, _)| dead.contains(&key.owner.session));
        self.delete_locks(gone.into_iter().map(|(key, _)| key).collect())?;
        Ok(left)
    }

    /// Sets or clears an owner's lock mode in a range.
    fn replace_locks(
        &mut self,
        all: &[(LockKey, LockRow)],
        owner: LockOwner,
        range: LockRange,
        mode: Option<LockMode>,
    ) -> Result<Outcome, Failure> {
        let own = all.iter().filter(|(key, _)| key.owner == owner);
        let before: OwnerLocks = own.map(|(key, row)| (key.start, *row)).collect();
        let now = replaced(&before, range, mode);
        if now.len() != before.len() {
            let mut session = self.session(owner.session)?;
            session.locks = session.locks.saturating_sub(before.len() as u64).saturating_add(now.len() as u64);
            if now.len() > before.len() {
                let of_file = all.len().saturating_sub(before.len()).saturating_add(now.len());
                check_limits(owner, of_file as u64, session.locks)?;
            }
            self.put::<Sessions>(&owner.session, &session);
        }
        for &start in before.keys().filter(|start| !now.contains_key(start)) {
            self.delete::<Locks>(&LockKey { owner, start });
        }
        for (&start, row) in now.iter().filter(|(start, row)| before.get(start) != Some(row)) {
            self.put::<Locks>(&LockKey { owner, start }, row);
        }
        self.update_lock_index(owner.locked())?;
        Ok(Outcome::Done)
    }

    /// Updates the session's lock index.
    fn update_lock_index(&mut self, key: LockedKey) -> Result<(), Failure> {
        let any = self.rows::<Locks>(KeyRange::prefix(key.locks())).next().transpose()?.is_some();
        if any != self.row::<Locked>(&key)?.is_some() {
            self.set::<Locked>(&key, any.then_some(&Present));
        }
        Ok(())
    }

    /// Deletes a bounded number of an ended session's locks.
    pub fn delete_some_locks(&mut self, session: SessionId) -> Result<()> {
        // Scan once: a new iterator per file would skip the tombstones of the previous ones.
        let locked = self.rows_of::<Locked>(session).take(DELETED_PER_STEP_MAX);
        let mut deleted = 0;
        for (key, _) in locked.collect::<Result<Vec<_>>>()? {
            if deleted >= DELETED_PER_STEP_MAX {
                break;
            }
            let locks = self.lock_keys(key.locks())?;
            locks.iter().for_each(|lock| self.delete::<Locks>(lock));
            self.delete::<Locked>(&key);
            deleted += locks.len();
        }
        Ok(())
    }

    /// Deletes all locks on a deleted inode.
    pub fn delete_locks_on(&mut self, lin: Lin) -> Result<()> {
        let locks = self.lock_keys(lin.encode())?;
        self.delete_locks(locks)
    }

    /// Deletes locks. For each session, file and kind, `locks` must contain all of them or none.
    fn delete_locks(&mut self, locks: Vec<LockKey>) -> Result<()> {
        let mut removed: BTreeMap<SessionId, u64> = BTreeMap::new();
        for key in locks {
            self.delete::<Locks>(&key);
            self.delete::<Locked>(&key.owner.locked());
            *removed.entry(key.owner.session).or_default() += 1;
        }
        for (id, removed) in removed {
            self.update::<Sessions>(&id, |session| session.locks = session.locks.saturating_sub(removed))?;
        }
        Ok(())
    }

    fn lock_keys(&mut self, prefix: Vec<u8>) -> Result<Vec<LockKey>> {
        let keys = self.rows::<Locks>(KeyRange::prefix(prefix)).map(|row| row.map(|(key, _)| key));
        let keys: Vec<_> = keys.collect::<Result<_, _>>()?;
        self.budget.charge(keys.len());
        Ok(keys)
    }
}

/// Returns all locks of one kind on a file, including those of dead sessions.
pub fn locks_on(rows: &dyn Rows, lin: Lin, kind: LockKind) -> Result<Vec<(LockKey, LockRow)>> {
    rows.rows::<Locks>(KeyRange::prefix(locks_of_file(lin, kind))).collect()
}

/// Returns the conflicting lock with the lowest start offset, if any. `all` are the file's locks of the wanted kind.
pub fn conflict(
    rows: &dyn Rows,
    ticks: u64,
    all: &[(LockKey, LockRow)],
    requester: LockOwner,
    wanted: &Lock,
) -> Result<Option<HeldLock>> {
    let &Lock { range, mode, .. } = wanted;
    let mut flocks = Vec::new();
    if is_flock(rows, requester.session, wanted)? {
        let other = if wanted.kind == LockKind::Whole { LockKind::Range } else { LockKind::Whole };
        for (key, row) in locks_on(rows, requester.lin, other)? {
            flocks.extend(is_flock(rows, key.owner.session, &held_lock(&key, &row).lock)?.then_some((key, row)));
        }
    }
    let mut first: Option<HeldLock> = None;
    for (key, row) in all.iter().chain(&flocks) {
        let held = held_lock(key, row);
        let earlier = first.is_none_or(|first| held.lock.range.start < first.lock.range.start);
        let conflicts = key.owner != requester && !row.mode.is_compatible_with(mode) && held.lock.range.overlaps(range);
        if conflicts && earlier && has_locks(rows, ticks, key.owner.session)? {
            first = Some(held);
        }
    }
    Ok(first)
}

/// Returns whether a lock may come from `flock(2)`. NFS and SMB clients send that as a byte-range lock of the whole file, which
/// Samba shortens to the largest file size.
fn is_flock(rows: &dyn Rows, session: SessionId, lock: &Lock) -> Result<bool> {
    let is_relayed = |row: SessionRow| row.is_nfs_client() || row.is_smb_server();
    let is_whole = lock.range.start == 0 && lock.range.end >= i64::MAX.unsigned_abs();
    Ok(is_whole && rows.row::<Sessions>(&session)?.map(is_relayed) == Some(lock.kind == LockKind::Range))
}

const fn check_limits(owner: LockOwner, of_file: u64, of_session: u64) -> Result<(), OperationError> {
    if of_file > LOCKS_OF_FILE_MAX {
        return Err(OperationError::TooManyLocks { lin: owner.lin, limit: LOCKS_OF_FILE_MAX });
    }
    if of_session > LOCKS_OF_SESSION_MAX {
        return Err(OperationError::TooManyLocksOfSession { session: owner.session, limit: LOCKS_OF_SESSION_MAX });
    }
    Ok(())
}

/// Returns whether a session's locks are in effect: it exists and its lease has not expired.
pub fn has_locks(rows: &dyn Rows, ticks: u64, session: SessionId) -> Result<bool> {
    Ok(rows.row::<Sessions>(&session)?.is_some_and(|session| !session.has_expired(ticks)))
}

pub const fn held_lock(key: &LockKey, row: &LockRow) -> HeldLock {
    let LockOwner { kind, session, owner, .. } = key.owner;
    let range = LockRange { start: key.start, end: row.end };
    HeldLock { session, lock: Lock { kind, owner, range, mode: row.mode } }
}

/// Returns an owner's locks after setting or clearing the mode of a range.
fn replaced(before: &OwnerLocks, range: LockRange, mode: Option<LockMode>) -> OwnerLocks {
    let mut parts = OwnerLocks::new();
    for (&start, &LockRow { end, mode }) in before {
        if start < range.start {
            parts.insert(start, LockRow { end: end.min(range.start), mode });
        }
        if end > range.end {
            parts.insert(start.max(range.end), LockRow { end, mode });
        }
    }
    parts.extend(mode.map(|mode| (range.start, LockRow { end: range.end, mode })));
    let mut joined = OwnerLocks::new();
    for (start, row) in parts {
        match joined.values_mut().next_back() {
            Some(last) if last.end == start && last.mode == row.mode => last.end = row.end,
            _ => drop(joined.insert(start, row)),
        }
    }
    joined
}

/// Rejects an empty range, or a partial range for a whole-file lock (`EINVAL`).
fn check_range(kind: LockKind, range: LockRange) -> Result<(), OperationError> {
    let reject = |what, value, limit| Err(OperationError::OutOfRange { what, value, limit });
    match kind {
        LockKind::Whole if range != LockRange::ALL => reject(Quantity::WholeLockStart, range.start.max(1), 0),
        _ if range.start >= range.end => reject(Quantity::LockStart, range.start, range.end.saturating_sub(1)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use runtime::Seed;
    use types::ErrorKind;

    use super::*;

    const BYTES: u64 = 12;
    const MODES: [Option<LockMode>; 3] = [None, Some(LockMode::Shared), Some(LockMode::Exclusive)];

    fn bytes(locks: &OwnerLocks) -> Vec<Option<LockMode>> {
        let has = |byte| locks.iter().find(|&(&start, row)| start <= byte && byte < row.end);
        (0..BYTES).map(|byte| has(byte).map(|(_, row)| row.mode)).collect()
    }

    #[test]
    fn replace_matches_per_byte_model() {
        let seed = Seed::fixed(7);
        let mut locks = OwnerLocks::new();
        let mut expected = vec![None; BYTES as usize];
        for _ in 0..2000 {
            let start = seed.below(BYTES);
            let range = LockRange { start, end: start + 1 + seed.below(BYTES - start) };
            let mode = MODES[seed.below(3) as usize];
            locks = replaced(&locks, range, mode);
            expected[range.start as usize..range.end as usize].fill(mode);
            assert_eq!(bytes(&locks), expected, "{range:?} {mode:?}");
            let pairs = locks.iter().zip(locks.iter().skip(1));
            let mut disjoint = pairs
                .map(|((_, one), (start, other))| one.end < *start || (one.end == *start && one.mode != other.mode));
            assert!(disjoint.all(|disjoint| disjoint), "{locks:?}");
        }
    }

    #[test]
    fn locks_per_file_and_session_are_limited() {
        let owner = LockOwner { lin: Lin(2), kind: LockKind::Range, session: SessionId(3), owner: 1 };
        assert_eq!(check_limits(owner, LOCKS_OF_FILE_MAX, LOCKS_OF_SESSION_MAX), Ok(()));
        for (of_file, of_session) in [(LOCKS_OF_FILE_MAX + 1, 5000), (1, LOCKS_OF_SESSION_MAX + 1)] {
            let error = check_limits(owner, of_file, of_session).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Conflict, "{error}");
        }
    }

    #[test]
    fn rejects_invalid_ranges() {
        let range = |start, end| LockRange { start, end };
        assert!(check_range(LockKind::Range, range(4, 5)).is_ok());
        assert!(check_range(LockKind::Range, range(4, 4)).is_err());
        assert!(check_range(LockKind::Range, range(5, 4)).is_err());
        assert!(check_range(LockKind::Whole, range(0, 5)).is_err());
        assert!(check_range(LockKind::Whole, LockRange::ALL).is_ok());
    }
}
