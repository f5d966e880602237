use types::{HeldLock, Lock, LockRange, SessionId};

use crate::invalid::required;
use crate::{InvalidMessage, v1};

same_fields!(LockRange: start, end);
message!(Lock: kind, owner, range, mode);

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
