//! Replicated records: configuration and job progress that the state machine stores without interpreting it.
//!
//! A record is a JSON document, identified by its kind and name. Updates are atomic and conditional, like transactions in
//! etcd. Use a dedicated [`crate::Operation`] instead if a change must be atomic with other state.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::{Action, AuditEvent, Revision};

/// A type that is stored as a replicated record. Give new fields `#[serde(default)]`, so that old records still decode.
/// `backup/src/configuration.rs` must say whether a recovery brings it back.
pub trait Record: Serialize + DeserializeOwned {
    /// The stored name of the type. Error messages use it as a noun: `export "home" does not exist`.
    const KIND: &'static str;
}

/// A record as read from the replicated state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored<R> {
    /// Unique within the kind.
    pub name: String,
    /// The revision that created the record. It is never reused for a later record, so it can serve as an ID.
    pub created: Revision,
    /// The revision of the last put; see [`Condition::Unchanged`].
    pub modified: Revision,
    /// The contents.
    pub value: R,
}

/// The state that a record must have for an update to apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// Any state.
    Any,
    /// The record does not exist.
    Absent,
    /// The record exists.
    Present,
    /// The record's last put had this revision.
    Unchanged(Revision),
}

impl Condition {
    /// Returns the condition that a record is still as it was read.
    pub fn as_read<R>(read: Option<&Stored<R>>) -> Self {
        read.map_or(Self::Absent, |stored| Self::Unchanged(stored.modified))
    }
}

/// How a record violated a [`Condition`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
pub enum ConditionFault {
    /// It exists.
    #[display("already exists")]
    Exists,
    /// It does not exist.
    #[display("does not exist")]
    Missing,
    /// It has been modified.
    #[display("was modified concurrently: try again")]
    Modified,
}

/// A put or delete of one record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordWrite {
    /// See [`Record::KIND`].
    pub kind: String,
    /// The record's name: 1 to 255 bytes, without NUL.
    pub name: String,
    /// The precondition.
    pub condition: Condition,
    /// The new JSON document, or `None` to delete the record.
    pub value: Option<Bytes>,
}

/// Writes that apply together, or not at all if a condition fails. An update must fit in a log entry (8 MiB).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordUpdate {
    /// The writes, in order.
    pub writes: Vec<RecordWrite>,
    /// The event to add to the audit log. It also makes retries with the same request ID idempotent.
    pub audit: Option<AuditEvent>,
}

impl RecordUpdate {
    /// Adds a put.
    ///
    /// # Panics
    /// `R` cannot be represented in JSON, for example because it has a map with composite keys.
    #[must_use]
    pub fn put<R: Record>(self, name: &str, value: &R, condition: Condition) -> Self {
        let value = serde_json::to_vec(value).expect("record types are representable in JSON");
        self.write::<R>(name, Some(value.into()), condition)
    }

    /// Adds a delete.
    #[must_use]
    pub fn delete<R: Record>(self, name: &str, condition: Condition) -> Self {
        self.write::<R>(name, None, condition)
    }

    /// Records the update in the audit log.
    #[must_use]
    pub fn audited(self, action: Action, resource: impl Into<String>) -> Self {
        Self { audit: Some(AuditEvent { action, resource: resource.into() }), ..self }
    }

    fn write<R: Record>(mut self, name: &str, value: Option<Bytes>, condition: Condition) -> Self {
        self.writes.push(RecordWrite { kind: R::KIND.to_owned(), name: name.to_owned(), condition, value });
        self
    }
}
