//! The difference between the current and the declared settings of one resource.

use serde_json::{Value, json};

use crate::Result;
use crate::commands::protection::settings::{Fields, is_set};
use crate::ui::Output;

/// What `apply` does to a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Create,
    Update,
    Unchanged,
    /// The resource exists in the cluster but not in the file. It is not modified.
    Undeclared,
}

/// The changes to one resource.
pub struct Diff {
    pub kind: &'static str,
    pub name: String,
    pub action: Action,
    /// Setting, old value, new value.
    changes: Vec<(&'static str, Value, Value)>,
}

impl Diff {
    /// Compares two lists of the same settings; `old` is `None` if the resource does not exist.
    pub fn new(kind: &'static str, name: &str, old: Option<Fields>, new: Fields) -> Self {
        let exists = old.is_some();
        let old = old.into_iter().flatten().map(|(_, value)| value).chain(std::iter::repeat(Value::Null));
        let pairs = new.into_iter().zip(old).map(|((field, new), old)| (field, old, new));
        let changes: Vec<_> = pairs.filter(|(_, old, new)| old != new && (exists || is_set(new))).collect();
        let action = match (exists, changes.is_empty()) {
            (false, _) => Action::Create,
            (true, false) => Action::Update,
            (true, true) => Action::Unchanged,
        };
        Self { kind, name: name.to_owned(), action, changes }
    }

    /// Returns the diff of a resource that the file does not mention.
    pub fn undeclared(kind: &'static str, name: &str) -> Self {
        Self { kind, name: name.to_owned(), action: Action::Undeclared, changes: Vec::new() }
    }

    pub fn print(&self, output: &mut Output) -> Result<()> {
        let Self { kind, name, action, changes } = self;
        let (sign, action, note) = match action {
            Action::Create => ('+', "create", ""),
            Action::Update => ('~', "update", ""),
            Action::Unchanged => ('=', "unchanged", ": unchanged"),
            Action::Undeclared => ('?', "undeclared", ": not in the file, left unchanged"),
        };
        let mut lines = vec![format!("{sign} {kind} {name}{note}")];
        for (field, old, new) in changes {
            let sides = [('-', old), ('+', new)].into_iter().filter(|(_, value)| is_set(value));
            lines.extend(sides.map(|(sign, value)| format!("    {sign} {field} = {value}")));
        }
        let changes: Value =
            changes.iter().map(|(field, old, new)| (*field, json!({ "old": old, "new": new }))).collect();
        output.result(lines.join("\n"), &json!({ "kind": kind, "name": name, "action": action, "changes": changes }))
    }
}
