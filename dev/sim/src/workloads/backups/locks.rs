//! Object Lock, whose default retention is lowered step by step.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use site::{DefaultLock, LockMode};

use crate::cluster::Output;
use crate::services::Store;
use crate::workloads::operator::Operator;
use crate::{Failure, Run};

const FIRST_DAYS: u64 = 90;
/// A prune has released some objects, whose locks are no longer extended. They end earlier by at most the length of the run.
const TOLERANCE_SECONDS: i64 = 3600;

/// Checks that the status claims the locks that the objects have, and fails while a lower retention has not been accepted.
pub(super) struct Locks {
    bucket: Arc<Store>,
    days: u64,
    /// The retention at the last check.
    accepted_days: Option<u64>,
}

impl Locks {
    pub(super) fn new(bucket: Arc<Store>) -> Self {
        let locks = Self { bucket, days: FIRST_DAYS, accepted_days: None };
        locks.apply();
        locks
    }

    fn apply(&self) {
        let period = Duration::from_hours(24 * self.days);
        self.bucket.set_default_lock(Some(DefaultLock { mode: LockMode::Compliance, period }));
    }

    /// Lowers the retention, once the cluster is known to have seen a longer one.
    pub(super) fn lower(&mut self, days: u64) {
        if self.accepted_days.is_some() {
            self.days = self.days.saturating_sub(days).max(1);
            self.apply();
        }
    }

    /// Must follow a commit, which makes the leader look at the locks.
    pub(super) fn check(&mut self, run: &Run, operator: &Operator) -> Result<(), Failure> {
        let names = self.bucket.contents().into_keys();
        let ends = names.map(|name| self.bucket.lock_of(&name).map_or(0, |lock| lock.until.seconds));
        let first_end = ends.min().unwrap_or_default();
        let is_weakened = self.accepted_days.is_some_and(|accepted| self.days < accepted);
        let is_right = |status: &Output| {
            let row = status.rows().pop().unwrap_or_default();
            let claim = row
                .pointer("/sites/0/locked_until")
                .and_then(Value::as_str)
                .and_then(|time| time.parse::<jiff::Timestamp>().ok());
            claim.is_some_and(|claim| (claim.as_second() - first_end).abs() < TOLERANCE_SECONDS)
                && row.to_string().contains("protection_weakened") == is_weakened
        };
        operator.repeat("status", &[], is_right)?;
        if is_weakened {
            operator.insist("site accept-protection cloud", &[])?;
            run.world.count("weakened-protection");
        }
        self.accepted_days = Some(self.days);
        Ok(())
    }
}
