//! Counts requests, to report or assert the cost of an operation.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::Operation;

/// Request counters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Requests {
    /// Requests by type.
    pub requests: BTreeMap<Operation, u64>,
    /// Bytes uploaded.
    pub bytes_up: u64,
    /// Object bytes downloaded.
    pub bytes_down: u64,
}

impl Requests {
    /// Returns the number of requests of one type.
    pub fn of(&self, operation: Operation) -> u64 {
        self.requests.get(&operation).copied().unwrap_or(0)
    }

    /// Returns the total number of requests.
    pub fn total(&self) -> u64 {
        self.requests.values().sum()
    }
}

/// The counters of [recorded](crate::Site::recorded) sites. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Recording(pub(crate) Arc<Mutex<Requests>>);

impl Recording {
    /// Returns and resets the counters.
    pub fn take(&self) -> Requests {
        std::mem::take(&mut *self.0.lock())
    }

    pub(crate) fn count(&self, operation: Operation) {
        *self.0.lock().requests.entry(operation).or_default() += 1;
    }
}
