//! Open handle keys, by inode and by session.

use types::{Lin, SessionId};

use super::{Field, KeyReader, composite_key};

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

composite_key!(OpenKey { lin, session });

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

composite_key!(SessionHandleKey { session, lin });

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::keys::Key as _;

    #[test]
    fn handle_keys_round_trip() {
        let open = OpenKey { lin: Lin(3), session: SessionId(u64::MAX) };
        assert_eq!(OpenKey::decode(&open.encode()), Some(open));
        assert_eq!(SessionHandleKey::decode(&open.reversed().encode()).map(SessionHandleKey::reversed), Some(open));
        assert_eq!(OpenKey::decode(&open.encode()[..15]), None);
    }
}
