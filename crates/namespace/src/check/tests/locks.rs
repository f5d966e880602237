//! Lock corruption.

use types::{Lin, LockKind, LockMode, SessionId};

use super::world::{Rows, World};
use crate::family::Family;
use crate::keys::{LockKey, LockOwner};
use crate::locks::LOCKS_OF_FILE_MAX;
use crate::rows::{LockRow, Present};
use crate::tables::{Locked, Locks};

fn owner(world: &World) -> LockOwner {
    LockOwner { lin: world.file, kind: LockKind::Range, session: world.session, owner: 7 }
}

#[test]
fn detects_conflicting_locks() {
    let world = World::new();
    let owner = owner(&world);
    let other = LockOwner { owner: 8, ..owner };
    let put = |owner, start, end, mode| {
        let row = LockRow { end, mode };
        move |rows: &mut Rows<'_>| rows.put::<Locks>(&LockKey { owner, start }, &row)
    };
    let reason = "lock conflicts with another lock";
    world.break_rows(put(other, 19, 30, LockMode::Exclusive), Family::Lock, reason);
    let reason = "lock overlaps or adjoins another of the same owner";
    world.break_rows(put(owner, 19, 30, LockMode::Exclusive), Family::Lock, reason);
    world.break_rows(put(owner, 20, 30, LockMode::Shared), Family::Lock, reason);
    let gone = LockOwner { session: SessionId(1), ..owner };
    let of_ended_session = |rows: &mut Rows<'_>| {
        put(gone, 0, 6, LockMode::Shared)(rows);
        put(gone, 5, 9, LockMode::Exclusive)(rows);
    };
    world.break_rows(of_ended_session, Family::Lock, reason);
    world.break_rows(put(owner, 30, 30, LockMode::Shared), Family::Lock, "lock range is empty");
}

#[test]
fn detects_lock_index_mismatch() {
    let world = World::new();
    let owner = owner(&world);
    let key = LockKey { owner, start: 10 };
    let unknown = |rows: &mut Rows<'_>| rows.delete::<Locked>(&owner.locked());
    world.break_rows(unknown, Family::Lock, "pin is missing from the session row");
    world.break_rows(unknown, Family::Session, "lock count is wrong: found 0");
    world.break_rows(|rows| rows.delete::<Locks>(&key), Family::Locked, "session has no such lock");
    world.break_rows(|rows| rows.delete::<Locks>(&key), Family::Session, "lock count is wrong: found 0");
    let nowhere = LockKey { owner: LockOwner { lin: Lin(999), ..owner }, start: 0 };
    let row = LockRow { end: 1, mode: LockMode::Shared };
    world.break_rows(|rows| rows.put::<Locks>(&nowhere, &row), Family::Lock, "inode does not exist");
}

#[test]
fn lock_limit_includes_ended_sessions() {
    let world = World::new();
    let owner = LockOwner { session: SessionId(1), ..owner(&world) };
    let many = |rows: &mut Rows<'_>| {
        rows.put::<Locked>(&owner.locked(), &Present);
        for start in (0..=2 * LOCKS_OF_FILE_MAX).step_by(2) {
            let row = LockRow { end: start + 1, mode: LockMode::Shared };
            rows.put::<Locks>(&LockKey { owner, start }, &row);
        }
    };
    world.break_rows(many, Family::Lock, "file exceeds the lock limit");
}
