//! The keys of what sessions hold: open handles, directory leases and their recalls, locks and snapshot pins.

use types::{Lin, LockKind, SessionId, SnapshotId};

use super::{Field, Key, KeyReader, composite_key, composite_keys};

composite_keys! {
    /// An open handle, indexed by inode.
    #[derive(Copy)]
    pub struct OpenKey {
        pub lin: Lin,
        pub session: SessionId,
    }

    /// An open handle, indexed by session.
    #[derive(Copy)]
    pub struct SessionHandleKey {
        pub session: SessionId,
        pub lin: Lin,
    }

    /// A lease, indexed by session.
    #[derive(Copy)]
    pub struct SessionLeaseKey {
        pub session: SessionId,
        pub directory: Lin,
    }

    /// The key prefix shared by one owner's locks of one kind on one file.
    #[derive(Copy)]
    pub struct LockOwner {
        pub lin: Lin,
        pub kind: LockKind,
        pub session: SessionId,
        /// The client-chosen owner id within the session.
        pub owner: u64,
    }

    #[derive(Copy)]
    pub struct LockKey {
        pub owner: LockOwner,
        /// The first locked byte.
        pub start: u64,
    }

    /// Indexes the files on which a session has locks.
    #[derive(Copy)]
    pub struct LockedKey {
        pub session: SessionId,
        pub lin: Lin,
        pub kind: LockKind,
    }

    /// A session's pin on a snapshot.
    #[derive(Copy)]
    pub struct PinKey {
        pub snapshot: SnapshotId,
        pub session: SessionId,
    }
}

impl OpenKey {
    /// Returns the key in the session index.
    pub const fn reversed(self) -> SessionHandleKey {
        SessionHandleKey { session: self.session, lin: self.lin }
    }
}

impl SessionHandleKey {
    /// Returns the key in the inode index.
    pub const fn reversed(self) -> OpenKey {
        OpenKey { lin: self.lin, session: self.session }
    }
}

/// A recall, or without a directory a flush request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecallKey {
    pub session: SessionId,
    pub directory: Option<Lin>,
}

impl Key for RecallKey {
    fn encode(&self) -> Vec<u8> {
        let mut key = self.session.encode();
        key.extend(self.directory.iter().flat_map(Key::encode));
        key
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = KeyReader(bytes);
        let key = Self { session: SessionId(reader.number()?), directory: reader.number().map(Lin) };
        reader.end(key)
    }
}

impl LockOwner {
    /// Returns the key in the session index.
    pub const fn locked(self) -> LockedKey {
        LockedKey { session: self.session, lin: self.lin, kind: self.kind }
    }
}

/// Returns the key prefix of all locks of one kind on a file.
pub fn locks_of_file(lin: Lin, kind: LockKind) -> Vec<u8> {
    let mut key = lin.encode();
    kind.put(&mut key);
    key
}

impl Field for LockKind {
    fn put(&self, key: &mut Vec<u8>) {
        key.push(match self {
            Self::Range => b'r',
            Self::Whole => b'w',
        });
    }

    fn take(reader: &mut KeyReader<'_>) -> Option<Self> {
        match reader.bytes()? {
            [b'r'] => Some(Self::Range),
            [b'w'] => Some(Self::Whole),
            _ => None,
        }
    }
}

impl LockedKey {
    /// Returns the key prefix of the indexed locks.
    pub fn locks(self) -> Vec<u8> {
        let mut key = locks_of_file(self.lin, self.kind);
        key.extend_from_slice(&self.session.0.to_be_bytes());
        key
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handle_keys_round_trip() {
        let open = OpenKey { lin: Lin(3), session: SessionId(u64::MAX) };
        assert_eq!(OpenKey::decode(&open.encode()), Some(open));
        assert_eq!(SessionHandleKey::decode(&open.reversed().encode()).map(SessionHandleKey::reversed), Some(open));
        assert_eq!(OpenKey::decode(&open.encode()[..15]), None);
    }

    #[test]
    fn lock_keys_round_trip() {
        for kind in [LockKind::Range, LockKind::Whole] {
            let owner = LockOwner { lin: Lin(3), kind, session: SessionId(4), owner: 5 };
            let key = LockKey { owner, start: u64::MAX };
            assert_eq!(LockKey::decode(&key.encode()), Some(key));
            assert_eq!(LockedKey::decode(&owner.locked().encode()), Some(owner.locked()));
        }
        assert_eq!(LockedKey::decode(&[b'x'; 17]), None);
    }

    #[test]
    fn pin_key_round_trips() {
        let key = PinKey { snapshot: SnapshotId(3), session: SessionId(u64::MAX) };
        assert_eq!(PinKey::decode(&key.encode()), Some(key));
        assert_eq!(PinKey::decode(&key.encode()[1..]), None);
    }
}
