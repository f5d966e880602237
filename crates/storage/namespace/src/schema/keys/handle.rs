//! Open handle keys, by inode and by session.

use types::{Lin, SessionId};

use super::{Key, KeyReader, numbers};

/// An open handle, indexed by inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OpenKey {
    pub lin: Lin,
    pub session: SessionId,
}

impl OpenKey {
    /// Returns the key in the session index.
    pub const fn reversed(self) -> SessionHandleKey {
        SessionHandleKey { session: self.session, lin: self.lin }
    }
}

impl Key for OpenKey {
    fn encode(&self) -> Vec<u8> {
        numbers(&[self.lin.0, self.session.0])
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = KeyReader(bytes);
        let key = Self { lin: Lin(reader.number()?), session: SessionId(reader.number()?) };
        reader.end(key)
    }
}

/// An open handle, indexed by session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SessionHandleKey {
    pub session: SessionId,
    pub lin: Lin,
}

impl SessionHandleKey {
    /// Returns the key in the inode index.
    pub const fn reversed(self) -> OpenKey {
        OpenKey { lin: self.lin, session: self.session }
    }
}

impl Key for SessionHandleKey {
    fn encode(&self) -> Vec<u8> {
        numbers(&[self.session.0, self.lin.0])
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = KeyReader(bytes);
        let key = Self { session: SessionId(reader.number()?), lin: Lin(reader.number()?) };
        reader.end(key)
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
}
