//! The audit log as a plain list.

use std::collections::BTreeSet;

use types::{Action, AuditRecord, Author, Change, Operation, Outcome, Revision};

use super::Answer;

/// An act with what came of it.
#[derive(Clone, Debug)]
struct Recorded {
    revision: Revision,
    author: Option<Author>,
    action: Action,
    answer: Answer,
}

/// All that was done, in its order.
#[derive(Default)]
pub struct Acts(Vec<Recorded>);

impl Acts {
    /// What a request gave that comes again under its name.
    pub fn first_result(&self, author: Option<&Author>, action: Action) -> Option<Answer> {
        let author = author.filter(|author| author.request.is_some())?;
        let is_named = |act: &&Recorded| act.author.as_ref().is_some_and(|other| other.request == author.request);
        let first = self.0.iter().rev().filter(|act| is_whole(act)).find(is_named)?;
        let is_same =
            first.action == action && first.author.as_ref().map(|by| &by.principal) == Some(&author.principal);
        is_same.then(|| first.answer.clone())
    }

    pub fn record(&mut self, revision: Revision, author: Option<Author>, action: Action, answer: Answer) {
        self.0.push(Recorded { revision, author, action, answer });
    }

    /// Compares them with the newest records of a log, newest first.
    pub fn compare(&self, log: &[(Revision, AuditRecord)]) {
        for (act, (revision, record)) in self.0.iter().rev().zip(log) {
            assert_eq!((act.revision, act.action, &act.author), (*revision, record.act.action, &record.author));
            assert_eq!(act.answer.as_ref().err(), record.refused.as_ref(), "{record:?}");
        }
    }

    pub fn count(&self) -> u64 {
        self.0.len() as u64
    }

    /// How many requests would give their first result if they came again under their names.
    pub fn repeatable(&self) -> u64 {
        let whole = self.0.iter().filter(|act| is_whole(act));
        let names: BTreeSet<&String> = whole.filter_map(|act| act.author.as_ref()?.request.as_ref()).collect();
        names.len() as u64
    }
}

/// Whether the log has all that was answered.
const fn is_whole(act: &Recorded) -> bool {
    matches!(act.answer, Ok(Outcome::Done | Outcome::Snapshot(_)) | Err(_))
}

/// What an operation of the histories is to the audit log.
pub const fn action_of(operation: &Operation) -> Option<Action> {
    match operation {
        Operation::Change(Change::CreateSnapshot { .. }) => Some(Action::CreateSnapshot),
        Operation::Change(Change::DeleteSnapshot { .. }) => Some(Action::DeleteSnapshot),
        Operation::AcceptTime { .. } => Some(Action::AcceptTime),
        _ => None,
    }
}
