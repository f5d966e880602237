//! Checks the history of one register with the Wing, Gong and Lowe algorithm of the `todc-utils` crate.

use std::collections::BTreeSet;

use serde::Serialize;
use todc_utils::linearizability::WGLChecker;
use todc_utils::linearizability::history::{Action, History};
use todc_utils::specifications::register::{RegisterOperation, RegisterSpecification};

/// An operation on a register. Written values are unique, and the initial value is 0.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Operation {
    pub client: usize,
    pub is_write: bool,
    pub value: u64,
    /// Microseconds since the start of the run.
    pub called_us: u64,
    /// `None` for a write that failed, and may take effect at any later time.
    pub returned_us: Option<u64>,
}

pub fn is_linearizable(operations: &[Operation]) -> bool {
    let read: BTreeSet<u64> = operations.iter().filter(|read| !read.is_write).map(|read| read.value).collect();
    // A failed write that nobody read can always be ordered last, and each one would double the search.
    let relevant =
        operations.iter().filter(|operation| operation.returned_us.is_some() || read.contains(&operation.value));
    let mut events = Vec::new();
    // A client's failed write overlaps its later operations, so each operation is a process of its own.
    for (process, operation) in relevant.enumerate() {
        let value = operation.value;
        let step =
            if operation.is_write { RegisterOperation::Write(value) } else { RegisterOperation::Read(Some(value)) };
        events.push(((operation.called_us, false), process, Action::Call(step)));
        events.push(((operation.returned_us.unwrap_or(u64::MAX), true), process, Action::Response(step)));
    }
    events.sort_by_key(|(order, ..)| *order);
    let actions: Vec<_> = events.into_iter().map(|(_, process, action)| (process, action)).collect();
    actions.is_empty() || WGLChecker::<RegisterSpecification<u64>>::is_linearizable(History::from_actions(actions))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(value: u64, called_us: u64, returned_us: Option<u64>) -> Operation {
        Operation { client: 0, is_write: true, value, called_us, returned_us }
    }

    fn read(value: u64, called_us: u64) -> Operation {
        Operation { is_write: false, ..write(value, called_us, Some(called_us + 1)) }
    }

    #[test]
    fn acknowledged_write_must_be_visible() {
        assert!(is_linearizable(&[write(1, 0, Some(10)), read(0, 5), read(1, 20)]));
        assert!(!is_linearizable(&[write(1, 0, Some(10)), read(0, 20)]));
    }

    #[test]
    fn failed_write_takes_effect_at_most_once() {
        assert!(is_linearizable(&[write(1, 0, None), read(0, 20)]));
        assert!(is_linearizable(&[write(1, 0, None), read(0, 20), read(1, 30)]));
        assert!(!is_linearizable(&[write(1, 0, None), read(1, 20), write(2, 30, Some(31)), read(1, 40)]));
    }
}
