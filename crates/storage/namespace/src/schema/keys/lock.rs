//! Lock keys.

use types::{Lin, LockKind, SessionId};

use super::{Field, Key, KeyReader, composite_key};

/// The key prefix shared by one owner's locks of one kind on one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LockOwner {
    pub lin: Lin,
    pub kind: LockKind,
    pub session: SessionId,
    /// The client-chosen owner id within the session.
    pub owner: u64,
}

composite_key!(LockOwner { lin, kind, session, owner });

impl LockOwner {
    /// Returns the key in the session index.
    pub const fn locked(self) -> LockedKey {
        LockedKey { session: self.session, lin: self.lin, kind: self.kind }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LockKey {
    pub owner: LockOwner,
    /// The first locked byte.
    pub start: u64,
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

composite_key!(LockKey { owner, start });

/// Indexes the files on which a session has locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LockedKey {
    pub session: SessionId,
    pub lin: Lin,
    pub kind: LockKind,
}

impl LockedKey {
    /// Returns the key prefix of the indexed locks.
    pub fn locks(self) -> Vec<u8> {
        let mut key = locks_of_file(self.lin, self.kind);
        key.extend_from_slice(&self.session.0.to_be_bytes());
        key
    }
}

composite_key!(LockedKey { session, lin, kind });

#[cfg(test)]
mod tests {
    use super::*;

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
}
