//! The form in which a saved configuration holds a replicated record.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A replicated record.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SavedRecord {
    /// See [`types::Record::KIND`].
    pub kind: String,
    /// The record's name.
    pub name: String,
    /// Its document, or a string that holds it.
    pub(crate) value: Value,
}

impl SavedRecord {
    /// Returns `None` if `json` is malformed.
    pub(crate) fn new(kind: &str, name: String, json: &[u8]) -> Option<Self> {
        let parsed = serde_json::from_slice(json).ok()?;
        let value = if needs_quoting(&parsed) { str::from_utf8(json).ok()?.into() } else { parsed };
        Some(Self { kind: kind.to_owned(), name, value })
    }

    /// Returns its JSON document.
    pub fn json(&self) -> String {
        self.value.as_str().map_or_else(|| self.value.to_string(), str::to_owned)
    }
}

/// Returns whether a parsed document looks like a quoted one, or may have been rounded, as the 128-bit numbers of invoices are.
fn needs_quoting(document: &Value) -> bool {
    fn has_float(value: &Value) -> bool {
        match value {
            Value::Array(items) => items.iter().any(has_float),
            Value::Object(fields) => fields.values().any(has_float),
            other => other.is_f64(),
        }
    }
    document.is_string() || has_float(document)
}
