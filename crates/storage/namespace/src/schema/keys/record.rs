//! Replicated record keys.

use super::{Key, KeyRange};

/// A record's kind and name. Neither contains NUL.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordKey {
    pub kind: String,
    pub name: String,
}

impl RecordKey {
    /// Returns the keys of a kind whose names start with `prefix`.
    pub fn range(kind: &str, prefix: &str) -> KeyRange {
        KeyRange::prefix(format!("{kind}\0{prefix}"))
    }
}

impl Key for RecordKey {
    fn encode(&self) -> Vec<u8> {
        format!("{}\0{}\0", self.kind, self.name).into_bytes()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (kind, name) = std::str::from_utf8(bytes).ok()?.strip_suffix('\0')?.split_once('\0')?;
        (!name.contains('\0')).then(|| Self { kind: kind.to_owned(), name: name.to_owned() })
    }
}
