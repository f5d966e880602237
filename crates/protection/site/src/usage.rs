//! Counts requests, to report or assert the cost of an operation.
//!
//! What providers charge for, and how much. Prices go stale, so an administrator supplies them.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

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

/// The bytes in what providers call a GB.
const GB: f64 = (1_u64 << 30) as f64;

/// Requests and transfers, in the classes that providers bill.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// Puts, listings, thaws and extensions of locks.
    pub writes: u64,
    /// Reads of objects, sizes and locks.
    pub reads: u64,
    /// Deletions, which are free.
    pub deletes: u64,
    /// Bytes uploaded.
    pub bytes_up: u64,
    /// Bytes downloaded.
    pub bytes_down: u64,
}

impl From<&Requests> for Usage {
    fn from(requests: &Requests) -> Self {
        let reads = [Operation::Get, Operation::GetRange, Operation::Size, Operation::GetLock];
        let reads: u64 = reads.into_iter().map(|operation| requests.of(operation)).sum();
        let deletes = requests.of(Operation::Delete);
        let Requests { bytes_up, bytes_down, .. } = *requests;
        Self { writes: requests.total() - reads - deletes, reads, deletes, bytes_up, bytes_down }
    }
}

impl std::ops::AddAssign for Usage {
    fn add_assign(&mut self, other: Self) {
        self.writes += other.writes;
        self.reads += other.reads;
        self.deletes += other.deletes;
        self.bytes_up += other.bytes_up;
        self.bytes_down += other.bytes_down;
    }
}

/// A provider's prices, as in docs/sites.md. What is left out is free.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[expect(missing_docs, reason = "the names give the units")]
pub struct Prices {
    pub currency: String,
    pub storage_per_gb_month: f64,
    pub download_per_gb: f64,
    pub upload_per_gb: f64,
    pub thaw_per_gb: f64,
    pub writes_per_1000: f64,
    pub reads_per_1000: f64,
}

impl Prices {
    /// Returns the cost of requests and transfers.
    pub fn of(&self, usage: &Usage) -> f64 {
        (usage.writes as f64 * self.writes_per_1000 + usage.reads as f64 * self.reads_per_1000) / 1000.0
            + (usage.bytes_up as f64 * self.upload_per_gb + usage.bytes_down as f64 * self.download_per_gb) / GB
    }

    /// Returns the cost of storing `bytes` for a month.
    pub fn storage(&self, bytes: u64) -> f64 {
        bytes as f64 * self.storage_per_gb_month / GB
    }

    /// Returns the cost of thawing `bytes`.
    pub fn thaw(&self, bytes: u64) -> f64 {
        bytes as f64 * self.thaw_per_gb / GB
    }

    /// Formats an amount with its currency.
    pub fn format(&self, amount: f64) -> String {
        format!("{amount:.2} {}", self.currency).trim_end().to_owned()
    }
}
