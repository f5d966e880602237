//! Snapshot pin keys.

use types::{SessionId, SnapshotId};

use super::{Field, KeyReader, composite_key};

/// A session's pin on a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PinKey {
    pub snapshot: SnapshotId,
    pub session: SessionId,
}

composite_key!(PinKey { snapshot, session });

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::keys::Key as _;

    #[test]
    fn pin_key_round_trips() {
        let key = PinKey { snapshot: SnapshotId(3), session: SessionId(u64::MAX) };
        assert_eq!(PinKey::decode(&key.encode()), Some(key));
        assert_eq!(PinKey::decode(&key.encode()[1..]), None);
    }
}
