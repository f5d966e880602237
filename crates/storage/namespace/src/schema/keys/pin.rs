//! Snapshot pin keys.

use types::{SessionId, SnapshotId};

use super::{Key, KeyReader, numbers};

/// A session's pin on a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PinKey {
    pub snapshot: SnapshotId,
    pub session: SessionId,
}

impl Key for PinKey {
    fn encode(&self) -> Vec<u8> {
        numbers(&[self.snapshot.0, self.session.0])
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = KeyReader(bytes);
        let key = Self { snapshot: SnapshotId(reader.number()?), session: SessionId(reader.number()?) };
        reader.end(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pin_key_round_trips() {
        let key = PinKey { snapshot: SnapshotId(3), session: SessionId(u64::MAX) };
        assert_eq!(PinKey::decode(&key.encode()), Some(key));
        assert_eq!(PinKey::decode(&key.encode()[1..]), None);
    }
}
