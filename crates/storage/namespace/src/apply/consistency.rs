//! State consistency checks between nodes.
//!
//! The leader periodically proposes a check. Each node captures a view at exactly that log entry and reports its
//! hashes, so that divergence can be detected by majority.

use types::{ConsistencyCheck, Operation};

use crate::apply::Entry;
use crate::view::View;

/// The state immediately after an entry that requested a consistency check.
#[derive(Clone)]
pub struct PendingCheck {
    /// The state at that entry.
    pub view: View,
    /// The request.
    pub check: ConsistencyCheck,
}

/// Returns the last consistency check among the `first` requests of an entry.
pub fn requested(entry: &Entry, first: usize) -> Option<&ConsistencyCheck> {
    let requests = entry.batch.iter().flat_map(|batch| batch.requests.iter().take(first).rev());
    requests.map(|request| &request.operation).find_map(|operation| match operation {
        Operation::CheckConsistency(check) => Some(check),
        _ => None,
    })
}
