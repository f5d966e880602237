//! Replicated record keys.

use super::{Field, KeyRange, KeyReader, composite_key};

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

composite_key!(RecordKey { kind, name });
