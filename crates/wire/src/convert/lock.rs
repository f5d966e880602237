use types::{HeldLock, Lock, LockKind, LockMode, LockRange, SessionId};

use super::enumeration::Numbered;
use crate::invalid::required;
use crate::{InvalidMessage, v1};

impl From<LockRange> for v1::LockRange {
    fn from(range: LockRange) -> Self {
        Self { start: range.start, end: range.end }
    }
}

impl From<v1::LockRange> for LockRange {
    fn from(range: v1::LockRange) -> Self {
        Self { start: range.start, end: range.end }
    }
}

impl From<Lock> for v1::Lock {
    fn from(lock: Lock) -> Self {
        Self { kind: lock.kind.number(), owner: lock.owner, range: Some(lock.range.into()), mode: lock.mode.number() }
    }
}

impl TryFrom<v1::Lock> for Lock {
    type Error = InvalidMessage;

    fn try_from(lock: v1::Lock) -> Result<Self, InvalidMessage> {
        Ok(Self {
            kind: LockKind::from_number("lock.kind", lock.kind)?,
            owner: lock.owner,
            range: required("lock.range", lock.range)?.into(),
            mode: LockMode::from_number("lock.mode", lock.mode)?,
        })
    }
}

impl From<HeldLock> for v1::HeldLock {
    fn from(held: HeldLock) -> Self {
        Self { session: held.session.0, lock: Some(held.lock.into()), label: String::new() }
    }
}

impl TryFrom<v1::HeldLock> for HeldLock {
    type Error = InvalidMessage;

    fn try_from(held: v1::HeldLock) -> Result<Self, InvalidMessage> {
        Ok(Self { session: SessionId(held.session), lock: required("lock", held.lock)?.try_into()? })
    }
}
