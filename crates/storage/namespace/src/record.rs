//! Conditional updates of replicated records.

use bytes::Bytes;
use serde::Deserialize;
use types::{Condition, ConditionFault, OperationError, Record, RecordUpdate, RecordWrite};

use crate::error::{Failure, Result};
use crate::schema::keys::RecordKey;
use crate::schema::rows::RecordRow;
use crate::schema::tables::Records;
use crate::schema::validate::check_record_name;
use crate::storage::{Read as _, Rows, Transaction};

/// The part that the state machine needs of a record which `cluster::format_level` declares.
#[derive(Deserialize)]
struct FormatLevel {
    level: u32,
}

impl Transaction<'_> {
    /// Returns `false` while a conversion applies the entries that release 0.4.0 has left, whose effect must not change.
    pub fn has_level_4(&mut self) -> Result<bool> {
        if let Some(known) = self.has_level_4 {
            return Ok(known);
        }
        let row = self.row::<Records>(&RecordKey { kind: "format level".to_owned(), name: "cluster".to_owned() })?;
        let record = row.and_then(|row| serde_json::from_slice::<FormatLevel>(&row.value).ok());
        let has_level_4 = record.is_none_or(|record| record.level >= 4);
        Ok(*self.has_level_4.insert(has_level_4))
    }
}

/// Applies one write. If it is rejected, the caller rolls back the earlier writes of the update.
pub fn write(tx: &mut Transaction<'_>, write: &RecordWrite) -> Result<(), Failure> {
    check_record_name(&write.kind).and(check_record_name(&write.name))?;
    tx.budget.charge(1);
    tx.has_level_4 = None;
    let key = RecordKey { kind: write.kind.clone(), name: write.name.clone() };
    let current = tx.row::<Records>(&key)?;
    if let Some(fault) = violation(write.condition, current.as_ref()) {
        return Err(OperationError::ConditionFailed { kind: key.kind, name: key.name, fault }.into());
    }
    let modified = tx.revision();
    let created = current.map_or(modified, |row| row.created);
    tx.set::<Records>(&key, write.value.clone().map(|value| RecordRow { created, modified, value }).as_ref());
    Ok(())
}

/// Reads a record that the state machine maintains itself.
pub fn get<R: Record>(rows: &dyn Rows, name: &str) -> Result<Option<R>> {
    let row = rows.row::<Records>(&RecordKey::of::<R>(name))?;
    Ok(row.and_then(|row| serde_json::from_slice(&row.value).ok()))
}

/// Writes such a record.
pub fn put<R: Record>(tx: &mut Transaction<'_>, name: &str, value: &R) -> Result<(), Failure> {
    RecordUpdate::default().put(name, value, Condition::Any).writes.iter().try_for_each(|put| write(tx, put))
}

/// Writes an empty record, which asks the leader for some work.
pub fn request<R: Record>(tx: &mut Transaction<'_>, name: impl Into<String>) {
    let row = RecordRow { created: tx.revision(), modified: tx.revision(), value: Bytes::from_static(b"{}") };
    tx.put::<Records>(&RecordKey::of::<R>(name), &row);
}

/// Deletes the records whose names start with `prefix`, except the newest `kept`.
pub fn forget_oldest<R: Record>(tx: &mut Transaction<'_>, prefix: &str, kept: usize) -> Result<()> {
    let rows = tx.rows::<Records>(RecordKey::range(R::KIND, prefix));
    let mut known: Vec<_> = rows.map(|row| row.map(|(key, row)| (row.modified, key))).collect::<Result<_, _>>()?;
    tx.budget.charge(known.len());
    known.sort_unstable();
    for (_, key) in known.iter().rev().skip(kept) {
        tx.delete::<Records>(key);
    }
    Ok(())
}

fn violation(condition: Condition, current: Option<&RecordRow>) -> Option<ConditionFault> {
    match (condition, current) {
        (Condition::Absent, Some(_)) => Some(ConditionFault::Exists),
        (Condition::Present | Condition::Unchanged(_), None) => Some(ConditionFault::Missing),
        (Condition::Unchanged(revision), Some(row)) if row.modified != revision => Some(ConditionFault::Modified),
        _ => None,
    }
}
