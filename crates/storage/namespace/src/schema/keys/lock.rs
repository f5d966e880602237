//! Lock keys.

use types::{Lin, LockKind, SessionId};

use super::{Key, KeyReader};

/// The key prefix shared by one owner's locks of one kind on one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LockOwner {
    pub lin: Lin,
    pub kind: LockKind,
    pub session: SessionId,
    /// The client-chosen owner id within the session.
    pub owner: u64,
}

impl LockOwner {
    /// Returns the encoded prefix.
    pub fn prefix(self) -> Vec<u8> {
        let mut key = self.locked().locks();
        key.extend_from_slice(&self.owner.to_be_bytes());
        key
    }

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
    key.push(letter(kind));
    key
}

const fn letter(kind: LockKind) -> u8 {
    match kind {
        LockKind::Range => b'r',
        LockKind::Whole => b'w',
    }
}

fn kind(reader: &mut KeyReader<'_>) -> Option<LockKind> {
    match reader.bytes()? {
        [b'r'] => Some(LockKind::Range),
        [b'w'] => Some(LockKind::Whole),
        _ => None,
    }
}

impl Key for LockKey {
    fn encode(&self) -> Vec<u8> {
        let mut key = self.owner.prefix();
        key.extend_from_slice(&self.start.to_be_bytes());
        key
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = KeyReader(bytes);
        let lin = Lin(reader.number()?);
        let kind = kind(&mut reader)?;
        let owner = LockOwner { lin, kind, session: SessionId(reader.number()?), owner: reader.number()? };
        let key = Self { owner, start: reader.number()? };
        reader.end(key)
    }
}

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

impl Key for LockedKey {
    fn encode(&self) -> Vec<u8> {
        let mut key = self.session.encode();
        key.extend_from_slice(&locks_of_file(self.lin, self.kind));
        key
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = KeyReader(bytes);
        let session = SessionId(reader.number()?);
        let lin = Lin(reader.number()?);
        let key = Self { session, lin, kind: kind(&mut reader)? };
        reader.end(key)
    }
}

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
