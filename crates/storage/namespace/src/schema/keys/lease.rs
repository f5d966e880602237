//! The keys of a session's directory leases and recalls.

use types::{Lin, SessionId};

use super::{Field, Key, KeyReader, composite_key};

/// A lease, indexed by session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SessionLeaseKey {
    pub session: SessionId,
    pub directory: Lin,
}

composite_key!(SessionLeaseKey { session, directory });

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
