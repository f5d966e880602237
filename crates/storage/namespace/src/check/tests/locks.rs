//! Lock corruption.

use types::{Lin, LockKind, LockMode, SessionId};

use super::fixture::{Fixture, Rows};
use crate::schema::family::Family;
use crate::schema::keys::{LockKey, LockOwner};
use crate::schema::rows::{LockRow, Present};
use crate::schema::tables::{Locked, Locks};
use crate::session::locks::LOCKS_OF_FILE_MAX;

fn owner(fixture: &Fixture) -> LockOwner {
    LockOwner { lin: fixture.file, kind: LockKind::Range, session: fixture.session, owner: 7 }
}

#[test]
fn detects_conflicting_locks() {
    let fixture = Fixture::new();
    let owner = owner(&fixture);
    let other = LockOwner { owner: 8, ..owner };
    let put = |owner, start, end, mode| {
        let row = LockRow { end, mode };
        move |rows: &mut Rows<'_>| rows.put::<Locks>(&LockKey { owner, start }, &row)
    };
    let reason = "lock conflicts with another lock";
    fixture.assert_detects(put(other, 19, 30, LockMode::Exclusive), Family::Lock, reason);
    let reason = "lock overlaps or adjoins another of the same owner";
    fixture.assert_detects(put(owner, 19, 30, LockMode::Exclusive), Family::Lock, reason);
    fixture.assert_detects(put(owner, 20, 30, LockMode::Shared), Family::Lock, reason);
    let gone = LockOwner { session: SessionId(1), ..owner };
    let of_ended_session = |rows: &mut Rows<'_>| {
        put(gone, 0, 6, LockMode::Shared)(rows);
        put(gone, 5, 9, LockMode::Exclusive)(rows);
    };
    fixture.assert_detects(of_ended_session, Family::Lock, reason);
    fixture.assert_detects(put(owner, 30, 30, LockMode::Shared), Family::Lock, "lock range is empty");
}

#[test]
fn detects_lock_index_mismatch() {
    let fixture = Fixture::new();
    let owner = owner(&fixture);
    let key = LockKey { owner, start: 10 };
    let unknown = |rows: &mut Rows<'_>| rows.delete::<Locked>(&owner.locked());
    fixture.assert_detects(unknown, Family::Lock, "lock is missing from the session index");
    fixture.assert_detects(unknown, Family::Session, "lock count is wrong: found 0");
    fixture.assert_detects(|rows| rows.delete::<Locks>(&key), Family::Locked, "session has no such lock");
    fixture.assert_detects(|rows| rows.delete::<Locks>(&key), Family::Session, "lock count is wrong: found 0");
    let nowhere = LockKey { owner: LockOwner { lin: Lin(999), ..owner }, start: 0 };
    let row = LockRow { end: 1, mode: LockMode::Shared };
    fixture.assert_detects(|rows| rows.put::<Locks>(&nowhere, &row), Family::Lock, "inode does not exist");
}

#[test]
fn lock_limit_includes_ended_sessions() {
    let fixture = Fixture::new();
    let owner = LockOwner { session: SessionId(1), ..owner(&fixture) };
    let many = |rows: &mut Rows<'_>| {
        rows.put::<Locked>(&owner.locked(), &Present);
        for start in (0..=2 * LOCKS_OF_FILE_MAX).step_by(2) {
            let row = LockRow { end: start + 1, mode: LockMode::Shared };
            rows.put::<Locks>(&LockKey { owner, start }, &row);
        }
    };
    fixture.assert_detects(many, Family::Lock, "file exceeds the lock limit");
}
