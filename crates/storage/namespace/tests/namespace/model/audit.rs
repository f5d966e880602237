//! A model of the audit log.

use std::collections::BTreeSet;

use types::{Action, AuditRecord, Author, Change, Operation, Outcome, Revision};

use super::OperationResult;

/// An audit event and its result.
#[derive(Clone, Debug)]
struct Recorded {
    revision: Revision,
    author: Option<Author>,
    action: Action,
    created: Option<String>,
    result: OperationResult,
}

/// All events in order.
#[derive(Default)]
pub struct AuditModel(Vec<Recorded>);

impl AuditModel {
    /// Returns the original result of a retried request.
    pub fn original_result(
        &self,
        author: Option<&Author>,
        action: Action,
        created: Option<&str>,
    ) -> Option<OperationResult> {
        let author = author.filter(|author| author.request_id.is_some())?;
        let is_named =
            |event: &&Recorded| event.author.as_ref().is_some_and(|other| other.request_id == author.request_id);
        let first = self.0.iter().rev().filter(|event| is_replayable(event)).find(is_named)?;
        let is_same = first.action == action
            && first.created.as_deref() == created
            && first.author.as_ref().map(|by| &by.principal) == Some(&author.principal);
        is_same.then(|| first.result.clone())
    }

    pub fn record(
        &mut self,
        revision: Revision,
        author: Option<Author>,
        action: Action,
        created: Option<&str>,
        result: OperationResult,
    ) {
        self.0.push(Recorded { revision, author, action, created: created.map(str::to_owned), result });
    }

    /// Compares the events with the newest records of a log given newest first.
    pub fn compare(&self, log: &[(Revision, AuditRecord)]) {
        for (event, (revision, record)) in self.0.iter().rev().zip(log) {
            assert_eq!((event.revision, event.action, &event.author), (*revision, record.event.action, &record.author));
            assert_eq!(event.result.as_ref().err(), record.error.as_ref(), "{record:?}");
        }
    }

    pub fn count(&self) -> u64 {
        self.0.len() as u64
    }

    /// Returns the number of request ids whose retry would return the original result.
    pub fn repeatable(&self) -> u64 {
        let whole = self.0.iter().filter(|event| is_replayable(event));
        let names: BTreeSet<&String> = whole.filter_map(|event| event.author.as_ref()?.request_id.as_ref()).collect();
        names.len() as u64
    }
}

/// Returns whether the result can be rebuilt from its record.
const fn is_replayable(event: &Recorded) -> bool {
    matches!(event.result, Ok(Outcome::Done | Outcome::Snapshot(_)) | Err(_))
}

/// Returns the name that an operation creates, which a retry must repeat.
pub fn created_name(operation: &Operation) -> Option<&str> {
    if let Operation::Change(Change::CreateSnapshot { name, .. }) = operation { Some(name) } else { None }
}

/// Returns the audit action of an operation used in the histories.
pub const fn action_of(operation: &Operation) -> Option<Action> {
    match operation {
        Operation::Change(Change::CreateSnapshot { .. }) => Some(Action::CreateSnapshot),
        Operation::Change(Change::DeleteSnapshot { .. }) => Some(Action::DeleteSnapshot),
        Operation::AcceptTime { .. } => Some(Action::AcceptTime),
        _ => None,
    }
}
